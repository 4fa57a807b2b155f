//! Applies random requests and compares everything that can be read with the model.

use std::collections::BTreeSet;

use super::model::{Model, stored};
use super::*;
use crate::rules::BOUNDED_WORK;
use testing::Rng;

/// The names that requests use. There are few, so that requests affect each other.
struct Names {
    keys: Vec<Bytes>,
    locks: Vec<Bytes>,
    idempotency: Vec<Bytes>,
}

impl Names {
    fn new() -> Self {
        let long = |len| vec![b'k'; len];
        let keys = ["a", "ab", "ab\0", "abc", "b", "b/1", "b/2"].map(|key| key.into());
        let bytes = [vec![0xff], vec![0xff, 0xff], long(KEY_MAX), long(KEY_MAX - 1)];
        let keys = keys.into_iter().chain(bytes.map(Bytes::from)).collect();
        let locks = [b"l".to_vec(), b"l\0\0".to_vec(), vec![b'n'; command::SHORT_LOCK_NAME_MAX]];
        let idempotency = [b"1".to_vec(), b"12".to_vec(), vec![b'o'; IDEMPOTENCY_KEY_MAX]];
        Self {
            keys,
            locks: locks.map(Bytes::from).into(),
            idempotency: idempotency.map(Bytes::from).into(),
        }
    }
}

/// Generates requests that suit the current state.
struct Draw<'a> {
    rng: &'a mut Rng,
    names: &'a Names,
    model: &'a Model,
    /// The index of the entry for the request.
    index: u64,
}

fn pick<'a, T>(rng: &mut Rng, from: &'a [T]) -> Option<&'a T> {
    let at = rng.below(from.len().max(1) as u64);
    from.get(usize::try_from(at).unwrap())
}

