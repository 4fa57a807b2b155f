"""The scheme of a bare HOST:PORT. Only the last test sends requests."""

import asyncio
import json
import os
import subprocess
from pathlib import Path
from typing import Any

import pytest

import mmapd
from mmapd.testing import Node


@pytest.fixture(autouse=True)
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in [name for name in os.environ if name.startswith("MMAPD_")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.chdir(tmp_path)
    Path("token").write_text("secret")


def urls(client: mmapd.Client) -> list[str]:
    with client:
        return client._transport.urls


@pytest.mark.parametrize("credential", [{"token": "secret"}, {"token": lambda: "secret"}, {"token_file": "token"}])
def test_a_token_means_https_outside_loopback(credential: dict[str, Any]) -> None:
    remote = ["db1.invalid:1", "192.0.2.1:1", "[2001:db8::1]:1", "127.0.0.1.invalid:1", "localhost.invalid:1"]
    local = ["127.0.0.1:1", "127.8.0.1:1", "[::1]:1", "localhost:1"]
    for create in (mmapd.connect, mmapd.Client):
        assert urls(create(remote, **credential)) == [f"https://{address}" for address in remote]
        assert urls(create(local, **credential)) == [f"http://{address}" for address in local]
        assert urls(create(":1,http://a.invalid:1", **credential)) == ["http://127.0.0.1:1", "http://a.invalid:1"]
        assert urls(create(remote)) == [f"http://{address}" for address in remote]


@pytest.mark.parametrize(("name", "value"), [("TOKEN", "a"), ("TOKEN_FILE", "token"), ("TOKEN_COMMAND", "echo a")])
def test_a_variable_counts_as_a_token(monkeypatch: pytest.MonkeyPatch, name: str, value: str) -> None:
    monkeypatch.setenv(f"MMAPD_{name}", value)
    monkeypatch.setenv("MMAPD_ENDPOINTS", "db1.invalid:1")
    assert urls(mmapd.connect()) == ["https://db1.invalid:1"]


def test_a_client_certificate_counts_too() -> None:
    command = "openssl req -x509 -newkey ed25519 -nodes -subj /CN=test -out cert.pem -keyout key.pem"
    subprocess.run(command.split(), check=True, capture_output=True)
    assert urls(mmapd.connect("db1.invalid:1", cert="cert.pem", key="key.pem")) == ["https://db1.invalid:1"]


@pytest.mark.parametrize("scheme", ["http", "https"])
def test_a_context_keeps_its_scheme(scheme: str) -> None:
    saved = {"endpoints": [f"{scheme}://db1.invalid:1"], "ca": "", "token": "saved"}
    Path("mmapd").mkdir()
    Path("mmapd/contexts.json").write_text(json.dumps({"current": "a", "contexts": {"a": saved}}))
    for endpoints in (None, "db1.invalid:1"):
        assert urls(mmapd.connect(endpoints, context="a")) == saved["endpoints"]
        assert urls(mmapd.connect(endpoints, token="given")) == saved["endpoints"]
    assert urls(mmapd.connect("db2.invalid:1", token="given")) == ["https://db2.invalid:1"]


def test_a_failed_handshake_names_http(mmapd_node: Node) -> None:
    async def write() -> None:
        async with mmapd.aio.connect(secure, token="secret") as db:
            await db.put("a", 1)

    secure = mmapd_node.url.replace("http:", "https:")
    with mmapd.connect(secure, token="secret") as db:
        for call in (lambda: db.put("a", 1), lambda: asyncio.run(write())):
            with pytest.raises(mmapd.ConfigError, match=f"without TLS, use {mmapd_node.url}$") as raised:
                call()
            assert not raised.value.may_have_applied
