//! The two queues of expiry.

use super::*;
use crate::rules::LEASE_QUEUE;

fn has_lease(machine: &Machine, id: u64) -> bool {
    machine.view().lease(id).unwrap().is_some()
}

#[test]
fn a_lease_waits_behind_keys_only_until_its_first_renewal_after_the_upgrade() {
    let mut machine = Machine::with_rules(LEASE_QUEUE.prev());
    for nth in 0..40_u8 {
        machine.run(put(&[b'k', nth], b"v", Lifetime::Ttl(10)));
    }
    for id in [101, 102, 103] {
        machine.run(Command::Grant { id, ttl_ms: 50 });
    }
    machine.begin_rules(LEASE_QUEUE);
    machine.time_ms += 1;
    machine.run(Command::KeepAlive { ids: vec![102] });
    machine.run(Command::Revoke { id: 103 });
    machine.run(Command::Grant { id: 104, ttl_ms: 50 });
    machine.assert_consistent();

    machine.time_ms += 49;
    machine.run(expire());
    assert_eq!([101, 102, 104].map(|id| has_lease(&machine, id)), [true; 3]);
    machine.time_ms += 1;
    machine.run(expire());
    assert_eq!([101, 102, 104].map(|id| has_lease(&machine, id)), [true, false, false]);
    assert_eq!(overdue_ms(&machine.snapshot(), machine.time_ms).unwrap(), 41);

    while machine.run(expire()) == (Applied::Swept { more: true }) {}
    assert_eq!(machine.tree(Tree::Ttl), []);
    machine.assert_consistent();
}

#[test]
fn large_leases_and_keys_expire_in_the_same_sweeps() {
    let mut machine = Machine::with_rules(LEASE_QUEUE);
    for id in 101..105_u8 {
        machine.run(Command::Grant { id: id.into(), ttl_ms: 5 });
        for nth in 0..10 {
            machine.run(put(&[id, nth], b"v", Lifetime::Lease(id.into())));
        }
    }
    machine.run(put(b"window", b"v", Lifetime::Ttl(10)));
    machine.time_ms += 10;
    assert_eq!(overdue_ms(&machine.snapshot(), machine.time_ms).unwrap(), 5);
    machine.run(expire());
    assert!(!has_lease(&machine, 101) && machine.get(b"window").is_none());
    machine.assert_consistent();
    while machine.run(expire()) == (Applied::Swept { more: true }) {
        machine.assert_consistent();
    }
    assert_eq!(machine.tree(Tree::Kv), []);
}
