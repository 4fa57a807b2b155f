"""Increments, as calls and as steps of a transaction."""

import asyncio
from typing import Any

import pytest
from support import Proxy, evict, text

import mmapd
from mmapd import Compare, Op
from mmapd.testing import Node


@pytest.mark.parametrize("key", ["n", "a/../n", "\udcff"])
def test_a_failed_bound_names_the_counter_within_its_scope(db: mmapd.Client, key: str) -> None:
    team = db.scoped("é/")
    assert [team.increment(key, ttl=3600), team.increment(key, 2, max=3, ttl=9000)] == [1, 3]
    with pytest.raises(mmapd.BoundFailed) as raised:
        team.increment(key, max=3)
    error = raised.value
    assert (error.key, error.value, error.reason, error.may_have_applied) == (key, 3, "bound", False)
    assert error.ttl is not None and 1800 < error.ttl <= 3600
    assert text(db.get(f"é/{key}")) == "3"


def test_a_failed_bound_aborts_the_transaction(db: mmapd.Client) -> None:
    shop = db.scoped("shop/")
    sale = [Op.put("sold", 1), Op.increment("stock", -1, min=0)]
    with pytest.raises(mmapd.BoundFailed) as raised:
        shop.txn(then=sale, otherwise=[Op.put("otherwise", 1)])
    assert (raised.value.key, raised.value.value, raised.value.ttl) == ("stock", 0, None)
    assert db.count() == 0
    shop.increment("stock")
    assert [result.value for result in shop.txn(then=sale).results] == [None, 0]


def test_values_are_not_ordered_by_a_number(db: mmapd.Client) -> None:
    db.increment("n", 10)
    for number in (9, 9.5):
        for operator in ("<", ">"):
            with pytest.raises(TypeError, match="increment's `min` or `max`"):
                Compare.value("n", operator, number)
    assert db.txn([Compare.value("n", "==", 10), Compare.value("n", "!=", 9), Compare.version("n", ">", 0)])
    assert db.txn([Compare.value("n", "<", "9"), Compare.value("n", ">", b"1")])


def test_a_retry_counts_once(proxy: Proxy) -> None:
    with mmapd.Client(proxy.url) as db:
        proxy.drops = 2
        assert db.increment("n") == 1
        proxy.drops = 2
        assert db.txn(then=[Op.increment("n")]).results[0].value == 2
        assert [db.increment("n", idempotency_key="order-7") for _ in range(2)] == [3, 3]
        assert (len(proxy.requests), text(db.get("n"))) == (8, "3")


def test_a_lock_fences_increments_and_survives_a_failed_bound(db: mmapd.Client, mmapd_node: Node) -> None:
    with db.lock("jobs", ttl=600) as held:
        with pytest.raises(mmapd.BoundFailed):
            held.increment("n", max=0)
        assert (held.lost, held.increment("n")) == (False, 1)
        evict(mmapd_node, held)
        with pytest.raises(mmapd.LockLost):
            held.increment("n")
    assert text(db.get("n")) == "1"


def test_large_counts_are_exact(db: mmapd.Client) -> None:
    db.put("n", 2**63 - 2)
    assert db.increment("n") == 2**63 - 1
    with pytest.raises(mmapd.Error, match="overflow") as raised:
        db.increment("n")
    assert not isinstance(raised.value, mmapd.BoundFailed)


@pytest.mark.parametrize("name", ["by", "min", "max"])
def test_only_safe_integers_are_arguments(db: mmapd.Client, name: str) -> None:
    numbers: list[Any] = [1.5, 1.0, True, "1", 2**53, -(2**53)]
    for number in numbers:
        for call in (db.increment, Op.increment):
            with pytest.raises(ValueError if type(number) is int else TypeError, match=f"`{name}`"):
                call("n", **{name: number})
    assert db.count() == 0


def test_concurrent_tasks_get_distinct_values_up_to_the_bound(mmapd_node: Node) -> None:
    async def main() -> list[int | BaseException]:
        async with mmapd.aio.Client(mmapd_node.url) as db:
            return await asyncio.gather(*(db.increment("n", max=15) for _ in range(20)), return_exceptions=True)

    results = asyncio.run(main())
    assert sorted(result for result in results if isinstance(result, int)) == list(range(1, 16))
    assert [result.value for result in results if isinstance(result, mmapd.BoundFailed)] == [15] * 5
