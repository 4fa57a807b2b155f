"""What differs under asyncio: cancellation, and tasks in place of threads."""

import asyncio
from collections.abc import Awaitable, Callable

import httpx
import pytest
from support import Proxy, evict, text, until

import mmapd
from mmapd.testing import Node


def run(node: Node, test: Callable[[mmapd.aio.Client], Awaitable[None]]) -> None:
    async def main() -> None:
        async with asyncio.timeout(60), mmapd.aio.Client(node.url) as db:
            await test(db)
        assert not [task for task in asyncio.all_tasks() if task.get_name().startswith("mmapd")]

    asyncio.run(main())


def test_a_lock_request_that_is_cancelled_at_any_point_leaves_nothing(mmapd_node: Node) -> None:
    async def hold(db: mmapd.aio.Client, name: str) -> None:
        async with db.lock(name, ttl=600):
            await asyncio.Event().wait()

    async def test(db: mmapd.aio.Client) -> None:
        async with db.lock("taken"):
            for turns in range(0, 48, 3):
                tasks = [asyncio.create_task(hold(db, name)) for name in ("taken", "free")]
                for _ in range(turns):
                    await asyncio.sleep(0.0001)
                for task in tasks:
                    task.cancel()
                await asyncio.wait(tasks)
                assert all(task.cancelled() for task in tasks)
        for name in ("taken", "free"):
            await db.lock(name, timeout=0)

    run(mmapd_node, test)
    assert httpx.get(f"{mmapd_node.url}/v1/locks", trust_env=False).json()["locks"] == []


def test_cancelling_the_wait_for_an_event_loses_nothing(mmapd_node: Node) -> None:
    async def test(db: mmapd.aio.Client) -> None:
        async with db.watch_key("n") as watch:
            for number in range(5):
                with pytest.raises(TimeoutError):
                    await asyncio.wait_for(anext(watch), 0.001)
                revision = await db.put("n", number)
                assert (await anext(watch)).revision == revision
            waiting = asyncio.ensure_future(anext(watch, None))
            await asyncio.sleep(0)
        assert await waiting is None

    run(mmapd_node, test)


def test_closing_the_client_ends_everything(mmapd_node: Node, mmapd_client: mmapd.Client) -> None:
    async def test(db: mmapd.aio.Client) -> None:
        cache = await db.cache("")
        await db.register("web/1", "here")
        leader = await db.elect("leader", "a")
        waiting = asyncio.create_task(db.lock("leader"))
        assert await cache.wait_for(await leader.put("n", 1))
        assert set(cache) == {"web/1", "leader", "n"}
        await db.close()
        assert leader.lost
        with pytest.raises(mmapd.Closed):
            await waiting

    run(mmapd_node, test)
    assert set(mmapd_client.list()) == {"n"}


def test_a_client_moves_to_the_next_event_loop(mmapd_node: Node, mmapd_client: mmapd.Client) -> None:
    db = mmapd.aio.Client(mmapd_node.url)
    cache = asyncio.run(db.cache("a"))
    watch = asyncio.run(db.watch("a"))
    registration = asyncio.run(db.register("web", "here"))
    lock = asyncio.run(db.lock("jobs"))
    assert cache.error and lock.lost

    async def use() -> None:
        revision = await db.put("a", 1)
        assert await cache.wait_for(revision, 30) and not cache.error
        assert (await anext(watch)).revision == revision
        assert registration.active and await watch.next(timeout=0) is None

    async def use_from_two_loops() -> None:
        await use()
        assert "mmapd registration" in [task.get_name() for task in asyncio.all_tasks()]
        await asyncio.to_thread(asyncio.run, use())
        await use()

    with asyncio.Runner() as paused:
        paused.run(use())
        asyncio.run(use_from_two_loops())
        paused.run(use())
    asyncio.run(db.close())
    assert mmapd_client.lock("jobs", timeout=0) and not mmapd_client.get("web")


def test_requests_queue_for_connections_and_fail_together(proxy: Proxy) -> None:
    async def main() -> None:
        async with mmapd.aio.Client(proxy.url, max_connections=2, deadline=0) as db:
            assert await asyncio.gather(*(db.get("a") for _ in range(100))) == [None] * 100
            assert proxy.accepted == 2
            proxy.errors = [502] * 100
            results = await asyncio.gather(*(db.get("a") for _ in range(100)), return_exceptions=True)
            assert all(isinstance(result, mmapd.Unavailable) for result in results)
            assert len(proxy.errors) == 98
            proxy.errors = []
            await db.watch()
            await asyncio.to_thread(until, lambda: not proxy.open)

    asyncio.run(main())


def test_async_callbacks_may_close_their_owners(mmapd_node: Node) -> None:
    async def test(db: mmapd.aio.Client) -> None:
        async def on_change(_: mmapd.Event) -> None:
            await cache.close()
            calls.put_nowait(text(await db.get("a")))

        async def on_lost(lock: mmapd.aio.Lock) -> None:
            await lock.close()
            calls.put_nowait(lock.name)

        calls: asyncio.Queue[str | None] = asyncio.Queue()
        cache = await db.cache("", on_change=on_change)
        await db.put("a", "changed")
        assert await calls.get() == "changed"
        with pytest.raises(mmapd.LockLost):
            async with db.lock("jobs", strict=True, on_lost=on_lost) as held:
                evict(mmapd_node, held)
        assert await calls.get() == "jobs"

    run(mmapd_node, test)
