//! `mmapd recover` to an earlier point, from a corrupt archive, and the revisions from before a recovery.

use std::sync::Arc;

use ::archive::layout::{self, Segment};
use client::Severity;
use raft::message::IoToken;
use raft::types::{EntryKind, HardState, Index, LogId, NodeId, Term};
use store::disk::LinuxDisk;
use store::log::frame;
use store::{Log, LogOptions};

use super::recover::{
    RECOVER, archive, assert_has, enable_backups, finding, findings, kill_all, three_machines,
};
use super::site::Site;
use crate::backups::continuous::{PRIVATE_KEY, PUBLIC_KEY};
use crate::support::process::wait;

#[test]
fn an_earlier_point_revives_no_access() {
    let mut site = Site::new().bootstrap(1, "");
    enable_backups(&site, "");
    site.ok("mmapctl role set shop --prefix order; mmapctl role set kept --prefix order");
    let create = |name: &str, role: &str| {
        format!(
            "mmapctl --token {}",
            site.ok(&format!("mmapctl token create {name} --role {role}"))
        )
    };
    let revoked =
        [("'old intern'", "root"), ("rotated", "root"), ("demoted", "root"), ("app", "shop")];
    let revoked = revoked.map(|(name, role)| create(name, role));
    let kept = create("kept", "kept");
    site.ok("for name in gone changed; do echo first-password | mmapctl user add $name --role root; done");
    let good = archive(&site, "good");
    site.ok("mmapctl token revoke 'old intern'; mmapctl token rotate rotated --overlap 0");
    site.ok("mmapctl token update demoted --revoke root; mmapctl role revoke shop --verbs write --prefix order");
    site.ok("mmapctl user del gone; echo second-password | mmapctl user passwd changed");
    site.ok(&format!(
        "mmapctl ca rotate; mmapctl backups enable $PWD/archive --encrypt-to {PUBLIC_KEY}"
    ));
    archive(&site, "mistake");
    kill_all(&mut site);

    let names = ["old intern", "rotated", "demoted", "shop", "gone", "changed"];
    site.ok(&format!("umask 077; echo {PRIVATE_KEY} >age.key"));
    let restore = format!("mmapd restore --from archive --revision {good}");
    assert_has(&site.ok(&format!("{restore} --dir blind 2>&1")), &["accounts are unknown"]);
    assert_has(&site.ok(&format!("{restore} --dir copy --identity age.key 2>&1")), &names);
    assert_has(&site.ok(&format!("mmapd recover --dir 0/data --revision {good}")), &names);

    site.start(0, &format!("recover --majority-is-lost --revision {good}"));
    assert_eq!(site.ok("mmapctl get order"), "good");
    let can_write =
        || revoked.each_ref().map(|ctl| site.run(&format!("{ctl} put order x")).is_ok());
    assert_eq!(can_write(), [false; 4]);
    assert_eq!(site.ok(&format!("{} get order", revoked[3])), "good");
    site.ok(&format!("{kept} put order x"));
    for user in ["gone", "changed"] {
        assert!(site.run(&format!("mmapctl --user {user}:first-password get order")).is_err());
    }
    finding(&site, "mmapctl", "restored");
    assert_eq!(findings(&site, "mmapctl", "access-restored"), []);
    assert!(!site.ok("mmapctl token extend 'old intern' 2>&1").contains("shortens"));
    assert_eq!(can_write(), [true, false, false, false]);
    archive(&site, "encrypted");
    site.fails("mmapctl backups verify", "--identity");
}

