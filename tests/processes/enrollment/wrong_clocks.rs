//! A CA that is created while the clock is wrong. Needs the Debian package `faketime`.

use super::site::Site;
use crate::availability::clocks::{follow_file, library, set_clock};
use crate::support::process::wait;

const YEAR: i64 = 365 * 86_400;

/// A prefix for a shell command whose clock is wrong by this many seconds.
fn shifted(seconds: i64) -> Option<String> {
    let library = library()?.display().to_string();
    Some(format!("LD_PRELOAD={library} FAKETIME={seconds:+} FAKETIME_DONT_FAKE_MONOTONIC=1"))
}

/// OpenSSL also checks the dates of the trusted certificate, which rustls does not.
fn wait_for_openssl(site: &Site, ca: &str) {
    let request = format!("curl -fsS --cacert {ca} https://$M0/readyz");
    wait("a valid certificate", || site.run(&request).ok());
}

#[test]
fn a_wrong_clock_at_init_has_no_lasting_effect() {
    for (seconds, are_tokens_valid) in [(9 * 3600, true), (10 * YEAR, false), (-30 * YEAR, false)] {
        let Some(shifted) = shifted(seconds) else { return };
        let mut site = Site::new();
        site.ok(&format!(
            "mkdir 0; {shifted} mmapd init --no-start --dir 0/data --advertise $M0 >0/stderr.log"
        ));
        site.start(0, "init");
        wait_for_openssl(&site, "0/data/tls/ca.pem");
        site.login(0);
        let join = "mmapd join --no-start --advertise $M1";
        let printed = format!("{join} {}", site.printed(0, "mmapd-join-")[0]);
        if are_tokens_valid {
            site.ok(&printed);
        } else {
            site.fails(&printed, "expired");
            site.ok(&format!("{join} {}", site.join_token()));
        }
    }
}

#[test]
fn a_wrong_clock_during_a_rotation_has_no_lasting_effect() {
    let Some((library, shifted)) = library().zip(shifted(10 * YEAR)) else { return };
    let mut site = Site::new().bootstrap(1, "");
    site.ok("mmapctl ca cert >old.pem");
    site.nodes[0].kill();
    follow_file(&mut site.nodes[0], &library);
    set_clock(&site.nodes[0], 10 * YEAR);
    site.restart(0);
    wait("a certificate of the future", || site.run(&format!("{shifted} mmapctl ca status")).ok());
    site.ok(&format!("{shifted} mmapctl ca rotate; {shifted} mmapctl ca cert >new.pem"));
    set_clock(&site.nodes[0], 0);
    wait_for_openssl(&site, "old.pem");
    wait_for_openssl(&site, "new.pem");
}
