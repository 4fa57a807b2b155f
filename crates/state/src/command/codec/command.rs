//! The encoding of commands in log entries.

use bytes::Bytes;

use super::{Code, Input, put_bytes};
use crate::command::event::ClusterEvent;
use crate::command::increment::Increment;
use crate::command::query::{Order, Query};
use crate::command::table::{ROW_NAME_MAX, Table};
use crate::command::usage::{QUOTA_PREFIX_MAX, Usage};
use crate::command::{
    Allowance, CALLER_MAX, CONTENT_TYPE_MAX, Command, Compare, Conditions, Content, Fence,
    IDEMPOTENCY_KEY_MAX, Idempotency, KEY_MAX, Keep, KeyRange, LOCK_NAME_MAX, Lifetime, OWNER_MAX,
    Op, Relation, Request, Subject, Sweep, Tags, Txn, Write,
};

impl Code for Tags {
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Self::Any => out.push(1),
            Self::Revisions(list) => {
                out.push(2);
                list.put(out);
            }
        }
    }
    fn parse(input: &mut Input<'_>) -> Option<Self> {
        match input.byte()? {
            1 => Some(Self::Any),
            2 => Vec::parse(input).map(Self::Revisions),
            _ => None,
        }
    }
}

impl Code for Conditions {
    fn put(&self, out: &mut Vec<u8>) {
        self.if_match.put(out);
        self.if_none_match.put(out);
    }
    fn parse(input: &mut Input<'_>) -> Option<Self> {
        Some(Self { if_match: Option::parse(input)?, if_none_match: Option::parse(input)? })
    }
}

impl Code for Lifetime {
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Self::Endless => out.push(0),
            Self::Ttl(ms) => {
                out.push(1);
                ms.put(out);
            }
            Self::Lease(id) => {
                out.push(2);
                id.put(out);
            }
            Self::NewLease => out.push(3),
        }
    }
    fn parse(input: &mut Input<'_>) -> Option<Self> {
        Some(match input.byte()? {
            0 => Self::Endless,
            1 => Self::Ttl(u64::parse(input)?),
            2 => Self::Lease(u64::parse(input)?),
            3 => Self::NewLease,
            _ => return None,
        })
    }
}

impl Code for Content {
    fn put(&self, out: &mut Vec<u8>) {
        self.lifetime.put(out);
        put_bytes(self.content_type.as_bytes(), out);
        self.value.put(out);
    }
    fn parse(input: &mut Input<'_>) -> Option<Self> {
        let lifetime = Lifetime::parse(input)?;
        let content_type = input.text(CONTENT_TYPE_MAX)?;
        Some(Self { value: Bytes::parse(input)?, content_type, lifetime })
    }
}

impl Code for KeyRange {
    fn put(&self, out: &mut Vec<u8>) {
        self.start.put(out);
        self.end.put(out);
    }
    fn parse(input: &mut Input<'_>) -> Option<Self> {
        let start = input.bytes_of(0..=KEY_MAX + 1)?;
        let end: Option<Bytes> = Option::parse(input)?;
        if end.as_ref().is_some_and(|end| end.len() > KEY_MAX + 1) {
            return None;
        }
        Some(Self { start, end })
    }
}

impl Code for Write {
    fn put(&self, out: &mut Vec<u8>) {
        self.key.put(out);
        self.put.put(out);
        self.conditions.put(out);
    }
    fn parse(input: &mut Input<'_>) -> Option<Self> {
        let key = input.key()?;
        Some(Self { key, put: Option::parse(input)?, conditions: Conditions::parse(input)? })
    }
}

impl Code for Relation {
    fn put(&self, out: &mut Vec<u8>) {
        out.push(match self {
            Self::Eq => 0,
            Self::Ne => 1,
            Self::Lt => 2,
            Self::Gt => 3,
        });
    }
    fn parse(input: &mut Input<'_>) -> Option<Self> {
        Some(match input.byte()? {
            0 => Self::Eq,
            1 => Self::Ne,
            2 => Self::Lt,
            3 => Self::Gt,
            _ => return None,
        })
    }
}

