//! Commands that the user can copy: the same command with `--from` if the history is too short, and
//! the `undo` for a change. Also tells the user which cluster a command changes, and why it waits.

use std::ffi::OsStr;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::sync::Once;
use std::time::Duration;

use crate::archives::FromArchive;
use crate::past::When;
use crate::revisions::Revisions;
use crate::{Common, Failure, Output, program, show};
use api::moment;
use client::{ArchiveRelation, BackupRange, BackupsBody, Client, url_without_user};
use files::shell_word;

/// The advice is optional, so it must not delay the error for long.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);
/// An ordinary election ends sooner, and needs no explanation.
const ELECTION: Duration = Duration::from_secs(2);

/// The global options that select the cluster and the credentials.
const CONNECTION: [&str; 8] = [
    "--endpoint",
    "--endpoints",
    "--context",
    "--token",
    "--cacert",
    "--cert",
    "--key",
    "--cert-key",
];

/// Passes `result` on. If the history was too short for the point `when`, adds whether the cluster's
/// archive has that point. Without a point, any change before the history is of interest.
pub(super) async fn or_archive(
    result: Result<(), Failure>,
    common: &Common,
    when: When,
) -> Result<(), Failure> {
    let Err(failure) = result else { return Ok(()) };
    let Some(oldest) = failure.oldest_revision().filter(|oldest| *oldest > 0) else {
        return Err(failure);
    };
    Err(failure.more(&use_archive(&common.client()?, when, oldest).await))
}

/// Says once that the command is waiting for a leader.
pub(super) fn explain_wait(waited: Duration) {
    static SAID: Once = Once::new();
    if waited >= ELECTION {
        SAID.call_once(|| {
            show::aside(
                "no leader; the cluster may have lost its quorum. Retrying until --timeout",
            );
        });
    }
}

/// On a terminal, names the cluster in which the command is about to change many keys.
pub(super) fn name_cluster(common: &Common) -> Result<(), Failure> {
    let Some(url) = common.endpoints.first().filter(|_| show::is_for_people(common.output)) else {
        return Ok(());
    };
    let context = common.context.as_ref().map(|name| format!(" (context {name:?})"));
    let url = show::text(url_without_user(url).as_bytes());
    show::line(&format!("cluster: {url}{}", context.unwrap_or_default()))
}

/// On a terminal, says how to undo the command's writes, if there were any.
pub(super) fn offer_undo(output: Output, revisions: &Revisions) -> Result<(), Failure> {
    if revisions.ranges().is_empty() || !show::is_for_people(output) {
        return Ok(());
    }
    show::line(&format!("to undo: {}", undo_command(revisions, None)))
}

/// The command that undoes `revisions` on the cluster that the running command has used.
pub(super) fn undo_command(revisions: &Revisions, archive: Option<&FromArchive>) -> String {
    let mut words = vec![program().to_owned(), "undo".to_owned(), revisions.to_string()];
    if let Some(FromArchive { url: Some(url), identity }) = archive {
        words.extend(["--from".to_owned(), shell_word(url)]);
        words.extend(identity.iter().flat_map(|file| ["--identity".to_owned(), shell_word(file)]));
    }
    words.extend(connection_options());
    words.join(" ")
}

/// The options with which the running command has selected its cluster, quoted for a shell.
pub(super) fn connection_options() -> Vec<String> {
    option_words(&arguments(), None, |name| CONNECTION.contains(&name))
}

fn arguments() -> Vec<Vec<u8>> {
    std::env::args_os().skip(1).map(OsStringExt::into_vec).collect()
}

/// A command to copy is on the last line.
async fn use_archive(client: &Client, when: When, oldest: u64) -> String {
    let status = match tokio::time::timeout(STATUS_TIMEOUT, client.backups()).await {
        Ok(status) => status.map_err(|error| error.to_string()),
        Err(_) => Err("timed out".to_owned()),
    };
    let is_inherited =
        status.as_ref().is_ok_and(|it| it.url.is_some()) && has_predecessor(client, when).await;
    advice(status, is_inherited, when, oldest, &arguments())
}