impl Draw<'_> {
    fn below(&mut self, end: u64) -> u64 {
        self.rng.below(end)
    }

    /// Returns true with a probability of 1 in `many`.
    fn one_in(&mut self, many: u64) -> bool {
        self.below(many) == 0
    }

    /// The same for what needs rules 5. Never by older rules.
    fn newer(&mut self, many: u64) -> bool {
        self.model.rules >= Rules(5) && self.one_in(many)
    }

    fn query(&mut self) -> Query {
        let mut revisions = || match self.below(6) {
            0 => self.index.saturating_sub(self.below(30))..=u64::MAX,
            1 => 0..=self.index.saturating_sub(self.below(30)),
            _ => 0..=u64::MAX,
        };
        Query {
            created: revisions(),
            modified: revisions(),
            range: if self.one_in(2) { KeyRange::ALL } else { self.range() },
            limit: if self.one_in(4) { u64::MAX } else { self.below(4) },
            order: *pick(self.rng, &Order::ALL).unwrap(),
            descending: self.one_in(2),
            keys_only: self.one_in(3),
        }
    }

    fn key(&mut self) -> Bytes {
        pick(self.rng, &self.names.keys).unwrap().clone()
    }

    fn value(&mut self) -> Bytes {
        let len = [0, 1, 3, 100, 3000][usize::try_from(self.below(5)).unwrap()];
        let seed = self.below(256);
        // A long value is in its cell, in a page of its own, or in both.
        let len =
            if len == 3000 { [1500, 3000, 4500][usize::try_from(seed % 3).unwrap()] } else { len };
        testing::patterned(seed, len).into()
    }

    fn ttl_ms(&mut self) -> u64 {
        1 + self.below(40)
    }

    fn lease(&mut self) -> u64 {
        let ids: Vec<u64> = self.model.leases.keys().copied().collect();
        match pick(self.rng, &ids) {
            Some(id) if !self.one_in(8) => *id,
            Some(_) | None => self.index.saturating_sub(2) + self.below(4),
        }
    }

    fn lifetime(&mut self) -> Lifetime {
        match self.below(5) {
            0 | 1 => Lifetime::Endless,
            2 => Lifetime::Ttl(self.ttl_ms()),
            _ => Lifetime::Lease(self.lease()),
        }
    }

    fn content(&mut self) -> Content {
        let content_type = ["", "text/plain", "a"][usize::try_from(self.below(3)).unwrap()];
        let (value, lifetime) = (self.value(), self.lifetime());
        Content { value, content_type: content_type.to_owned(), lifetime }
    }

    fn tags(&mut self, key: &Bytes) -> Option<Tags> {
        let current = self.model.keys.get(key).map_or(3, |record| record.mod_revision);
        match self.below(12) {
            0 => Some(Tags::Any),
            1 => Some(Tags::Revisions(vec![1, current])),
            2 => Some(Tags::Revisions(vec![current.saturating_sub(1)])),
            _ => None,
        }
    }

    fn conditions(&mut self, key: &Bytes) -> Conditions {
        Conditions { if_match: self.tags(key), if_none_match: self.tags(key) }
    }

    fn range(&mut self) -> KeyRange {
        let (one, other) = (self.key(), self.key());
        match self.below(6) {
            0..3 => KeyRange::key(&one),
            3 => KeyRange::prefix(&one[..1]),
            4 => KeyRange { start: one, end: Some(other) },
            _ => KeyRange { start: one, end: None },
        }
    }

    fn subject(&mut self, key: &Bytes) -> Subject {
        let relation =
            [Relation::Eq, Relation::Ne, Relation::Lt, Relation::Gt].map(|it| it.to_owned());
        let relation = *pick(self.rng, &relation).unwrap();
        let record = self.model.keys.get(key);
        let near = |number: u64, rng: &mut Rng| (number + rng.below(3)).saturating_sub(1);
        let number = |of: fn(&OwnedRecord) -> u64| record.map_or(0, of);
        match self.below(5) {
            _ if self.newer(6) => Subject::Lease(relation, near(number(|it| it.lease), self.rng)),
            0 => Subject::Exists(self.one_in(2)),
            1 => Subject::Value(relation, record.map_or(Bytes::new(), |it| it.value.clone())),
            2 => Subject::Version(relation, near(number(|it| it.version), self.rng)),
            3 => Subject::CreateRevision(relation, near(number(|it| it.create_revision), self.rng)),
            _ => Subject::ModRevision(relation, near(number(|it| it.mod_revision), self.rng)),
        }
    }

    fn ops(&mut self, depth: u32) -> Vec<Op> {
        let mut granted = false;
        let count = self.below(5);
        let op = |_| match self.below(7) {
            _ if depth < 3 && self.newer(6) => Op::Txn(self.txn(depth + 1)),
            _ if self.newer(4) => Op::Query(Box::new(self.query())),
            0..3 => {
                let mut content = self.content();
                if granted && self.one_in(2) {
                    content.lifetime = Lifetime::NewLease;
                }
                let keep = Keep { value: self.newer(6), lifetime: self.newer(6) };
                Op::Put { key: self.key(), content, keep, prev: self.one_in(2) }
            }
            3 => Op::Delete { range: self.range(), prev: self.one_in(2) },
            4 if !granted && depth == 0 => {
                granted = true;
                Op::Grant { ttl_ms: self.ttl_ms() }
            }
            _ => Op::Get { range: self.range(), limit: self.below(6) },
        };
        (0..count).map(op).collect()
    }

    fn txn(&mut self, depth: u32) -> Txn {
        loop {
            let mut compares = Vec::new();
            for _ in 0..self.below(3) {
                let key = self.key();
                let range = if self.newer(2) { self.range() } else { KeyRange::key(&key) };
                compares.push(Compare { what: self.subject(&key), range });
            }
            let (then, otherwise) = (self.ops(depth), self.ops(depth));
            let txn = Txn { compares, then, otherwise, whole: self.newer(2) };
            if txn.check().is_ok() {
                return txn;
            }
        }
    }

    fn batch(&mut self) -> Vec<Write> {
        let keys: BTreeSet<Bytes> = (0..self.below(4)).map(|_| self.key()).collect();
        let write = |key: Bytes| {
            let put = if self.one_in(3) { None } else { Some(self.content()) };
            Write { conditions: self.conditions(&key), put, key }
        };
        keys.into_iter().map(write).collect()
    }

    /// The name of a lock, and a ticket or token of one of its claims.
    fn claim(&mut self) -> (Bytes, u64) {
        let name = pick(self.rng, &self.names.locks).unwrap().clone();
        let queue = self.model.locks.get(&name).map(Vec::as_slice).unwrap_or_default();
        let ticket = match pick(self.rng, queue) {
            Some(claim) if self.rng.below(3) == 0 => claim.token,
            Some(claim) => claim.ticket,
            None => self.below(self.index),
        };
        (name, ticket)
    }

    fn sweep(&mut self) -> Sweep {
        let mut limit = |small: u64| if self.one_in(3) { self.below(small) } else { u64::MAX };
        Sweep {
            history_events: limit(60),
            history_bytes: limit(20_000),
            young: None,
            idempotency_ms: limit(100),
            idempotency_min_ms: None,
            idempotency_count: limit(4),
            idempotency_bytes: limit(2000),
            expire: !self.one_in(4),
        }
    }

    fn command(&mut self) -> Command {
        match self.below(26) {
            _ if self.newer(8) => Command::Txn(self.txn(0)),
            _ if self.newer(60) => Command::Alarm { member: self.below(2), raised: self.one_in(2) },
            _ if self.index > 200 && self.newer(30) => {
                Command::Compact { revision: self.index - self.below(9) }
            }
            0..7 => {
                let (key, Content { value, content_type, lifetime }) = (self.key(), self.content());
                let conditions = self.conditions(&key);
                Command::Put {
                    key,
                    value,
                    content_type,
                    lifetime,
                    conditions,
                    prev: self.one_in(2),
                }
            }
            7..9 => {
                let key = self.key();
                Command::Delete { conditions: self.conditions(&key), key, prev: self.one_in(2) }
            }
            9 => Command::DeleteRange { range: self.range() },
            10..12 => {
                let key = self.key();
                let ttl_ms = if self.one_in(2) { None } else { Some(self.ttl_ms()) };
                Command::Touch { conditions: self.conditions(&key), key, ttl_ms }
            }
            12..14 => {
                // This includes ids that a later entry would choose.
                let id = if self.one_in(2) { 0 } else { self.index + self.below(6) };
                Command::Grant { id, ttl_ms: self.ttl_ms() }
            }
            14 => {
                let ids = (0..self.below(4)).map(|_| self.lease()).collect();
                Command::KeepAlive { ids }
            }
            15 => Command::Revoke { id: self.lease() },
            16..19 => {
                let lease = if self.one_in(2) { 0 } else { self.lease() };
                Command::Lock {
                    name: self.claim().0,
                    lease,
                    ttl_ms: self.ttl_ms(),
                    owner: "someone".to_owned(),
                    queue: !self.one_in(4),
                    etcd: false,
                }
            }
            19 | 20 => {
                let (name, ticket) = self.claim();
                Command::Unlock { name, ticket }
            }
            21 | 22 => Command::Txn(self.txn(0)),
            23 => Command::Batch(self.batch()),
            _ => Command::Sweep(self.sweep()),
        }
    }

    /// A command whose result does not depend on how far deletions are.
    fn settled_command(&mut self) -> Command {
        loop {
            let command = self.command();
            if let Command::Sweep(_) = command {
                return Command::Sweep(keep_all());
            }
            if self.model.rules >= BOUNDED_WORK {
                return command;
            }
            if let Command::Grant { ttl_ms, .. } = command {
                return Command::Grant { id: 0, ttl_ms };
            }
            if !matches!(command, Command::Lock { .. } | Command::Unlock { .. }) {
                return command;
            }
        }
    }

    /// Nobody's owner, one of two teams, or somebody who may do everything.
    fn owner(&mut self) -> Option<Bytes> {
        let owners: [&'static [u8]; 3] = [b"", b"red", b"blue"];
        let owner = pick(self.rng, &owners).copied().map(Bytes::from_static);
        owner.filter(|_| !self.one_in(4))
    }

    fn effective_owner(&mut self) -> Option<Bytes> {
        let has_one = self.model.rules >= crate::rules::EFFECTIVE_OWNER && self.one_in(4);
        has_one.then(|| Bytes::from(if self.one_in(2) { "red" } else { "green" }))
    }

    /// Also for commands that a node would not name, such as sweeps.
    fn caller(&mut self) -> Option<Bytes> {
        let has_one = self.model.rules >= crate::rules::CALLER_NAMES && !self.one_in(4);
        has_one.then(|| match self.below(8) {
            0 => "x".repeat(CALLER_MAX).into(),
            nth => format!("caller {nth}").into(),
        })
    }

    fn request(&mut self) -> Request {
        let defers = self.model.defers();
        let command = if defers { self.settled_command() } else { self.command() };
        let idempotency = self.one_in(4).then(|| Idempotency {
            key: pick(self.rng, &self.names.idempotency).unwrap().clone(),
            fingerprint: u128::from(self.rng.below(2)),
        });
        let fence = ((!defers || self.model.rules >= BOUNDED_WORK) && self.one_in(12)).then(|| {
            let (name, token) = self.claim();
            Fence { name, token }
        });
        Request {
            wall_ms: self.rng.below(3) << 40,
            accounts_version: None,
            owner: self.owner(),
            effective_owner: self.effective_owner(),
            caller: self.caller(),
            event: None,
            // The model predicts no rejection, and the index check verifies the charges.
            allowance: (self.model.rules >= crate::rules::ALLOWANCES)
                .then_some(Allowance { payer: self.model.now_ms % 3, limit: u64::MAX }),
            idempotency,
            fence,
            command,
        }
    }
}

