//! `mmapctl history`: the changes of a key or a prefix, and who made them.

mod archived;

use std::os::unix::ffi::OsStrExt;

use clap::Args;
use serde_json::json;

use super::archives::FromArchive;
use super::past::{When, only, parse_at};
use super::prefix::KeyOrPrefix;
use super::{ArchiveReader, Common, Failure, Output, advice, show};
use client::{ChangeKind, Client, PastRevision, Reason, RevisionPage};

/// The number of changes without `--limit`.
const LIMIT: u64 = 100;

/// Show the changes of a key or a prefix, and who made them.
#[derive(Args, Debug)]
#[command(mut_arg("prefix", |it| {
    it.help("List the changes of all keys with this prefix, one line per revision")
}))]
pub struct History {
    #[command(flatten)]
    target: KeyOrPrefix,
    /// Print at most this many changes; 100 by default.
    #[arg(long, value_name = "N")]
    limit: Option<u64>,
    /// Print only changes before this revision.
    #[arg(long, value_name = "N")]
    before: Option<u64>,
    /// Print only changes up to this time, such as "2026-12-26 14:05" (local) or 10m (ago).
    #[arg(long, value_name = "TIME", value_parser = parse_at, conflicts_with = "before")]
    at: Option<u64>,
    #[command(flatten)]
    archive: FromArchive,
}

impl History {
    pub(super) fn asks_a_cluster(&self) -> bool {
        self.archive.url.is_none()
    }

    /// Prints the changes, newest first.
    pub(super) async fn run(
        &self,
        common: &Common,
        reader: &dyn ArchiveReader,
    ) -> Result<(), Failure> {
        show::warn_if_final_wildcard(self.target.name.as_bytes());
        if let Some(url) = &self.archive.url {
            return archived::list(self, url, reader, common.output).await;
        }
        let when = When { revision: self.before.map(|it| it.saturating_sub(1)), at: self.at };
        advice::or_archive(self.list(common).await, common, when).await
    }

    async fn list(&self, common: &Common) -> Result<(), Failure> {
        let (client, key) = (common.client()?, self.target.name.as_bytes());
        let scope =
            if self.target.is_prefix { client.list().prefix(key) } else { only(&client, key) };
        let last = When { revision: None, at: self.at }.resolve(scope).await?;
        let before = self.before.or(last.map(|revision| revision + 1));
        let limit = self.limit.unwrap_or(LIMIT);
        let mut older_value = None;
        let (next_before, oldest, since) = if self.target.is_prefix {
            let page = revisions(&client, key, limit, before).await?;
            print_revisions(&page, common.output)?;
            (page.next_before, page.oldest_revision, page.complete_since)
        } else {
            let mut request = client.history(key).limit(limit);
            if let Some(before) = before {
                request = request.before(before);
            }
            let past = request.await.map_err(Failure::of_read)?;
            print_versions(&past, common.output)?;
            let replacing = past.changes.last().filter(|it| it.prev_revision.is_some());
            older_value = replacing.map(|change| change.revision - 1);
            (past.next_before, past.oldest_revision, past.complete_since)
        };
        let end = (oldest > 0).then(|| describe_start(oldest, since, older_value));
        print_end(next_before, end, common.output);
        Ok(())
    }
}

/// Up to `limit` revisions that changed keys with a prefix.
async fn revisions(
    client: &Client,
    prefix: &[u8],
    limit: u64,
    before: Option<u64>,
) -> Result<RevisionPage, Failure> {
    let read = async |before: Option<u64>, limit: u64| {
        let mut request = client.revisions(prefix).limit(limit);
        if let Some(before) = before {
            request = request.before(before);
        }
        request.await.map_err(Failure::of_read)
    };
    let mut all = read(before, limit).await?;
    while all.next_before.is_some() && (all.items.len() as u64) < limit {
        let mut next = read(all.next_before, limit - all.items.len() as u64).await?;
        all.items.append(&mut next.items);
        all.next_before = next.next_before;
        all.oldest_revision = next.oldest_revision;
        all.complete_since = next.complete_since;
    }
    Ok(all)
}

