mod witness;

use std::path::Path;

use serde_json::json;

use super::*;
use api::findings::Kind;
use api::health::{BackupEvidence, DiskSpace, HealthFinding, RestoreEvidence, Validity};
use state::Usage;

const NOW: u64 = 1_800_000_000_000;
const DAY: u64 = 86_400_000;
const GIB: u64 = 1 << 30;

/// Three voters without any finding. Node 1 leads, and node 2 runs the checks.
fn healthy() -> Facts {
    let member = |id| {
        json!({
            "id": id, "url": format!("http://n{id}"), "role": "follower", "voter": true, "lag": 0,
            "last_contact_ms": 0, "answers": true, "knows_rules": state::RULES.0,
        })
    };
    let cluster = json!({
        "cluster_id": "c", "node": 2, "told_by": 2, "term": 1, "leader": 1, "changing": false,
        "rules": state::RULES.0, "members": ([1, 2, 3].map(member)),
    });
    let local: ClusterBody = serde_json::from_value(cluster).unwrap();
    let report = |id| {
        let status = json!({
            "id": id, "cluster_id": "c", "role": if id == 1 { "leader" } else { "follower" },
            "term": 1, "leader": 1, "commit_index": 1, "applied_index": 1, "revision": 1,
            "last_log_index": 1, "first_log_index": 1, "log_size_bytes": 1, "db_size_bytes": 1,
            "db_live_bytes": 1, "keys": 1, "alarms": [], "version": "0.4.0", "uptime_seconds": 1,
            "replaced": [], "rules": 1, "knows_rules": 1, "upgrade_held": false,
        });
        let disk = DiskSpace {
            holds: vec!["database".into()],
            free_bytes: 5 * GIB,
            total_bytes: 100 * GIB,
            full_in_seconds: None,
        };
        let observed = Observations {
            node: id,
            time_ms: NOW,
            disks: vec![disk],
            certificate: Some(Validity {
                from_ms: NOW - 60 * DAY,
                until_ms: NOW + 30 * DAY,
                is_ca: false,
            }),
            sync_ms: Some(100),
            election_timeout_ms: 500,
            authenticates: true,
            cluster_settings: [("backup.url".into(), "/b".into())].into(),
            raft_settings: [("raft.lease".into(), "false".into())].into(),
            backups: Some(BackupEvidence {
                restorable: true,
                verified_ms: Some(NOW - DAY),
                verify_interval_ms: DAY,
                ..BackupEvidence::default()
            }),
            ..Observations::default()
        };
        let report = Report {
            status: serde_json::from_value(status).unwrap(),
            cluster: None,
            observed: Some(observed),
            round_trip_ms: (id != 2).then_some(100),
            clock_ahead_ms: 0..=0,
            client_url: None,
        };
        (id, report)
    };
    let stored = StoredFacts { quota_bytes: GIB, map_max: 64 * GIB, ..StoredFacts::default() };
    let reports = [1, 2, 3].map(report).into();
    Facts {
        local,
        joint: None,
        reports,
        failures: BTreeMap::new(),
        listed: Vec::new(),
        outage_hint: None,
        stored: Ok(stored),
        now_ms: NOW,
    }
}

impl Facts {
    fn report(&mut self, id: u64) -> &mut Report {
        self.reports.get_mut(&id).unwrap()
    }

    fn of(&mut self, id: u64) -> &mut Observations {
        self.report(id).observed.as_mut().unwrap()
    }

    fn state(&mut self) -> &mut StoredFacts {
        self.stored.as_mut().unwrap()
    }

    fn raise(&mut self, id: u64, alarm: &str) {
        self.report(id).status.alarms.push(alarm.into());
    }

    fn stop(&mut self, id: u64) {
        self.cut_off(id);
        let observed = self.reports.values_mut().filter_map(|it| it.observed.as_mut());
        observed.for_each(|it| it.unreachable.push(id));
    }

    /// Only the node that runs the checks cannot reach `id`.
    fn cut_off(&mut self, id: u64) {
        self.reports.remove(&id);
        self.failures.insert(id, "is unreachable".into());
        self.of(2).unreachable.push(id);
    }

