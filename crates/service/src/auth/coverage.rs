//! Compares what commands do with the permissions that [`required_by`] asks for: whatever a command
//! changes or tells must be covered.

#![expect(clippy::wildcard_enum_match_arm, reason = "it picks out the outcomes that tell values")]

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::required_by;
use credentials::auth::Verb;
use raft::types::{EntryKind, Index, LogId, Term};
use state::{
    Applied, Command, Compare, Conditions, Content, Fence, Found, Keep, KeyRange, Lifetime, Op,
    OpResult, Query, RULES, Reason, Request, Subject, Tags, Txn, View, Write,
};
use store::{Db, Entry};
use testing::{Rng, empty_db};

/// A state machine and the newest view of it.
struct Machine {
    db: Db,
    index: u64,
}

impl Machine {
    fn new() -> Self {
        let mut db = empty_db();
        let mut txn = db.begin();
        txn.state_mut().rules = RULES;
        txn.commit().expect("room");
        Self { db, index: 0 }
    }

    fn view(&self) -> View {
        View::new(self.db.published().snapshot())
    }

    fn apply(&mut self, request: &Request) -> Applied {
        self.index += 1;
        let id = LogId { term: Term(1), index: Index(self.index) };
        let (kind, payload) = (EntryKind::Command, request.encode());
        let entry = Entry { id, kind, time_ms: self.index, chain: 0, payload };
        let mut txn = self.db.begin();
        let applied = state::apply(&mut txn, &entry, &state::Limits::PRODUCTION)
            .expect("intact")
            .expect("a command");
        txn.state_mut().applied = id;
        txn.commit().expect("room");
        applied
    }
}

/// The state of each lock and of each lease.
type Claims = (BTreeMap<Vec<u8>, String>, BTreeMap<u64, String>);

fn claims(view: &View, names: &[Bytes]) -> Claims {
    let lock = |name: &Bytes| Some((name.to_vec(), format!("{:?}", view.lock(name, 9).ok()??)));
    let leases = view.leases(0, usize::MAX, None).expect("intact");
    let leases = leases.into_iter().map(|it| (it.id, format!("{:?}", it.lease)));
    (names.iter().filter_map(lock).collect(), leases.collect())
}

fn differ<K: Ord + Clone>(one: &BTreeMap<K, String>, other: &BTreeMap<K, String>) -> BTreeSet<K> {
    let all = one.keys().chain(other.keys());
    all.filter(|key| one.get(*key) != other.get(*key)).cloned().collect()
}

/// The keys whose values or revisions an outcome tells.
fn told(outcome: &Applied, request: &Request) -> Vec<Bytes> {
    let own = match &request.command {
        Command::Put { key, .. } | Command::Delete { key, .. } | Command::Touch { key, .. } => {
            Some(key.clone())
        }
        _ => None,
    };
    match outcome {
        Applied::Put(written) if written.prev.is_some() => own.into_iter().collect(),
        Applied::Deleted { prev: Some(_), .. } | Applied::ConditionFailed { .. } => {
            own.into_iter().collect()
        }
        Applied::Txn { results, .. } => results.iter().flat_map(told_by_step).collect(),
        _ => Vec::new(),
    }
}

fn told_by_step(result: &OpResult) -> Vec<Bytes> {
    match result {
        OpResult::Got { items, .. }
        | OpResult::Found(Found { items, .. })
        | OpResult::Deleted { prev: items, .. } => items.iter().map(|it| it.0.clone()).collect(),
        OpResult::Txn { results, .. } => results.iter().flat_map(told_by_step).collect(),
        OpResult::Put(_) | OpResult::Granted(_) | OpResult::Incremented { .. } => Vec::new(),
    }
}

