//! What `mmapd recover` tells the operator.

use super::super::instructions::join_commands;
use super::super::systemd::is_state_directory;
use super::authority::Enrolled;
use super::machine::Machine;
use crate::cli::output::print;
use crate::exit::{Exit, Fatal};
use api::moment;
use archive::recovery::{FoundArchive, Plan, PlanError, RecoverySource};
use credentials::pki::Roster;
use files::shell_word;
use replica::node::offline::Survey;

/// Prints a line of the plan. URLs and errors in `text` come from other machines.
pub(super) fn row(label: &str, text: &str) -> Result<(), Fatal> {
    print(&format!("{label:<10}{}\n", text.replace(char::is_control, "\u{fffd}")))
}

pub(super) fn sources(plan: &Plan<'_>) -> Result<(), Fatal> {
    row("survivor", &plan.survivor.map_or_else(|| "none".into(), survivor))?;
    let no_archive = || "none; if the cluster had continuous backups, pass --from URL".into();
    row("archive", &plan.archive.as_ref().map_or_else(no_archive, archive))?;
    let source = match plan.source {
        RecoverySource::Survivor => "the survivor",
        RecoverySource::Archive => "the archive",
    };
    let last = plan.latest().index;
    row("source", &format!("{source}; any writes after entry {last} are lost"))
}

fn survivor(survey: &Survey) -> String {
    let Survey { identity, last, committed, .. } = survey;
    let mut text = format!(
        "node {} of cluster {:032x} ends at entry {} of term {}",
        identity.node.0, identity.cluster, last.index, last.term
    );
    if survey.changed_ms != 0 {
        text += &format!(" ({})", moment::local(survey.changed_ms));
    }
    if committed < last {
        text += &format!("; entries after {} may not have been acknowledged", committed.index);
    }
    if !survey.has_log {
        text += "; its log is missing: if that has its own volume, mount it first";
    }
    if survey.unusable_entries > 0 {
        let end = last.index.0 + survey.unusable_entries;
        text += &format!("; the log continues to entry {end}, but is corrupt");
    }
    text
}

fn archive(found: &FoundArchive<'_>) -> String {
    let time = moment::local(found.latest.time_ms);
    let mut text = format!("{} ends at entry {} ({time})", found.url(), found.latest.index);
    if found.last_entry() > found.latest.index {
        text += &format!("; it continues to entry {}, but has a gap", found.last_entry());
    }
    text
}

pub(super) fn authority(has_key: bool, wants_new: bool) -> Result<(), Fatal> {
    let text = match (has_key, wants_new) {
        (true, _) => {
            "kept, so clients need no change; only the recovery itself checks that the key is this \
             cluster's. Lost machines that still run are a second cluster until they reach this \
             one; if you cannot rule that out, pass --new-ca"
        }
        (false, true) => "new, so every client needs the new CA certificate",
        (false, false) => {
            "new, so every client needs the new CA certificate; to keep the old one, pass --ca-dir \
             with a saved copy of a voter's tls directory"
        }
    };
    row("CA", text)
}

pub(super) fn explain(error: PlanError, has_survivor: bool) -> Fatal {
    let remedy = match &error {
        PlanError::NoSource => "pass a survivor's --dir or --config, or --from URL",
        PlanError::Archive(_) if has_survivor => {
            "if the archive has moved, pass --from URL, and if it is lost, --without-archive"
        }
        PlanError::Archive(_) => "--from takes the backups' URL, which may end with a cluster's ID",
        PlanError::Successor { .. } => {
            "join that cluster, or recover it in an empty directory. If it was only a test, move \
             its archive elsewhere"
        }
        PlanError::Fork(_) => {
            "choose a survivor's history with --without-archive, or a point in the archive with \
             `mmapd restore`"
        }
    };
    let message = format!("{error}; {remedy}");
    let exit =
        if let PlanError::Archive(error) = error { Fatal::from(error).exit } else { Exit::Failure };
    Fatal { exit, message }
}

/// A new cluster whose files are complete.
pub(super) struct Recovered {
    pub(super) cluster: String,
    pub(super) keys: u64,
    /// Empty if the cluster has no continuous backups.
    pub(super) backup_url: String,
    pub(super) enrolled: Option<Enrolled>,
}

impl Recovered {
    pub(super) fn print(&self, machine: &Machine<'_>, old: Option<&Roster>) -> Result<(), Fatal> {
        let Self { cluster, keys, backup_url, enrolled } = self;
        let url = &machine.config.node.advertise;
        let mut text = format!(
            "Recovered {} as cluster {cluster}. Tokens and passwords stay valid.\n",
            api::show_keys(*keys)
        );
        text += &match backup_url.as_str() {
            "" => "Continuous backups are off; run `mmapctl backups enable URL`.\n".into(),
            url => format!("Continuous backups resume at {}.\n", shell_word(url)),
        };
        let Some((setup, enrolled)) = machine.setup.as_ref().zip(enrolled.as_ref()) else {
            return print(&format!(
                "{text}In this node's config file, remove cluster.peers and cluster.join, and set:\n  \
                 cluster.id = \"{cluster}\"\n  node.advertise = \"{url}\"\n\
                 Start the other nodes without their old data, cluster.id and cluster.peers, and with:\n  \
                 cluster.join = \"{url}\"\n"
            ));
        };
        let has_systemd = is_state_directory(&setup.dir);
        if !has_systemd {
            let config = shell_word(setup.config_path());
            text += &format!("From now on, start this node with `mmapd --config {config}`.\n");
        }
        text += &join_commands(&enrolled.join_tokens, has_systemd);
        if let Some(pin) = &enrolled.new_pin {
            text += &format!(
                "Give clients the new CA certificate {}, and log in with your token:\n  \
                 mmapctl login --endpoint {url} --ca-pin {pin} --token TOKEN\n",
                shell_word(&setup.tls.ca)
            );
        } else if old.is_some_and(|it| it.rotation.is_some()) {
            text += "A CA rotation was in progress; run `mmapctl ca rotate` again.\n";
        }
        print(&text)
    }
}
