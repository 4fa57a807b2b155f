//! The encoding of results. Nodes send them to each other, and the database stores them for
//! idempotent retries.

use bytes::Bytes;

use super::{Code, Input, whole};
use crate::command::increment::CounterFault;
use crate::command::query::Found;
use crate::command::usage::OverQuota;
use crate::command::{Applied, Granted, KeyLock, OpResult, Written};

impl Code for Written {
    fn put(&self, out: &mut Vec<u8>) {
        for number in [self.revision, self.create_revision, self.version, self.lease, self.ttl_ms] {
            number.put(out);
        }
        self.prev.put(out);
    }
    fn parse(input: &mut Input<'_>) -> Option<Self> {
        Some(Self {
            revision: u64::parse(input)?,
            create_revision: u64::parse(input)?,
            version: u64::parse(input)?,
            lease: u64::parse(input)?,
            ttl_ms: u64::parse(input)?,
            prev: Option::parse(input)?,
        })
    }
}

impl Code for Granted {
    fn put(&self, out: &mut Vec<u8>) {
        self.id.put(out);
        self.ttl_ms.put(out);
    }
    fn parse(input: &mut Input<'_>) -> Option<Self> {
        Some(Self { id: u64::parse(input)?, ttl_ms: u64::parse(input)? })
    }
}

impl Code for KeyLock {
    fn put(&self, out: &mut Vec<u8>) {
        self.name.put(out);
        self.token.put(out);
    }
    fn parse(input: &mut Input<'_>) -> Option<Self> {
        Some(Self { name: input.key()?, token: u64::parse(input)? })
    }
}

impl Code for CounterFault {
    fn put(&self, out: &mut Vec<u8>) {
        match *self {
            Self::Bound { value, ttl_ms } => {
                out.push(1);
                (value, ttl_ms).put(out);
            }
            Self::NotInteger => out.push(2),
            Self::Overflow => out.push(3),
        }
    }
    fn parse(input: &mut Input<'_>) -> Option<Self> {
        match input.byte()? {
            1 => Some(Self::Bound { value: i64::parse(input)?, ttl_ms: u64::parse(input)? }),
            2 => Some(Self::NotInteger),
            3 => Some(Self::Overflow),
            _ => None,
        }
    }
}

impl Code for OpResult {
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Self::Put(written) => {
                out.push(1);
                written.put(out);
            }
            Self::Deleted { deleted, prev } => {
                out.push(2);
                deleted.put(out);
                prev.put(out);
            }
            Self::Got { items, more } => {
                out.push(3);
                items.put(out);
                more.put(out);
            }
            Self::Granted(granted) => {
                out.push(4);
                granted.put(out);
            }
            Self::Found(Found { items, count, more }) => {
                out.push(5);
                items.put(out);
                (*count, *more).put(out);
            }
            Self::Txn { succeeded, results } => {
                out.push(6);
                succeeded.put(out);
                results.put(out);
            }
            Self::Incremented { value, written } => {
                out.push(7);
                value.put(out);
                written.put(out);
            }
        }
    }
    fn parse(input: &mut Input<'_>) -> Option<Self> {
        Some(match input.byte()? {
            1 => Self::Put(Written::parse(input)?),
            2 => Self::Deleted { deleted: u64::parse(input)?, prev: Vec::parse(input)? },
            3 => Self::Got { items: Vec::parse(input)?, more: bool::parse(input)? },
            4 => Self::Granted(Granted::parse(input)?),
            5 => {
                let items = Vec::parse(input)?;
                let count = u64::parse(input)?;
                Self::Found(Found { items, count, more: bool::parse(input)? })
            }
            6 => Self::Txn { succeeded: bool::parse(input)?, results: input.nested(Vec::parse)? },
            7 => Self::Incremented { value: i64::parse(input)?, written: Written::parse(input)? },
            _ => return None,
        })
    }
}

/// How deeply results can be nested: a replayed batch contains the results of its writes.
const DEPTH_MAX: usize = 3;