fn request(rng: &mut Rng, names: &[Bytes], view: &View) -> Request {
    let mut below = |end: u64| usize::try_from(rng.below(end)).expect("small");
    let (key, name) = (names[below(4)].clone(), names[below(4)].clone());
    let lease = 1 + below(6) as u64;
    let lifetime = [Lifetime::Endless, Lifetime::Ttl(50), Lifetime::Lease(lease)][below(3)];
    let tags = [None, Some(Tags::Any), Some(Tags::Revisions(vec![lease]))][below(3)].clone();
    let conditions = Conditions { if_match: tags, if_none_match: None };
    let content = Content { value: key.clone(), content_type: String::new(), lifetime };
    let range = [KeyRange::key(&key), KeyRange::prefix(b"a")][below(2)].clone();
    let prev = below(2) == 0;
    let command = match below(14) {
        0..=2 => {
            let (value, content_type) = (key.clone(), String::new());
            Command::Put { key, value, content_type, lifetime, conditions, prev }
        }
        3 => Command::Delete { key, conditions, prev },
        4 => Command::DeleteRange { range },
        5 => Command::Touch { key, ttl_ms: Some(9), conditions },
        6 => Command::Grant { id: lease, ttl_ms: 1000 },
        7 => Command::KeepAlive { ids: vec![lease] },
        8 => Command::Revoke { id: lease },
        9 => {
            let lease = [0, lease][below(2)];
            Command::Lock {
                name,
                lease,
                ttl_ms: 1000,
                owner: String::new(),
                queue: prev,
                etcd: false,
            }
        }
        10 => {
            let lock = view.lock(&name, 0).expect("intact");
            Command::Unlock { name, ticket: lock.map_or(1, |lock| lock.holder.ticket) }
        }
        11 => Command::Batch(vec![Write { key, put: Some(content), conditions }]),
        12 => {
            let put = Op::Put { key, content, keep: Keep::NOTHING, prev };
            let then = vec![Op::Query(Box::new(Query::all(range))), put];
            Command::Txn(Txn {
                then: vec![Op::Txn(Txn { then, ..Txn::default() })],
                ..Txn::default()
            })
        }
        _ => Command::Txn(Txn {
            whole: false,
            compares: vec![Compare { range: KeyRange::key(&name), what: Subject::Exists(prev) }],
            then: vec![
                Op::Put { keep: Keep::NOTHING, key, content, prev },
                Op::Grant { ttl_ms: 1000 },
            ],
            otherwise: vec![Op::Get { range: range.clone(), limit: 9 }, Op::Delete { range, prev }],
        }),
    };
    let fence = (below(9) == 0).then(|| Fence { name: names[0].clone(), token: lease });
    Request { fence, ..command.into() }
}

#[test]
fn whatever_a_command_changes_or_tells_is_asked_for() {
    let names = ["a", "ab", "b", "c"].map(Bytes::from);
    let (mut rng, mut machine) = (Rng::new(7), Machine::new());
    let (mut changes, mut tellings) = (0, 0);
    for _ in 0..3000 {
        let before = machine.view();
        let request = request(&mut rng, &names, &before);
        let asked = required_by(&request);
        let covers = |verb: Verb, key: &[u8]| {
            asked.iter().any(|permission| permission.verb == verb && permission.range.contains(key))
        };
        let outcome = machine.apply(&request);
        let after = machine.view();
        // The routes check the keys of a lease before they end it.
        let ends_lease = matches!(request.command, Command::Revoke { .. } | Command::Unlock { .. });
        let from = state::ChangePosition::after(before.revision());
        let budget = state::ChangeBudget::from(state::ChangeLimit::NONE);
        for change in after.changes_of(&from, |_| true, budget).expect("intact").0 {
            changes += 1;
            let is_covered = covers(Verb::Write, &change.key);
            assert!(is_covered || ends_lease && change.reason == Reason::Lease, "{request:?}");
        }
        for key in told(&outcome, &request) {
            tellings += 1;
            assert!(covers(Verb::Read, &key), "{request:?} tells {key:?}");
        }
        let (old, new) = (claims(&before, &names), claims(&after, &names));
        for name in differ(&old.0, &new.0) {
            assert!(ends_lease || covers(Verb::Lock, &name), "{request:?} changes lock {name:?}");
        }
        let is_lock = matches!(request.command, Command::Lock { .. } | Command::Unlock { .. });
        for lease in differ(&old.1, &new.1) {
            assert!(is_lock || covers(Verb::Lease, b"any"), "{request:?} changes lease {lease}");
        }
    }
    assert!(changes > 500 && tellings > 100, "{changes} changes, {tellings} values told");
}