impl Code for Compare {
    fn put(&self, out: &mut Vec<u8>) {
        // An empty key says that a range follows.
        if let Some(key) = self.range.only_key() {
            key.put(out);
        } else {
            put_bytes(&[], out);
            self.range.put(out);
        }
        let mut number = |kind: u8, relation: &Relation, number: &u64| {
            out.push(kind);
            relation.put(out);
            number.put(out);
        };
        match &self.what {
            Subject::Version(relation, version) => number(1, relation, version),
            Subject::CreateRevision(relation, revision) => number(2, relation, revision),
            Subject::ModRevision(relation, revision) => number(3, relation, revision),
            Subject::Lease(relation, id) => number(6, relation, id),
            Subject::Exists(exists) => {
                out.push(4);
                exists.put(out);
            }
            Subject::Value(relation, value) => {
                out.push(5);
                relation.put(out);
                value.put(out);
            }
        }
    }
    fn parse(input: &mut Input<'_>) -> Option<Self> {
        let range = match &input.bytes_of(0..=KEY_MAX)?[..] {
            [] => KeyRange::parse(input).filter(|range| range.only_key().is_none())?,
            key => KeyRange::key(key),
        };
        let what = match input.byte()? {
            1 => Subject::Version(Relation::parse(input)?, u64::parse(input)?),
            2 => Subject::CreateRevision(Relation::parse(input)?, u64::parse(input)?),
            3 => Subject::ModRevision(Relation::parse(input)?, u64::parse(input)?),
            4 => Subject::Exists(bool::parse(input)?),
            5 => Subject::Value(Relation::parse(input)?, Bytes::parse(input)?),
            6 => Subject::Lease(Relation::parse(input)?, u64::parse(input)?),
            _ => return None,
        };
        Some(Self { range, what })
    }
}

impl Code for Query {
    fn put(&self, out: &mut Vec<u8>) {
        self.range.put(out);
        self.limit.put(out);
        out.push(self.order as u8);
        (self.descending, self.keys_only).put(out);
        for revisions in [&self.created, &self.modified] {
            revisions.clone().into_inner().put(out);
        }
    }
    fn parse(input: &mut Input<'_>) -> Option<Self> {
        Some(Self {
            range: KeyRange::parse(input)?,
            limit: u64::parse(input)?,
            order: *Order::ALL.get(usize::from(input.byte()?))?,
            descending: bool::parse(input)?,
            keys_only: bool::parse(input)?,
            created: u64::parse(input)?..=u64::parse(input)?,
            modified: u64::parse(input)?..=u64::parse(input)?,
        })
    }
}

/// `whole` is encoded in the command's tag.
impl Code for Txn {
    fn put(&self, out: &mut Vec<u8>) {
        self.compares.put(out);
        self.then.put(out);
        self.otherwise.put(out);
    }
    fn parse(input: &mut Input<'_>) -> Option<Self> {
        let compares = Vec::parse(input)?;
        let then = Vec::parse(input)?;
        Some(Self { compares, then, otherwise: Vec::parse(input)?, whole: false })
    }
}

/// Flags in the tag of a put operation.
const KEEP_VALUE: u8 = 16;
const KEEP_LIFETIME: u8 = 32;

impl Code for Op {
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Self::Put { key, content, keep, prev } => {
                let Keep { value, lifetime } = *keep;
                out.push(1 + u8::from(value) * KEEP_VALUE + u8::from(lifetime) * KEEP_LIFETIME);
                key.put(out);
                content.put(out);
                prev.put(out);
            }
            Self::Delete { range, prev } => {
                out.push(2);
                range.put(out);
                prev.put(out);
            }
            Self::Get { range, limit } => {
                out.push(3);
                range.put(out);
                limit.put(out);
            }
            Self::Grant { ttl_ms } => {
                out.push(4);
                ttl_ms.put(out);
            }
            Self::Query(query) => {
                out.push(5);
                query.put(out);
            }
            Self::Txn(txn) => {
                out.push(6);
                txn.put(out);
            }
            Self::Increment(Increment { key, by, min, max, ttl_ms }) => {
                out.push(7);
                key.put(out);
                by.put(out);
                (*min, *max).put(out);
                ttl_ms.put(out);
            }
        }
    }
    fn parse(input: &mut Input<'_>) -> Option<Self> {
        Some(match input.byte()? {
            kind if kind & !(KEEP_VALUE | KEEP_LIFETIME) == 1 => Self::Put {
                keep: Keep { value: kind & KEEP_VALUE != 0, lifetime: kind & KEEP_LIFETIME != 0 },
                key: input.key()?,
                content: Content::parse(input)?,
                prev: bool::parse(input)?,
            },
            2 => Self::Delete { range: KeyRange::parse(input)?, prev: bool::parse(input)? },
            3 => Self::Get { range: KeyRange::parse(input)?, limit: u64::parse(input)? },
            4 => Self::Grant { ttl_ms: u64::parse(input)? },
            5 => Self::Query(Box::new(Query::parse(input)?)),
            6 => Self::Txn(input.nested(Txn::parse)?),
            7 => Self::Increment(Increment {
                key: input.key()?,
                by: i64::parse(input)?,
                min: Option::parse(input)?,
                max: Option::parse(input)?,
                ttl_ms: Option::parse(input)?,
            }),
            _ => return None,
        })
    }
}