    fn stall(&mut self, id: u64, ms: u64, resource: Option<&str>) {
        let member = self.local.members.iter_mut().find(|it| it.id == id).unwrap();
        member.stalled = Some(api::answers::Stalled { ms, resource: resource.map(Into::into) });
    }

    fn token(&mut self, name: Option<&str>, expires_ms: u64) {
        self.state().tokens.push(Token {
            name: name.map(Into::into),
            expires_ms,
            kind: credentials::auth::ExpiringKind::Secret { has_lifetime: true },
            used_ms: None,
            lifetime_ms: None,
            observed_since_ms: 0,
        });
    }
}

fn after(change: impl FnOnce(&mut Facts)) -> Health {
    let mut facts = healthy();
    change(&mut facts);
    judge(&facts)
}

/// Each finding as `severity name@member: command`.
#[track_caller]
fn expect(expected: &[&str], change: impl FnOnce(&mut Facts)) -> Health {
    let health = after(change);
    let line = |it: &HealthFinding| {
        let member = it.member.map(|id| format!("@{id}")).unwrap_or_default();
        let command = it.command.as_ref().map(|it| format!(": {it}")).unwrap_or_default();
        format!("{} {}{member}{command}", it.severity.as_str(), it.name)
    };
    assert_eq!(health.findings.iter().map(line).collect::<Vec<_>>(), expected);
    health
}

#[test]
fn the_verdict_and_the_tolerance_follow_the_members() {
    let summary = |health: Health| (health.verdict, health.tolerates);
    assert_eq!(summary(expect(&[], |_| {})), (Verdict::Healthy, Some(1)));
    let one_down = expect(&["failure member-unreachable@3"], |it| {
        it.stop(3);
        it.raise(1, "peer-silent");
    });
    assert_eq!(summary(one_down), (Verdict::Unhealthy, Some(0)));
    let broken = expect(&["failure link-down@2"], |it| it.of(2).unreachable = vec![3]);
    assert_eq!(summary(broken), (Verdict::Unhealthy, Some(0)));
    let unreported = expect(&["unknown not-checked@1"], |it| {
        it.local.members.iter_mut().for_each(|member| member.lag = None);
    });
    assert_eq!(summary(unreported), (Verdict::Unknown, None));
    let lost = [
        "failure no-quorum",
        "failure member-unreachable@1",
        "failure member-unreachable@3",
        "unknown not-checked",
    ];
    let two_down = expect(&lost, |it| [1, 3].into_iter().for_each(|id| it.stop(id)));
    assert_eq!(summary(two_down), (Verdict::Unhealthy, None));
    let deposed = expect(&["failure no-leader", "unknown not-checked"], |it| {
        it.report(3).status.term = 2;
    });
    assert_eq!(deposed.tolerates, None);
    let full = expect(&["failure no-space@3"], |it| {
        it.of(3).disks[0].free_bytes = 0;
        it.raise(3, "no-space");
        it.report(3).status.leader = None;
    });
    assert_eq!(full.tolerates, Some(0));
    let cut_off = expect(&["failure member-cut-off@3"], |it| it.report(3).status.leader = None);
    assert_eq!(cut_off.tolerates, Some(0));
    let blocked = expect(&["failure member-not-serving@3"], |it| {
        it.of(3).unavailable = Some("this node has been blocked".into());
        it.report(3).status.leader = None;
    });
    assert_eq!(blocked.tolerates, Some(0));
    let old = expect(&["failure member-too-old@3"], |it| it.local.members[2].knows_rules = Some(1));
    assert_eq!(old.tolerates, Some(0));
    let demoted = expect(&["advice two-voters: mmapctl member promote 3"], |it| {
        it.local.members[2].voter = false;
    });
    assert_eq!(summary(demoted), (Verdict::Healthy, Some(0)));
    expect(&["advice member-lags@3"], |it| it.local.members[2].lag = Some(1 << 20));
    assert_eq!(
        expect(&["advice membership-changing"], |it| it.local.changing = true).tolerates,
        None
    );
}