impl Applied {
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(64);
        self.put(&mut out);
        out.into()
    }

    /// Decodes a result; `None`: the bytes are not a valid one.
    #[must_use]
    pub fn decode(bytes: &Bytes) -> Option<Self> {
        whole::<Outermost>(bytes).map(|outermost| outermost.0)
    }

    fn put(&self, out: &mut Vec<u8>) {
        let mut numbers = |kind: u8, numbers: &[u64]| {
            out.push(kind);
            for number in numbers {
                number.put(out);
            }
        };
        match self {
            Self::Put(written) => {
                out.push(1);
                written.put(out);
            }
            Self::Deleted { deleted, revision, prev } => {
                numbers(2, &[*deleted, *revision]);
                prev.put(out);
            }
            Self::ConditionFailed { current } => {
                out.push(3);
                current.put(out);
            }
            Self::Unknown => out.push(4),
            Self::Touched { mod_revision, lease, ttl_ms } => {
                numbers(5, &[*mod_revision, *lease]);
                ttl_ms.put(out);
            }
            Self::Granted(granted) => {
                out.push(6);
                granted.put(out);
            }
            Self::KeptAlive { ttls_ms } => {
                out.push(7);
                ttls_ms.put(out);
            }
            Self::Revoked { deleted, revision } => numbers(8, &[*deleted, *revision]),
            Self::Locked { ticket, token, lease } => {
                numbers(9, &[*ticket, *lease]);
                token.put(out);
            }
            Self::Held { token } => numbers(10, &[*token]),
            Self::Unlocked { revision } => numbers(11, &[*revision]),
            Self::Txn { succeeded, revision, results } => {
                numbers(12, &[*revision]);
                succeeded.put(out);
                results.put(out);
            }
            Self::Batch { outcomes } => {
                numbers(13, &[outcomes.len() as u64]);
                for outcome in outcomes {
                    outcome.put(out);
                }
            }
            Self::Swept { more } => {
                out.push(14);
                more.put(out);
            }
            Self::NoKey => out.push(15),
            Self::NoLease { id } => numbers(16, &[*id]),
            Self::LeaseExists { id } => numbers(17, &[*id]),
            Self::NoLock => out.push(18),
            Self::Fenced { current } => {
                out.push(19);
                current.put(out);
            }
            Self::OtherRequest => out.push(20),
            Self::TooMany { actual } => numbers(21, &[*actual]),
            Self::Replayed(first) => {
                out.push(22);
                first.put(out);
            }
            Self::WithoutValues(rest) => {
                out.push(23);
                rest.put(out);
            }
            Self::TooLarge => out.push(24),
            Self::AccountsChanged { version } => {
                out.push(40);
                version.put(out);
            }
            Self::Postponed => out.push(26),
            Self::QuotaSet { existed } => {
                out.push(30);
                existed.put(out);
            }
            Self::OverQuota(over) => {
                numbers(31, &[over.limit, over.used, over.growth]);
                (over.is_keys, over.is_reclaiming).put(out);
                over.prefix.put(out);
            }
            Self::OverAllowance { limit, actual } => numbers(32, &[*limit, *actual]),
            Self::NotIncremented { key, fault } => {
                out.push(33);
                key.put(out);
                fault.put(out);
            }
            Self::LockedAny { ticket, lease, lock } => {
                numbers(36, &[*ticket, *lease]);
                lock.put(out);
            }
            Self::NoFreeKey => out.push(37),
            Self::LineServed => out.push(38),
            Self::HeldByEtcd => out.push(34),
            Self::Excluded { name } => {
                out.push(35);
                name.put(out);
            }
            Self::Cataloged { version } => {
                out.push(27);
                version.put(out);
            }
            Self::Alarmed { changed } => {
                out.push(25);
                changed.put(out);
            }
        }
    }

    fn parse(input: &mut Input<'_>, depth: usize) -> Option<Self> {
        let deeper = depth.checked_sub(1)?;
        Some(match input.byte()? {
            1 => Self::Put(Written::parse(input)?),
            2 => Self::Deleted {
                deleted: u64::parse(input)?,
                revision: u64::parse(input)?,
                prev: Option::parse(input)?,
            },
            3 => Self::ConditionFailed { current: Option::parse(input)? },
            4 => Self::Unknown,
            5 => {
                let mod_revision = u64::parse(input)?;
                let lease = u64::parse(input)?;
                Self::Touched { mod_revision, lease, ttl_ms: Option::parse(input)? }
            }
            6 => Self::Granted(Granted::parse(input)?),
            7 => Self::KeptAlive { ttls_ms: Vec::parse(input)? },
            8 => Self::Revoked { deleted: u64::parse(input)?, revision: u64::parse(input)? },
            9 => {
                let ticket = u64::parse(input)?;
                let lease = u64::parse(input)?;
                Self::Locked { ticket, token: Option::parse(input)?, lease }
            }
            10 => Self::Held { token: u64::parse(input)? },
            11 => Self::Unlocked { revision: u64::parse(input)? },
            12 => {
                let revision = u64::parse(input)?;
                let succeeded = bool::parse(input)?;
                Self::Txn { succeeded, revision, results: Vec::parse(input)? }
            }
            13 => {
                let count = usize::try_from(u64::parse(input)?).ok()?;
                if count > input.all.len() - input.at {
                    return None;
                }
                let outcomes =
                    (0..count).map(|_| Self::parse(input, deeper)).collect::<Option<_>>();
                Self::Batch { outcomes: outcomes? }
            }
            14 => Self::Swept { more: bool::parse(input)? },
            15 => Self::NoKey,
            16 => Self::NoLease { id: u64::parse(input)? },
            17 => Self::LeaseExists { id: u64::parse(input)? },
            18 => Self::NoLock,
            19 => Self::Fenced { current: Option::parse(input)? },
            20 => Self::OtherRequest,
            21 => Self::TooMany { actual: u64::parse(input)? },
            22 => Self::Replayed(Box::new(Self::parse(input, deeper)?)),
            23 => Self::WithoutValues(Box::new(Self::parse(input, deeper)?)),
            24 => Self::TooLarge,
            40 => Self::AccountsChanged { version: u64::parse(input)? },
            26 => Self::Postponed,
            30 => Self::QuotaSet { existed: bool::parse(input)? },
            31 => Self::OverQuota(Box::new(OverQuota {
                limit: u64::parse(input)?,
                used: u64::parse(input)?,
                growth: u64::parse(input)?,
                is_keys: bool::parse(input)?,
                is_reclaiming: bool::parse(input)?,
                prefix: Bytes::parse(input)?,
            })),
            32 => Self::OverAllowance { limit: u64::parse(input)?, actual: u64::parse(input)? },
            33 => Self::NotIncremented { key: input.key()?, fault: CounterFault::parse(input)? },
            34 => Self::HeldByEtcd,
            36 => Self::LockedAny {
                ticket: u64::parse(input)?,
                lease: u64::parse(input)?,
                lock: Option::parse(input)?,
            },
            37 => Self::NoFreeKey,
            38 => Self::LineServed,
            35 => Self::Excluded { name: input.key()? },
            27 => Self::Cataloged { version: u64::parse(input)? },
            25 => Self::Alarmed { changed: bool::parse(input)? },
            _ => return None,
        })
    }
}