impl Code for Sweep {
    fn put(&self, out: &mut Vec<u8>) {
        self.expire.put(out);
        for number in [
            self.history_events,
            self.history_bytes,
            self.idempotency_ms,
            self.idempotency_count,
            self.idempotency_bytes,
        ] {
            number.put(out);
        }
    }
    fn parse(input: &mut Input<'_>) -> Option<Self> {
        Some(Self {
            expire: bool::parse(input)?,
            history_events: u64::parse(input)?,
            history_bytes: u64::parse(input)?,
            young: None,
            idempotency_ms: u64::parse(input)?,
            idempotency_min_ms: None,
            idempotency_count: u64::parse(input)?,
            idempotency_bytes: u64::parse(input)?,
        })
    }
}

const PUT: u8 = 1;
const DELETE: u8 = 2;
const DELETE_RANGE: u8 = 3;
const TOUCH: u8 = 4;
const GRANT: u8 = 5;
const KEEP_ALIVE: u8 = 6;
const REVOKE: u8 = 7;
const LOCK: u8 = 8;
const UNLOCK: u8 = 9;
const TXN: u8 = 10;
const BATCH: u8 = 11;
const SWEEP: u8 = 12;
const WHOLE_TXN: u8 = 13;
const SWEEP_OF_OLD: u8 = 14;
const COMPACT: u8 = 15;
const ALARM: u8 = 16;
const COMPACT_BEFORE: u8 = 17;
const CATALOG: u8 = 18;
const QUOTA: u8 = 20;
const SWEEP_WITH_MIN: u8 = 21;
const LOCK_WITH_ETCD: u8 = 22;
const LOCK_ANY: u8 = 23;
const SERVE_LINE: u8 = 24;
const LEAVE_LINE: u8 = 25;

