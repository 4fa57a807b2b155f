//! The space that keys and their history take, and that no outcome depends on the store's layout.

use store::Unthrottled;
use testing::{Rng, checkpoint, patterned, threshold_lens};

use super::*;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Order {
    /// Four clients take their keys from one counter.
    Interleaved,
    /// Each of four clients writes every fourth key, at its own pace.
    Drifting,
    Random,
}

impl Order {
    fn numbers(self, keys: usize, rng: &mut Rng) -> Vec<usize> {
        let mut next: Vec<usize> = (0..if self == Self::Random { keys } else { 4 }).collect();
        let mut counter = next.len()..;
        let mut numbers = Vec::new();
        while !next.is_empty() {
            let client = rng.index(next.len());
            numbers.push(next[client]);
            next[client] =
                if self == Self::Drifting { next[client] + 4 } else { counter.next().unwrap() };
            if next[client] >= keys {
                next.swap_remove(client);
            }
        }
        numbers
    }
}

fn key(number: usize) -> Vec<u8> {
    format!("key/{number:012}").into_bytes()
}

fn timed(command: Command) -> (u64, Request) {
    (1000, Request { wall_ms: 1 << 40, ..command.into() })
}

/// Writes each key once, with four checkpoints. Returns the bytes of the keys and values, and those
/// that the checkpoints wrote.
fn write_all(
    machine: &mut Machine,
    numbers: &[usize],
    lens: [usize; 2],
    rng: &mut Rng,
) -> [u64; 2] {
    let mut bytes = 0;
    let mut written = 0;
    for part in numbers.chunks(numbers.len() / 4) {
        for batch in part.chunks(50) {
            let request = |number: &usize| {
                let value = vec![7; lens[0] + rng.index(lens[1] - lens[0] + 1)];
                bytes += key(*number).len() + value.len();
                timed(put(&key(*number), &value, Lifetime::Endless))
            };
            machine.apply_all(&batch.iter().map(request).collect::<Vec<_>>());
        }
        written += machine.db.dirty_bytes();
        checkpoint(&mut machine.db);
    }
    [bytes as u64, written]
}

/// Per 100 bytes of keys and values.
#[derive(Debug)]
struct Space {
    /// Bytes in use after the load, including its events.
    loaded: u64,
    /// Bytes that one overwrite of each key adds to the history.
    history: u64,
    /// Bytes that checkpoints write for these overwrites.
    written: u64,
}

fn measure(rules: Rules, keys: usize, order: Order, lens: [usize; 2]) -> Space {
    let mut rng = Rng::new(1);
    let mut machine = Machine::with_rules(rules);
    let numbers = order.numbers(keys, &mut rng);
    let [bytes, _] = write_all(&mut machine, &numbers, lens, &mut rng);
    let past = machine.view().past_bytes();
    let loaded = past + machine.snapshot().tree_bytes(Tree::Kv);
    let patches = |machine: &Machine| machine.snapshot().patch_bytes();
    let [_, written] = write_all(&mut machine, &numbers, lens, &mut rng);
    let history = machine.view().past_bytes() - past - patches(&machine);
    let [loaded, history, written] =
        [loaded, history, written].map(|it| (100 * it).div_ceil(bytes));
    Space { loaded, history, written }
}

#[test]
fn keys_and_history_meet_the_space_targets() {
    for (lens, target) in [([256; 2], 155), ([1100; 2], 145), ([1024, 4096], 145), ([4200; 2], 125)]
    {
        for order in [Order::Interleaved, Order::Drifting, Order::Random] {
            let space = measure(RULES, 2000, order, lens);
            let most = match order {
                Order::Interleaved => target,
                Order::Drifting => target * 21 / 20,
                Order::Random => target * 5 / 4,
            };
            assert!(
                space.loaded <= most && space.history <= target,
                "{lens:?} {order:?} {space:?}"
            );
        }
    }
}

