//! Validation of transactions that does not depend on the state.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::range_set::RangeSet;
use crate::command::increment::Increment;
use crate::command::{KeyRange, Lifetime, NESTING_MAX, Op, Txn};

/// Why a transaction is invalid, whatever the state is.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadTxn {
    /// A key occurs twice. A revision can contain only one write of a key.
    #[error("key \"{}\" is written or deleted twice", .0.escape_ascii())]
    Twice(Bytes),
    /// The transaction grants more than one lease, or a nested transaction grants any.
    #[error("a transaction can create at most one lease")]
    TwoLeases,
    /// A key uses the new lease before a step that creates one.
    #[error("there is no lease step before the put that names the new lease")]
    NoLease,
    #[error("transactions can be nested at most {NESTING_MAX} deep")]
    TooDeep,
}

/// The keys and ranges that a list of operations may change.
#[derive(Default)]
struct Changes<'a> {
    written: BTreeSet<&'a Bytes>,
    deleted: Vec<&'a KeyRange>,
}

impl Changes<'_> {
    fn add(&mut self, other: Self) {
        self.written.extend(other.written);
        self.deleted.extend(other.deleted);
    }
}

impl Txn {
    /// Checks the rules that do not depend on the state.
    ///
    /// # Errors
    /// The first rule that is broken.
    pub fn check(&self) -> Result<(), BadTxn> {
        self.changes(1, false).map(drop)
    }

    /// Only one branch runs, so both may write the same key.
    fn changes(&self, depth: usize, granted: bool) -> Result<Changes<'_>, BadTxn> {
        if depth > NESTING_MAX {
            return Err(BadTxn::TooDeep);
        }
        let mut both = changes(&self.then, depth, granted)?;
        both.add(changes(&self.otherwise, depth, granted)?);
        Ok(both)
    }
}

fn changes(ops: &[Op], depth: usize, mut granted: bool) -> Result<Changes<'_>, BadTxn> {
    let mut all = Changes::default();
    let mut deleted = RangeSet::default();
    for op in ops {
        let mut own = Changes::default();
        match op {
            Op::Put { content, .. } if content.lifetime == Lifetime::NewLease && !granted => {
                return Err(BadTxn::NoLease);
            }
            Op::Put { key, .. } | Op::Increment(Increment { key, .. }) => {
                own.written = [key].into()
            }
            Op::Delete { range, .. } => own.deleted.push(range),
            Op::Txn(inner) => own = inner.changes(depth + 1, granted)?,
            Op::Get { .. } | Op::Query(_) => {}
            Op::Grant { .. } if granted || depth > 1 => return Err(BadTxn::TwoLeases),
            Op::Grant { .. } => granted = true,
        }
        let is_changed = |key: &&&Bytes| all.written.contains(**key) || deleted.contains(key);
        let written_in = |range: &&KeyRange| {
            all.written.range::<Bytes, _>(&range.start..).next().filter(|key| range.contains(key))
        };
        let twice = own.written.iter().find(is_changed);
        if let Some(key) = twice.or_else(|| own.deleted.iter().find_map(written_in)) {
            return Err(BadTxn::Twice((*key).clone()));
        }
        own.deleted.iter().for_each(|range| deleted.add(range));
        all.add(own);
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Content, Keep};

    fn put(key: &'static [u8], lifetime: Lifetime) -> Op {
        let content = Content { value: Bytes::new(), content_type: String::new(), lifetime };
        Op::Put { key: Bytes::from_static(key), content, keep: Keep::NOTHING, prev: false }
    }

    fn delete(prefix: &[u8]) -> Op {
        Op::Delete { range: KeyRange::prefix(prefix), prev: false }
    }

    #[test]
    fn a_transaction_writes_each_key_once() {
        let check = |ops: Vec<Op>| Txn { then: ops, ..Txn::default() }.check();
        let twice = |key: &'static [u8]| Err(BadTxn::Twice(Bytes::from_static(key)));
        assert_eq!(check(vec![put(b"b", Lifetime::Endless), put(b"a", Lifetime::Endless)]), Ok(()));
        assert_eq!(
            check(vec![put(b"a", Lifetime::Endless), put(b"a", Lifetime::Endless)]),
            twice(b"a")
        );
        assert_eq!(check(vec![delete(b"a"), put(b"ab", Lifetime::Endless)]), twice(b"ab"));
        assert_eq!(check(vec![delete(b"a"), put(b"b", Lifetime::Endless)]), Ok(()));
        assert_eq!(check(vec![delete(b"ab"), delete(b"a")]), Ok(()));
        assert_eq!(check(vec![delete(b"a"), delete(b"b")]), Ok(()));
        assert_eq!(check(vec![put(b"a", Lifetime::NewLease)]), Err(BadTxn::NoLease));
        let grant = || Op::Grant { ttl_ms: 1 };
        assert_eq!(check(vec![grant(), put(b"a", Lifetime::NewLease)]), Ok(()));
        assert_eq!(check(vec![grant(), grant()]), Err(BadTxn::TwoLeases));
        let branches = Txn {
            then: vec![put(b"a", Lifetime::Endless)],
            otherwise: vec![put(b"a", Lifetime::Endless)],
            ..Txn::default()
        };
        assert_eq!(branches.check(), Ok(()), "only one of them happens");
        let inner = || Op::Txn(branches.clone());
        assert_eq!(check(vec![inner(), put(b"b", Lifetime::Endless)]), Ok(()));
        for other in [inner(), delete(b""), put(b"a", Lifetime::Endless)] {
            assert_eq!(check(vec![inner(), other.clone()]), twice(b"a"));
            assert_eq!(check(vec![other, inner()]), twice(b"a"));
        }
    }

    #[test]
    fn what_passes_the_check_is_not_too_deep_for_the_log() {
        let mut txn = Txn::default();
        for depth in 1..=NESTING_MAX + 1 {
            let decoded = crate::Request::decode(&crate::Command::Txn(txn.clone()).encode());
            assert_eq!([txn.check().is_ok(), decoded.is_some()], [depth <= NESTING_MAX; 2]);
            txn = Txn { otherwise: vec![Op::Txn(txn)], ..Txn::default() };
        }
    }
}