impl Code for Command {
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Self::Put { key, value, content_type, lifetime, conditions, prev } => {
                out.push(PUT);
                prev.put(out);
                lifetime.put(out);
                conditions.put(out);
                key.put(out);
                put_bytes(content_type.as_bytes(), out);
                // Reserve for the length prefix too, so that the buffer of a large value is not
                // doubled.
                out.reserve(size_of::<u32>() + value.len());
                value.put(out);
            }
            Self::Delete { key, conditions, prev } => {
                out.push(DELETE);
                prev.put(out);
                conditions.put(out);
                key.put(out);
            }
            Self::DeleteRange { range } => {
                out.push(DELETE_RANGE);
                range.put(out);
            }
            Self::Touch { key, ttl_ms, conditions } => {
                out.push(TOUCH);
                key.put(out);
                ttl_ms.put(out);
                conditions.put(out);
            }
            Self::Grant { id, ttl_ms } => {
                out.push(GRANT);
                id.put(out);
                ttl_ms.put(out);
            }
            Self::KeepAlive { ids } => {
                out.push(KEEP_ALIVE);
                ids.put(out);
            }
            Self::Revoke { id } => {
                out.push(REVOKE);
                id.put(out);
            }
            Self::Lock { name, lease, ttl_ms, owner, queue, etcd } => {
                out.push(if *etcd { LOCK_WITH_ETCD } else { LOCK });
                name.put(out);
                lease.put(out);
                ttl_ms.put(out);
                put_bytes(owner.as_bytes(), out);
                queue.put(out);
            }
            Self::Unlock { name, ticket } => {
                out.push(UNLOCK);
                name.put(out);
                ticket.put(out);
            }
            Self::LockAny { prefix, lease, ttl_ms, owner, queue } => {
                out.push(LOCK_ANY);
                prefix.put(out);
                (*lease, *ttl_ms).put(out);
                put_bytes(owner.as_bytes(), out);
                queue.put(out);
            }
            Self::ServeLine { prefix } => {
                out.push(SERVE_LINE);
                prefix.put(out);
            }
            Self::LeaveLine { prefix, lease, ticket } => {
                out.push(LEAVE_LINE);
                prefix.put(out);
                (*lease, *ticket).put(out);
            }
            Self::Txn(txn) => {
                out.push(if txn.whole { WHOLE_TXN } else { TXN });
                txn.put(out);
            }
            Self::Batch(writes) => {
                out.push(BATCH);
                writes.put(out);
            }
            Self::Sweep(sweep) => {
                if let Some(min_ms) = sweep.idempotency_min_ms {
                    out.push(SWEEP_WITH_MIN);
                    min_ms.put(out);
                    sweep.young.put(out);
                } else if let Some(young) = sweep.young {
                    out.push(SWEEP_OF_OLD);
                    young.put(out);
                } else {
                    out.push(SWEEP);
                }
                sweep.put(out);
            }
            Self::Compact { revision } => {
                out.push(COMPACT);
                revision.put(out);
            }
            Self::CompactBefore { revision } => {
                out.push(COMPACT_BEFORE);
                revision.put(out);
            }
            Self::Catalog { table, version, changes } => {
                out.extend([CATALOG, *table as u8]);
                version.put(out);
                changes.put(out);
            }
            Self::Quota { prefix, limit } => {
                out.push(QUOTA);
                prefix.put(out);
                limit.map(|limit| (limit.bytes, limit.keys)).put(out);
            }
            Self::Alarm { member, raised } => {
                out.push(ALARM);
                (*member, *raised).put(out);
            }
        }
    }

    fn parse(input: &mut Input<'_>) -> Option<Self> {
        Some(match input.byte()? {
            PUT => {
                let prev = bool::parse(input)?;
                let lifetime = Lifetime::parse(input)?;
                let conditions = Conditions::parse(input)?;
                let key = input.key()?;
                let content_type = input.text(CONTENT_TYPE_MAX)?;
                let value = Bytes::parse(input)?;
                Self::Put { key, value, content_type, lifetime, conditions, prev }
            }
            DELETE => {
                let prev = bool::parse(input)?;
                let conditions = Conditions::parse(input)?;
                Self::Delete { key: input.key()?, conditions, prev }
            }
            DELETE_RANGE => Self::DeleteRange { range: KeyRange::parse(input)? },
            TOUCH => Self::Touch {
                key: input.key()?,
                ttl_ms: Option::parse(input)?,
                conditions: Conditions::parse(input)?,
            },
            GRANT => Self::Grant { id: u64::parse(input)?, ttl_ms: u64::parse(input)? },
            KEEP_ALIVE => Self::KeepAlive { ids: Vec::parse(input)? },
            REVOKE => Self::Revoke { id: u64::parse(input)? },
            tag @ (LOCK | LOCK_WITH_ETCD) => Self::Lock {
                name: input.bytes_of(1..=LOCK_NAME_MAX)?,
                lease: u64::parse(input)?,
                ttl_ms: u64::parse(input)?,
                owner: input.text(OWNER_MAX)?,
                queue: bool::parse(input)?,
                etcd: tag == LOCK_WITH_ETCD,
            },
            UNLOCK => Self::Unlock {
                name: input.bytes_of(1..=LOCK_NAME_MAX)?,
                ticket: u64::parse(input)?,
            },
            LOCK_ANY => Self::LockAny {
                prefix: input.key()?,
                lease: u64::parse(input)?,
                ttl_ms: u64::parse(input)?,
                owner: input.text(OWNER_MAX)?,
                queue: bool::parse(input)?,
            },
            SERVE_LINE => Self::ServeLine { prefix: input.key()? },
            LEAVE_LINE => Self::LeaveLine {
                prefix: input.key()?,
                lease: u64::parse(input)?,
                ticket: u64::parse(input)?,
            },
            TXN => Self::Txn(Txn::parse(input)?),
            WHOLE_TXN => Self::Txn(Txn { whole: true, ..Txn::parse(input)? }),
            BATCH => Self::Batch(Vec::parse(input)?),
            SWEEP => Self::Sweep(Sweep::parse(input)?),
            SWEEP_OF_OLD => {
                let young = Some(u64::parse(input)?);
                Self::Sweep(Sweep { young, ..Sweep::parse(input)? })
            }
            SWEEP_WITH_MIN => {
                let idempotency_min_ms = Some(u64::parse(input)?);
                let young = Option::parse(input)?;
                Self::Sweep(Sweep { idempotency_min_ms, young, ..Sweep::parse(input)? })
            }
            COMPACT => Self::Compact { revision: u64::parse(input)? },
            COMPACT_BEFORE => Self::CompactBefore { revision: u64::parse(input)? },
            CATALOG => {
                let table = *Table::ALL.get(usize::from(input.byte()?))?;
                let version = u64::parse(input)?;
                let changes: Vec<(Bytes, Option<Bytes>)> = Vec::parse(input)?;
                let is_valid =
                    changes.iter().all(|(name, _)| (1..=ROW_NAME_MAX).contains(&name.len()));
                if !is_valid {
                    return None;
                }
                Self::Catalog { table, version, changes }
            }
            QUOTA => Self::Quota {
                prefix: input.bytes_of(0..=QUOTA_PREFIX_MAX)?,
                limit: Option::parse(input)?.map(|(bytes, keys)| Usage { bytes, keys }),
            },
            ALARM => Self::Alarm { member: u64::parse(input)?, raised: bool::parse(input)? },
            _ => return None,
        })
    }
}