#[test]
fn a_member_without_progress_is_named_with_its_resource_and_is_no_spare() {
    assert_eq!(expect(&[], |it| it.stall(3, 9999, Some("link"))).tolerates, Some(1));
    // Without reports, it may be receiving a large entry.
    expect(&[], |it| it.stall(3, 10_000, None));
    for (id, resource, finding, text) in [
        (3, "link", "failure link-down@3", "the leader's entries"),
        (3, "log", "failure slow-disk@3", "the disk of its log"),
        (1, "database", "failure slow-disk@1", "the disk of its database"),
    ] {
        let health = expect(&[finding], |it| it.stall(id, 10_000, Some(resource)));
        assert!(health.findings[0].observed.contains(text), "{health:?}");
        assert_eq!(health.tolerates, Some(0));
    }
}

#[test]
fn a_stalled_disk_is_not_blamed_on_the_network() {
    let stall = |it: &mut Facts, id| {
        it.of(id).stalled =
            Some(api::answers::Stalled { ms: 10_000, resource: Some("log".into()) });
    };
    // It cannot record the new term, so it does not respond to the leader.
    expect(&["failure slow-disk@3"], |it| {
        stall(it, 3);
        (it.local.members[2].answers, it.local.members[2].last_contact_ms) =
            (Some(false), Some(9000));
        it.raise(1, "peer-silent");
    });
    let both = ["failure slow-disk@2", "failure slow-disk@3", "failure no-quorum"];
    expect(&both, |it| (2..=3).for_each(|id| stall(it, id)));
    let leaderless = after(|it| {
        it.stop(1);
        stall(it, 3);
    });
    assert!(leaderless.findings[0].observed.contains("whose disk is stalled"), "{leaderless:?}");
    assert!(leaderless.findings.iter().any(|it| it.name == "slow-disk" && it.member == Some(3)));
}

#[test]
fn a_voter_that_is_catching_up_is_no_spare_yet() {
    let health = expect(&["advice member-lags@3"], |it| it.of(3).is_catching_up = true);
    assert_eq!((health.verdict, health.tolerates), (Verdict::Healthy, Some(0)));
}

#[test]
fn only_the_node_with_the_bad_links_does_not_count() {
    let mut facts = healthy();
    facts.of(1).loses_large_packets = vec![2, 3];
    assert_eq!([1, 2, 3].map(|id| links::is_blamed(&facts, id)), [true, false, false]);
}

#[test]
fn a_node_that_another_member_reaches_has_a_broken_link() {
    let follower = expect(&["failure link-down@2"], |it| {
        it.cut_off(3);
        it.raise(1, "peer-silent");
    });
    // Only the leader knows about the members' progress and about backups.
    let leader =
        expect(&["failure link-down@2", "unknown not-checked@1", "unknown not-checked"], |it| {
            it.cut_off(1);
            it.report(2).status.leader = None;
            it.outage_hint = Some("Set cluster.recover.".into());
        });
    for finding in follower.findings.iter().chain(&leader.findings) {
        assert!(
            !["replace", "recover"].iter().any(|it| finding.observed.contains(it)),
            "{finding:?}"
        );
    }
}

#[test]
fn lost_large_packets_name_the_node_that_their_links_have_in_common() {
    let sender = expect(&["failure link-down@3"], |it| it.of(3).loses_large_packets = vec![1, 2]);
    let receiver = expect(&["failure link-down@3"], |it| {
        (1..=2).for_each(|id| it.of(id).loses_large_packets = vec![3]);
    });
    assert_eq!((sender.tolerates, receiver.tolerates), (Some(0), Some(0)));
}

#[test]
fn a_slow_leader_is_advice() {
    let health = expect(&["advice slow-leader@1: mmapctl leader --transfer 3"], |it| {
        let (delay_ms, bottleneck) = (150, "link".into());
        it.of(1).slow_leader =
            Some(api::health::SlowLeader { delay_ms, bottleneck, faster: 3, faster_delay_ms: 2 });
    });
    assert_eq!((health.verdict, health.tolerates), (Verdict::Healthy, Some(1)));
}

#[test]
fn a_check_that_cannot_run_is_unknown() {
    let old = expect(&["unknown not-checked@3", "advice versions-differ@3"], |it| {
        it.report(3).observed = None;
        it.report(3).status.version = "0.3.0".into();
    });
    assert_eq!((old.verdict, old.tolerates), (Verdict::Unknown, Some(1)));
    expect(&["unknown not-checked@3"], |it| it.of(3).disks.clear());
    expect(&["unknown not-checked@2"], |it| it.stored = Err("corrupt".into()));
    expect(&["unknown not-checked@1"], |it| it.of(1).backups = Some(BackupEvidence::default()));
}

