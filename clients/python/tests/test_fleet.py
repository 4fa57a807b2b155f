"""What keeps many clients from overloading a node: spread probes, kept connections, backoff, and crowded nodes."""

import asyncio
import random
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from queue import Queue

import httpx
import pytest
from support import Proxy, until

import mmapd
from mmapd._clock import now
from mmapd._load import Timeouts
from mmapd._sync.leases import Lease, Registration
from mmapd._sync.runtime import Slots, here
from mmapd.testing import Node


@pytest.fixture
def proxies(mmapd_node: Node) -> Iterator[list[Proxy]]:
    with ExitStack() as stack:
        yield [stack.enter_context(Proxy(mmapd_node)) for _ in range(3)]


def probes(proxy: Proxy) -> int:
    return sum(b"/txn" in target for target in proxy.requests)


def test_probes_follow_their_own_timer(proxy: Proxy, monkeypatch: pytest.MonkeyPatch) -> None:
    def sleep(seconds: float) -> None:
        intervals.put(seconds)
        due.acquire(timeout=30)

    intervals: Queue[float] = Queue()
    due = threading.Semaphore(0)
    monkeypatch.setattr("mmapd._sync.watch.sleep", sleep)
    with mmapd.Client(proxy.url, idle_timeout=600) as db:
        cache = db.cache("")
        seen = {intervals.get(timeout=30)}
        db.register("a", 1, ttl=600)
        for count in range(5):
            assert cache.wait_for(db.put("b", count), 30)
            assert probes(proxy) == count
            asked = now()
            due.release()
            seen.add(intervals.get(timeout=30))
        until(lambda: cache.age <= now() - asked)
        assert len(seen) == 6 and all(100 <= interval <= 200 for interval in seen)
        assert proxy.accepted == 2

        # A probe does not confirm a cache that lacks a write.
        proxy.swallow = b"event: "
        db.put("b", "missed")
        written = now()
        due.release()
        intervals.get(timeout=30)
        assert now() - written <= cache.age
        monkeypatch.undo()
        due.release()


