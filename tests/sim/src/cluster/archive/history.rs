//! The committed log of the cluster or of its copy, and the tables that follow from it.

use std::sync::Arc;

use archive_engine::Record;
use bytes::Bytes;
use raft::types::EntryKind;
use state::{Catalog, Command, Request, Table};
use store::Entry;
use store::log::frame;

/// The rows of `Table::Settings`. Their values are plain text here.
pub(super) const URL: &str = "backup.url";
pub(super) const ENCRYPT_TO: &str = "backup.encrypt_to";

/// The tables after some entry.
#[derive(Clone, Debug, Default)]
pub(super) struct Tables {
    pub(super) stored_url: Option<String>,
    pub(super) stored_encrypt_to: Option<String>,
    pub(super) settings_version: u64,
    pub(super) record: Option<Arc<Record>>,
    pub(super) record_version: u64,
}

impl Tables {
    pub(super) fn set(&mut self, table: Table, catalog: &Catalog) {
        let text = |name: &str| {
            Some(String::from_utf8_lossy(catalog.rows.get(name.as_bytes())?).into_owned())
        };
        if table == Table::Settings {
            self.stored_url = text(URL).or(self.stored_url.take());
            self.stored_encrypt_to = text(ENCRYPT_TO).or(self.stored_encrypt_to.take());
            self.settings_version = catalog.version;
        } else {
            let row = catalog.rows.get(Record::ROW);
            self.record = row.map(|row| Arc::new(Record::decode(row).expect("we encoded it")));
            self.record_version = catalog.version;
        }
    }

    /// The URL in the record, unless backups are disabled.
    pub(super) fn url(&self) -> Option<&str> {
        self.record.as_ref().map(|record| &*record.target.url).filter(|url| !url.is_empty())
    }

    /// Whether the settings allow uploads to `url` with these recipients.
    pub(super) fn allow(&self, url: &str, recipients: &str) -> bool {
        let recorded = self.record.as_ref().map(|record| &record.target);
        let wanted_url = self.stored_url.as_deref().or(self.url());
        let stored = self.stored_encrypt_to.as_deref().filter(|keys| !keys.is_empty());
        let wanted = stored.or(recorded.filter(|it| it.url == url).map(|it| &*it.recipients));
        wanted_url.is_none_or(|it| it == url) && wanted.is_none_or(|it| it == recipients)
    }

    pub(super) fn halt(&self) -> Option<Halt> {
        let record = serde_json::to_value(&**self.record.as_ref()?).expect("plain data");
        let halt = record.get("halt").expect("the record has this field");
        (!halt.is_null()).then(|| if halt == "outdated" { Halt::Outdated } else { Halt::Fork })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Halt {
    Outdated,
    Fork,
}

#[derive(Clone, Debug)]
pub(super) struct Committed {
    pub(super) frame: Bytes,
    pub(super) term: u64,
    pub(super) chain: u64,
    /// When the first node applied it.
    pub(super) at_us: u64,
    pub(super) tables: Arc<Tables>,
}

/// Entry N is at position N. Position 0 stands for the empty log.
#[derive(Clone, Debug)]
pub(super) struct History(Vec<Committed>);

impl Default for History {
    fn default() -> Self {
        Self(vec![Committed {
            frame: Bytes::new(),
            term: 0,
            chain: 0,
            at_us: 0,
            tables: Arc::default(),
        }])
    }
}

fn position(index: u64) -> usize {
    usize::try_from(index).expect("a short log")
}

impl History {
    pub(super) fn applied(&self) -> u64 {
        self.0.len() as u64 - 1
    }

    pub(super) fn last(&self) -> &Committed {
        self.0.last().expect("position 0 exists")
    }

    /// The entries from `first` on.
    pub(super) fn since(&self, first: u64) -> &[Committed] {
        self.0.get(position(first)..).unwrap_or_default()
    }

    pub(super) fn has(&self, index: u64, chain: u64) -> bool {
        self.since(index).first().is_some_and(|entry| entry.chain == chain)
    }

    /// The last entry that was committed at this time.
    pub(super) fn index_at(&self, time_us: u64) -> u64 {
        self.0.partition_point(|entry| entry.at_us <= time_us) as u64 - 1
    }

    pub(super) fn up_to(&self, last: u64) -> Self {
        Self(self.0[..=position(last)].to_vec())
    }

    pub(super) fn append(&mut self, entry: &Entry, now_us: u64) {
        assert_eq!(entry.id.index.0, self.applied() + 1);
        let before = self.last();
        let mut frame = Vec::new();
        let Entry { id, kind, time_ms, payload, .. } = entry;
        let chain = frame::encode(*id, *kind, *time_ms, before.chain, payload, &mut frame);
        let mut tables = Arc::clone(&before.tables);
        if *kind == EntryKind::Command
            && let Some(Request { command, .. }) = Request::decode(payload)
            && let Command::Catalog { table, version, changes } = command
            && [(Table::Settings, tables.settings_version), (Table::Archive, tables.record_version)]
                .contains(&(table, version))
        {
            let rows = changes.into_iter().filter_map(|(name, row)| Some((name, row?))).collect();
            Arc::make_mut(&mut tables).set(table, &Catalog { version: id.index.0, rows });
        }
        self.0.push(Committed {
            frame: frame.into(),
            term: id.term.0,
            chain,
            at_us: now_us,
            tables,
        });
    }
}