#[test]
fn a_restore_of_a_replaced_cluster_withdraws_what_its_successor_revoked() {
    let mut site = Site::new().bootstrap(1, "");
    enable_backups(&site, "");
    site.ok("mmapctl token create leaked --role root");
    let good = archive(&site, "good");
    archive(&site, "later");
    let old = site.ok("mmapctl cluster id");
    kill_all(&mut site);
    site.start(0, "recover --majority-is-lost");
    site.ok("mmapctl backups now; mmapctl token revoke leaked");
    archive(&site, "successor");
    let new = site.ok("mmapctl cluster id");
    kill_all(&mut site);

    let restore = |site: &Site, options: &str| {
        site.ok(&format!(
            "rm -rf copy; mmapd restore --from archive/{old} --dir copy {options} 2>&1"
        ))
    };
    let earlier = format!("--revision {good}");
    for options in ["", &earlier] {
        let text = restore(&site, options);
        assert_has(&text, &[r#"token "leaked" is expired"#]);
        assert!(!text.contains("unknown"), "{text}");
    }
    for lost in ["parts", "full"] {
        site.ok(&format!("for file in archive/{new}/{lost}/*; do : >$file; done"));
        assert_has(&restore(&site, &earlier), &["accounts are unknown"]);
    }
}

#[test]
fn the_plan_says_how_to_replace_the_last_administrator() {
    let mut site = Site::new().bootstrap(1, "");
    enable_backups(&site, "");
    let good = archive(&site, "good");
    let token = site.ok("mmapctl token rotate admin --overlap 0");
    site.ok(&format!("mmapctl login --endpoint $M0 --cacert 0/data/tls/ca.pem --token {token}"));
    archive(&site, "mistake");
    kill_all(&mut site);

    site.start(0, &format!("recover --majority-is-lost --revision {good}"));
    let plan = site.output(0);
    let (_, advice) = plan.split_once("no administrator").expect(&plan);
    let command = advice.split('`').nth(1).expect("a command");
    let token = site.ok(&command.replace("NODE", "$M0").replace("DIR", "0/data"));
    assert_eq!(site.ok(&format!("mmapctl --token {token} get order")), "good");
}

/// Writes the key `order`, and returns the path of the segment that has the write.
fn segment_of(site: &Site, value: &str) -> String {
    let revision = archive(site, value);
    site.ok(&format!("ls archive/*/log/0* | awk -F- '$2 >= {revision} {{ print; exit }}'"))
}

/// Recovers machine 2, returns its keys, and puts its old files back.
fn recovered_keys(site: &Site, options: &str) -> String {
    site.ok(&format!("cp -a 2/data saved; {RECOVER} --dir 2/data {options}"));
    site.ok("mmapd export --dir 2/data; rm -r 2/data; mv saved 2/data")
}

fn open_log(site: &Site, machine: u64) -> Log {
    let dir = site.path(&site.ok(&format!("dirname {machine}/data/*/hard.state")));
    let options = LogOptions { dir, segment_bytes: 1 << 20, repairable: true };
    let opened =
        Log::open(Arc::new(LinuxDisk::new(None)), options, NodeId(machine + 1), || unreachable!());
    opened.expect("a log").0
}

#[test]
fn a_survivor_with_a_replaced_tail_keeps_the_shared_entries_after_a_gap() {
    let mut site = three_machines();
    enable_backups(&site, "");
    site.nodes[2].kill();
    archive(&site, "before-gap");
    let [missing, shared, replaced] =
        ["missing", "shared", "replaced"].map(|it| segment_of(&site, it));
    kill_all(&mut site);

    // The survivor receives all four writes, but does not learn that any is committed.
    let (leader, mut survivor) = (open_log(&site, 0), open_log(&site, 2));
    let entry = |index| leader.reader().entry(Index(index)).unwrap();
    let last = leader.written();
    survivor.stage_hard_state(HardState { term: last.term, vote: Some(NodeId(1)) });
    for it in (survivor.written().index.0 + 1..=last.index.0).map(entry) {
        survivor.stage_own(it.id, it.kind, &it.payload, it.time_ms);
    }
    survivor.write(IoToken(1)).unwrap().unwrap().run().unwrap();
    drop(survivor);

    // In the archive, a later leader's empty entry replaces the last write.
    let (directory, name) = replaced.split_at(replaced.find("log/").unwrap());
    let first = Segment::parse(name, 0).unwrap().first;
    let previous = entry(first - 1);
    let id = LogId { term: Term(last.term.0 + 1), index: Index(first) };
    let mut frames = Vec::new();
    frame::encode(id, EntryKind::Noop, previous.time_ms, previous.chain, &[], &mut frames);
    site.ok(&format!("rm {missing} $(ls archive/*/log/0* | awk -F- '$2 >= {first}')"));
    let name = layout::name(&Segment::stem(&frames).unwrap(), &frames, "");
    std::fs::write(site.path(directory).join(name), frames).unwrap();

    assert_has(&recovered_keys(&site, ""), &["shared"]);
    site.ok(&format!("rm {shared}"));
    assert_has(&recovered_keys(&site, ""), &["shared"]);
}

#[test]
fn a_survivor_fills_a_gap_before_an_earlier_point() {
    let mut site = three_machines();
    enable_backups(&site, "");
    let now = |site: &Site| site.ok("date '+--at @%s.%N'");
    let missing = segment_of(&site, "missing");
    let in_gap = now(&site);
    let after_gap = format!("--revision {}", archive(&site, "after-gap"));
    archive(&site, "survived");
    assert_eq!(site.ok("mmapctl --endpoint $M2 get order"), "survived");
    site.nodes[2].kill();
    archive(&site, "only-archived");
    let after_survivor = now(&site);
    archive(&site, "mistake");
    kill_all(&mut site);

    site.ok(&format!("rm {missing}"));
    assert_has(&recovered_keys(&site, &after_survivor), &["only-archived"]);
    assert_has(&recovered_keys(&site, &after_gap), &["after-gap"]);
    assert_has(&recovered_keys(&site, &in_gap), &["missing"]);
}

#[test]
fn a_survivor_fills_a_gap_and_the_recovery_can_stop_before_a_corrupt_segment() {
    let mut site = three_machines();
    enable_backups(&site, "");
    let missing = segment_of(&site, "missing");
    assert_eq!(site.ok("mmapctl --endpoint $M2 get order"), "missing");
    site.nodes[2].kill();
    archive(&site, "intact");
    let corrupt = segment_of(&site, "corrupt");
    kill_all(&mut site);

    site.ok(&format!("rm {missing}; : >{corrupt}"));
    assert_has(
        &site.ok("mmapd recover --dir 2/data"),
        &["the survivor and the archive's later log"],
    );
    let refusal = site.run(&format!("{RECOVER} --dir 2/data")).expect_err("a refusal");
    let (_, option) = refusal.split_once("to stop there, use ").expect(&refusal);
    site.start(2, &format!("recover --majority-is-lost {option}"));
    assert_eq!(site.ok("mmapctl get order"), "intact");
    let incident = finding(&site, "mmapctl", "access-restored");
    assert_eq!(incident.severity, Severity::Failure);
    assert_has(&incident.observed, &["accounts are unknown"]);
}

#[test]
fn points_from_before_a_recovery_are_found_in_the_predecessors_archive() {
    let mut site = Site::new().bootstrap(1, "");
    enable_backups(&site, "");
    site.ok("mmapctl token create contractor --role root");
    archive(&site, "first");
    let time = site.ok("date +%s.%N");
    let mistake = archive(&site, "mistake");
    site.ok("mmapctl token revoke contractor");
    archive(&site, "discarded");
    kill_all(&mut site);
    site.start(0, &format!("recover --majority-is-lost --revision {mistake}"));
    site.ok("mmapctl backups now");
    let history = site.json("mmapctl history order --from archive");
    assert_eq!(history["changes"][0]["revision"], mistake, "{history}");
    assert!(history["oldest_revision"].as_u64() < Some(mistake), "{history}");
    let text = site.ok("mmapctl history order --from archive 2>&1");
    assert_has(&text, &[&format!("to revision {mistake} (")]);
    let old = site.ok("ls -d archive/*/ | grep -v $(mmapctl cluster id)");
    assert_has(&site.ok(&format!("mmapctl history order --from {old}")), &["discarded"]);

    let advice = wait("the advice", || {
        site.run(&format!("mmapctl undo {mistake}")).err().filter(|it| it.contains("predecessor"))
    });
    site.ok(advice.lines().last().expect("a command"));
    assert_eq!(site.ok("mmapctl get order"), "first");
    archive(&site, "successor");
    for url in ["archive", "archive/$(mmapctl cluster id)"] {
        assert_has(
            &site.ok(&format!("mmapctl history order --from {url}")),
            &["mistake", "successor"],
        );
    }
    site.ok(&format!("mmapctl revert order --from archive --at @{time}"));
    assert_eq!(site.ok("mmapctl get order"), "first");
    site.fails("mmapd restore archive --dir copy", "--from URL");
    site.fails("mmapd restore s3://bucket/prefix --dir copy", "--from URL");

    // The result replaces both clusters, so it is the only latest one.
    kill_all(&mut site);
    site.fails(&format!("{RECOVER} --dir 0/data --revision {mistake}"), "already recovered");
    site.ok("mv 0/data/tls saved; rm -r 0");
    site.start(
        0,
        &format!(
            "recover --majority-is-lost --from ../archive --ca-dir ../saved --revision {mistake}"
        ),
    );
    assert_eq!(site.ok("mmapctl get order"), "mistake");
    assert_has(&site.output(0), &[r#"token "contractor" is expired"#]);
    // A write before the first full backup has no history in the archive.
    site.ok("mmapctl backups now");
    archive(&site, "third");
    // The second cluster was discarded as a whole.
    let history = site.json("mmapctl history order --from archive");
    assert_eq!(history["changes"][1]["revision"], mistake, "{history}");
    assert_has(
        &site.ok("mmapd restore --from archive --dir copy; mmapd export --dir copy"),
        &["third"],
    );
}