/// A request for the entry `index`.
pub(super) fn request(rng: &mut Rng, model: &Model, index: u64) -> Request {
    Draw { rng, names: &Names::new(), model, index }.request()
}

/// A record as the model has it.
fn seen(model: &Model, mut record: OwnedRecord) -> OwnedRecord {
    if model.defers() {
        record.nth = 0;
    }
    record
}

/// Changes as the model has them.
fn seen_changes(model: &Model, mut changes: Vec<Change>) -> Vec<Change> {
    for change in &mut changes {
        for record in [&mut change.record, &mut change.prev] {
            *record = record.take().map(|record| seen(model, record));
        }
    }
    if model.defers() {
        changes.sort_by(|one, other| (one.revision, &one.key).cmp(&(other.revision, &other.key)));
    }
    changes
}

fn sorted<T>(mut items: Vec<T>, reverse: bool) -> Vec<T> {
    if reverse {
        items.reverse();
    }
    items
}

fn bound(draw: &mut Draw<'_>) -> Bound<Vec<u8>> {
    let key = draw.key().to_vec();
    match draw.below(3) {
        0 => Bound::Unbounded,
        1 => Bound::Included(key),
        _ => Bound::Excluded(key),
    }
}

fn is_within(key: &[u8], range: &Range) -> bool {
    let after = match &range.start {
        Bound::Unbounded => true,
        Bound::Included(start) => key >= &start[..],
        Bound::Excluded(start) => key > &start[..],
    };
    let before = match &range.end {
        Bound::Unbounded => true,
        Bound::Included(end) => key <= &end[..],
        Bound::Excluded(end) => key < &end[..],
    };
    after && before
}

