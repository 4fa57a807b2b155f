"""Token commands, and a start from the fallback file while the token's source fails."""

import asyncio
import base64
import json
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import httpx
import pytest
from support import enable_auth, root_token, until

import mmapd
from mmapd.testing import Node

# Prints the next line of the file `tokens` at each run.
NEXT_TOKEN = "echo >>runs; sed -n $(($(wc -l <runs)))p tokens"


@pytest.fixture
def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Node]:
    """A node whose saved context has the command `NEXT_TOKEN`."""
    with Node() as node:
        context = {"endpoints": [node.url], "token_command": NEXT_TOKEN}
        (tmp_path / "mmapd").mkdir()
        (tmp_path / "mmapd/contexts.json").write_text(json.dumps({"current": "a", "contexts": {"a": context}}))
        monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
        monkeypatch.chdir(tmp_path)
        yield node


@pytest.fixture
def valid(node: Node) -> str:
    with httpx.Client(base_url=node.url, trust_env=False, timeout=30) as http:
        token = root_token(http, "person")
        enable_auth(http, token)
    return token


def runs() -> int:
    return len(Path("runs").read_text())


def test_concurrent_requests_share_one_run_after_a_rejection(valid: str) -> None:
    async def write() -> None:
        async with mmapd.aio.connect() as db:
            await asyncio.gather(*(db.put("a", number) for number in range(50)))

    Path("tokens").write_text(f'revoked\n"{valid}"\r\n')
    asyncio.run(write())
    mmapd.connect(token="given").close()
    assert runs() == 2


@pytest.mark.usefixtures("node")
def test_a_jwt_is_renewed_before_its_expiry_and_outlasts_a_failed_run(caplog: pytest.LogCaptureFixture) -> None:
    claims = base64.urlsafe_b64encode(json.dumps({"exp": time.time() + 2}).encode()).decode().rstrip("=")
    Path("tokens").write_text(f"header.{claims}.signature\n\nlast\n")
    with mmapd.connect() as db:
        until(lambda: db.put("a", 1) and runs() == 3)
    assert "keeping the previous token" in caplog.text


@pytest.mark.usefixtures("node")
@pytest.mark.parametrize(
    ("command", "cause"),
    [
        ("echo hunter2; exit 3", "exit status: 3"),
        ("cat", "one token"),
        ("echo Token: hunter2", "one token"),
        ("yes hunter2", "64 KiB"),
        ("echo hunter2; sleep 600 | cat", "did not finish"),
    ],
)
def test_a_failure_is_reported_without_the_output(monkeypatch: pytest.MonkeyPatch, command: str, cause: str) -> None:
    monkeypatch.setenv("MMAPD_TOKEN_COMMAND", command)
    if "sleep" in command:
        monkeypatch.setattr("mmapd._token_command._TIMEOUT", 1)
    with mmapd.connect() as db, pytest.raises(mmapd.ConfigError, match=cause) as raised:
        db.get("a")
    assert "hunter2" not in str(raised.value)


def test_a_command_may_leave_a_process_that_holds_its_output(valid: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("MMAPD_TOKEN_COMMAND", f"(until [ -e done ]; do sleep 0.1; done) & echo {valid}")
    try:
        with mmapd.connect() as db:
            assert db.get("a") is None
    finally:
        Path("done").touch()


def test_a_failing_token_source_starts_from_the_file_but_a_rejection_does_not(valid: str) -> None:
    def then_failing(*tokens: str) -> Callable[[], str]:
        return list(tokens).pop

    with mmapd.connect(token=valid) as db:
        db.put("app/port", 1)
        db.config("app/", fallback="saved.json").close()
        db.put("app/port", 2)
    with mmapd.connect(token=then_failing()) as db:
        assert db.config("app/", fallback="saved.json").value == {"port": 1}
        with pytest.raises(mmapd.ConfigError, match="callback failed"):
            db.config("app/")
    with mmapd.connect(token=then_failing("revoked")) as db, pytest.raises(mmapd.Unauthenticated):
        db.config("app/", fallback="saved.json")
    with mmapd.connect() as db:
        config = db.config("app/", fallback="saved.json")
        assert config.source == "file"
        Path("tokens").write_text(f"{valid}\n" * 100)
        until(lambda: config.value == {"port": 2})