/// Whether a predecessor's archive is beside the cluster's own, and may have that point.
async fn has_predecessor(client: &Client, when: When) -> bool {
    let Ok(Ok(listed)) = tokio::time::timeout(STATUS_TIMEOUT, client.archives()).await else {
        return false;
    };
    let mut predecessors =
        listed.archives.iter().filter(|it| it.relation == ArchiveRelation::Predecessor);
    predecessors.any(|it| when.revision <= Some(it.last_revision))
}

fn advice(
    status: Result<BackupsBody, String>,
    has_predecessor: bool,
    when: When,
    oldest: u64,
    args: &[Vec<u8>],
) -> String {
    let wanted = if when.revision.or(when.at).is_some() { "that point" } else { "older changes" };
    let status = match status {
        Ok(status) => status,
        Err(why) => {
            return format!(
                "the status of continuous backups cannot be read ({}). If an archive has \
                 {wanted}, run this with its URL:\n  {}",
                show::text(why.as_bytes()),
                command(args, when, &["--from", "URL"])
            );
        }
    };
    let Some(url) = &status.url else {
        return "continuous backups are disabled; pass --from URL if you have an older archive"
            .into();
    };
    let is_pending = status.ranges.last().is_some_and(|last| ends_before(last, when));
    let mut text = if status.ranges.iter().any(|range| covers(range, when, oldest)) {
        format!("the archive has {wanted}. Run this")
    } else if has_predecessor && !is_pending {
        format!("the archive of this cluster's predecessor may have {wanted}. Run this")
    } else {
        let yet = if is_pending { "yet" } else { "either" };
        return format!(
            "the archive does not have {wanted} {yet}: `{} backups` shows what it has",
            program()
        );
    };
    let mut options = vec!["--from", url];
    let variables: &[_] = match url.split_once("://") {
        Some(("s3", _)) => {
            &[("AWS_ENDPOINT_URL", &status.endpoint), ("AWS_REGION", &status.region)]
        }
        Some(("az" | "gs", _)) => &[("MMAPD_BACKUP__ENDPOINT", &status.endpoint)],
        _ => &[],
    };
    if variables.is_empty() {
        text += " on a machine that has the archive's directory";
    }
    if status.full.iter().any(|full| full.encrypted) || !status.encrypt_to.is_empty() {
        text += ", with your private key as FILE";
        options.extend(["--identity", "FILE"]);
    }
    text += ":\n  ";
    for (name, value) in variables {
        text.extend(value.as_ref().map(|value| format!("{name}={} ", shell_word(value))));
    }
    text + &command(args, when, &options)
}

fn covers(range: &BackupRange, when: When, oldest: u64) -> bool {
    if let Some(revision) = when.revision {
        return (range.from_revision..=range.to_revision).contains(&revision);
    }
    if when.at.is_none() {
        return range.from_revision < oldest;
    }
    // A range ends with its last write. If it reaches the history, no later write is missing.
    moment::parse_zoned(&range.from).is_ok_and(|from| Some(from) <= when.at)
        && (range.to_revision >= oldest || when.at <= moment::parse_zoned(&range.to).ok())
}

fn ends_before(range: &BackupRange, when: When) -> bool {
    when.revision > Some(range.to_revision)
        || moment::parse_zoned(&range.to).is_ok_and(|to| when.at > Some(to))
}

/// The command line `args` with further `options`.
fn command(args: &[Vec<u8>], when: When, options: &[&str]) -> String {
    let mut words = vec![program().to_owned()];
    words.extend(option_words(args, when.at, |_| true));
    words.extend(options.iter().map(shell_word));
    let operands = args.iter().skip_while(|arg| *arg != b"--");
    words.extend(operands.map(|operand| shell_word(OsStr::from_bytes(operand))));
    words.join(" ")
}