/// Reads a range at a revision, or the current one.
fn check_range(draw: &mut Draw<'_>, view: &View, at: Option<u64>, keys: &Keys) {
    let range = Range { start: bound(draw), end: bound(draw), reverse: draw.one_in(2) };
    let most = usize::try_from(1 + draw.below(15)).unwrap();
    // A listing of the past may take several scans, which share what they know of the changes.
    let part = if draw.one_in(2) { most } else { usize::try_from(1 + draw.below(4)).unwrap() };
    let mut changed = ChangedKeys::with_capacity(usize::try_from(draw.below(500)).unwrap());
    let (mut found, mut rest) = (Vec::new(), range.clone());
    loop {
        let end = most.min(found.len() + part);
        let visit = |item: Item<'_>| {
            let record = seen(draw.model, item.record.to_owned());
            found.push((Bytes::copy_from_slice(item.key), record));
            found.len() < end
        };
        match at {
            Some(revision) => view.scan_at(&rest, revision, &mut changed, visit).unwrap(),
            None => view.scan(&rest, visit).unwrap(),
        }
        if found.len() < end || end == most {
            break;
        }
        let last = Bound::Excluded(found[end - 1].0.to_vec());
        *(if range.reverse { &mut rest.end } else { &mut rest.start }) = last;
    }
    let all = keys.iter().filter(|(key, _)| is_within(key, &range));
    let all = all.map(|(key, record)| (key.clone(), record.clone())).collect();
    let mut wanted = sorted(all, range.reverse);
    wanted.truncate(most);
    let within = keys.keys().filter(|key| is_within(key, &range)).count() as u64;
    match at {
        None => assert_eq!(view.count(&range.keys()).unwrap(), within, "{range:?}"),
        Some(revision) => {
            let below = KeyRange { start: Bytes::new(), end: Some(range.keys().start) };
            let before = keys.keys().filter(|key| below.contains(key)).count() as u64;
            let counts = view.counts_at(&[below, range.keys()], revision).unwrap();
            assert_eq!(counts, [before, within], "{range:?} at {revision}");
            check_summaries(view, &range.keys(), (revision, revision + 3 * part as u64), most);
        }
    }
    assert!(found == wanted, "range {range:?} at {at:?}:\n{found:?}\nand should be\n{wanted:?}");
}

