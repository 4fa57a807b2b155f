//! `mmapctl history --prefix`, and the column that says who made a change.

use serde_json::json;

use super::{Failure, Output, show};
use client::{Client, PastRevision, Reason};

/// The number of revisions without `--limit`, as for one key.
const LIMIT: u64 = 100;

/// The cell of the column `BY`. Parentheses set a cause apart from a name.
pub(super) fn author(by: Option<&str>, reason: Option<Reason>) -> String {
    match reason {
        Some(Reason::Ttl) => "(expired)".into(),
        Some(Reason::Lease) => "(lease ended)".into(),
        Some(Reason::Request) | None => show::maybe(by.map(|name| show::text(name.as_bytes()))),
    }
}

/// Prints the revisions that changed keys with a prefix, newest first.
pub(super) async fn list(
    client: &Client,
    prefix: &[u8],
    limit: Option<u64>,
    before: Option<u64>,
    output: Output,
) -> Result<(), Failure> {
    let limit = limit.unwrap_or(LIMIT);
    let read = async |before: Option<u64>, limit: u64| {
        let mut request = client.revisions(prefix).limit(limit);
        if let Some(before) = before {
            request = request.before(before);
        }
        request.await.map_err(Failure::of_read)
    };
    let mut all = read(before, limit).await?;
    while all.next_before.is_some() && (all.items.len() as u64) < limit {
        let page = read(all.next_before, limit - all.items.len() as u64).await?;
        all.items.extend(page.items);
        all.next_before = page.next_before;
        all.oldest_revision = page.oldest_revision;
    }
    if output == Output::Json {
        let mut object = json!({
            "revision": all.revision, "oldest_revision": all.oldest_revision, "changes": all.items,
        });
        if let Some(before) = all.next_before {
            object["next_before"] = before.into();
        }
        return show::json(&object);
    }
    let rows: Vec<_> = all.items.iter().map(row).collect();
    show::table(&["REVISION", "CHANGE", "KEYS", "TIME", "BY"], &rows)?;
    if let Some(before) = all.next_before {
        show::aside(&format!("there are older changes; continue with --before {before}"));
    }
    Ok(())
}

fn row(item: &PastRevision) -> Vec<String> {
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
