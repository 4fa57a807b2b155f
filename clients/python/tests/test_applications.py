"""What an application needs on its request path: its own timeouts, lifetimes, and locks on any key."""

import asyncio
from datetime import timedelta
from typing import Any

import httpx
import pytest
from support import Proxy, evict, text, until

import mmapd
from mmapd.testing import Node

HOUR = timedelta(hours=1)


async def cancel_when_swallowed(proxy: Proxy, call: Any, meanwhile: Any = None) -> None:
    task = asyncio.ensure_future(call)
    await asyncio.to_thread(until, lambda: proxy.swallowed)
    await asyncio.gather(asyncio.sleep(0.15), *([meanwhile] if meanwhile else []))
    task.cancel()
    await asyncio.wait([task])
    proxy.swallowed.clear()


def test_only_a_cancelled_call_at_a_silent_node_moves_later_calls(proxy: Proxy, mmapd_node: Node) -> None:
    async def main() -> None:
        async with mmapd.aio.Client([proxy.url, mmapd_node.url], timeout=60, deadline=600) as db:
            watch = await db.watch()
            await db.lock("taken", ttl=HOUR)
            proxy.swallow = b"stay_queued"
            await cancel_when_swallowed(proxy, db.lock("taken", ttl=HOUR))
            proxy.swallow = b"keys/slow"
            await cancel_when_swallowed(proxy, db.get("slow"), db.get("quick"))
            await cancel_when_swallowed(proxy, db.get("slow"))
            requests = len(proxy.requests)
            await db.put("slow", 1)
            assert (await anext(watch)).changes[0].key == "slow"
            assert (len(proxy.requests), len(proxy.watches)) == (requests, 1)

    asyncio.run(main())


def test_the_deadline_ends_an_attempt_unless_it_is_zero(proxy: Proxy) -> None:
    proxy.swallow = b"keys/slow"
    # On a slow machine, the deadline may pass before the request is sent.
    while not proxy.swallowed:
        with mmapd.Client(proxy.url, timeout=HOUR, deadline=0.3) as hasty, pytest.raises(mmapd.Unavailable):
            hasty.put("slow", 1)
    assert int(proxy.requests[0].rpartition(b"timeout=")[2].removesuffix(b"ms")) <= 240
    with mmapd.Client(proxy.url, deadline=0) as once:
        assert once.get("a") is None
        assert b"/v1/keys/a?timeout=5000ms" in proxy.requests


def test_lifetimes_can_be_read_restarted_and_kept(db: mmapd.Client) -> None:
    team = db.scoped("team/")
    assert team.touch("session", HOUR) is None
    with pytest.raises(mmapd.NotFound):
        team.put("session", 1, keep_lifetime=True)
    team.put("session", "x" * 100_000, ttl=HOUR)
    before, touched = team.get("session"), team.touch("session", 2 * HOUR)
    assert before and before.ttl and before.ttl <= 3600
    assert touched and touched.ttl and touched.ttl > 3600
    assert before == touched == team.list()["session"] and touched.key == "session"
    team.put("session", 2, keep_lifetime=True)
    assert (kept := team.get("session")) and kept.ttl and kept.ttl > 3600 and kept.json() == 2
    with pytest.raises(mmapd.Error, match="keep_lifetime cannot be combined"):
        team.put("session", 3, keep_lifetime=True, ttl=HOUR)


def test_only_the_asyncio_update_takes_an_async_function(db: mmapd.Client, mmapd_node: Node) -> None:
    async def add(count: int | None) -> int:
        return (count or 0) + 1

    async def main() -> None:
        async with mmapd.aio.Client(mmapd_node.url) as client:
            assert [await client.update("n", add) for _ in range(2)] == [1, 2]

    asyncio.run(main())
    with pytest.raises(TypeError, match=r"mmapd\.aio"):
        _ = db.update("n", add)
    assert text(db.get("n")) == "2"


def test_a_job_of_a_backlog_takes_three_requests(proxy: Proxy, db: mmapd.Client, mmapd_node: Node) -> None:
    names = ["jobs/../1", "jobs/2;\n" + "é" * 2000, "jobs/\udcff"]
    for name in names:
        db.put(f"team/{name}", [name])
    with mmapd.Client(proxy.url) as client:
        team = client.scoped("team/")
        for name in names:
            with team.lock("jobs/", any=True, ttl=HOUR) as job:
                assert (job.name, job.entry.key, job.entry.json()) == (name, name, [name])
                assert job.delete(job.name, if_revision=job.entry.revision)
        assert len(proxy.requests) == 3 * len(names)
        with pytest.raises(mmapd.Conflict, match="no key"):
            team.lock("jobs/", any=True, timeout=0)
        with pytest.raises(mmapd.Conflict, match="no key"):
            team.lock("jobs/", any=True, timeout=0.05)
        with pytest.raises(ValueError, match="etcd"):
            team.lock("jobs/", any=True, etcd=True)
    assert not httpx.get(f"{mmapd_node.url}/v1/leases", trust_env=False).json()["leases"]


def test_a_lost_response_takes_no_second_slot_and_the_release_reports_a_loss(
    proxy: Proxy, db: mmapd.Client, mmapd_node: Node
) -> None:
    for slot in "12":
        db.put(f"slots/{slot}", "")
    with mmapd.Client(proxy.url) as client:
        proxy.drops = 2
        with client.lock("slots/", any=True, ttl=HOUR) as first, client.lock("slots/", any=True, timeout=0) as second:
            assert (first.name, second.name) == ("slots/1", "slots/2")
            proxy.drops = 1
        with pytest.raises(mmapd.LockLost), client.lock("slots/", any=True, ttl=HOUR) as slot_lock:
            evict(mmapd_node, slot_lock)


def test_a_waiter_gets_a_new_key_and_a_cancelled_call_keeps_none(proxy: Proxy, db: mmapd.Client) -> None:
    async def main() -> None:
        async with mmapd.aio.Client(proxy.url, timeout=60) as client:
            waiting = asyncio.ensure_future(client.lock("jobs/", any=True, ttl=HOUR))
            await asyncio.to_thread(until, lambda: len(proxy.requests) == 3)
            db.put("jobs/1", "first")
            async with await waiting as job:
                assert job.entry.text == "first"
            proxy.swallow = b'"entry"'
            cancelled = asyncio.ensure_future(client.lock("jobs/", any=True, ttl=HOUR))
            await asyncio.to_thread(until, lambda: proxy.swallowed)
            cancelled.cancel()
            # The caller does not wait for the cleanup, whose response is lost too.
            await asyncio.wait([cancelled])
            await asyncio.to_thread(until, lambda: len(proxy.swallowed) == 2)
            proxy.swallow = None
            proxy.restart()

    asyncio.run(main())
    db.lock("jobs/", any=True, timeout=0).close()


def test_a_failed_call_keeps_no_key(proxy: Proxy, db: mmapd.Client) -> None:
    db.put("jobs/1", "")
    proxy.drops = 1
    with mmapd.Client(proxy.url, timeout=60, deadline=0) as once, pytest.raises(mmapd.Unavailable):
        once.lock("jobs/", any=True, ttl=HOUR)
    db.lock("jobs/", any=True, timeout=0).close()