#[test]
fn an_ascending_overwrite_writes_no_more_than_with_the_classic_layout() {
    for lens in [[256; 2], [1100; 2], [1024, 4096], [4200; 2]] {
        let [classic, compact] =
            [6, 7].map(|rules| measure(Rules(rules), 1000, Order::Interleaved, lens).written);
        assert!(compact <= classic, "{lens:?}: {compact} and {classic}");
    }
}

/// The worst lengths are those from which one value fewer fits a page, or needs another page.
#[test]
fn no_length_takes_more_than_2_2_times_its_size() {
    for len in [257, 597, 732, 935, 969, 1273, 1951, 4041, 6035] {
        for order in [Order::Interleaved, Order::Random] {
            let space = measure(RULES, 1000, order, [len; 2]);
            assert!(space.loaded.max(space.history) <= 220, "{len} {order:?} {space:?}");
        }
    }
}

#[test]
fn members_with_different_layouts_agree() {
    let lens: Vec<_> = threshold_lens(key(0).len()).iter().map(|len| len - 56).collect();
    let write = |number: usize, round: usize| {
        let value = patterned(round as u64, lens[(number + round) % lens.len()]);
        put(&key(number), &value, Lifetime::Endless)
    };
    let mut members = [6, 6].map(|rules| Machine::with_rules(Rules(rules)));
    for member in &mut members {
        member.limits = Limits::PRODUCTION;
        member.apply_all(&(0..lens.len()).map(|it| timed(write(it, 0))).collect::<Vec<_>>());
        member.begin_rules(RULES);
    }
    let converted = &mut members[1].db;
    let copy = converted.begin_defragment().run(&Unthrottled).unwrap();
    converted.adopt(copy).unwrap();
    let [classic, compact] = members.each_ref().map(|it| it.db.check().unwrap().run_pages);
    assert!(compact < classic);

    let get = Op::Get { range: KeyRange::prefix(b"key/"), limit: 1000 };
    let read = Command::Txn(Txn { then: vec![get], ..Txn::default() });
    let mut commands = vec![read.clone()];
    commands.extend(
        (0..lens.len()).map(|it| if it % 3 == 0 { delete(&key(it)) } else { write(it, 1) }),
    );
    commands.extend([read, Command::DeleteRange { range: KeyRange::prefix(b"key/") }]);
    commands.push(Command::Sweep(Sweep { history_events: 0, ..keep_all() }));
    for command in commands {
        let [one, other] = members.each_mut().map(|member| {
            let outcome = member.apply_all(&[timed(command.clone())]);
            let changes = member.view().changes(member.view().compact_revision(), 1000, usize::MAX);
            (outcome, member.steps, member.db.state().clone(), changes.unwrap())
        });
        assert!(one == other, "they differ after entry {}", one.2.applied.index.0);
    }
    members.iter().for_each(Machine::assert_consistent);
}

/// A value with a tail is copied when it is read, so reading ahead would multiply the work.
#[test]
fn a_read_of_changes_looks_at_no_key_beyond_its_budget() {
    let mut machine = Machine::with_rules(RULES);
    let start = machine.view().revision();
    let value = |number: usize| patterned(number as u64, 33_000);
    let write = |number| timed(put(&key(number % 30), &value(number), Lifetime::Endless));
    machine.apply_all(&(0..80).map(write).collect::<Vec<_>>());

    let budget = ChangeBudget::from(ChangeLimit { bytes: 256 << 10, ..ChangeLimit::NONE });
    let looked = std::cell::Cell::new(0);
    let wanted = |_: &[u8]| {
        looked.set(looked.get() + 1);
        true
    };
    let mut position = ChangePosition::after(start);
    let mut values = Vec::new();
    while values.len() < 80 {
        let (changes, next) = machine.view().changes_of(&position, wanted, budget).unwrap();
        assert!((1..=8).contains(&changes.len()));
        values.extend(changes.into_iter().map(|change| change.record.unwrap().value));
        assert_eq!(looked.get(), values.len());
        position = next;
    }
    assert!(values.into_iter().eq((0..80).map(value)));
}