/// The `wanted` arguments before `--`, quoted for a shell. Secrets are left out, and `--at` becomes
/// the absolute time `at`, because an age would select a later point.
fn option_words(args: &[Vec<u8>], at: Option<u64>, wanted: fn(&str) -> bool) -> Vec<String> {
    let mut words = Vec::new();
    let mut args = args.iter().take_while(|arg| *arg != b"--");
    while let Some(arg) = args.next() {
        let mut parts = arg.splitn(2, |byte| *byte == b'=');
        let name = String::from_utf8_lossy(parts.next().unwrap_or_default());
        if !wanted(&name) {
            continue;
        }
        if name != "--at" && !CONNECTION.contains(&&*name) {
            words.push(shell_word(OsStr::from_bytes(arg)));
            continue;
        }
        let value = parts.next().or_else(|| args.next().map(Vec::as_slice)).unwrap_or_default();
        let value = match &*name {
            "--at" => shell_word(at.map(moment::utc).unwrap_or_default()),
            "--token" => "TOKEN".to_owned(),
            "--endpoint" | "--endpoints" => {
                let urls = String::from_utf8_lossy(value);
                shell_word(urls.split(',').map(without_password).collect::<Vec<_>>().join(","))
            }
            _ => shell_word(OsStr::from_bytes(value)),
        };
        words.extend([name.into_owned(), value]);
    }
    words
}

/// An endpoint may lack its scheme.
fn without_password(endpoint: &str) -> String {
    match endpoint.rsplit_once('@') {
        Some((_, host)) if !endpoint.contains("://") => host.to_owned(),
        _ => url_without_user(endpoint),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(revisions: [u64; 2], times: [u64; 2]) -> BackupRange {
        let [from_revision, to_revision] = revisions;
        let [from, to] = times.map(moment::utc);
        BackupRange { from_revision, to_revision, from, to }
    }

    #[test]
    fn a_range_covers_a_later_time_only_if_it_reaches_the_history() {
        let range = range([10, 20], [1_000, 2_000]);
        for (at, oldest, expected) in
            [(999, 20, false), (1_000, 30, true), (2_001, 21, false), (2_001, 20, true)]
        {
            assert_eq!(covers(&range, When { revision: None, at: Some(at) }, oldest), expected);
        }
        for (revision, expected) in [(9, false), (10, true), (20, true), (21, false)] {
            assert_eq!(covers(&range, When { revision: Some(revision), at: None }, 30), expected);
        }
    }

    #[test]
    fn a_point_after_the_last_upload_may_still_arrive() {
        for (revision, at, expected) in [
            (Some(9), None, "either"),
            (Some(21), None, "yet"),
            (None, Some(999), "either"),
            (None, Some(2_001), "yet"),
        ] {
            let status = BackupsBody {
                url: Some("/backups".into()),
                ranges: vec![range([10, 20], [1_000, 2_000])],
                ..BackupsBody::default()
            };
            let text = advice(Ok(status), false, When { revision, at }, 30, &[]);
            assert!(text.contains(&format!("does not have that point {expected}:")), "{text}");
        }
    }

    #[test]
    fn the_command_has_the_service_and_the_instant_but_no_secret() {
        let status = BackupsBody {
            url: Some("s3://bucket/a b".into()),
            endpoint: Some("http://127.0.0.1:9000".into()),
            region: Some("eu".into()),
            ranges: vec![range([1, 9], [0, 2_000])],
            ..BackupsBody::default()
        };
        let args: [&[u8]; 7] = [
            b"--token=secret",
            b"--endpoint",
            b"http://u:secret@a,u:secret@b",
            b"revert",
            b"k'\xff\x1b",
            b"--at",
            b"5 minutes ago",
        ];
        let when = When { revision: None, at: Some(1_000) };
        let expected = "the archive has that point. Run this:\n  \
            AWS_ENDPOINT_URL=http://127.0.0.1:9000 AWS_REGION=eu mmapctl --token TOKEN \
            --endpoint http://a,b revert $'k\\'\\xff\\x1b' --at 1970-01-01T00:00:01.000Z \
            --from 's3://bucket/a b'";
        assert_eq!(advice(Ok(status), false, when, 5, &args.map(Vec::from)), expected);
    }
}
