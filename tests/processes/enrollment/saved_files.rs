//! Join tokens, certificates, contexts and included settings, as editors and shells save them.

use std::fs;

use super::site::Site;
use crate::operations::saved_files::{saved_forms, secret_forms};

#[test]
fn a_join_token_and_an_included_config_file() {
    let site = Site::new().bootstrap(1, "");
    let settings = saved_forms("[limits]\nvalue = \"77KiB\"\n");
    // The first command joins. The others must read the token before they notice that.
    for (token, settings) in secret_forms(&site.join_token()).iter().zip(settings.iter().cycle()) {
        fs::write(site.path("token"), token).expect("a file");
        fs::write(site.path("own.toml"), settings).expect("a file");
        site.ok("mmapd join --token-file token --config own.toml --advertise $M1 --no-start");
        assert!(site.ok("mmapd --config data/mmapd.toml --print-config").contains("\"77KiB\""));
    }
    site.ok("echo a second line >>token");
    site.fails("mmapd join --token-file token --advertise $M1 --no-start", "malformed");
}

#[test]
fn certificates_and_contexts() {
    let site = Site::new().bootstrap(1, "");
    site.ok("mmapctl token create app --role root --cert-dir app");
    let contexts = ".config/mmapd/contexts.json";
    for form in saved_forms(&site.read(contexts)) {
        fs::write(site.path(contexts), form).expect("a file");
        site.ok("mmapctl whoami");
    }
    fs::remove_file(site.path(contexts)).expect("a file");

    let settings = "[clients]\nlisten = 'https://127.0.0.1:2379'\nadvertise = 'https://127.0.0.1:2379'\n\
                    cert = 'app/cert.pem'\nkey = 'app/key.pem'\nca = 'app/ca.pem'\n\
                    [backup]\nurl = 's3://bucket'\nendpoint = 'https://127.0.0.1:9'\n\
                    ca_bundle = 'app/ca.pem'\n";
    fs::write(site.path("own.toml"), settings).expect("a file");
    let files = ["app/ca.pem", "app/cert.pem", "app/key.pem"].map(|name| {
        let pem = site.read(name);
        (name, [saved_forms(&pem), vec![format!("\"{}\"\n", pem.trim())]].concat())
    });
    for nth in 0..files[0].1.len() {
        for (name, forms) in &files {
            fs::write(site.path(name), &forms[nth]).expect("a file");
        }
        let tls = "--endpoint $M0 --cacert app/ca.pem --cert app/cert.pem --key app/key.pem";
        assert!(site.ok(&format!("mmapctl {tls} whoami")).contains("\"app\""));
        site.ok(
            "AWS_ACCESS_KEY_ID=a AWS_SECRET_ACCESS_KEY=b mmapd --config own.toml --check-config",
        );
    }
}