struct Outermost(Applied);

impl Code for Outermost {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
    }
    fn parse(input: &mut Input<'_>) -> Option<Self> {
        Applied::parse(input, DEPTH_MAX).map(Self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::OwnedRecord;

    #[test]
    fn results_are_decoded_only_as_a_whole() {
        let record = OwnedRecord {
            create_revision: 1,
            mod_revision: 2,
            nth: 3,
            version: 2,
            lease: 0,
            expiry_ms: 0,
            wall_ms: 7,
            content_type: String::new(),
            value: Bytes::from_static(b"old"),
        };
        let written = Written {
            revision: 6,
            create_revision: 5,
            version: 2,
            lease: 3,
            ttl_ms: 4,
            prev: Some(record.clone()),
        };
        let granted = Granted { id: 3, ttl_ms: 9 };
        let item = (Bytes::from_static(b"k"), record.clone());
        let all = vec![
            Applied::Put(written.clone()),
            Applied::Deleted { deleted: 1, revision: 7, prev: Some(record) },
            Applied::ConditionFailed { current: None },
            Applied::ConditionFailed { current: Some(6) },
            Applied::Touched { mod_revision: 4, lease: 6, ttl_ms: Some(3) },
            Applied::Granted(granted),
            Applied::KeptAlive { ttls_ms: vec![None, Some(3)] },
            Applied::Revoked { deleted: 4, revision: 5 },
            Applied::Locked { ticket: 3, token: Some(4), lease: 5 },
            Applied::LockedAny {
                ticket: 3,
                lease: 5,
                lock: Some(KeyLock { name: "a".into(), token: 4 }),
            },
            Applied::NoFreeKey,
            Applied::LineServed,
            Applied::Held { token: 4 },
            Applied::Unlocked { revision: 9 },
            Applied::Txn {
                succeeded: true,
                revision: 9,
                results: vec![
                    OpResult::Incremented { value: -1, written: written.clone() },
                    OpResult::Put(written),
                    OpResult::Deleted { deleted: 1, prev: vec![item.clone()] },
                    OpResult::Txn {
                        succeeded: true,
                        results: vec![OpResult::Found(Found {
                            items: vec![item.clone()],
                            count: 2,
                            more: true,
                        })],
                    },
                    OpResult::Got { items: vec![item], more: true },
                    OpResult::Granted(granted),
                ],
            },
            Applied::Swept { more: true },
            Applied::NoKey,
            Applied::NoLease { id: 4 },
            Applied::LeaseExists { id: 4 },
            Applied::NoLock,
            Applied::Fenced { current: Some(3) },
            Applied::OtherRequest,
            Applied::TooMany { actual: 100_001 },
            Applied::Unknown,
            Applied::TooLarge,
            Applied::AccountsChanged { version: 7 },
            Applied::Postponed,
            Applied::OverAllowance { limit: 3, actual: 4 },
            Applied::Alarmed { changed: true },
            Applied::Cataloged { version: 7 },
            Applied::QuotaSet { existed: true },
            Applied::NotIncremented {
                key: "n".into(),
                fault: CounterFault::Bound { value: -1, ttl_ms: 2 },
            },
            Applied::OverQuota(Box::new(OverQuota {
                prefix: "a/".into(),
                is_keys: true,
                limit: 3,
                used: 2,
                growth: 4,
                is_reclaiming: false,
            })),
        ];
        let batch = Applied::Batch { outcomes: all.clone() };
        let stored_outcome = Applied::Replayed(Box::new(batch.clone()));
        for applied in all.into_iter().chain([batch, stored_outcome.clone()]) {
            let bytes = applied.encode();
            for cut in 0..bytes.len() {
                assert_eq!(Applied::decode(&bytes.slice(..cut)), None, "cut at {cut}");
            }
            assert_eq!(Applied::decode(&bytes), Some(applied));
        }
        let deep = Applied::Replayed(Box::new(Applied::Replayed(Box::new(stored_outcome))));
        assert_eq!(Applied::decode(&deep.encode()), None, "deeper nesting is refused");
    }
}
