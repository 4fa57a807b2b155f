"""A lock or a registration seems held only while it is."""

import asyncio
import multiprocessing
import queue

import pytest
from support import Proxy, evict, text, until

import mmapd
from mmapd.testing import Node


def test_a_lock_protects_only_one_block(db: mmapd.Client, caplog: pytest.LogCaptureFixture) -> None:
    lost: list[mmapd.Lock] = []
    lock = db.lock("jobs", strict=True, on_lost=lost.append)
    with lock, pytest.raises(mmapd.Conflict), lock:
        pass
    with pytest.raises(mmapd.LockLost, match="was released"), lock:
        pass
    assert not lost and not caplog.text


def test_a_strict_block_raises_after_an_eviction(db: mmapd.Client, mmapd_node: Node) -> None:
    lost: list[mmapd.Lock] = []
    with pytest.raises(mmapd.LockLost), db.lock("jobs", ttl=600, strict=True, on_lost=lost.append) as held:
        evict(mmapd_node, held)
    assert lost == [held]
    with pytest.raises(KeyError), db.lock("jobs", strict=True) as held:
        evict(mmapd_node, held)
        with pytest.raises(mmapd.LockLost):
            held.put("a", 1)
        raise KeyError


def test_an_unnoticed_loss_raises_by_default(db: mmapd.Client, mmapd_node: Node) -> None:
    async def main() -> None:
        async with mmapd.aio.connect(mmapd_node.url) as client, client.lock("jobs", ttl=600) as held:
            evict(mmapd_node, held)

    with pytest.raises(mmapd.LockLost), db.lock("jobs", ttl=600) as held:
        assert not held.lost and not held.wait_lost(0)
        evict(mmapd_node, held)
    with pytest.raises(mmapd.LockLost), db.elect("leader", "a", ttl=3) as held:
        evict(mmapd_node, held)
        until(lambda: not db.get("leader"))
    with pytest.raises(mmapd.LockLost):
        asyncio.run(main())


def test_a_handled_loss_does_not_raise(db: mmapd.Client, mmapd_node: Node) -> None:
    lost: list[mmapd.Lock] = []
    with db.lock("callback", ttl=600, on_lost=lost.append) as held:
        evict(mmapd_node, held)
    until(lambda: lost == [held])
    with db.lock("wait", ttl=3) as held:
        evict(mmapd_node, held)
        assert held.wait_lost(60)
    with db.lock("poll", ttl=3) as held:
        evict(mmapd_node, held)
        until(lambda: held.lost)
    with db.lock("write", ttl=600) as held:
        evict(mmapd_node, held)
        with pytest.raises(mmapd.LockLost):
            held.put("a", 1)
    with db.lock("lenient", ttl=600, strict=False) as held:
        evict(mmapd_node, held)
    with db.lock("released", ttl=600) as held:
        held.close()
    with db.lock("closed", ttl=600):
        db.close()


def test_a_leader_learns_of_its_eviction(db: mmapd.Client, mmapd_node: Node, caplog: pytest.LogCaptureFixture) -> None:
    lost: list[mmapd.Lock] = []
    with db.elect("leader", "a", ttl=2, on_lost=lost.append) as leader:
        evict(mmapd_node, leader)
        until(lambda: lost and not db.get("leader"))
        assert leader.lost
    assert lost == [leader] and caplog.text.count("the lock 'leader' may be lost") == 1


def test_a_strict_block_raises_after_failed_renewals(proxy: Proxy) -> None:
    with mmapd.Client(proxy.url) as db, pytest.raises(mmapd.LockLost), db.lock("jobs", ttl=1, strict=True) as held:
        proxy.swallow = b"keepalive"
        assert held.wait_lost(30)


def test_a_registration_returns_after_an_overlap_but_not_after_a_deletion(db: mmapd.Client) -> None:
    deleted = db.register("deleted", "here", ttl=2)
    overlapped = db.register("web", "old", ttl=2)
    db.register("web", "new").close()
    db.delete("deleted")
    until(lambda: text(db.get("web")) == "old" and overlapped.active and not deleted.active)
    assert db.get("deleted") is None


def test_a_registration_is_active_again_once_its_key_is_restored(db: mmapd.Client) -> None:
    registration = db.register("web", "here", ttl=5)
    entry = db.get("web")
    assert entry
    db.delete("web")
    until(lambda: not registration.active)
    db.put("web", "here", lease=entry.lease)
    until(lambda: registration.active)


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_a_child_follows_changes_but_holds_nothing(db: mmapd.Client) -> None:
    def child() -> None:
        # The cache resumes before the child uses the client.
        assert events.get(timeout=30).changes[0].key == "flag"
        assert cache["flag"] == next(watch).changes[0].entry
        assert all(text(db.get("web")) == "here" for _ in range(50))
        assert held.lost and not registration.active
        with pytest.raises(mmapd.LockLost, match="parent"):
            held.put("a", 1)
        with db.lock("own", strict=True):
            pass
        db.close()

    events: queue.SimpleQueue[mmapd.Event] = queue.SimpleQueue()
    cache, watch = db.cache("flag", on_change=events.put), db.watch("flag")
    with db.lock("jobs", strict=True) as held, db.register("web", "here") as registration:
        process = multiprocessing.get_context("fork").Process(target=child, daemon=True)
        process.start()
        revision = db.put("flag", "on")
        assert all(text(db.get("flag")) == "on" for _ in range(50))
        process.join(60)
        assert process.exitcode == 0
        assert db.get("web") and next(watch).revision == revision
        assert cache.wait_for(held.put("flag", "off"), 30)