/// The summaries of a range agree with the single changes, which are compared with the model.
fn check_summaries(view: &View, range: &KeyRange, (from, to): (u64, u64), most: usize) {
    let mut changes = view.changes(from, usize::MAX, usize::MAX).unwrap();
    changes.retain(|change| range.contains(&change.key) && change.revision <= to);
    let keys: BTreeSet<_> = changes.iter().map(|change| &change.key).collect();
    let found = view.changed_between(range, (from, to), most).unwrap();
    assert!(found.iter().eq(keys.into_iter().take(most)), "{range:?} {from}..{to}: {found:?}");

    let reverse = most.is_multiple_of(2);
    let wanted = sorted(changes.chunk_by(|a, b| a.revision == b.revision).collect(), reverse);
    let found = view.revisions(range, (from, to), reverse, most).unwrap();
    assert_eq!(found.len(), wanted.len().min(most), "{range:?} up to {to}");
    for (found, wanted) in found.into_iter().zip(wanted) {
        let count = |kind| wanted.iter().filter(|change| change.kind == kind).count() as u64;
        assert_eq!((found.revision, found.wall_ms), (wanted[0].revision, wanted[0].wall_ms));
        assert_eq!((found.puts, found.deletes), (count(Kind::Put), count(Kind::Delete)));
        let first = wanted.iter().min_by_key(|change| &change.key).unwrap();
        let last = wanted.iter().max_by_key(|change| &change.key).unwrap();
        assert_eq!([&found.first[..], &found.last[..]], [&first.key[..], &last.key[..]]);
        assert_eq!((found.reason, &found.by), (first.reason, &first.by));
    }
}

/// Reads the history from a random revision.
fn check_past(draw: &mut Draw<'_>, view: &View) {
    let model = draw.model;
    let compact = model.compact;
    assert_eq!(view.compact_revision(), compact);
    assert_eq!(view.kept(compact), Ok(()));
    if let Some(gone) = compact.checked_sub(1) {
        assert_eq!(view.kept(gone), Err(Gone { oldest: compact }));
    }
    for _ in 0..3 {
        let revision = compact + draw.below(model.revision + 2 - compact);
        let state = model.at(revision);
        for key in &draw.names.keys {
            let record = view.get_at(key, revision).unwrap();
            let record = record.map(|record| seen(model, record.to_owned()));
            assert_eq!(record.as_ref(), state.get(key), "{key:?} at {revision}");
        }
        check_range(draw, view, Some(revision), &state);
        let query = draw.query();
        let mut got = view.query(&query, revision, &mut Meter::new(&mut |_| true)).unwrap();
        got.items.iter_mut().for_each(|(_, record)| *record = seen(model, record.clone()));
        assert_eq!(got, found(&state, &query), "{query:?} at {revision}");
        let (events, bytes) = match draw.below(3) {
            0 => (usize::MAX, usize::MAX),
            1 => (usize::try_from(draw.below(6)).unwrap(), usize::MAX),
            _ => (usize::MAX, usize::try_from(draw.below(3000)).unwrap()),
        };
        let mut wanted: Vec<Change> = Vec::new();
        for change in model.changes() {
            let is_new = wanted.last().is_some_and(|last| last.revision != change.revision);
            let weight = wanted.iter().map(Change::weight).sum::<usize>();
            if is_new && (wanted.len() >= events || weight >= bytes) {
                break;
            }
            if change.revision > revision {
                wanted.push(change);
            }
        }
        let found = view.changes(revision, events, bytes).unwrap();
        assert_eq!(seen_changes(model, found), seen_changes(model, wanted));
        check_pieces(view, revision, events, bytes);
    }
    let key = draw.key();
    let before = compact + draw.below(model.revision + 3 - compact);
    let most = usize::try_from(draw.below(5)).unwrap();
    let mut wanted = model.changes();
    wanted.retain(|change| change.key == key && change.revision < before);
    wanted.reverse();
    if before > compact {
        let cause = wanted.first().map(|change| (change.reason, change.by.clone()));
        assert_eq!(view.last_cause(&key, before - 1).unwrap(), cause, "{key:?} before {before}");
    }
    let more = wanted.len() > most;
    wanted.truncate(most);
    let (mut found, found_more) = view.history(&key, before, most, usize::MAX).unwrap();
    for record in found.iter_mut().flat_map(|it| [&mut it.record, &mut it.prev]) {
        *record = record.take().map(|record| seen(model, record));
    }
    assert_eq!((found, found_more), (wanted, more));
}

