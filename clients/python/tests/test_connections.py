"""The queue for connections, hung nodes, proxies, and credentials that change."""

import ssl
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import httpx
import pytest
from support import Proxy, enable_auth, root_token, text, until

import mmapd
from mmapd.testing import Node


def test_locks_and_watches_bypass_a_full_queue(proxy: Proxy) -> None:
    proxy.swallow = b"keys/slow"
    with ThreadPoolExecutor() as pool, mmapd.Client(proxy.url, timeout=30, max_connections=1) as db:
        slow = pool.submit(db.get, "slow")
        until(lambda: proxy.swallowed)
        with pytest.raises(mmapd.Unavailable, match="max_connections") as failed:
            db.put("a", 1, timeout=0.01)
        assert not failed.value.may_have_applied
        with db.watch() as watch, db.elect("leader", "a", strict=True), db.register("web", "here"):
            assert next(watch).changes[0].key == "leader"
        assert not slow.done()
        proxy.swallow = None
        proxy.restart()
        assert db.get("a") is slow.result() is None


def test_a_load_balancer_gets_its_cookie_back(db: mmapd.Client, monkeypatch: pytest.MonkeyPatch) -> None:
    def balance(transport: httpx.HTTPTransport, request: httpx.Request) -> httpx.Response:
        cookies.append(request.headers.get("cookie"))
        response = send(transport, request)
        response.headers["set-cookie"] = "node=1; Path=/"
        return response

    cookies: list[str | None] = []
    send = httpx.HTTPTransport.handle_request
    monkeypatch.setattr(httpx.HTTPTransport, "handle_request", balance)
    db.put("a", 1)
    db.get("a")
    assert cookies == [None, "node=1"]


def test_watches_neither_end_keepalive_nor_leak(proxy: Proxy) -> None:
    with mmapd.Client(proxy.url, max_connections=1) as db:
        watches = [db.watch() for _ in range(25)]
        for _ in range(10):
            db.get("a")
        assert proxy.accepted == len(watches) + 1
        assert watches[0].next(timeout=0) is None
        watches.clear()
        until(lambda: len(proxy.open) == 1)


def test_a_cache_leaves_a_node_that_a_request_found_hung(proxy: Proxy, mmapd_node: Node) -> None:
    with mmapd.Client([proxy.url, mmapd_node.url], idle_timeout=600) as db:
        cache = db.cache("")
        assert cache.wait_for(db.put("a", 1), 30)
        proxy.swallow = b""
        with pytest.raises(mmapd.Unavailable) as failed:
            db.put("a", 2, timeout=0.3)
        assert failed.value.may_have_applied
        assert cache.wait_for(db.put("a", 3), 30)


def test_errors_of_a_proxy_are_retried_once_it_has_worked(proxy: Proxy) -> None:
    with mmapd.Client(proxy.url) as db:
        proxy.errors = [404]
        with pytest.raises(mmapd.ConfigError):
            db.get("a")
        watch = db.watch()
        proxy.restart()
        proxy.errors = [200, 403, 404]
        revision = db.put("a", 1)
        proxy.errors = [404]
        assert next(watch).revision == revision
        proxy.errors = [413]
        with pytest.raises(mmapd.ConfigError):
            db.get("a")


def test_a_replaced_token_is_used_at_once(mmapd_node: Node, tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    with httpx.Client(base_url=mmapd_node.url, trust_env=False) as http:
        old, new = root_token(http, "a"), root_token(http, "b")
        enable_auth(http, new)
        file = tmp_path / "token"
        file.write_text(old)
        with (
            mmapd.Client(mmapd_node.url, token_file=file) as db,
            mmapd.Client(mmapd_node.url, token=file.read_text) as calling,
        ):
            calling.put("a", 1)
            http.delete("/v1/auth/tokens/a").raise_for_status()
            file.unlink()
            with pytest.raises(mmapd.Unauthenticated):
                db.get("a")
            assert "keeping the previous credentials" in caplog.text
            with pytest.raises(mmapd.ConfigError, match="token callback"):
                calling.get("a")
            file.write_text(f"{new}\n")
            assert text(db.get("a")) == text(calling.get("a")) == "1"


def test_watches_and_waiters_outlast_a_late_token_but_not_a_revoked_one(mmapd_node: Node) -> None:
    def late_client() -> mmapd.Client:
        """After a rejection, a client looks for a new token at once. This one finds it only at its next attempt."""
        stale = [first, first]
        return mmapd.Client(
            mmapd_node.url, deadline=2, token=lambda: stale.pop() if stale and token != first else token
        )

    with httpx.Client(base_url=mmapd_node.url, trust_env=False) as http:
        first, other = root_token(http, "a"), root_token(http, "b")
        token = first
        enable_auth(http, other)
        with (
            ThreadPoolExecutor() as pool,
            mmapd.Client(mmapd_node.url, token=other) as admin,
            late_client() as watching,
            late_client() as waiting,
            watching.watch("a") as watch,
        ):
            with admin.lock("job"):
                waiter = pool.submit(waiting.lock, "job", ttl=600)
                until(lambda: http.get("/v1/locks/job").json()["queue"])
                token = http.post("/v1/auth/tokens/a/rotate", json={"overlap": "0s"}).json()["token"]
                assert admin.put("a", 1) == next(watch).revision
            assert not waiter.result().lost

            last = pool.submit(waiting.lock, "job")
            until(lambda: http.get("/v1/locks/job").json()["queue"])
            http.delete("/v1/auth/tokens/a").raise_for_status()
            with pytest.raises(mmapd.Unauthenticated):
                next(watch)
            assert isinstance(last.exception(), mmapd.Unauthenticated)


def test_a_failed_probe_does_not_hide_a_rejected_token(mmapd_node: Node, proxy: Proxy) -> None:
    proxy.swallow = b"/v1/txn"
    with (
        httpx.Client(base_url=mmapd_node.url, trust_env=False) as http,
        mmapd.Client(proxy.url, token=lambda: "", timeout=0.5, idle_timeout=3, deadline=600) as db,
    ):
        token = root_token(http, "a")
        cache = db.cache("")
        until(lambda: proxy.swallowed and isinstance(cache.error, mmapd.Unavailable))
        enable_auth(http, token)
        until(lambda: isinstance(cache.error, mmapd.Unauthenticated))


def test_replaced_certificates_are_used(proxy: Proxy, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def replace() -> None:
        """One self-signed certificate serves as the CA, and identifies both sides."""
        command = "openssl req -x509 -newkey ed25519 -nodes -subj /CN=test -addext subjectAltName=IP:127.0.0.1"
        subprocess.run([*command.split(), "-out", cert, "-keyout", key], check=True, capture_output=True)
        proxy.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        proxy.tls.load_cert_chain(cert, key)
        proxy.tls.load_verify_locations(cert)
        proxy.tls.verify_mode = ssl.CERT_REQUIRED
        proxy.restart()

    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    cert, key = tmp_path / "cert.pem", tmp_path / "key.pem"
    replace()
    with mmapd.connect(proxy.url, cacert=cert, cert=cert, key=key) as db, db.watch() as watch:
        replace()
        assert db.put("a", 1) == next(watch).revision