#[test]
fn a_joint_configuration_needs_a_majority_of_both_sets() {
    let ids = |ids: &[u64]| ids.iter().copied().map(raft::types::NodeId).collect();
    let all: &[u64] = &[1, 2, 3];
    for (voters, outgoing, has_quorum) in
        [(all, &all[..2], false), (&all[..2], all, false), (all, &all[1..], true)]
    {
        let health = after(|it| {
            it.stop(1);
            it.local.changing = true;
            let (voters, outgoing) = (ids(voters), ids(outgoing));
            it.joint = Some(Membership { voters, outgoing, ..Membership::default() });
        });
        let expected = if has_quorum { "no-leader" } else { "no-quorum" };
        assert_eq!(health.findings[0].name, expected, "{health:?}");
    }
}

#[test]
fn every_alarm_is_a_finding() {
    for alarm in Alarm::ALL.map(Alarm::as_str).into_iter().chain(["from-the-future"]) {
        let health = after(|it| {
            it.report(1).observed = None;
            it.raise(1, alarm);
        });
        assert!(health.findings.iter().any(|it| it.name == alarm), "{alarm}: {health:?}");
    }
}

#[test]
fn connections_are_reported_from_three_quarters_of_their_limit() {
    let usage = |open| Some(api::health::ConnectionUsage { open, limit: 10_000 });
    expect(&[], |it| it.of(3).connections = usage(7499));
    expect(&["advice connections-near@3"], |it| it.of(3).connections = usage(7500));
}

#[test]
fn disks_and_quotas_are_reported_before_they_are_full() {
    expect(&["failure disk-low@3"], |it| it.of(3).disks[0].free_bytes = GIB);
    expect(&["failure disk-filling@3"], |it| it.of(3).disks[0].full_in_seconds = Some(600));
    expect(&["advice disk-filling@3"], |it| it.of(3).disks[0].full_in_seconds = Some(7200));
    expect(&["advice quota-near: mmapctl settings set storage.quota=2GiB"], |it| {
        it.state().used_bytes = GIB / 10 * 9;
    });
    expect(&["failure quota"], |it| {
        it.state().used_bytes = GIB;
        it.state().map_max = GIB;
        (1..=3).for_each(|id| it.raise(id, "quota"));
    });
    let quota = |prefix: &'static str, keys| Quota {
        prefix: prefix.into(),
        limit: Usage { bytes: 1 << 20, keys },
        used: Usage { bytes: 10, keys: 10 },
        uncounted: None,
    };
    let expected = [
        "failure prefix-quota: mmapctl quota set '--prefix=a b' --bytes 1MiB --keys 20",
        "advice prefix-quota",
    ];
    expect(&expected, |it| {
        it.state().quotas = vec![quota("a\n", 12), quota("a b", 10), quota("frozen", 0)];
    });
}

