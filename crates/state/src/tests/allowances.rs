//! The bound on each caller's leases and lock claims.

use super::*;
use crate::leases::allowance::{LEASE_BYTES, claim_bytes};
use crate::meta_prefix::MetaPrefix;
use crate::rules::ALLOWANCES;

const LIMIT: u64 = 3 * LEASE_BYTES + 3;

fn paid_by(payer: u64, command: Command) -> Request {
    Request { allowance: Some(Allowance { payer, limit: LIMIT }), ..command.into() }
}

fn grant(id: u64) -> Command {
    Command::Grant { id, ttl_ms: 10 }
}

fn wait_for_lock(lease: u64) -> Command {
    Command::Lock {
        name: "l".into(),
        lease,
        ttl_ms: 10,
        owner: String::new(),
        queue: true,
        etcd: false,
    }
}

#[test]
fn every_way_to_create_a_lease_or_claim_is_charged_until_it_ends() {
    let mut machine = Machine::with_rules(RULES);
    let in_txn = Command::Txn(Txn { then: vec![Op::Grant { ttl_ms: 10 }], ..Txn::default() });
    assert!(matches!(machine.ask(paid_by(1, grant(70))), Applied::Granted(_)));
    assert!(matches!(machine.ask(paid_by(2, wait_for_lock(0))), Applied::Locked { .. }));
    let queued = machine.ask(paid_by(1, wait_for_lock(70)));
    let Applied::Locked { ticket, token: None, .. } = queued else { panic!("{queued:?}") };
    assert!(matches!(machine.ask(paid_by(1, in_txn.clone())), Applied::Txn { .. }));

    let digest = machine.digest();
    let with_lease = LEASE_BYTES + claim_bytes(b"l", "");
    for (command, growth) in
        [(grant(71), LEASE_BYTES), (in_txn, LEASE_BYTES), (wait_for_lock(0), with_lease)]
    {
        let idempotency = Some(Idempotency { key: "key".into(), fingerprint: 1 });
        let outcome = machine.ask(Request { idempotency, ..paid_by(1, command) });
        assert_eq!(outcome, Applied::OverAllowance { limit: LIMIT, actual: LIMIT + growth });
    }
    assert_eq!(machine.ask(paid_by(1, wait_for_lock(70))), queued, "a repetition is free");
    assert_eq!(machine.digest(), digest);
    assert!(matches!(machine.ask(paid_by(2, grant(72))), Applied::Granted(_)));
    machine.assert_consistent();

    machine.run(Command::Unlock { name: "l".into(), ticket });
    assert!(matches!(machine.ask(paid_by(1, grant(71))), Applied::Granted(_)));
    machine.time_ms += 100;
    while machine.run(expire()) == (Applied::Swept { more: true }) {}
    machine.assert_consistent();
    let totals = MetaPrefix::ChargeTotal.bytes();
    assert!(!machine.tree(Tree::Meta).iter().any(|(key, _)| key.starts_with(&totals)));
}

#[test]
fn older_rules_have_no_allowances() {
    let mut machine = Machine::with_rules(ALLOWANCES.prev());
    let mut request = paid_by(1, grant(70));
    assert_eq!(machine.ask(request.clone()), Applied::Unknown);
    request.allowance = None;
    assert!(matches!(machine.ask(request), Applied::Granted(_)));
    machine.begin_rules(RULES);
    assert!(matches!(machine.run(Command::Revoke { id: 70 }), Applied::Revoked { .. }));
    machine.assert_consistent();
}
