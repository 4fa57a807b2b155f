//! What a node reports about its work, in heartbeats and their replies.

use raft::types::{Index, Term};

use super::{Fields, WireError, put};

/// A heartbeat only proves that its sender runs. This says whether it completes work.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The last entry that the sender has applied.
    pub applied: Index,
    /// What its work waits for, and for how many microseconds that has made no progress.
    pub waiting: Option<(Resource, u64)>,
    /// It grows while a large packet or a snapshot is arriving.
    pub arrivals: u64,
    /// Whether it has received entries that it has not synced yet.
    pub has_unsynced: bool,
    /// Whether it could take over as the leader.
    pub is_fit: bool,
    /// Whether it has recently resigned, because its entries did not arrive.
    pub has_bad_links: bool,
    /// The recent duration of its log syncs, in microseconds.
    pub sync_us: u64,
    /// The time in which it would commit an entry as the leader, in microseconds, if it knows that.
    pub delay_us: Option<u64>,
    /// A leader whose sync has stalled asks for a sync with a number of its choice. A follower returns
    /// that number when it has completed a sync that began after the request.
    pub sync_request: Option<u64>,
    /// Whether the sender knows that an operator has chosen the leader of this term.
    pub is_leader_chosen: bool,
    /// The newest voluntary handover that the sender knows of.
    pub handover: Option<Handover>,
}

/// What a node's work can wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource {
    /// A write or a sync of the log.
    Log,
    /// A checkpoint of the database.
    Database,
    /// Entries from the leader.
    Link,
}

impl Resource {
    /// The name in responses.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Log => "log",
            Self::Database => "database",
            Self::Link => "link",
        }
    }
}

/// A leader has given up its leadership although it could have continued.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Handover {
    /// The term of that leader.
    pub term: Term,
    /// The number of handovers in this series, including this one.
    pub count: u64,
    /// Microseconds since then. The nodes share no clock.
    pub age_us: u64,
}

/// Appends 0 for `None`, and otherwise the number plus one.
fn put_optional(out: &mut Vec<u8>, number: Option<u64>) {
    put(out, &[number.map_or(0, |number| number.saturating_add(1))]);
}

impl Report {
    pub(super) fn put(&self, out: &mut Vec<u8>) {
        let (resource, waiting_us) = match self.waiting {
            None => (0, 0),
            Some((Resource::Log, us)) => (1, us),
            Some((Resource::Database, us)) => (2, us),
            Some((Resource::Link, us)) => (3, us),
        };
        put(out, &[self.applied.0, resource, waiting_us, self.arrivals, self.sync_us]);
        put(
            out,
            &[self.has_unsynced, self.is_fit, self.has_bad_links, self.is_leader_chosen]
                .map(u64::from),
        );
        put_optional(out, self.delay_us);
        put_optional(out, self.sync_request);
        put(out, &[u64::from(self.handover.is_some())]);
        if let Some(Handover { term, count, age_us }) = self.handover {
            put(out, &[term.0, count, age_us]);
        }
    }

    pub(super) fn take(input: &mut Fields<'_>) -> Result<Self, WireError> {
        let applied = input.index()?;
        let waiting = match (input.u64()?, input.u64()?) {
            (0, _) => None,
            (1, us) => Some((Resource::Log, us)),
            (2, us) => Some((Resource::Database, us)),
            (3, us) => Some((Resource::Link, us)),
            _ => return Err(WireError::Malformed("unknown resource")),
        };
        Ok(Self {
            applied,
            waiting,
            arrivals: input.u64()?,
            sync_us: input.u64()?,
            has_unsynced: input.flag()?,
            is_fit: input.flag()?,
            has_bad_links: input.flag()?,
            is_leader_chosen: input.flag()?,
            delay_us: input.u64()?.checked_sub(1),
            sync_request: input.u64()?.checked_sub(1),
            handover: if input.flag()? {
                let term = Term(input.u64()?);
                Some(Handover { term, count: input.u64()?, age_us: input.u64()? })
            } else {
                None
            },
        })
    }
}
