//! What `mmapd recover` tells the operator.

use super::super::instructions::join_commands;
use super::super::systemd::is_state_directory;
use super::authority::Enrolled;
use super::machine::Machine;
use crate::cli::output::print;
use crate::exit::{Exit, Fatal};
use api::moment;
use archive::recovery::{ArchiveUrl, FoundArchive, Plan, PlanError, RecoverySource};
use archive::{Point, Target};
use credentials::pki::Roster;
use files::shell_word;
use replica::node::offline::Survey;
use replica::node::offline::restore::Draft;

/// Prints a line of the plan. URLs and errors in `text` come from other machines.
pub(super) fn row(label: &str, text: &str) -> Result<(), Fatal> {
    print(&format!("{label:<10}{}\n", text.replace(char::is_control, "\u{fffd}")))
}

/// The label and the text of a line.
pub(super) type Row = (&'static str, String);

pub(super) fn rows(rows: &[Row]) -> Result<(), Fatal> {
    rows.iter().try_for_each(|(label, text)| row(label, text))
}

pub(super) fn sources(plan: &Plan<'_>) -> Result<(), Fatal> {
    row("survivor", &plan.inputs.survivor.map_or_else(|| "none".into(), survivor))?;
    let archive = match (&plan.archive, &plan.original) {
        (Some(found), _) => archive(found, plan.latest.index),
        (None, Some(original)) => {
            format!("{}; it is the original's, and is only watched", archive(original, 0))
        }
        (None, None) if plan.inputs.url == ArchiveUrl::Ignored => {
            "none, because of --without-archive".into()
        }
        (None, None) => "none; if the cluster had continuous backups, pass --from URL".into(),
    };
    row("archive", &archive)?;
    if plan.archive.as_ref().is_some_and(|it| it.latest_witness().is_some()) {
        let text = "its records count as part of the archive; the recovered cluster has no witness \
                    until you run `mmapctl witness enable`";
        row("witness", text)?;
    }
    let last = plan.latest.index;
    let restorable = plan.archive.as_ref().and_then(|it| it.latest).map(|it| it.index);
    let source = match (plan.inputs.target, plan.source) {
        (Target::Revision(index), _) => return row("source", &format!("revision {index}")),
        (Target::Time(at), _) => {
            return row("source", &format!("the state at {}", moment::local(at)));
        }
        (Target::Latest, RecoverySource::Survivor) => "the survivor",
        (Target::Latest, RecoverySource::Archive) if restorable == Some(last) => "the archive",
        (Target::Latest, RecoverySource::Archive) => "the survivor and the archive's later log",
    };
    row("source", &format!("{source}; any writes after entry {last} are lost"))
}

/// The rest of the plan, which needs the restored data.
pub(super) fn restored(plan: &Plan<'_>, point: Point, draft: &Draft) -> Result<(), Fatal> {
    if plan.inputs.target != Target::Latest {
        row("point", &format!("{point} of cluster {}; all later writes are lost", draft.source))?;
    }
    access(draft.access_lines())
}

pub(super) fn access(mut lines: impl Iterator<Item = String>) -> Result<(), Fatal> {
    lines.try_for_each(|line| row("access", &line))
}

pub(super) fn rehearsal(is_managed: bool, has_key: bool) -> Result<(), Fatal> {
    row("rehearsal", "no member is contacted, and the copy has no backups")?;
    match (is_managed, has_key) {
        (true, true) => row("CA", "new; --ca-dir is only checked"),
        (true, false) => {
            row("CA", "new; pass --ca-dir to check your saved copy of a voter's tls directory")
        }
        (false, _) => row(
            "warning",
            "the copy uses the certificates of --config, so keep clients away from it",
        ),
    }
}

fn survivor(survey: &Survey) -> String {
    let Survey { identity, last, committed, .. } = survey;
    let mut text = format!(
        "node {} of cluster {} ends at entry {} of term {}",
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

/// `reached` is the last entry that the recovery gets from it and the survivor together.
fn archive(found: &FoundArchive<'_>, reached: u64) -> String {
    let Some(latest) = found.latest else {
        return format!(
            "{} has log up to entry {}, but no complete backup",
            found.url(),
            found.last_entry()
        );
    };
    let time = moment::local(latest.time_ms);
    let mut text = format!("{} ends at entry {} ({time})", found.url(), latest.index);
    if found.last_entry() > latest.index {
        text += &format!("; it continues to entry {}, but has a gap", found.last_entry());
        if reached >= found.last_entry() {
            text += ", which the survivor fills";
        }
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
        PlanError::Successor { has_continued: true, .. } => {
            "both have continued since, and each may have writes that the other lacks. Move the \
             unwanted archive elsewhere, where `mmapd restore` can still read it, and repeat this command"
        }
        PlanError::Successor { .. } => {
            "join that cluster, or recover it in an empty directory with that URL as --from; \
             --revision and --at also reach this cluster's points. If it was only a test, move its \
             archive elsewhere"
        }
        PlanError::Fork(_) if has_survivor => {
            "choose the survivor's data with --without-archive, or a point in the archive with \
             --revision"
        }
        PlanError::Fork(first) => {
            &format!("to stop before they differ, use --revision {}", first - 1)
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
    /// The predecessor's URL, if backups have moved.
    pub(super) previous_url: Option<String>,
    pub(super) has_earlier_accounts: bool,
    pub(super) enrolled: Option<Enrolled>,
}

impl Recovered {
    pub(super) fn print(
        &self,
        machine: &Machine<'_>,
        old: Option<&Roster>,
        is_rehearsal: bool,
    ) -> Result<(), Fatal> {
        let Self { cluster, keys, backup_url, previous_url, has_earlier_accounts, enrolled } = self;
        let url = &machine.config.node.advertise;
        let accounts = if *has_earlier_accounts {
            "of that point stay valid unless they were revoked since; if you have none of them, see \"The admin token is lost\" in docs/runbook.md"
        } else {
            "stay valid"
        };
        let mut text = format!(
            "Recovered {} as cluster {cluster}. Tokens and passwords {accounts}.\n",
            api::show_keys(*keys)
        );
        text += &match backup_url.as_str() {
            _ if is_rehearsal => {
                "This is a rehearsal's copy without backups. Delete it when you are done.\n".into()
            }
            "" => "Continuous backups are off; run `mmapctl backups enable URL`.\n".into(),
            url => format!("Continuous backups resume at {}.\n", shell_word(url)),
        };
        if let Some(previous) = previous_url.as_ref().map(shell_word) {
            text += &format!(
                "Before, they went to {previous}. Confirm or change that with `mmapctl backups enable URL`.\n"
            );
        }
        if is_rehearsal && enrolled.is_none() {
            return print(&text);
        }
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
