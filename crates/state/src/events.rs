//! [`Table::Events`]: the last [`EVENTS_MAX`] changes of accounts, and as many other cluster events.
//!
//! The entry that causes an event also carries it, complete with its time and text. So no change
//! lacks its event after a failover, a replay stores the same bytes, and wording can change without
//! a new feature version.
//!
//! | row | content |
//! |---|---|
//! | 0, position (big-endian) | the ID and the event; positions do not count changes of accounts |
//! | 1, kind | the same for the newest incident of this kind, so that later events cannot evict it |
//! | 2, position (big-endian) | the same for a change of accounts |
//! | `last` | the newest ID |
//! | `accounts` | the position of the newest change of accounts |
//! | [`ACKNOWLEDGED`], and all other names | written by commands; only these change the table's version |

use super::command::event::{ClusterEvent, EventKind};
use super::marks::number;
use super::state::State;
use super::trees::{corrupt, tree_key};
use super::{Limits, Table, View};
use store::{Entry, StoreError, Txn};

pub const EVENTS_MAX: u64 = 1000;
/// How long most incidents stay open without an acknowledgement.
const OPEN_MS: u64 = 24 * 60 * 60 * 1000;

const LAST: &[u8] = b"last";
const ACCOUNT_CHANGES: &[u8] = b"accounts";
/// The row with the ID up to which incidents are acknowledged (u64, little-endian).
pub const ACKNOWLEDGED: &[u8] = b"acknowledged";
/// The row with the ID of the cluster whose restore was recorded last.
pub const RESTORED: &[u8] = b"restored";
/// The row with the last value of `cluster.recover` that was carried out.
pub const RECOVER_SETTING: &[u8] = b"recover";
/// The row with the other clusters that [`EventKind::SecondCluster`] has reported.
pub const RIVALS: &[u8] = b"rivals";
/// The row with the names for an open [`EventKind::AccessRestored`], whose event has only their number.
pub const RESTORED_ACCESS: &[u8] = b"access";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredEvent {
    /// Counts from 1, without gaps.
    pub id: u64,
    pub event: ClusterEvent,
    /// An incident that has neither expired nor been acknowledged.
    pub is_open: bool,
}

/// An event evicts only an event of its own series.
#[derive(Clone, Copy)]
enum Series {
    General = 0,
    Accounts = 2,
}

impl Series {
    fn row(self, position: u64) -> Vec<u8> {
        tree_key(&[&[self as u8], &position.to_be_bytes()])
    }
}

fn incident_row(kind: EventKind) -> [u8; 2] {
    [1, kind as u8]
}

/// Decodes the row [`ACKNOWLEDGED`].
#[must_use]
pub fn acknowledged_id(row: Option<&[u8]>) -> u64 {
    number(row)
}

/// Stores the event of an entry that is no command, if `encoded` is one.
pub(super) fn record_attached(
    txn: &mut Txn<'_>,
    entry: &Entry,
    encoded: &[u8],
    limits: &Limits,
) -> Result<(), StoreError> {
    let Some(event) = ClusterEvent::decode(encoded) else { return Ok(()) };
    if txn.state().rules < event.kind.rules() {
        return Ok(());
    }
    let mut state = State::without_request(txn, entry.id.index.0, limits)?;
    state.record_event(&event)?;
    state.close()
}

impl State<'_, '_> {
    pub(super) fn record_event(&mut self, event: &ClusterEvent) -> Result<(), StoreError> {
        let id = self.increment(LAST)?;
        let (series, position) = if event.kind == EventKind::AccountsChanged {
            (Series::Accounts, self.increment(ACCOUNT_CHANGES)?)
        } else {
            let account_changes = number(self.row(Table::Events, ACCOUNT_CHANGES)?.as_deref());
            (Series::General, id.saturating_sub(account_changes))
        };
        let row = [&id.to_le_bytes()[..], &event.encode()].concat();
        self.add_row(Table::Events, &series.row(position), &row)?;
        if EventKind::INCIDENTS.contains(&event.kind) {
            self.drop_row(Table::Events, &incident_row(event.kind))?;
            self.add_row(Table::Events, &incident_row(event.kind), &row)?;
        }
        self.drop_row(Table::Events, &series.row(position.saturating_sub(EVENTS_MAX))).map(drop)
    }

    fn increment(&mut self, row: &[u8]) -> Result<u64, StoreError> {
        let count = number(self.drop_row(Table::Events, row)?.as_deref()).saturating_add(1);
        self.add_row(Table::Events, row, &count.to_le_bytes())?;
        Ok(count)
    }
}

impl View {
    /// The newest event's ID, or 0.
    pub fn last_event_id(&self) -> Result<u64, StoreError> {
        Ok(number(self.catalog_row(Table::Events, LAST)?))
    }

    /// The newest `limit` events, any older [`Self::open_incidents`], and the incidents that only
    /// changes of accounts have moved beyond the limit. The oldest is first.
    pub fn events(&self, limit: u64, now_ms: u64) -> Result<Vec<StoredEvent>, StoreError> {
        let last = self.last_event_id()?;
        let account_changes = number(self.catalog_row(Table::Events, ACCOUNT_CHANGES)?);
        let mut events = self.open_incidents(now_ms)?;
        for (series, newest) in [
            (Series::General, last.saturating_sub(account_changes)),
            (Series::Accounts, account_changes),
        ] {
            for position in newest.saturating_sub(limit.min(EVENTS_MAX)) + 1..=newest {
                events.extend(self.stored_event(&series.row(position), now_ms)?);
            }
        }
        events.retain(|it| {
            it.id > last.saturating_sub(limit) || EventKind::INCIDENTS.contains(&it.event.kind)
        });
        events.sort_by_key(|it| it.id);
        events.dedup_by_key(|it| it.id);
        Ok(events)
    }

    /// The newest incident of each kind, if it is open. The oldest is first.
    pub fn open_incidents(&self, now_ms: u64) -> Result<Vec<StoredEvent>, StoreError> {
        let mut open = Vec::new();
        for kind in EventKind::INCIDENTS {
            if let Some(incident) = self.stored_event(&incident_row(kind), now_ms)?
                && incident.is_open
            {
                open.push(incident);
            }
        }
        open.sort_by_key(|incident| incident.id);
        Ok(open)
    }

    fn stored_event(&self, name: &[u8], now_ms: u64) -> Result<Option<StoredEvent>, StoreError> {
        let Some(row) = self.catalog_row(Table::Events, name)? else { return Ok(None) };
        let id = number(Some(row));
        let event = row.get(size_of::<u64>()..).and_then(ClusterEvent::decode);
        let event = event.ok_or_else(|| corrupt("cluster event"))?;
        let is_open = EventKind::INCIDENTS.contains(&event.kind)
            && (event.kind.needs_acknowledgement()
                || now_ms.saturating_sub(event.wall_ms) < OPEN_MS)
            && id > acknowledged_id(self.catalog_row(Table::Events, ACKNOWLEDGED)?);
        Ok(Some(StoredEvent { id, event, is_open }))
    }
}
