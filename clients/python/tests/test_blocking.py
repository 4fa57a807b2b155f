"""The blocking client against a real node."""

import itertools
import json
import socket
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import MappingProxyType
from typing import Any

import httpx
import pytest
from support import text, until

import mmapd
from mmapd import Compare, Op
from mmapd._protocol import EventParser, Request
from mmapd.testing import Node


@pytest.fixture
def lossy_url(mmapd_node: Node) -> Iterator[str]:
    """A proxy that forwards one request, and loses the response."""

    def relay() -> None:
        with listener.accept()[0] as client, socket.create_connection(("127.0.0.1", port)) as node:
            request = b""
            while not request.endswith(b"value"):
                request += client.recv(4096)
            node.sendall(request)
            node.recv(1)

    port = int(mmapd_node.url.rpartition(":")[2])
    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor() as pool:
        listener.settimeout(30)
        pool.submit(relay)
        yield f"127.0.0.1:{listener.getsockname()[1]}"


def test_keys_and_values(db: mmapd.Client) -> None:
    keys: list[mmapd.Key] = ["a/../b", "..", "/a//b/", "a b+%2F?#&;\0\n", "\u00e4\U0001f600", b"\xff\xfe"]
    for key in keys:
        db.put(key, b"\x00\xff")
    listed = db.list()
    assert len(listed) == len(keys)
    assert all(db.get(key) == listed[key] and listed[key].value == b"\x00\xff" for key in keys)
    assert all(db.delete(key) for key in listed)
    assert not db.delete("..")

    first = db.put("a", {"n": [1, None]}, if_revision=0)
    db.put("a", "\u00e4", if_revision=first)
    assert text(db.get("a")) == "\u00e4"
    assert db.list(revision=first)["a"].json() == {"n": [1, None]}
    for revision in (0, first):
        with pytest.raises(mmapd.PreconditionFailed) as failed:
            db.put("a", 1, if_revision=revision)
        assert not failed.value.may_have_applied
    with pytest.raises(mmapd.Error, match="bad-request"):
        db.delete_prefix("")


def test_arguments_are_checked(db: mmapd.Client) -> None:
    db.put("a", MappingProxyType({"n": range(2)}))
    assert db.list()["a"].json() == {"n": [0, 1]}
    with pytest.raises(TypeError, match="bytes"):
        db.put("a", [b"x"])
    with pytest.raises(mmapd.Error, match="too long"):
        db.put("k" * 100_000, 1)
    calls: list[Callable[[Any], object]] = [db.get, db.list, db.delete_prefix, db.watch, db.cache, db.lock]
    for call in calls:
        for key in (None, 5):
            with pytest.raises(TypeError, match="a key must be"):
                call(key)


def test_listings_span_pages_at_one_revision(db: mmapd.Client) -> None:
    for name in "abcd":
        db.put(f"big/{name}", "x" * 600_000)
    assert list(db.list("big/", limit=3)) == ["big/a", "big/b", "big/c"]
    scan = db.scan("big/", reverse=True)
    assert next(scan).key == "big/d"
    assert len(db.list("big/")) == db.delete_prefix("big/") == 4
    assert [entry.key for entry in scan] == ["big/c", "big/b", "big/a"]


def test_listings_take_ranges_and_limits(db: mmapd.Client) -> None:
    keys = [b"a", b"b/", b"b/1", b"b/2", b"b0", b"\xff", b"\xff\xff"]
    db.txn(then=[Op.put(key, key) for key in keys])
    bounds = [None, b"", b"b/2", b"\xff\xff"]
    for prefix, start, end in itertools.product([b"", b"b/", b"\xff"], bounds, bounds):
        wanted = [
            key for key in keys if key.startswith(prefix) and key >= (start or b"") and (end is None or key < end)
        ]
        assert [entry.value for entry in db.scan(prefix, start=start, end=end)] == wanted
        assert db.count(prefix, start=start, end=end) == len(wanted)
    last = db.list("b/", limit=2, reverse=True, keys_only=True)
    assert (list(last), last.more, last["b/2"].value) == (["b/2", "b/1"], True, b"")
    assert not db.list("b/", limit=3).more
    with pytest.raises(mmapd.Error, match="at least 1"):
        db.list(limit=0)