impl Command {
    /// Encodes the payload of a log entry that contains only this command.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(64);
        self.put(&mut out);
        out.into()
    }
}

/// Tags of the optional fields that precede the command, in this order: wall-clock time, owner,
/// lease owner, [`Idempotency`], [`Fence`], accounts version, caller, [`Allowance`], event.
/// Version 0.1.0 supports only the idempotency key and the fence.
const IDEMPOTENCY: u8 = 64;
const FENCE: u8 = 65;
const WALL: u8 = 66;
const OWNER: u8 = 67;
const ACCOUNTS: u8 = 72;
const EFFECTIVE_OWNER: u8 = 73;
const CALLER: u8 = 74;
const ALLOWANCE: u8 = 75;
const EVENT: u8 = 76;

/// The first tag of a payload after its wall-clock time, accounts version and caller.
fn tag_after_common_fields(mut payload: &[u8]) -> Option<&u8> {
    for tag in [WALL, ACCOUNTS] {
        if payload.first() == Some(&tag) {
            payload = payload.get(1 + size_of::<u64>()..)?;
        }
    }
    if let Some(caller) = payload.strip_prefix(&[CALLER]) {
        let (len, name) = caller.split_first_chunk()?;
        payload = name.get(u32::from_le_bytes(*len) as usize..)?;
    }
    payload.first()
}

/// Is this a sweep or a compaction? Other requests are not decoded.
pub(crate) fn trims_history(payload: &Bytes) -> bool {
    matches!(
        tag_after_common_fields(payload),
        Some(
            &(SWEEP
                | SWEEP_OF_OLD
                | SWEEP_WITH_MIN
                | COMPACT
                | COMPACT_BEFORE
                | OWNER
                | EFFECTIVE_OWNER
                | IDEMPOTENCY
                | FENCE
                | ALLOWANCE
                | EVENT)
        )
    ) && Request::decode(payload).is_some_and(|request| {
        use Command::{Compact, CompactBefore, Sweep};
        matches!(request.command, Sweep(_) | Compact { .. } | CompactBefore { .. })
    })
}

impl Request {
    /// [`Request::wall_ms`] of a log entry, without decoding its command.
    #[must_use]
    pub fn stamp(kind: raft::types::EntryKind, payload: &[u8]) -> u64 {
        if kind != raft::types::EntryKind::Command {
            return 0;
        }
        let rest = payload.strip_prefix(&[WALL]);
        rest.and_then(<[u8]>::first_chunk).map_or(0, |bytes| u64::from_le_bytes(*bytes))
    }

