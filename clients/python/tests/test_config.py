"""`config`, and starting in an outage. tests/e2e/clients/live_configuration.py runs it on a cluster."""

import asyncio
import base64
import json
import math
import traceback
from pathlib import Path
from typing import Any, assert_type

import pytest
from pydantic import BaseModel
from support import Proxy, until

import mmapd
from mmapd._document import to_document
from mmapd.testing import Node

VECTORS = json.loads(Path(__file__).with_name("typed-values.json").read_text())
LINEARIZABLE = b"keys?prefix=app/&timeout"


class Settings(BaseModel):
    port: int


@pytest.fixture
def file(tmp_path: Path) -> Path:
    return tmp_path / "fallback.json"


@pytest.fixture(autouse=True)
def patience(monkeypatch: pytest.MonkeyPatch) -> None:
    """A slow machine must not pass for an outage."""
    for name in ("_sync.startup._QUORUM_WAIT", "_sync.startup._STALE_WAIT", "_async.startup._STALE_WAIT"):
        monkeypatch.setattr(f"mmapd.{name}", 30)


@pytest.mark.parametrize("case", VECTORS, ids=lambda case: case["name"])
def test_the_shared_vectors(case: dict[str, Any]) -> None:
    entries = {}
    for item in reversed(case["keys"]):
        key = f"p/{item['key']}"
        value = item["value"].encode() if "value" in item else base64.b64decode(item["value_base64"])
        entries[key] = mmapd.Entry(key, value, item.get("content_type", ""), 1, 1, 1, None)
    try:
        document = to_document(mmapd.Snapshot(1, entries), "p/")
    except mmapd.InvalidConfig as error:
        assert error.paths == [f"p/{case['error_key']}"]
    else:
        # As text, because True equals 1.
        assert json.dumps(document, sort_keys=True) == json.dumps(case["document"], sort_keys=True)


def test_the_last_good_value_stays(db: mmapd.Client, caplog: pytest.LogCaptureFixture) -> None:
    values: list[Settings] = []
    errors: list[mmapd.InvalidConfig] = []
    db.put("app/port", 1)
    db.put("apple", b"\xff")
    config = db.config("app", Settings, on_change=values.append, on_error=errors.append)
    first = assert_type(config.value, Settings)
    good = db.put("app/port", 2)
    bad = db.put("app/port", "s3cret")
    with pytest.raises(mmapd.InvalidConfig, match="int_parsing") as raised:
        config.wait_for(bad, 30)
    assert (raised.value.revision, config.revision, config.value.port, first.port) == (bad, good, 2, 1)
    assert "s3cret" in str(raised.value.details)
    assert str(config.error) == str(raised.value)
    assert config.wait_for(good) and not config.wait_for(bad + 1, 0)
    db.put(b"app/\xff", 1)
    db.delete_prefix("app/")
    assert config.wait_for(db.put("app/port", 3), 30)
    assert (config.error, config.source) == (None, "quorum")
    config.close()
    assert [value.port for value in values] == [2, 3]
    assert [error.paths for error in errors] == [["app/port"], ["app/\udcff"], ["app/"]]
    assert len(caplog.records) == 3 and "s3cret" not in caplog.text


def test_a_start_with_bad_keys_needs_the_file(db: mmapd.Client, file: Path) -> None:
    with pytest.raises(mmapd.InvalidConfig, match="no keys"):
        db.config("app/", fallback=file)
    assert assert_type(db.config("app/", allow_empty=True).value, dict[str, Any]) == {}
    db.put("app/port", 1)
    with db.config("app/", Settings, fallback=file) as config, pytest.raises(mmapd.InvalidConfig):
        config.wait_for(db.put("app/port", "s3cret"), 30)
    with pytest.raises(mmapd.InvalidConfig) as raised:
        db.config("app/", lambda document: int(document["port"]))
    assert "s3cret" not in "".join(traceback.format_exception(raised.value))
    with pytest.raises(mmapd.InvalidConfig, match="KeyError"):
        db.config("app/", lambda document: document["host"], fallback=file)
    config = db.scoped("app").config("", Settings, fallback=file)
    assert (config.value.port, config.source, config.age) == (1, "file", math.inf)
    assert config.wait_for(db.put("app/port", 2), 30) and config.age < math.inf