def test_previous_values_and_history(db: mmapd.Client) -> None:
    key, large = "a/..", "x" * 100_000
    watch = db.watch_key(key, previous=True)
    assert watch.next(timeout=0.01) is None
    assert db.swap(key, large) is None
    for is_replay in (False, True):
        result = db.txn(then=[Op.put(key, large, previous=True)], idempotency_key="txn").results[0]
        assert (len(result.previous), result.more) == (int(not is_replay), is_replay)
        assert text(db.swap(key, "small", idempotency_key="swap")) == large
    assert [text(db.pop(key)), db.pop(key)] == ["small", None]
    assert [text(next(watch).changes[0].previous) for _ in range(4)] == [None, large, large, "small"]
    versions = list(db.history(key))
    assert [text(version.entry) for version in versions] == [None, "small", large, large]
    assert versions[0].changed_at and versions[0].changed_at.tzinfo
    assert [one.entry for one in db.history(key, before=versions[0].revision, limit=1)] == [versions[1].entry]
    assert watch.next(timeout=0) is None
    watch.close()


def test_a_scoped_client_uses_relative_keys(db: mmapd.Client) -> None:
    db.put("a", "outside")
    outer = db.lock("leader")
    with db.scoped("\u00e4/").scoped(b"x/") as app:
        cache, watch = app.cache(""), app.watch()
        leader = app.elect("leader", "me", strict=True)
        app.register("web", "here")
        leader.update("a", lambda _: 1)
        result = app.txn([Compare.value("a", "==", 1)], [Op.put("a", 2, previous=True), Op.get_prefix("w")])
        assert [result.results[0].previous[0].key, result.results[1].entries[0].key] == ["a", "web"]
        assert cache.wait_for(result.revision, 30)
        assert set(cache) == set(app.list(start="a")) == {"a", "leader", "web"}
        assert next(watch).changes[0].entry == next(app.observe("leader")) == app.get("leader")
        assert next(app.history("a")).entry == cache["a"]
        with pytest.raises(mmapd.Error, match="bad-request"):
            app.delete_prefix("")
    assert set(db.list()) == {"a", "\u00e4/x/a"} and not outer.lost
    with pytest.raises(mmapd.Closed):
        app.get("a")


def test_plausible_slips_do_no_harm(db: mmapd.Client) -> None:
    document = {"id": 2**63 + 1, "debug": 1}
    db.put("a", document)
    with pytest.raises(TypeError, match="returned None"):
        db.update("a", lambda old: old.update(debug=True))
    assert db.update("a", dict) == db.list()["a"].json() == document
    assert db.txn([Compare.exists("a")]) and not db.txn([Compare.exists("b")])
    nothing: Any = None
    for compare in (Compare.revision("a", "==", nothing), Compare.exists("a", nothing)):
        with pytest.raises(mmapd.Error):
            db.txn([compare], [Op.delete("a")])


def test_update_rejects_a_missing_result(db: mmapd.Client) -> None:
    def withdraw(balance: int | None) -> int | None:
        return balance - 10 if balance and balance >= 10 else None

    revision = db.put("balance", 5)
    for key in ("balance", "missing"):
        with pytest.raises(TypeError, match="return the new value"):
            db.update(key, withdraw)
    assert db.list().revision == revision
    assert db.update("balance", lambda balance: balance - 5) == 0


def test_iterating_a_cache_sees_one_revision(db: mmapd.Client, monkeypatch: pytest.MonkeyPatch) -> None:
    def change(*steps: Op) -> None:
        revision = db.txn(then=steps).revision
        until(lambda: cache.revision >= revision)

    def snapshot_and_change() -> mmapd.Snapshot:
        snapshot = mmapd.Cache.snapshot(cache)
        change(Op.put("a", 3))
        return snapshot

    cache = db.cache("")
    change(Op.put("a", 1), Op.put("b", 1))
    for key in cache:
        change(Op.put("a", 2), Op.delete("b"))
        assert cache[key].text == "1"
    assert cache["a"].text == "2" and "b" not in cache
    monkeypatch.setattr(cache, "snapshot", snapshot_and_change)
    assert dict(cache)["a"].text == "2"
    assert cache["a"].text == "3"


def test_a_loop_over_a_cache_can_wait_for_changes(db: mmapd.Client) -> None:
    db.txn(then=[Op.put(key, 1) for key in "abc"])
    cache = db.cache("")
    keys = iter(cache)
    db.put(key := next(keys), 2)
    until(lambda: cache[key].text == "2")
    db.delete(key := next(keys))
    until(lambda: key not in cache)
    cache.wait_for(db.put("c", 2))
    assert cache[next(keys)].text == "2"