#[test]
fn a_short_history_names_the_largest_writers_of_all_members() {
    let expected = ["advice history-short: mmapctl settings set storage.history_bytes=2GiB"];
    let health = expect(&expected, |it| {
        it.raise(1, "history-short");
        it.state().history_bytes = GIB;
        it.of(1).writers = [("token:a".into(), 3 << 20), ("token:b".into(), 2 << 20)].into();
        it.of(3).writers = [("token:b".into(), 2 << 20)].into();
    });
    let observed = &health.findings[0].observed;
    assert!(observed.contains(r#""token:b" (4.0 MiB), "token:a" (3.0 MiB)."#), "{observed}");
}

#[test]
fn the_member_that_differs_from_the_others_is_named() {
    expect(&["failure clock-differs@1"], |it| {
        it.report(1).clock_ahead_ms = 60_000..=60_010;
        (2..=3).for_each(|id| it.raise(id, "clock-differs"));
    });
    expect(&["failure clock-differs@2"], |it| {
        [1, 3].into_iter().for_each(|id| it.report(id).clock_ahead_ms = -9000..=-8000);
    });
    expect(&[], |it| it.report(3).clock_ahead_ms = 4000..=6000);
    expect(&["failure slow-disk@3"], |it| it.of(3).sync_ms = Some(250));
    expect(&["failure slow-network@3"], |it| it.report(3).round_trip_ms = Some(125));
    expect(&["failure slow-network@2"; 2], |it| {
        [1, 3].into_iter().for_each(|id| it.report(id).round_trip_ms = Some(125));
    });
    expect(&["failure tokens-differ@3"], |it| it.of(3).tokens_file = Some("ab".into()));
    expect(&["advice raft-settings-differ@1"], |it| {
        it.of(1).raft_settings.insert("raft.lease".into(), "true".into());
    });
}

#[test]
fn the_command_for_differing_settings_never_turns_backups_off() {
    let unset = |it: &mut Facts| {
        for id in [1, 2] {
            it.of(id).cluster_settings.insert("backup.url".into(), String::new());
        }
    };
    expect(&["failure settings-differ: mmapctl settings set backup.url=/b"], unset);
    expect(&[], |it| {
        unset(it);
        it.state().setting_names.insert("backup.url".into());
    });
}

#[test]
fn a_node_that_has_not_applied_a_stored_backup_url_does_not_report_it_as_removed() {
    let unset = |it: &mut Facts| {
        for id in [1, 2, 3] {
            it.of(id).cluster_settings.insert("backup.url".into(), String::new());
        }
    };
    expect(&["advice backup-url-removed"], unset);
    expect(&[], |it| {
        unset(it);
        it.of(2).backups = None;
    });
}

#[test]
fn backups_certificates_and_tokens_age() {
    expect(&["advice no-backups"], |it| it.of(1).backups = None);
    expect(&["advice backup-unverified@1"], |it| {
        it.of(1).backups.as_mut().unwrap().verified_ms = Some(NOW - 3 * DAY);
    });
    let sas = |ms| move |it: &mut Facts| it.of(3).backups.as_mut().unwrap().sas_expires_ms = ms;
    expect(&[], sas(Some(NOW + 8 * DAY)));
    expect(&["advice token-expires@3"], sas(Some(NOW + 6 * DAY)));
    expect(&["advice token-expired@3"], sas(Some(NOW - DAY)));
    expect(&["failure no-authentication@3"], |it| it.of(3).authenticates = false);
    let valid = |before, after| {
        move |it: &mut Facts| {
            it.of(3).certificate =
                Some(Validity { from_ms: NOW - before, until_ms: NOW + after, is_ca: false });
        }
    };
    expect(&["advice certificate-expires@3"], valid(80 * DAY, 10 * DAY));
    expect(&["failure certificate-expires@3"], valid(85 * DAY, 5 * DAY));
    expect(&["failure certificate-expires@3"], valid(DAY, 0));
    expect(&[], valid(DAY, DAY));
    expect(
        &[
            "advice token-expires: mmapctl token rotate soon",
            "advice token-expired: mmapctl token rotate -- '-a b;c'",
            "advice token-expired: mmapctl token revoke old",
        ],
        |it| {
            it.token(Some("-a b;c"), NOW);
            it.token(Some("old"), NOW - 35 * DAY);
            it.token(Some("soon"), NOW + DAY);
            it.token(Some("later"), NOW + 8 * DAY);
        },
    );
    expect(&["advice token-expired"], |it| (0..100).for_each(|_| it.token(None, NOW)));
    let many = after(|it| (0..100).for_each(|_| it.token(Some("a"), NOW)));
    assert_eq!(many.findings.len(), 6);
}

#[test]
fn displaced_node_may_restart_only_after_an_unaffected_quorum_has_taken_over() {
    let one = expect(&["failure files-displaced@3"], |it| it.raise(3, "files-displaced"));
    assert_eq!(one.tolerates, Some(0));
    let backup = "mmapctl --endpoint http://n1 backup --stale rescue.backup";
    expect(&[&format!("failure files-displaced@1: {backup}")], |it| {
        it.raise(1, "files-displaced");
        it.report(1).status.applied_index = 2;
    });
    let displaced = format!("failure files-displaced@2: {backup}");
    expect(&["failure member-unreachable@3", &displaced], |it| {
        it.stop(3);
        it.raise(2, "files-displaced");
        it.report(1).status.applied_index = 2;
    });
}

#[test]
fn recovery_by_restart_is_not_advised_while_a_process_has_the_only_copy() {
    let health = after(|it| {
        it.outage_hint = Some("restart all nodes".into());
        it.stop(1);
        it.raise(3, "files-displaced");
    });
    assert!(health.findings.iter().all(|it| !it.observed.contains("restart")), "{health:?}");
}

#[test]
fn listed_node_is_a_failure_only_while_it_runs_with_a_removed_id() {
    for (id, is_removed, responds, expected) in [
        (4, true, true, Some("failure node-not-joined: mmapctl member admit 4")),
        (4, true, false, Some("advice node-not-joined: mmapctl member admit 4")),
        (4, false, true, Some("advice node-not-joined")),
        (3, true, true, None),
    ] {
        let listed = ListedNode { id, url: "http://n".into(), is_removed, responds };
        expect(expected.as_slice(), |it| it.listed.push(listed));
    }
}

#[test]
fn every_finding_is_in_the_manual_and_has_a_section_of_the_runbook() {
    let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs");
    let read = |name| std::fs::read_to_string(docs.join(name)).unwrap();
    let runbook = read("runbook.md");
    let manual = read("runbook.md") + &read("metrics.md");
    let mut sections = BTreeMap::new();
    for section in runbook.split("\n##") {
        let (heading, text) = section.split_once('\n').unwrap_or((section, ""));
        sections
            .insert(heading.trim_start_matches(['#', ' ']).to_lowercase().replace(' ', "-"), text);
    }
    for kind in Kind::all() {
        let section = sections.get(kind.section).unwrap_or_else(|| panic!("no section: {kind:?}"));
        // Alarms may be listed with the metrics instead.
        let text = if Alarm::parse(kind.name).is_some() { manual.as_str() } else { section };
        assert!(text.contains(&format!("`{}`", kind.name)), "not explained: {kind:?}");
    }
}

/// `tests/docs` checks the manual's commands against the programs.
#[test]
fn commands_in_remedies_are_in_the_manual() {
    let pages = std::fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs"));
    let read = |page: std::fs::DirEntry| std::fs::read_to_string(page.path()).ok();
    let manual: String = pages.unwrap().flatten().filter_map(read).collect();
    for remedy in Kind::all().filter_map(|kind| kind.remedy) {
        for command in remedy.split('`').skip(1).step_by(2) {
            assert!(manual.contains(command), "the manual lacks `{command}`");
        }
    }
    let health = after(|it| it.stop(3));
    assert!(health.findings[0].observed.ends_with("replace it."), "{health:?}");
}

#[test]
fn no_command_is_offered_that_would_keep_less_than_a_member_does() {
    let command = ": mmapctl settings set backup.retention=7d";
    for (other, command) in [("1d", command), ("90d", ""), ("0", "")] {
        expect(&[&format!("failure settings-differ@3{command}")], |it| {
            for (id, value) in [(1, "7d"), (2, "7d"), (3, other)] {
                it.of(id).cluster_settings.insert("backup.retention".into(), value.into());
            }
        });
    }
}

#[test]
fn automatic_restore_needs_the_setting_on_all_nodes_and_a_listing_from_the_leader() {
    let report = |facts: &mut Facts, id, automatic, archives| {
        facts.of(id).backups.as_mut().unwrap().restore =
            Some(RestoreEvidence { automatic, archives, ..RestoreEvidence::default() });
    };
    let listing = |error: Option<&str>| {
        serde_json::from_value(json!({"archives": [], "error": error})).unwrap()
    };
    // The leader runs a release that reports nothing.
    expect(&["failure restore-blocked@3"], |it| {
        report(it, 2, true, None);
        report(it, 3, false, None);
    });
    expect(&["unknown not-checked"], |it| report(it, 1, true, listing(None)));
    expect(&["failure restore-blocked"], |it| report(it, 1, true, listing(Some("denied"))));
    expect(&[], |it| report(it, 1, false, listing(Some("denied"))));
}
