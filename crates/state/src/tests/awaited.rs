//! Which writes wake a waiting request.

use std::pin::Pin;
use std::task::{Context, Waker};

use super::*;

/// Runs a command, and returns whether it has woken each waiter.
fn woken<const N: usize>(
    machine: &mut Machine,
    awaited: [Awaited<'_>; N],
    command: Command,
) -> [bool; N] {
    let waiters = awaited.map(|it| it.next_write(&machine.db.published()));
    machine.run(command);
    waiters.map(|mut it| Pin::new(&mut it).poll(&mut Context::from_waker(Waker::noop())).is_ready())
}

#[test]
fn only_a_change_of_its_key_wakes_a_long_poll() {
    let mut machine = Machine::with_rules(RULES);
    let keys = [Awaited::Key(b"a"), Awaited::Key(b"b")];
    for value in [&b"short"[..], &[0; 5000]] {
        let put = || put(b"a", value, Lifetime::Endless);
        for command in [put(), put(), delete(b"a")] {
            assert_eq!(woken(&mut machine, keys, command), [true, false]);
        }
    }
}

#[test]
fn a_deferred_deletion_wakes_the_waiters_of_the_keys_that_it_hides() {
    let mut machine = Machine::with_rules(RULES);
    for number in 0..=u8::MAX {
        machine.run(put(&[b'a', number], b"", Lifetime::Endless));
    }
    let deletion = Command::DeleteRange { range: KeyRange::prefix(b"a") };
    assert_eq!(woken(&mut machine, [Awaited::Key(b"a\xff")], deletion), [true]);
    assert!(machine.db.state().deletions > 0);
}

#[test]
fn a_write_wakes_the_waiters_of_all_its_prefixes_and_no_others() {
    let mut machine = Machine::with_rules(RULES);
    let prefixes = ["j", "j/", "j/a", "j/ab", "j/b", "j/b/", "k"];
    let awaited = prefixes.map(|prefix| Awaited::KeysBelow(prefix.as_bytes()));
    for key in ["a", "j", "j/", "j/aa", "j/abc", "j/b", "j/b0", "j/c", "j0", "z"] {
        let command = put(key.as_bytes(), b"", Lifetime::Endless);
        assert_eq!(
            woken(&mut machine, awaited, command),
            prefixes.map(|it| key.starts_with(it)),
            "{key}"
        );
    }
    let lock = Command::LockAny {
        prefix: "j/".into(),
        lease: 0,
        ttl_ms: 50,
        owner: String::new(),
        queue: false,
    };
    let Applied::LockedAny { lease, .. } = machine.run(lock) else { panic!("no claim") };
    let locks = [Awaited::LocksBelow(b"j/"), Awaited::LocksBelow(b"k")];
    assert_eq!(woken(&mut machine, locks, Command::KeepAlive { ids: vec![lease] }), [false, false]);
    assert_eq!(woken(&mut machine, locks, Command::Revoke { id: lease }), [true, false]);
}

#[test]
fn a_lock_wakes_only_the_waiter_whose_place_changes() {
    let mut machine = Machine::with_rules(RULES);
    let name = Bytes::from("jobs");
    let lock = || Command::Lock {
        name: name.clone(),
        lease: 0,
        ttl_ms: 60_000,
        owner: String::new(),
        queue: true,
        etcd: false,
    };
    let [holder, first, second] = [(); 3].map(|()| {
        let Applied::Locked { ticket, lease, .. } = machine.run(lock()) else { panic!("no claim") };
        (ticket, lease)
    });
    let places = [first, second].map(|(ticket, _)| Awaited::QueuedClaim { name: &name, ticket });
    for (command, expected) in [
        (put(b"jobs", b"", Lifetime::Endless), [false, false]),
        (Command::KeepAlive { ids: vec![holder.1, first.1] }, [false, false]),
        (lock(), [false, false]),
        (Command::Unlock { name: name.clone(), ticket: holder.0 }, [true, false]),
        (Command::Revoke { id: second.1 }, [false, true]),
    ] {
        assert_eq!(woken(&mut machine, places, command), expected);
    }
}