/// Changes that are read piece by piece are the same, also if the pieces end within revisions.
fn check_pieces(view: &View, revision: u64, events: usize, bytes: usize) {
    let budget = ChangeBudget::from(ChangeLimit { events, bytes });
    let (mut found, mut at) = (Vec::new(), ChangePosition::after(revision));
    while at.revision() < view.revision() {
        let (changes, next) = view.changes_of(&at, |_| true, budget).unwrap();
        assert!(next != at && view.continues(&next), "{at:?}");
        if let Some(last) = changes.last() {
            assert_eq!(next.revision() < last.revision, next.is_within_revision());
        }
        found.extend(changes);
        at = next;
    }
    assert_eq!(found, view.changes(revision, usize::MAX, usize::MAX).unwrap());
}

fn check_leases_and_locks(draw: &mut Draw<'_>, view: &View) {
    let model = draw.model;
    let to_view = |(id, lease): (&u64, &Lease)| {
        let keys = model.keys_of(*id).len() as u64;
        LeaseView { id: *id, lease: lease.clone(), keys }
    };
    let leases: Vec<LeaseView> = model.leases.iter().map(to_view).collect();
    let after = leases.get(1).map_or(0, |lease| lease.id);
    assert_eq!(view.leases(0, usize::MAX, None).unwrap(), leases);
    assert_eq!(
        view.leases(after, 2, None).unwrap(),
        leases.iter().filter(|it| it.id > after).take(2).cloned().collect::<Vec<_>>()
    );
    for lease in &leases {
        assert_eq!(view.lease(lease.id).unwrap(), Some(lease.clone()));
        let mut keys = Vec::new();
        view.lease_keys(lease.id, b"", |key| {
            keys.push(Bytes::copy_from_slice(key));
            true
        })
        .unwrap();
        assert_eq!(keys, model.keys_of(lease.id));
    }
    let unknown = draw.index + 100;
    assert_eq!(view.lease(unknown).unwrap(), None);
    let holders: Vec<(Bytes, Claim)> =
        model.locks.iter().map(|(name, queue)| (name.clone(), queue[0].clone())).collect();
    assert_eq!(view.locks(&KeyRange::ALL, usize::MAX).unwrap(), holders);
    for name in &draw.names.locks {
        let queue = model.locks.get(name).map(Vec::as_slice);
        let wanted = queue.and_then(<[_]>::split_first);
        let wanted = wanted.map(|(holder, waiting)| LockView {
            holder: holder.clone(),
            waiting: waiting.to_vec(),
        });
        assert_eq!(view.lock(name, usize::MAX).unwrap(), wanted);
    }
}

/// Compares all trees, and the counters of their sizes.
fn check_trees(machine: &Machine, model: &Model) {
    for tree in Tree::ALL.into_iter().filter(|_| !model.defers()) {
        let (found, wanted) = (machine.tree(tree), model.tree(tree));
        assert!(found == wanted, "{tree:?} has\n{found:?}\nand should have\n{wanted:?}");
    }
    machine.assert_consistent();
    let state = machine.db.state();
    assert_eq!(machine.view().keys(), model.keys.len() as u64);
    assert_eq!((state.revision, state.time_ms), (model.revision, model.now_ms));
    assert!(machine.view().alarms().unwrap().iter().eq(&model.alarms));
    // After a compaction, the size depends on how far the sweeps are.
    if state.deletions == 0 && !(model.defers() && model.compact > 0) {
        assert_eq!(state.history_bytes, model.history_bytes());
        assert_eq!(state.session_bytes, model.session_bytes());
    }
}

fn check(machine: &Machine, rng: &mut Rng, names: &Names, model: &Model) {
    check_trees(machine, model);
    let view = machine.view();
    let mut draw = Draw { rng, names, model, index: machine.next() };
    for key in &names.keys {
        let record = view.get(key).unwrap().map(|record| seen(model, record.to_owned()));
        assert_eq!(record.as_ref(), model.keys.get(key));
        assert!(record.is_none_or(|record| !stored(&record).is_empty()));
    }
    let range = draw.range();
    let within = model.keys.keys().filter(|key| range.contains(key)).count();
    assert_eq!(view.count(&range).unwrap(), within as u64, "{range:?}");
    check_range(&mut draw, &view, None, &model.keys);
    check_past(&mut draw, &view);
    check_leases_and_locks(&mut draw, &view);
}

