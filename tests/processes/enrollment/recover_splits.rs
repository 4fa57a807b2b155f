//! `mmapd recover` beside a cluster that still runs, and where a successor's backups go.

use std::sync::mpsc::{TryRecvError, channel};

use client::Severity;

use super::recover::{RECOVER, archive, assert_has, enable_backups, finding, findings, kill_all};
use super::site::Site;
use crate::support::process::wait;

/// A single node with an archived write, and a copy of its `tls/`.
fn production() -> Site {
    let site = Site::new().bootstrap(1, "");
    enable_backups(&site, "");
    archive(&site, "production");
    site.ok("cp -a 0/data/tls saved");
    site
}

/// `mmapctl` for a machine that the saved context does not list.
fn mmapctl(site: &Site, machine: usize) -> String {
    let token = site.printed(0, "mmapd_").remove(0);
    format!(
        "mmapctl --endpoint https://$M{machine} --cacert {machine}/data/tls/ca.pem --token {token}"
    )
}

#[test]
fn a_growing_archive_refuses_a_recovery_but_not_a_rehearsal() {
    let mut site = production();
    kill_all(&mut site);
    // The node no longer responds at its advertised address.
    site.start(0, &format!("--config data/mmapd.toml --listen {}", site.places[3].1));
    let put = mmapctl(&site, 0).replace("$M0", "$M3") + " put load 1";
    std::thread::scope(|scope| {
        let (_running, stop) = channel::<()>();
        let site = &site;
        scope.spawn(move || {
            while stop.try_recv() == Err(TryRecvError::Empty) {
                site.ok(&put);
            }
        });
        let run = |line: String| site.run(&format!("rm -rf new; {line}"));
        let recover = format!("{RECOVER} --dir new --advertise $M1");
        // A slow machine may upload nothing in a window.
        for line in [
            format!("{recover} --from archive"),
            format!("mmapd restore --from archive --dir new; {recover}"),
        ] {
            assert_has(
                &wait("a refusal", || run(line.clone()).err()),
                &["--archive-is-catching-up"],
            );
        }
        let with =
            |option: &str| run(format!("{recover} --from archive {option} 2>&1")).expect(option);
        wait("the warning", || with("--new-ca").contains("will be lost").then_some(()));
        with("--archive-is-catching-up");
        with("--rehearse");
    });
}

#[test]
fn a_rehearsal_checks_the_saved_ca_and_leaves_the_running_cluster_alone() {
    let mut site = production();
    let options = "--dir 1/data --advertise $M1 --from archive";
    site.ok("mkdir other; cp saved/node.key other/ca.key");
    site.fails(
        &format!("{RECOVER} {options} --rehearse --ca-dir other"),
        "belongs to another cluster",
    );

    site.ok(r#"printf '[backup]\nurl = "%s/archive"' "$PWD" >backup.toml"#);
    site.start(1, "recover --rehearse --from ../archive --ca-dir ../saved --config ../backup.toml");
    let copy = mmapctl(&site, 1);
    assert_eq!(site.ok(&format!("{copy} get order")), "production");
    site.fails(&format!("{copy} put order copy; {copy} backups"), "disabled");
    let token = site.printed(0, "mmapd_").remove(0);
    let get = format!("curl -ifsS --oauth2-bearer {token} https://$M1/v1/keys/order --cacert");
    assert!(!site.ok(&format!("{get} 1/data/tls/ca.pem")).contains("mmapd-restored-from"));
    site.fails(&format!("{get} saved/ca.pem"), "certificate");
    assert_eq!(site.ok("ls archive"), site.ok("mmapctl cluster id"));

    kill_all(&mut site);
    site.fails(&format!("{RECOVER} {options}"), "a rehearsal's copy");
    site.fails("mmapd recover --rehearse --dir 0/data --from archive", "needs an empty one");
}

#[test]
fn siblings_and_their_returning_predecessor_all_fail_health() {
    let mut site = production();
    kill_all(&mut site);
    for machine in [1, 2] {
        site.ok(&format!(
            "{RECOVER} --dir {machine}/data --advertise $M{machine} --from archive --ca-dir saved"
        ));
    }
    (1..=2).for_each(|machine| site.start(machine, "recover --majority-is-lost"));
    let [old, first, second] = [0, 1, 2].map(|machine| mmapctl(&site, machine));
    let reports = |site: &Site, ctl: &str, words: &str| {
        let found = wait(words, || {
            Some(finding(site, ctl, "second-cluster")).filter(|it| it.observed.contains(words))
        });
        assert_eq!(found.severity, Severity::Failure);
    };
    for ctl in [&first, &second] {
        reports(&site, ctl, "was recovered from the same cluster");
    }
    wait("the listing", || site.run(&format!("{first} backups | grep ^sibling")).ok());
    site.fails("mmapd restore --from archive --dir copy", "several clusters");

    site.nodes[2].kill();
    site.ok(&format!("{first} events ack"));
    assert_eq!(findings(&site, &first, "second-cluster"), []);
    site.restart(2);
    site.ok(&format!("{second} put order again"));
    reports(&site, &first, "was recovered from the same cluster");

    site.restart(0);
    reports(&site, &old, "has replaced this one");
    reports(&site, &first, "has archived log entries that this cluster, its successor, lacks");
    site.ok(&format!("{old} put order served"));
}

#[test]
fn backups_continue_beside_the_replica_and_never_fill_an_empty_mount_point() {
    let mut site = production();
    kill_all(&mut site);
    site.ok("rm -r 0; mv archive replica; mkdir archive");
    let options = "--dir 0/data --advertise $M0 --ca-dir saved --from replica/*";
    assert_has(&site.ok(&format!("mmapd recover {options}")), &["/replica, instead of /"]);
    site.ok(&format!("{RECOVER} {options}; mv replica unmounted; mkdir replica"));
    site.start(0, "recover --majority-is-lost");
    wait("the alarm", || {
        site.run("mmapctl backups").err().filter(|it| it.contains("mount its volume"))
    });

    site.ok("mv -T unmounted replica");
    archive(&site, "new");
    assert_eq!(site.ok("ls archive; ls replica | wc -l"), "2");
    assert_has(
        &finding(&site, "mmapctl", "backup-url-moved").observed,
        &["/replica,", "/archive."],
    );
    site.ok("mmapctl backups enable $PWD/replica");
    assert_eq!(findings(&site, "mmapctl", "backup-url-moved"), []);
    assert_eq!(findings(&site, "mmapctl", "second-cluster"), []);
}

#[test]
fn a_recovery_from_a_replica_notices_the_old_site_at_the_original_url() {
    let mut site = production();
    kill_all(&mut site);
    site.ok("cp -a archive replica; mv archive unreachable");
    let options = "--dir 1/data --advertise $M1 --ca-dir saved --from replica";
    site.ok(&format!("{RECOVER} {options}"));
    site.start(1, "recover --majority-is-lost");
    let [old, new] = [0, 1].map(|machine| mmapctl(&site, machine));
    site.ok(&format!("{new} backups enable $PWD/replica; {new} events ack"));
    wait("a healthy cluster", || site.run(&format!("{new} health")).ok());
    assert!(!site.path("archive").exists());

    site.ok("mv unreachable archive");
    site.restart(0);
    site.ok(&format!("{old} put order again"));
    let found = finding(&site, &new, "second-cluster");
    assert_eq!(found.severity, Severity::Failure);
    assert_has(&found.observed, &["has archived log entries that this cluster"]);
    assert_eq!(site.ok("ls archive"), site.ok(&format!("{old} cluster id")));
}