def test_a_start_without_a_quorum_takes_the_newest_copy(db: mmapd.Client, proxy: Proxy, file: Path) -> None:
    async def start(**changes: object) -> str:
        file.write_text(json.dumps(saved | changes))
        async with mmapd.aio.Client([empty.url, proxy.url], deadline=0.1) as client:
            config = await client.config("app/", Settings, fallback=file)
            assert config.age == math.inf and isinstance(config.error, mmapd.Unavailable)
            return config.source

    revision = db.put("app/port", 1)
    db.cache("app/", fallback=file).close()
    saved = json.loads(file.read_text())
    with Node() as wiped, Proxy(wiped) as empty, mmapd.Client(wiped.url) as other:
        while other.put("other", 1) <= revision:
            pass
        empty.swallow = proxy.swallow = LINEARIZABLE
        assert asyncio.run(start()) == "stale"
        assert asyncio.run(start(revision=revision + 1, unknown=1)) == "file"
        assert asyncio.run(start(revision=revision + 1, cluster="f" * 32)) == "stale"
        with mmapd.Client(empty.url, deadline=0.1) as client, pytest.raises(mmapd.Unavailable):
            client.config("app/", allow_empty=True)


def test_a_stale_cache_catches_up(db: mmapd.Client, proxy: Proxy) -> None:
    events: list[mmapd.Event] = []
    db.put("app/old", 1)
    proxy.swallow = LINEARIZABLE
    with mmapd.Client(proxy.url, deadline=0.1) as client:
        cache = client.cache("app/", stale_start=True, on_change=events.append)
        assert (list(cache), cache.source, cache.age) == (["app/old"], "stale", math.inf)
        db.delete("app/old")
        proxy.swallow = None
        proxy.restart()
        until(lambda: events)
        assert (list(cache), cache.source) == ([], "quorum") and cache.age < math.inf


def test_caches_share_a_file_with_any_bytes(db: mmapd.Client, proxy: Proxy, file: Path) -> None:
    caches = [db.cache("app/", fallback=file) for _ in range(3)]
    for number in range(20):
        revision = db.put(b"app/\xff%d" % number, b"\xfe")
        assert json.loads(file.read_text())["prefixes"] == ["app/"]
    for cache in caches:
        assert cache.wait_for(revision, 30)
        cache.close()
    assert (list(file.parent.iterdir()), file.stat().st_mode & 0o777) == ([file], 0o600)
    proxy.errors = [503] * 10_000
    with mmapd.Client(proxy.url, deadline=0.1) as client:
        assert dict(client.cache("app/", fallback=file)) == dict(db.list("app/"))


def test_an_unusable_file_only_warns(db: mmapd.Client, file: Path, caplog: pytest.LogCaptureFixture) -> None:
    db.put("app/port", 1)
    db.config("app/", fallback=file).close()
    good = file.read_text()
    edits = [('"app/"', '"b/"'), ("app/port", "b/port"), ('"version":1', '"version":2'), ('"value"', '"x"')]
    for text in ["", "null", good[:-9], *(good.replace(*edit) for edit in edits)]:
        caplog.clear()
        file.write_text(text)
        db.config("app/", fallback=file).close()
        assert "ignoring the fallback file" in caplog.text and file.read_text() == good
        assert '"b/"' in text or Path(f"{file}.invalid").read_text() == text
    for path in (file.parent, file.parent / "missing/file"):
        caplog.clear()
        with db.config("app/", fallback=path) as config:
            assert config.wait_for(db.put("app/port", 2), 30)
        assert caplog.text.count("cannot write") == 1


def test_a_config_continues_in_another_event_loop(db: mmapd.Client, mmapd_node: Node, file: Path) -> None:
    async def follow() -> None:
        async with client:
            assert await config.wait_for(await client.put("app/port", 3), 30)

    async def on_change(value: Settings) -> None:
        ports.append(value.port)

    ports: list[int] = []
    db.put("app/port", 1)
    client = mmapd.aio.Client(mmapd_node.url)
    config = asyncio.run(client.config("app/", Settings, fallback=file, on_change=on_change))
    asyncio.run(follow())
    assert ports == [assert_type(config.value, Settings).port] == [3]
    assert json.loads(file.read_text())["entries"][0]["value"] == "3"