def test_an_iterator_may_be_closed_before_its_block(db: mmapd.Client) -> None:
    for events in (db.watch(), db.observe("leader")):
        events.close()
        with events:
            assert not list(events)


def test_a_cache_callback_may_fail_or_close_the_cache(db: mmapd.Client, caplog: pytest.LogCaptureFixture) -> None:
    def on_change(event: mmapd.Event) -> None:
        if "a" not in cache:
            cache.close()
        seen.append((text(event.changes[0].previous), text(cache.get("a"))))
        raise ValueError("a bug in the callback")

    seen: list[object] = []
    db.put("a", 1)
    cache = db.cache("", on_change=on_change)
    db.put("a", 2)
    db.delete("a")
    until(lambda: all(thread.name != "mmapd cache" for thread in threading.enumerate()))
    assert seen == [("1", "2"), ("2", None)]
    assert "a bug in the callback" in caplog.text


def test_transactions_and_updates(db: mmapd.Client) -> None:
    db.put("stock", 3)
    sale = ([Compare.value("stock", "==", 3), Compare.exists("sold", False)], [Op.delete("stock"), Op.put("sold", 1)])
    assert db.txn(*sale).results[0].deleted == 1
    again = db.txn(*sale, otherwise=[Op.get_prefix("s")])
    assert not again.succeeded
    assert [entry.key for entry in again.results[0].entries] == ["sold"]

    with db.lease() as lease, ThreadPoolExecutor(4) as pool:
        db.put("n", 0, lease=lease.id)
        assert sorted(pool.map(lambda _: db.update("n", lambda n: n + 1), range(20))) == list(range(1, 21))
    assert db.get("n") is None
    db.update("name", lambda _: "text")
    assert db.list()["name"].json() == "text"


def test_a_write_whose_response_is_lost_applies_once(mmapd_node: Node, lossy_url: str) -> None:
    with mmapd.Client([lossy_url, mmapd_node.url]) as db:
        db.put("a", "value", if_revision=0)
        assert db.list()["a"].version == 1


def test_generated_idempotency_keys_begin_with_the_time() -> None:
    before = int(time.time())
    keys = {Request("PUT", "/").as_write().headers["idempotency-key"] for _ in range(100)}
    assert len(keys) == 100
    assert all(before <= int(key[:8], 16) <= time.time() for key in keys)


def test_errors_say_whether_a_write_may_have_applied(db: mmapd.Client, lossy_url: str) -> None:
    with mmapd.Client(lossy_url, deadline=0) as lossy, pytest.raises(mmapd.Unavailable) as failed:
        lossy.put("a", "value")
    assert failed.value.may_have_applied
    db.put("a", "value", idempotency_key=failed.value.idempotency_key)
    assert db.list()["a"].version == 1

    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        with (
            mmapd.Client(f":{unused.getsockname()[1]}", deadline=0) as down,
            pytest.raises(mmapd.Unavailable) as failed,
        ):
            down.put("a", 1)
    assert not failed.value.may_have_applied


def test_a_wrong_path_is_not_a_missing_key(mmapd_node: Node) -> None:
    with mmapd.Client(f"{mmapd_node.url}/kv") as db, pytest.raises(mmapd.ConfigError, match="path"):
        db.get("a")


def test_watches_and_caches(db: mmapd.Client, mmapd_node: Node) -> None:
    first = db.put("c/a", 1)
    cache = db.cache("c/")
    before = cache.snapshot()
    watch = db.watch("c/")
    revision = db.txn(then=[Op.delete("c/a"), Op.put("c/b", "x" * 200_000), Op.put("other", 1)]).revision
    event = next(watch)
    assert [(change.key, bool(change.entry)) for change in event.changes] == [("c/a", False), ("c/b", True)]
    assert watch.revision == revision
    assert cache.wait_for(revision, 30)
    assert dict(cache) == dict(db.list("c/"))
    assert list(before) == ["c/a"]

    with ThreadPoolExecutor() as pool:
        rest = pool.submit(list, watch)
        until(rest.running)
        watch.close()
        assert rest.result() == []
    httpx.delete(f"{mmapd_node.url}/v1/history?before={revision}", trust_env=False).raise_for_status()
    with pytest.raises(mmapd.Compacted):
        db.watch(after=first - 1)