def test_a_failed_probe_moves_a_silent_watch(proxies: list[Proxy], monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        async with mmapd.aio.Client([each.url for each in proxies], idle_timeout=600) as db, db.watch() as watch:
            proxies[0].errors = [503]
            event = asyncio.create_task(watch.next())
            await asyncio.to_thread(until, lambda: probes(proxies[1]) >= 2)
            assert await db.put("a", 1) == getattr(await event, "revision", None)
        assert probes(proxies[0]) == 1
        assert len(asyncio.all_tasks()) == 1

    monkeypatch.setattr("mmapd._async.watch._PROBES", 30_000)
    asyncio.run(main())


def test_a_stream_may_overtake_a_probe(db: mmapd.Client, monkeypatch: pytest.MonkeyPatch) -> None:
    def delay(transport: httpx.HTTPTransport, request: httpx.Request) -> httpx.Response:
        response = send(transport, request)
        if request.url.path == "/v1/txn" and len(written) < 3:
            written.append(db.put("a", 1))
            until(lambda: watch.revision == written[-1])
        return response

    written: list[int] = []
    send = httpx.HTTPTransport.handle_request
    monkeypatch.setattr(httpx.HTTPTransport, "handle_request", delay)
    monkeypatch.setattr("mmapd._sync.watch._PROBES", 3000)
    with db.watch() as watch:
        assert all(watch.next(30) for _ in range(3))


def renewals(proxy: Proxy) -> int:
    return sum(b"/keepalive" in target for target in proxy.requests)


def test_renewals_and_probes_share_a_connection(proxy: Proxy, monkeypatch: pytest.MonkeyPatch) -> None:
    def delay(transport: httpx.HTTPTransport, request: httpx.Request) -> httpx.Response:
        response = send(transport, request)
        if request.url.path == "/v1/txn" and not renewals(proxy):
            for each in held:
                each._valid_until -= 2000
            until(lambda: renewals(proxy) or len(db._scope.transport._pools[here()].periodic._waiters) == 2)
        return response

    send = httpx.HTTPTransport.handle_request
    monkeypatch.setattr(httpx.HTTPTransport, "handle_request", delay)
    monkeypatch.setattr("mmapd._sync.watch._PROBES", 300_000)
    monkeypatch.setattr("mmapd._sync.transport._MAX_TURN_WAIT", 600)
    with mmapd.Client(proxy.url, timeout=30, idle_timeout=6000) as db:
        held = [db.register("a", 1, ttl=6000), db.lease(ttl=6000)]
        db.cache("")
        until(lambda: renewals(proxy) == 2 and probes(proxy) >= 2)
        assert proxy.accepted == 2


def test_closing_passes_the_turn_on(proxy: Proxy, monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        async with mmapd.aio.Client(proxy.url, timeout=30) as db:
            holder, waiter, last = [await db.lease(ttl=6000) for _ in range(3)]
            (pool,) = db._scope.transport._pools.values()
            for waiting, each in enumerate([holder, waiter, last]):
                each._valid_until -= 2000
                while not proxy.swallowed or len(pool.periodic._semaphore._waiters or ()) < waiting:
                    await asyncio.sleep(0.01)
            proxy.swallow = None
            await waiter.close()
            assert renewals(proxy) == 1
            await holder.close()
            await asyncio.to_thread(until, lambda: renewals(proxy) == 2)

    proxy.swallow = b"/keepalive"
    monkeypatch.setattr("mmapd._async.transport._MAX_TURN_WAIT", 600)
    asyncio.run(asyncio.wait_for(main(), 60))


def test_idle_connections_are_kept_for_45_s(proxy: Proxy, monkeypatch: pytest.MonkeyPatch) -> None:
    clock = time.monotonic()
    with mmapd.Client(proxy.url) as db:
        with monkeypatch.context() as patch:
            patch.setattr("time.monotonic", lambda: clock)
            patch.setattr("mmapd._sync.pool.now", lambda: clock)
            for idle, accepted in [(0, 1), (44, 1), (44, 1), (46, 2)]:
                clock += idle
                db.get("a")
                assert proxy.accepted == accepted
        until(lambda: len(proxy.open) == 1)


def test_a_closed_connection_is_retried_once_at_the_same_node(proxies: list[Proxy]) -> None:
    first, second, _ = proxies
    with mmapd.Client([first.url, second.url]) as db:
        db.put("a", 1)
        first.drops = 1
        db.put("a", 2)
        assert (first.accepted, second.accepted) == (2, 0)
        first.drops = 9
        db.put("a", 3)
        assert (first.accepted, second.accepted) == (3, 1)
        assert (entry := db.get("a")) and entry.version == 3


def test_a_refused_retry_leaves_the_outcome_unknown(proxy: Proxy) -> None:
    async def main() -> None:
        async with mmapd.aio.Client(proxy.url, deadline=0) as db:
            await db.get("a")
            proxy.drops = 1
            proxy.shutdown()
            proxy.socket.close()
            with pytest.raises(mmapd.Unavailable) as failed:
                await db.put("a", 1)
            assert isinstance(failed.value.__cause__, httpx.ConnectError)
            assert failed.value.may_have_applied

    asyncio.run(main())


class Outage:
    """Lets `remaining` requests time out on a simulated clock, with the longest random pauses."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.remaining = 0
        self.clock = 0.0
        self.timeouts: list[dict[str, float]] = []
        self.pauses: list[float] = []
        send = httpx.HTTPTransport.handle_request

        def hang(transport: httpx.HTTPTransport, request: httpx.Request) -> httpx.Response:
            if not self.remaining:
                return send(transport, request)
            self.remaining -= 1
            self.timeouts.append(request.extensions["timeout"])
            self.clock += self.timeouts[-1]["read"]
            raise httpx.ReadTimeout("timed out")

        def sleep(seconds: float) -> None:
            self.pauses.append(seconds)
            self.clock += seconds

        monkeypatch.setattr(httpx.HTTPTransport, "handle_request", hang)
        monkeypatch.setattr(random, "uniform", max)
        monkeypatch.setattr("mmapd._sync.transport.backoff", lambda _: 0)
        monkeypatch.setattr("mmapd._load.now", lambda: self.clock)
        for module in ("transport", "leases"):
            monkeypatch.setattr(f"mmapd._sync.{module}.now", lambda: self.clock)
            monkeypatch.setattr(f"mmapd._sync.{module}.sleep", sleep)


def test_timeouts_back_off_by_endpoint_until_a_success(proxies: list[Proxy], monkeypatch: pytest.MonkeyPatch) -> None:
    outage = Outage(monkeypatch)
    with mmapd.Client([each.url for each in proxies[:2]], timeout=10, deadline=600) as db:
        for _ in range(2):
            outage.remaining = 9
            db.get("a")
    assert [each["connect"] for each in outage.timeouts] == [2, 2, 4, 4, 8, 8, 10, 10, 10] * 2
    assert outage.pauses == [0, 0.5, 0.5, 1, 1, 2, 2, 2, 2] * 2


def test_concurrent_timeouts_count_once() -> None:
    timeouts, started = Timeouts(), now() - 1
    for _ in range(5):
        timeouts.record("a", started)
    assert timeouts.factor("a") == 2


def test_renewals_keep_to_their_share_while_valid(proxies: list[Proxy], monkeypatch: pytest.MonkeyPatch) -> None:
    outage = Outage(monkeypatch)
    with mmapd.Client([each.url for each in proxies], timeout=12) as db:
        outage.remaining = 3
        with pytest.raises(mmapd.Unavailable):
            db.get("a")
        outage.timeouts.clear()
        outage.pauses.clear()
        outage.remaining = 7
        lease = Registration(db._scope, "a", 1, 12.5)
        lease._id, lease._valid_until = 1, outage.clock + 6
        with pytest.raises(mmapd.NotFound):
            lease._renew(6, 600)
    assert [each["read"] for each in outage.timeouts] == [2, 1.25, 1.25, 8, 8, 8, 12]
    assert outage.pauses[:2] == [0.75, 0.75]


@pytest.mark.parametrize(("left", "waits"), [(1.5, []), (8, [0.4]), (40, [1])])
def test_a_renewal_goes_without_its_turn(
    db: mmapd.Client, monkeypatch: pytest.MonkeyPatch, left: float, waits: list[float]
) -> None:
    def time_out(_: Slots, seconds: float) -> bool:
        waited.append(seconds)
        outage.clock += seconds
        return False

    db.get("a")
    waited: list[float] = []
    outage = Outage(monkeypatch)
    monkeypatch.setattr(Slots, "acquire", time_out)
    db._scope.transport.timeout = 60
    lease, registration = Lease(db._scope, left * 1.5), Registration(db._scope, "a", 1, left * 1.5)
    for each in (lease, registration):
        # The second attempt, if there is time for one, finds that the lease does not exist.
        outage.remaining = 1
        each._id, each._valid_until = 1, outage.clock + left
        with suppress(mmapd.NotFound, mmapd.Unavailable):
            lease._keep() if each is lease else registration._renew_when_due()
    assert waited == pytest.approx(waits * 2)
    assert [each["read"] for each in outage.timeouts] == pytest.approx([left - sum(waits)] * 2)


def test_a_new_client_skips_crowded_nodes_once(proxies: list[Proxy]) -> None:
    for crowded, requests in enumerate([[6, 0, 0], [1, 5, 0], [1, 1, 4], [4, 1, 1]]):
        for index, each in enumerate(proxies):
            each.crowded = index < crowded
            each.requests.clear()
        with mmapd.Client([each.url for each in proxies]) as db:
            for _ in range(4):
                db.get("a")
            proxies[crowded % 3].crowded = True
            db.get("a")
            db.get("a")
            assert [len(each.requests) for each in proxies] == requests
            until(lambda: sum(len(each.open) for each in proxies) == 1)


def test_a_burst_skips_one_node_and_a_lone_endpoint_stays(proxies: list[Proxy]) -> None:
    first, second, third = proxies
    first.crowded = True
    with mmapd.Client(first.url) as db:
        db.get("a")
        db.get("a")
        assert first.accepted == 1

    async def burst() -> None:
        async with mmapd.aio.Client([each.url for each in proxies]) as db:
            await asyncio.gather(*map(db.get, "abcde"))
            await db.get("a")
            assert (second.accepted, third.accepted) == (1, 0)
            await asyncio.to_thread(until, lambda: not first.open)

    asyncio.run(burst())


def test_a_rolling_restart_leads_back_to_the_restarted_node(proxies: list[Proxy]) -> None:
    with mmapd.Client([proxy.url for proxy in proxies]) as db:
        cache = db.cache("")
        for current, expected in [(0, 1), (1, 0), (0, 1)]:
            assert cache.wait_for(db.put("a", current), 30)
            proxies[current].drain()
            until(lambda: any(proxy.watches for proxy in proxies))
            assert proxies[expected].watches
        assert not proxies[2].accepted