    /// Encodes the payload of a log entry.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(512); // most requests fit, and are copied once
        if self.wall_ms != 0 {
            out.push(WALL);
            self.wall_ms.put(&mut out);
        }
        if let Some(owner) = &self.owner {
            out.push(OWNER);
            owner.put(&mut out);
        }
        if let Some(owner) = &self.effective_owner {
            out.push(EFFECTIVE_OWNER);
            owner.put(&mut out);
        }
        if let Some(Idempotency { key, fingerprint }) = &self.idempotency {
            out.push(IDEMPOTENCY);
            key.put(&mut out);
            fingerprint.put(&mut out);
        }
        if let Some(Fence { name, token }) = &self.fence {
            out.push(FENCE);
            name.put(&mut out);
            token.put(&mut out);
        }
        if let Some(version) = self.accounts_version {
            out.push(ACCOUNTS);
            version.put(&mut out);
        }
        if let Some(caller) = &self.caller {
            out.push(CALLER);
            caller.put(&mut out);
        }
        if let Some(Allowance { payer, limit }) = self.allowance {
            out.push(ALLOWANCE);
            (payer, limit).put(&mut out);
        }
        if let Some(event) = &self.event {
            out.push(EVENT);
            event.put(&mut out);
        }
        self.command.put(&mut out);
        out.into()
    }

    /// Decodes a payload. Keys and values share its memory. `None`: it is not a valid request.
    #[must_use]
    pub fn decode(payload: &Bytes) -> Option<Self> {
        let mut input = Input::new(payload);
        let mut wall_ms = 0;
        if payload.first() == Some(&WALL) {
            input.at += 1;
            wall_ms = u64::parse(&mut input).filter(|wall_ms| *wall_ms != 0)?;
        }
        let mut owner = None;
        if payload.get(input.at) == Some(&OWNER) {
            input.at += 1;
            owner = Some(input.bytes_of(0..=OWNER_MAX)?);
        }
        let mut effective_owner = None;
        if payload.get(input.at) == Some(&EFFECTIVE_OWNER) {
            input.at += 1;
            effective_owner = Some(input.bytes_of(1..=OWNER_MAX)?);
        }
        let mut idempotency = None;
        if payload.get(input.at) == Some(&IDEMPOTENCY) {
            input.at += 1;
            let key = input.bytes_of(1..=IDEMPOTENCY_KEY_MAX)?;
            idempotency = Some(Idempotency { key, fingerprint: u128::parse(&mut input)? });
        }
        let mut fence = None;
        if payload.get(input.at) == Some(&FENCE) {
            input.at += 1;
            let name = input.bytes_of(1..=LOCK_NAME_MAX)?;
            fence = Some(Fence { name, token: u64::parse(&mut input)? });
        }
        let mut accounts_version = None;
        if payload.get(input.at) == Some(&ACCOUNTS) {
            input.at += 1;
            accounts_version = Some(u64::parse(&mut input)?);
        }
        let mut caller = None;
        if payload.get(input.at) == Some(&CALLER) {
            input.at += 1;
            caller = Some(input.bytes_of(1..=CALLER_MAX)?);
        }
        let mut allowance = None;
        if payload.get(input.at) == Some(&ALLOWANCE) {
            input.at += 1;
            let (payer, limit) = <(u64, u64)>::parse(&mut input)?;
            allowance = Some(Allowance { payer, limit });
        }
        let mut event = None;
        if payload.get(input.at) == Some(&EVENT) {
            input.at += 1;
            event = Some(Box::new(ClusterEvent::parse(&mut input)?));
        }
        let command = Command::parse(&mut input)?;
        if input.at != payload.len() {
            return None;
        }
        Some(Self {
            wall_ms,
            owner,
            effective_owner,
            idempotency,
            fence,
            accounts_version,
            caller,
            allowance,
            event,
            command,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn content() -> Content {
        Content {
            value: Bytes::from_static(b"\0v"),
            content_type: "text/plain".into(),
            lifetime: Lifetime::NewLease,
        }
    }

    fn commands() -> Vec<Command> {
        let key = Bytes::from_static(b"\xff\x00a");
        let conditions = Conditions {
            if_match: Some(Tags::Revisions(vec![7, 9])),
            if_none_match: Some(Tags::Any),
        };
        let range = KeyRange::prefix(b"tmp/");
        let compare = |what| Compare { range: KeyRange::key(&key), what };
        vec![
            Command::Put {
                key: key.clone(),
                value: Bytes::new(),
                content_type: "text/plain".into(),
                lifetime: Lifetime::Ttl(30_000),
                conditions: conditions.clone(),
                prev: true,
            },
            Command::Delete { key: key.clone(), conditions: conditions.clone(), prev: false },
            Command::DeleteRange { range: range.clone() },
            Command::Touch { key: key.clone(), ttl_ms: Some(1), conditions: conditions.clone() },
            Command::Grant { id: 0, ttl_ms: 5 },
            Command::KeepAlive { ids: vec![1, 2] },
            Command::Revoke { id: 9 },
            Command::Lock {
                name: key.clone(),
                lease: 3,
                ttl_ms: 4,
                owner: "me".into(),
                queue: true,
                etcd: false,
            },
            Command::Unlock { name: key.clone(), ticket: 3 },
            Command::Txn(Txn {
                compares: vec![
                    compare(Subject::Exists(false)),
                    compare(Subject::Value(Relation::Ne, Bytes::from_static(b"x"))),
                    compare(Subject::Version(Relation::Lt, 3)),
                    compare(Subject::CreateRevision(Relation::Gt, 4)),
                    compare(Subject::ModRevision(Relation::Eq, 5)),
                ],
                then: vec![
                    Op::Grant { ttl_ms: 9 },
                    Op::Put {
                        key: key.clone(),
                        content: content(),
                        keep: Keep::NOTHING,
                        prev: true,
                    },
                    Op::Delete { range: range.clone(), prev: false },
                    Op::Increment(Increment {
                        key: "n".into(),
                        by: -1,
                        min: Some(-2),
                        max: None,
                        ttl_ms: Some(3),
                    }),
                ],
                otherwise: vec![Op::Get { range: range.clone(), limit: 7 }],
                whole: false,
            }),
            Command::Txn(Txn {
                compares: vec![Compare {
                    range: range.clone(),
                    what: Subject::Lease(Relation::Eq, 1),
                }],
                then: vec![Op::Query(Box::new(Query { order: Order::Value, ..Query::all(range) }))],
                otherwise: vec![Op::Txn(Txn::default())],
                whole: true,
            }),
            Command::Compact { revision: 3 },
            Command::CompactBefore { revision: 3 },
            Command::Alarm { member: 2, raised: true },
            Command::LockAny {
                prefix: "jobs/".into(),
                lease: 3,
                ttl_ms: 4,
                owner: "me".into(),
                queue: true,
            },
            Command::ServeLine { prefix: "jobs/".into() },
            Command::LeaveLine { prefix: "jobs/".into(), lease: 3, ticket: 4 },
            Command::Quota { prefix: "a/".into(), limit: Some(Usage { bytes: 9, keys: 2 }) },
            Command::Catalog {
                table: Table::Enrollment,
                version: 7,
                changes: vec![("a".into(), Some("b".into())), ("c".into(), None)],
            },
            Command::Sweep(Sweep { young: Some(8), ..Sweep::default() }),
            Command::Sweep(Sweep { idempotency_min_ms: Some(9), ..Sweep::default() }),
            Command::Sweep(Sweep {
                idempotency_min_ms: Some(0),
                young: Some(8),
                ..Sweep::default()
            }),
            Command::Batch(vec![
                Write { key: key.clone(), put: Some(content()), conditions },
                Write { key, put: None, conditions: Conditions::default() },
            ]),
            Command::Sweep(Sweep { expire: true, idempotency_ms: 3, ..Sweep::default() }),
        ]
    }

    #[test]
    fn requests_are_decoded_only_as_a_whole() {
        let idempotency = Idempotency { key: Bytes::from_static(b"again"), fingerprint: 1 << 100 };
        let fence = Fence { name: Bytes::from_static(b"jobs"), token: 4 };
        for command in commands() {
            for (wall_ms, idempotency, fence) in
                [(0, None, None), (1 << 40, Some(idempotency.clone()), Some(fence.clone()))]
            {
                let owner = fence.is_some().then(|| Bytes::from_static(b"team"));
                let command = command.clone();
                let accounts_version = owner.as_ref().map(|_| 7);
                let effective_owner = owner.as_ref().map(|_| Bytes::from_static(b"other"));
                let request = Request {
                    wall_ms,
                    owner,
                    effective_owner,
                    idempotency,
                    fence,
                    accounts_version,
                    caller: Some(Bytes::from_static(b"ann")),
                    allowance: accounts_version.map(|payer| Allowance { payer, limit: 9 }),
                    event: accounts_version.map(|ms| {
                        ClusterEvent::new(crate::EventKind::Restored, ms, "ann", "x").into()
                    }),
                    command,
                };
                let trims = matches!(
                    request.command,
                    Command::Sweep(_) | Command::Compact { .. } | Command::CompactBefore { .. }
                );
                assert_eq!(trims_history(&request.encode()), trims, "{request:?}");
                let bytes = request.encode();
                assert_eq!(Request::decode(&bytes), Some(request));
                for cut in 0..bytes.len() {
                    assert_eq!(Request::decode(&bytes.slice(..cut)), None, "cut at {cut}");
                }
            }
        }
    }
}