/// How often each kind of outcome occurred, by name.
type Kinds = std::collections::BTreeMap<String, u64>;

fn note(kinds: &mut Kinds, outcome: &Applied) {
    let text = format!("{outcome:?}");
    let name = text.split([' ', '(', '{']).next().unwrap();
    *kinds.entry(name.to_owned()).or_default() += 1;
}

/// An outcome as text, without the numbers of events in a revision.
pub(super) fn without_numbers(outcome: &Applied) -> String {
    let text = format!("{outcome:?}");
    let parts =
        text.split("nth: ").map(|part| part.trim_start_matches(|c: char| c.is_ascii_digit()));
    parts.collect()
}

fn run(seed: u64, batches: u64, rules: Rules, kinds: &mut Kinds) {
    let (mut rng, names) = (Rng::new(seed), Names::new());
    let (mut machine, mut alone) = (Machine::with_rules(rules), Machine::with_rules(rules));
    let mut model = Model::default();
    model.rules = rules;
    let mut time_ms = 1000;
    for _ in 0..batches {
        let mut entries = Vec::new();
        let mut wanted = Vec::new();
        for index in (machine.next()..).take(usize::try_from(1 + rng.below(6)).unwrap()) {
            // The clocks of leaders differ.
            time_ms = (time_ms + rng.below(8)).saturating_sub(2);
            let request = Draw { rng: &mut rng, names: &names, model: &model, index }.request();
            wanted.push(model.apply(index, time_ms, &request));
            entries.push((time_ms, request));
        }
        let outcomes = machine.apply_all(&entries);
        for (((_, request), outcome), wanted) in entries.iter().zip(&outcomes).zip(&wanted) {
            let first = if let Applied::Replayed(first) = outcome { first } else { outcome };
            let is_sweep = matches!(first, Applied::Swept { .. });
            let same = if model.defers() {
                is_sweep || without_numbers(outcome) == without_numbers(wanted)
            } else {
                outcome == wanted
            };
            assert!(same, "{request:?}:\n{outcome:?}\nand should be\n{wanted:?}");
            note(kinds, outcome);
        }
        for (entry, outcome) in entries.iter().zip(&outcomes) {
            assert_eq!(alone.apply_all(std::slice::from_ref(entry)), std::slice::from_ref(outcome));
        }
        *kinds.entry("deferred".to_owned()).or_default() += u64::from(machine.db.state().deletions);
        assert_eq!(machine.digest(), alone.digest(), "batches make no difference");
        if rng.below(30) == 0 {
            machine.reopen();
        }
        check(&machine, &mut rng, &names, &model);
    }
    empty(&mut machine);
}

/// After everything is deleted, expired and trimmed, the database is empty.
fn empty(machine: &mut Machine) {
    machine.run(Command::DeleteRange { range: KeyRange::ALL });
    for member in machine.view().alarms().unwrap() {
        machine.run(Command::Alarm { member, raised: false });
    }
    machine.time_ms += 1 << 40;
    let all = Command::Sweep(Sweep { expire: true, ..Sweep::default() });
    for _ in 0..1000 {
        if machine.run(all.clone()) == (Applied::Swept { more: false }) {
            break;
        }
    }
    machine.time_ms += 1;
    machine.run(all);
    for tree in Tree::ALL.into_iter().filter(|tree| *tree != Tree::Replaced) {
        assert_eq!(machine.tree(tree), [], "{tree:?} is empty");
    }
    machine.assert_only_spans_are_replaced();
    machine.assert_consistent();
    let state = machine.db.state();
    assert_eq!((state.history_bytes, state.session_bytes), (0, 0));
}

#[test]
fn random_requests_lead_to_the_state_of_the_model() {
    let mut kinds = Kinds::new();
    for seed in 0..24 {
        run(seed, 150, Rules(2), &mut kinds);
    }
    let all = [
        "Put",
        "Deleted",
        "Touched",
        "Granted",
        "KeptAlive",
        "Revoked",
        "Locked",
        "Held",
        "Unlocked",
        "Txn",
        "Batch",
        "Swept",
        "ConditionFailed",
        "NoKey",
        "NoLease",
        "LeaseExists",
        "NoLock",
        "Fenced",
        "OtherRequest",
        "Replayed",
    ];
    for kind in all {
        assert!(kinds.get(kind).is_some_and(|count| *count > 20), "few are {kind}: {kinds:?}");
    }
}