def test_a_cache_lists_again_if_the_data_was_replaced(mmapd_node: Node) -> None:
    with (
        Node(env={"MMAPD_WATCH__PROGRESS": "50ms"}) as empty,
        mmapd.Client([mmapd_node.url, empty.url], idle_timeout=1) as db,
    ):
        db.put("a", 1)
        cache = db.cache("")
        assert list(cache) == ["a"]
        mmapd_node.close()
        until(lambda: not cache)


def test_locks_are_exclusive_and_fence_writes(db: mmapd.Client, mmapd_node: Node) -> None:
    with db.lock("a;b/..") as held:
        held.put("last", 1)
        with pytest.raises(mmapd.PreconditionFailed) as failed:
            held.put("last", 2, if_revision=0)
        assert not isinstance(failed.value, mmapd.LockLost)
        for timeout in (0, 0.05):
            with pytest.raises(mmapd.Conflict):
                db.lock("a;b/..", timeout=timeout)
        assert not held.wait_lost(0)
    with db.lock("a;b/..", timeout=0) as second:
        assert second.token > held.token
        with pytest.raises(mmapd.LockLost):
            held.put("last", 3, if_revision=0)
    db.lock("left open")
    db.close()
    assert httpx.get(f"{mmapd_node.url}/v1/leases", trust_env=False).json()["leases"] == []
    with pytest.raises(mmapd.Closed):
        db.get("last")


def test_elections_are_observed(db: mmapd.Client) -> None:
    with db.observe("leader") as leaders, ThreadPoolExecutor() as pool:
        assert next(leaders) is None
        with db.elect("leader", "a"):
            second = pool.submit(db.elect, "leader", "b")
            assert text(next(leaders)) == "a"
        assert [text(next(leaders)), text(next(leaders))] == [None, "b"]
        second.result().close()


def test_a_registration_returns_after_its_lease_is_gone(db: mmapd.Client, mmapd_node: Node) -> None:
    with db.register("web/1", "here", ttl=1):
        httpx.delete(f"{mmapd_node.url}/v1/leases/{db.list()['web/1'].lease}", trust_env=False)
        until(lambda: text(db.get("web/1")) == "here")
    assert db.get("web/1") is None


def test_a_context_is_used_only_for_its_endpoints(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def settings(endpoints: str | None = None) -> tuple[list[str], str | None]:
        with mmapd.connect(endpoints) as db:
            return db._transport.urls, db._transport._credentials(check_now=False)[0]

    saved = {"endpoints": ["http://127.0.0.1:1", "http://127.0.0.1:2"], "ca": "", "token": "saved"}
    (tmp_path / "mmapd").mkdir()
    (tmp_path / "mmapd/contexts.json").write_text(json.dumps({"current": "one", "contexts": {"one": saved}}))
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    for name in ("ENDPOINTS", "CONTEXT", "TOKEN", "TOKEN_FILE", "CACERT", "CERT", "KEY"):
        monkeypatch.setenv(f"MMAPD_{name}", "")
    assert settings() == (saved["endpoints"], "saved")
    assert settings("127.0.0.1:2") == (["http://127.0.0.1:2"], "saved")
    assert settings("127.0.0.1:2,127.0.0.1:3")[1] == ""
    monkeypatch.setenv("MMAPD_TOKEN_FILE", str(tmp_path / "token"))
    with pytest.raises(mmapd.ConfigError, match="token file"):
        settings()
    (tmp_path / "token").write_text("mounted\n")
    assert settings()[1] == "mounted"
    monkeypatch.setenv("MMAPD_TOKEN", "given\r\n")
    assert settings()[1] == "given"
    monkeypatch.setenv("MMAPD_CONTEXT", "one")
    for endpoints, message in [(":3", "outside of context"), ("db1", "HOST:PORT"), ("http://a:b@c", "password")]:
        with pytest.raises(mmapd.ConfigError, match=message):
            settings(endpoints)


def test_events_are_parsed_however_the_stream_is_cut() -> None:
    stream = (
        b': hi\nretry: 1\nevent: change\ndata: {"a":1}\n\nevent: progress\r\ndata: {}\r\n\r\nevent: change\ndata: {'
    )
    for cut in range(len(stream)):
        parser = EventParser()
        assert [*parser.feed(stream[:cut]), *parser.feed(stream[cut:])] == [
            (b"change", b'{"a":1}'),
            (b"progress", b"{}"),
        ]
