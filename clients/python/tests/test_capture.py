"""A test node captures `connect()`."""

import asyncio
import json
import os
import subprocess
import sys
from pathlib import Path

import pytest
from support import text

import mmapd
from mmapd.testing import Node

# No request goes there.
REAL = "http://127.0.0.1:1"


def save_context(home: Path, url: str) -> None:
    (home / "mmapd").mkdir(exist_ok=True)
    (home / "mmapd/contexts.json").write_text(json.dumps({"current": "a", "contexts": {"a": {"endpoints": [url]}}}))


@pytest.fixture(autouse=True)
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in [name for name in os.environ if name.startswith("MMAPD_")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    save_context(tmp_path, REAL)


def reached(endpoints: str | None = None, context: str | None = None) -> str:
    with mmapd.connect(endpoints, context=context) as db:
        return db._transport.urls[0]


@pytest.mark.parametrize("variables", [{}, {"MMAPD_ENDPOINTS": REAL}, {"MMAPD_CONTEXT": "a"}])
def test_connect_reaches_the_newest_node(monkeypatch: pytest.MonkeyPatch, variables: dict[str, str]) -> None:
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    before = os.environ.copy()
    with Node() as first, Node() as second:
        with Node() as third:
            assert reached() == third.url
            assert reached(REAL) == reached(context="a") == REAL
        assert reached() == second.url
        first.close()
        assert reached() == second.url
        del os.environ["MMAPD_ENDPOINTS"]
        assert reached() == second.url
    assert (reached(), os.environ.copy()) == (REAL, before)


def test_asyncio_and_child_processes_are_captured(mmapd_client: mmapd.Client) -> None:
    async def write() -> None:
        async with mmapd.aio.connect() as db:
            await db.put("asyncio", 1)

    asyncio.run(write())
    program = "import mmapd; mmapd.connect().put('child', mmapd.connect(context='a')._transport.urls[0])"
    subprocess.run([sys.executable, "-c", program], check=True)
    assert mmapd_client.get("asyncio") and text(mmapd_client.get("child")) == REAL


def test_only_an_open_uncaptured_client_fails_the_node() -> None:
    with mmapd.connect(), pytest.raises(mmapd.ConfigError, match=f"a client of {REAL} .* still open"):
        Node()
    assert "MMAPD_ENDPOINTS" not in os.environ
    mmapd.connect()
    with mmapd.connect(REAL), mmapd.connect(context="a"):
        with Node():
            captured = mmapd.connect()
        with captured, Node():
            pass


@pytest.mark.parametrize(("on_import", "outcome"), [("", "1 passed"), ("db = mmapd.connect()", "still open")])
def test_the_fixture_protects_production(tmp_path: Path, on_import: str, outcome: str) -> None:
    test = f"import mmapd\n{on_import}\ndef test(mmapd_node):\n    with mmapd.connect() as db: db.put('stock', 3)"
    (tmp_path / "test_shop.py").write_text(test)
    env = os.environ.copy()
    with Node() as production, mmapd.Client(production.url) as db:
        save_context(tmp_path, production.url)
        command = [sys.executable, "-m", "pytest", "-q", "test_shop.py"]
        done = subprocess.run(command, cwd=tmp_path, env=env, capture_output=True, text=True, check=False)
        assert outcome in done.stdout and db.count() == 0
