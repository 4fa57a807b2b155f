"""What the tests share."""

import select
import socket
import socketserver
import ssl
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from typing import Any

import httpx

import mmapd
from mmapd.testing import Node


def until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 30
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.01)


def text(entry: mmapd.Entry | None) -> str | None:
    return entry.text if entry else None


def evict(node: Node, lock: mmapd.Lock | mmapd.aio.Lock) -> None:
    httpx.delete(f"{node.url}/v1/locks/{lock.name}?token={lock.token}", trust_env=False).raise_for_status()


def root_token(http: httpx.Client, name: str) -> str:
    return str(http.post("/v1/auth/tokens", json={"name": name, "roles": ["root"]}).json()["token"])


def enable_auth(http: httpx.Client, token: str) -> None:
    """Later requests of `http` also send the token."""
    http.headers["authorization"] = f"Bearer {token}"
    http.put("/v1/auth", json={"enabled": True}).raise_for_status()


class Proxy(socketserver.ThreadingTCPServer):
    """Forwards TCP to `node`, and can end TLS."""

    request_queue_size = 128

    def __init__(self, node: Node) -> None:
        super().__init__(("127.0.0.1", 0), socketserver.BaseRequestHandler)
        self.url = f"127.0.0.1:{self.server_address[1]}"
        self.node = node
        self.tls: ssl.SSLContext | None = None
        # The statuses of the proxy's own responses to the next requests.
        self.errors: list[int] = []
        # Data that contains these bytes is discarded, and is listed in `swallowed`.
        self.swallow: bytes | None = None
        self.swallowed: list[bytes] = []
        # So many of the next requests reach the node, but their connection is closed instead of a response.
        self.drops = 0
        self.crowded = False
        self.requests: list[bytes] = []
        self.accepted = 0
        self.open: set[socket.socket] = set()
        self.watches: list[socket.socket] = []
        threading.Thread(target=self.serve_forever, args=(0.01,)).start()

    def restart(self, node: Node | None = None) -> None:
        self.node = node or self.node
        for connection in self.open.copy():
            with suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)

    def drain(self) -> None:
        """Ends the watches as a node does that shuts down."""
        event = b"event: draining\ndata: {}\n\n"
        while self.watches:
            self.watches.pop().sendall(b"%x\r\n%b\r\n0\r\n\r\n" % (len(event), event))

    def server_close(self) -> None:
        self.shutdown()
        self.restart()
        super().server_close()

    def process_request(self, request: Any, address: Any) -> None:
        self.accepted += 1
        self.open.add(request)
        super().process_request(request, address)

    def finish_request(self, request: Any, _: object) -> None:
        with suppress(OSError), ExitStack() as stack:
            stack.callback(self.open.discard, request)
            client = stack.enter_context(self.tls.wrap_socket(request.dup(), server_side=True)) if self.tls else request
            node = stack.enter_context(socket.create_connection(("127.0.0.1", int(self.node.url.rpartition(":")[2]))))
            for end in (client, node):
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := (source := select.select([client, node], [], [])[0][0]).recv(1 << 16):
                if source is client and b" HTTP/1.1\r\n" in data:
                    self.requests.append(data.split()[1])
                    if data.startswith(b"GET /v1/watch"):
                        self.watches.append(client)
                if source is node and data.startswith(b"HTTP/1.1 "):
                    if self.drops:
                        self.drops -= 1
                        return
                    if self.crowded:
                        data = data.replace(b"\r\n", b"\r\nmmapd-crowded: true\r\n", 1)
                if source is client and self.errors:
                    client.sendall(
                        b"HTTP/1.1 %d X\r\nContent-Length: 0\r\nConnection: close\r\n\r\n" % self.errors.pop()
                    )
                    return
                if self.swallow is not None and self.swallow in data:
                    self.swallowed.append(data)
                else:
                    (node if source is client else client).sendall(data)
