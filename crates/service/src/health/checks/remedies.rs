//! The first thing to do about each finding. The finding's section of the runbook has the details.

/// The sentence that follows what was observed. It is empty for findings that explain their own
/// remedy, and `None` for an alarm of a newer release.
pub(super) fn remedy(finding: &str) -> Option<&'static str> {
    Some(match finding {
        "no-quorum" => "Bring the unreachable voters back.",
        "no-leader" => {
            "Check the members' URLs, firewalls and certificates; their logs have the errors."
        }
        "member-unreachable" | "peer-silent" => {
            "Check that it runs, and read its log. If its machine or disk is lost, replace it."
        }
        "member-cut-off" | "link-down" => "Check the network between them in both directions.",
        "slow-disk" => "Look for a shared disk, or a volume that is out of I/O credits.",
        "member-not-serving" => "The node's log has the details.",
        "member-lags" => {
            "Check its disk and network, and restart no other node until it catches up."
        }
        "member-too-old" | "versions-differ" => {
            "Finish the upgrade; `mmapctl cluster upgrade` lists the remaining nodes."
        }
        "membership-changing" => "If this persists, start all of them.",
        "single-voter" | "two-voters" => "Three voters survive a failure, so add nodes.",
        "disk-low" | "disk-filling" | "no-space" => {
            "Free space or grow the volume; `mmapctl du` shows whether the keys have grown."
        }
        "quota" => {
            "If the quota is reached, delete keys or raise it. Otherwise run `etcdctl alarm disarm`."
        }
        "quota-near" | "prefix-quota" => {
            "Delete keys or raise the quota; `mmapctl du` shows the largest folders."
        }
        "slow-network" => "Raise that timeout on all nodes.",
        "raft-settings-differ" => {
            "Correct the config files, and restart those nodes one at a time."
        }
        "settings-differ" => "Store the right value with `mmapctl settings set NAME=VALUE`.",
        "tokens-differ" => "Copy one tokens file to all nodes, and send them SIGHUP.",
        "clock-differs" => "Check NTP on that node.",
        "history-short" => "Slow the writers down, raise the limit, or free disk space.",
        "no-backups" => "Start them with `mmapctl backups enable URL`.",
        "backup-url-removed" => "Set it again, or end them with `mmapctl backups disable`.",
        "backup" | "backup-unverified" => {
            "`mmapctl backups` shows the last error, and what can still be restored."
        }
        "restored" => "Repeat the writes that you need, then acknowledge the event.",
        "restore-points-lost" => "Find what deleted or corrupted them, then acknowledge the event.",
        "restore-blocked" => {
            "Give every node backup.restore and access to the URL, and move other archives away."
        }
        "restore-cannot-decrypt" => "Put a private key for backup.encrypt_to in backup.identity.",
        "restore-wrong-archive" | "archive-has-successor" => {
            "Stop the unwanted cluster, save the writes that you need, and move its archive away."
        }
        "archive-in-data-directory" => "Back up to another disk or a bucket.",
        "certificate-expires" => {
            "With the built-in CA, the node's log says why renewal fails. Otherwise replace the files."
        }
        "administrator-expires" => "Renew one with `mmapctl token rotate NAME`.",
        "issuer-keys" => "Check the issuer's URL and CA with `mmapctl auth issuer ls`.",
        "audit" => "The node's log says why.",
        "log-damaged" | "log-lost" | "database-rebuilding" => {
            "In a cluster it recovers from its peers, so keep them running. Check its disk."
        }
        "database-damaged" => "Restore a backup, or salvage the readable keys with `mmapd dump`.",
        "disk-damage" => "Scrub it again. If that finds more, replace the disk.",
        "digest-mismatch" => "Back up the leader now, and collect a report with `mmapctl debug`.",
        "entries-replaced" => "Do not empty the node that has them, and recover them from it.",
        "not-a-member" => "Stop it and back up its files, then add it again or replace it.",
        "foreign-member" => "This node needs no action; see the one that raises not-a-member.",
        "duplicate-member" => "Empty the copy's data directory, and let it join as a new member.",
        "snapshot-refused" => "Check that member's alarms, log and free disk space.",
        "learner-stalled" => "Start the learner and open its port, or add a third member.",
        "apply-lag" => "Wait if it is applying a large change. Otherwise check its disk.",
        "other-cluster" => "Run `mmapctl status` with all endpoints, and stop the wrong cluster.",
        "not-checked" | "node-not-joined" | "upgrade-held" | "no-authentication"
        | "token-expires" | "token-expired" | "files-displaced" => "",
        _ => return None,
    })
}
