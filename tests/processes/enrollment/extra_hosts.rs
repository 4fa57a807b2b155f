//! The cluster setting `tls.extra_hosts`.

use super::site::Site;
use crate::support::process::wait;

/// Whether the machine serves a client that knows it by this host, and verifies its certificate.
fn serves(site: &Site, machine: usize, host: &str) -> bool {
    let request = format!(
        "cd {machine}/data/tls; curl -fsS --cacert ca.pem --cert node.pem --key node.key \
         --connect-to ::$M{machine} 'https://{host}/v1/status'"
    );
    site.run(&request).is_ok()
}

fn wait_for_host(site: &Site, host: &str, is_served: bool) {
    for machine in 0..site.nodes.len() {
        wait(host, || (serves(site, machine, host) == is_served).then_some(()));
    }
}

#[test]
fn extra_hosts_reach_all_certificates_and_survive_a_lost_database_and_a_restore() {
    let site = Site::new();
    site.ok(r#"printf '[http]\nhosts = "other.example"' >hosts.toml"#);
    let options = "--config ../hosts.toml --extra-host KV.example --extra-host [fd00::1]";
    let mut site = site.bootstrap(1, options);
    let join = format!("join {} --config ../hosts.toml", site.join_token());
    site.start(1, &join);
    wait_for_host(&site, "kv.example", true);
    wait_for_host(&site, "[fd00::1]", true);
    assert!(!site.path("1/data/tls/ca.key").exists(), "the second node is a learner");
    for machine in 0..2 {
        assert!(!site.output(machine).contains("certificate renewed"), "the first one has them");
    }

    for invalid in ["kv.example:443", "https://kv.example", "'*.example'", "0.0.0.0", "'a b'"] {
        site.fails(&format!("mmapctl settings set tls.extra_hosts a,{invalid}"), "a DNS name");
        site.fails(&format!("mmapd init --advertise $M2 --extra-host {invalid}"), "a DNS name");
    }
    site.fails("mmapctl settings set tls.extra_hosts $(seq -s, -f h%g 101)", "at most 100");
    site.ok("mmapctl settings set tls.extra_hosts new.example,10.1.2.3");
    wait_for_host(&site, "new.example", true);
    wait_for_host(&site, "10.1.2.3", true);
    wait_for_host(&site, "kv.example", false);

    // The rebuilt database passes through the first value.
    wait("the saved roster", || site.read("1/data/tls/roster.json").find("new.example"));
    site.nodes[1].kill();
    let certificate = site.read("1/data/tls/node.pem");
    site.ok("rm 1/data/db.mmapd");
    site.restart(1);
    assert!(serves(&site, 1, "new.example"));
    site.ok("mmapctl login; mmapctl put a 1");
    wait("the node has caught up", || site.run("mmapctl --endpoint $M1 get a").ok());
    assert_eq!(site.read("1/data/tls/node.pem"), certificate);

    site.ok("mmapctl save backup; mmapctl settings unset tls.extra_hosts");
    wait_for_host(&site, "new.example", false);
    site.ok("mmapd restore backup --db 2/data/db.mmapd --log 2/data/log");
    site.start(2, "init");
    assert!(serves(&site, 2, "new.example"));
    let repeated =
        site.ok("mmapd init --no-start --dir 2/data --advertise $M2 --extra-host x 2>&1");
    assert!(repeated.contains("--extra-host x is ignored"), "{repeated}");
    assert!(repeated.contains("to restart this node later, run: mmapd --config"), "{repeated}");
}

#[test]
fn with_certificates_from_elsewhere_extra_hosts_are_only_accepted() {
    let mut site = Site::new();
    site.ok(r#"openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -subj /CN=kv \
                 -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1,DNS:kv \
                 -keyout key.pem -out cert.pem
               printf '[node]\nlisten = "%s"\n' $M0 >node.toml
               printf '[tls]\ncert = "../cert.pem"\nkey = "../key.pem"' >>node.toml"#);
    site.start(0, "--config ../node.toml");
    let request = "curl -fsS --cacert cert.pem --connect-to ::$M0 https://kv/v1/status";
    let settings = "mmapctl --endpoint https://$M0 --cacert cert.pem settings";
    site.fails(request, "421");
    site.ok(&format!("{settings} set tls.extra_hosts kv; {request}"));
    site.ok(&format!("{settings} unset tls.extra_hosts"));
    site.fails(request, "421");
}