#[test]
fn keys_are_gone_before_they_are_removed() {
    for (rules, seeds) in [(Rules(5), 100..112), (Rules(6), 112..120), (RULES, 120..136)] {
        let mut kinds = Kinds::new();
        seeds.for_each(|seed| run(seed, 150, rules, &mut kinds));
        assert!(kinds["deferred"] > 100, "{kinds:?}");
    }
}

/// A request that uses very few keys, so that each one changes thousands of times.
fn hot_request(rng: &mut Rng, keys: &[Bytes]) -> Request {
    let mut key = || pick(rng, keys).unwrap().clone();
    let (one, other) = (key(), key());
    let value = |rng: &mut Rng| content(&rng.below(1000).to_le_bytes(), Lifetime::Endless);
    let command = match rng.below(40) {
        0..4 => delete(&one),
        4 => Command::DeleteRange { range: KeyRange::ALL },
        // Some keys change several times in one revision.
        5 => {
            let write = |(nth, key): (usize, &Bytes)| Write {
                key: key.clone(),
                put: (nth % 3 != 1).then(|| content(&nth.to_le_bytes(), Lifetime::Endless)),
                conditions: Conditions::default(),
            };
            let keys = [&one, &other, &one, &one, &other];
            Command::Batch(keys.into_iter().enumerate().map(write).collect())
        }
        6 => {
            let (history_events, history_bytes) = match rng.below(12) {
                0 => (0, u64::MAX),
                1..4 => (rng.below(300), u64::MAX),
                4..7 => (u64::MAX, 50_000),
                _ => (2500, u64::MAX),
            };
            Command::Sweep(Sweep { history_events, history_bytes, ..keep_all() })
        }
        _ => {
            let Content { value, content_type, lifetime } = value(rng);
            let conditions = Conditions::default();
            Command::Put { key: one, value, content_type, lifetime, conditions, prev: false }
        }
    };
    command.into()
}

fn run_hot(seed: u64) -> usize {
    let keys = ["a", "ab", "b"].map(Bytes::from);
    let (mut rng, mut machine, mut model) = (Rng::new(seed), Machine::new(), Model::default());
    let mut most = 0;
    for batch in 0..900 {
        let mut entries = Vec::new();
        for index in (machine.next()..).take(usize::try_from(1 + rng.below(8)).unwrap()) {
            let request = hot_request(&mut rng, &keys);
            model.apply(index, 1000, &request);
            entries.push((1000, request));
        }
        machine.apply_all(&entries);
        most = most.max(model.events.len());
        if batch % 90 == 0 || batch == 899 {
            check_trees(&machine, &model);
            check_every_revision(&machine.view(), &model, &keys);
        }
    }
    most
}

/// Reads the history from each revision that it contains.
fn check_every_revision(view: &View, model: &Model, keys: &[Bytes]) {
    let changes = model.changes();
    let found = view.changes(model.compact, usize::MAX, usize::MAX).unwrap();
    for (found, wanted) in found.iter().zip(&changes) {
        assert_eq!(found, wanted);
    }
    assert_eq!(found.len(), changes.len());
    for revision in model.compact..=model.revision {
        let state = model.states.range(..=revision).next_back().map(|(_, state)| state);
        for key in keys {
            let record = view.get_at(key, revision).unwrap().map(|record| record.to_owned());
            let wanted = state.and_then(|state| state.get(key));
            assert_eq!(record.as_ref(), wanted, "{key:?} at {revision}");
        }
    }
    for key in keys {
        let mut of: Vec<Change> = changes.iter().filter(|it| it.key == *key).cloned().collect();
        of.reverse();
        let all = view.history(key, u64::MAX, usize::MAX, usize::MAX).unwrap();
        assert!(all == (of.clone(), false), "all of {key:?}");
        for before in (model.compact..=model.revision + 1).step_by(7) {
            let newer = of.iter().filter(|it| it.revision >= before).count();
            let (found, more) = view.history(key, before, 3, usize::MAX).unwrap();
            assert_eq!(found, of[newer..].iter().take(3).cloned().collect::<Vec<_>>());
            assert_eq!(more, of.len() > newer + 3);
        }
    }
}

#[test]
fn all_changes_of_hot_keys_can_be_read() {
    let most = (0..6).map(run_hot).max();
    assert!(most > Some(2000), "{most:?} events were there at most");
}
