"""The connections of one process and event loop.

httpx's own pool scans all connections and waiting requests for each request, and counts streams against its keep-alive
limit. Here each httpx transport therefore has only one connection.
"""

import math
import os
import socket
import ssl
from contextlib import suppress

import httpx

from .._clock import now
from .._errors import Unavailable
from .runtime import Cleanup, Slots, here, uninterrupted

# Idle connections beyond `max_connections`, for the requests that bypass the queue.
_SPARE = 8
# Outlasts the intervals of renewals and probes, but not the 60 s after which many proxies close an idle connection.
_KEEP_IDLE = 45.0
_LIMITS = httpx.Limits(max_connections=1, keepalive_expiry=_KEEP_IDLE)


class Connection:
    def __init__(self, url: str, tls: ssl.SSLContext) -> None:
        self.url = url
        self.tls = tls
        self.http = httpx.AsyncHTTPTransport(verify=tls, trust_env=False, limits=_LIMITS)
        self.is_reused = False
        # The endpoint and the cluster, while the connection carries a watch.
        self.stream: tuple[str, str | None] | None = None
        self._home = here()
        self._socket: socket.socket | None = None

    async def send(self, request: httpx.Request) -> httpx.Response:
        response = await self.http.handle_async_request(request)
        if network := response.extensions.get("network_stream"):
            self._socket = network.get_extra_info("socket")
        return response

    def interrupt(self) -> None:
        """Wakes a reader, from any thread. Closing the socket would not."""
        if (own := self._socket) and not self._home.is_inherited:
            # A duplicate has no TLS state, which only the reader may touch.
            with suppress(OSError), socket.fromfd(own.fileno(), own.family, own.type) as duplicate:
                duplicate.shutdown(socket.SHUT_RDWR)

    def disown(self) -> None:
        """Replaces an inherited socket with a dead one, so that nothing in the child can read the parent's data."""
        inherited, self._socket = self._socket, None
        if inherited:
            with suppress(OSError), socket.socket() as dead:
                os.dup2(dead.fileno(), inherited.fileno(), inheritable=False)


class Pool:
    def __init__(self, size: int) -> None:
        self.slots = Slots(size)
        self.periodic = Slots(1)
        # Why the last request that had a slot gave up, and when.
        self.outage: Unavailable | None = None
        self.outage_at = -math.inf
        self.responded_at = -math.inf
        self.connections: set[Connection] = set()
        # A load balancer's cookies. The jar has a lock, so a forked child needs its own.
        self._cookies: httpx.Cookies | None = None
        self.cleanup = Cleanup(self._close)
        # When each connection became idle, oldest first. The thread that removes an entry owns the connection.
        self._idle: dict[Connection, float] = {}
        self._max_idle = size + _SPARE

    async def send(self, connection: Connection, request: httpx.Request) -> httpx.Response:
        if self._cookies is not None:
            self._cookies.set_cookie_header(request)
        response = await connection.send(request)
        if "set-cookie" in response.headers:
            if self._cookies is None:
                self._cookies = httpx.Cookies()
            response.request = request
            self._cookies.extract_cookies(response)
        return response

    async def take(self, url: str, tls: ssl.SSLContext, *, reuse: bool) -> Connection:
        """Prefers the most recently used connection, so that the surplus of a burst expires."""
        idle = self._idle.copy()
        expired = now() - _KEEP_IDLE
        for connection, since in idle.items():
            if since <= expired or connection.tls is not tls:
                await self._evict(connection)
        for connection in reversed(idle):
            if reuse and connection.url == url and self._idle.pop(connection, None) is not None:
                connection.is_reused = True
                return connection
        connection = Connection(url, tls)
        self.connections.add(connection)
        return connection

    async def put_back(self, connection: Connection) -> None:
        self._idle[connection] = now()
        if len(self._idle) > self._max_idle:
            await self._evict(next(iter(self._idle.copy()), connection))

    async def close_idle(self, url: str) -> None:
        for connection in self._idle.copy():
            if connection.url == url:
                await self._evict(connection)

    async def _evict(self, connection: Connection) -> None:
        if self._idle.pop(connection, None) is not None:
            await self.discard(connection)

    async def discard(self, connection: Connection) -> None:
        await uninterrupted(lambda: connection.http.aclose())
        self.connections.discard(connection)

    async def _close(self) -> None:
        self._max_idle = 0
        self._idle.clear()
        for connection in self.connections.copy():
            connection.interrupt()
            await self.discard(connection)