/// Says where the history begins, and how to read what came before. `older_value` is the last
/// revision with the value that the oldest listed change replaced.
fn describe_start(oldest: u64, complete_since: Option<String>, older_value: Option<u64>) -> String {
    let since = complete_since
        .map(|time| format!(", and is complete since {}", show::text(time.as_bytes())));
    let value = older_value.filter(|revision| *revision >= oldest).map(|revision| {
        format!("`get --revision {revision}` reads the value before these changes, and ")
    });
    format!(
        "the history begins after revision {oldest}{}; {}--from URL reads older changes from \
         continuous backups",
        since.unwrap_or_default(),
        value.unwrap_or_default()
    )
}

/// Says why the table ends where it does. JSON has fields for that.
fn print_end(next_before: Option<u64>, end_of_history: Option<String>, output: Output) {
    let more =
        next_before.map(|it| format!("there are older changes; continue with --before {it}"));
    if let Some(text) = more.or(end_of_history).filter(|_| output != Output::Json) {
        show::aside(&text);
    }
}

/// The cell of the column `BY`. Parentheses set a cause apart from a name.
pub(super) fn author(by: Option<&str>, reason: Option<Reason>) -> String {
    match reason {
        Some(Reason::Ttl) => "(expired)".into(),
        Some(Reason::Lease) => "(lease ended)".into(),
        Some(Reason::Request) | None => show::maybe(by.map(|name| show::text(name.as_bytes()))),
    }
}

fn print_versions(past: &client::History, output: Output) -> Result<(), Failure> {
    if output == Output::Json {
        return show::json(past);
    }
    let row = |change: &client::Change| {
        vec![
            change.revision.to_string(),
            if change.kind == ChangeKind::Put { "put" } else { "delete" }.to_owned(),
            show::maybe(change.version),
            show::short(&change.value),
            show::maybe(change.at.as_ref()),
            author(change.by.as_deref(), Some(change.reason)),
        ]
    };
    let rows: Vec<_> = past.changes.iter().map(row).collect();
    show::table(&["REVISION", "CHANGE", "VERSION", "VALUE", "TIME", "BY"], &rows)
}

fn print_revisions(page: &RevisionPage, output: Output) -> Result<(), Failure> {
    if output == Output::Json {
        let mut object = json!({
            "revision": page.revision, "oldest_revision": page.oldest_revision, "changes": page.items,
        });
        if let Some(before) = page.next_before {
            object["next_before"] = before.into();
        }
        if let Some(since) = &page.complete_since {
            object["complete_since"] = since.as_str().into();
        }
        return show::json(&object);
    }
    let rows: Vec<_> = page.items.iter().map(revision_row).collect();
    show::table(&["REVISION", "CHANGE", "KEYS", "TIME", "BY"], &rows)
}

fn revision_row(item: &PastRevision) -> Vec<String> {
    let change = match (item.puts, item.deletes) {
        (1, 0) => "put".into(),
        (0, 1) => "delete".into(),
        (puts, 0) => format!("put {puts}"),
        (0, deletes) => format!("delete {deletes}"),
        (puts, deletes) => format!("put {puts}, delete {deletes}"),
    };
    let ends = [(&item.key, &item.key_b64), (&item.last_key, &item.last_key_b64)];
    let keys = ends.into_iter().filter_map(|(text, base64)| {
        let text = text.as_ref().map(|text| show::text(text.as_bytes()));
        text.or_else(|| base64.as_ref().map(|base64| format!("base64:{base64}")))
    });
    vec![
        item.revision.to_string(),
        change,
        keys.collect::<Vec<_>>().join(" .. "),
        show::maybe(item.at.as_ref()),
        author(item.by.as_deref(), Some(item.reason)),
    ]
}
