"""Sends requests: queues them, chooses the node, and retries."""

import math
import ssl
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass, replace
from typing import Any

import httpx

from .._clock import now
from .._clusters import OTHER_CLUSTER, Clusters, cluster_of
from .._credentials import Reloaded, Token, checked_token
from .._errors import (
    Closed,
    ConfigError,
    Conflict,
    Error,
    NotFound,
    PreconditionFailed,
    TokenUnavailable,
    Unauthenticated,
    Unavailable,
    log,
    recast,
)
from .._load import Placement, Timeouts
from .._protocol import Request, backoff, response_error, transport_error
from .._token_command import TokenCommand
from .._values import JSON, duration
from .pool import Connection, Pool
from .runtime import Home, check_cancelled, here, resolved, sleep

# The client waits this much longer than the server, so that the server can report the outcome.
_GRACE = 1.0
_CONNECT_TIMEOUT = 2.0
# A renewal or probe with less time left does not wait for its turn.
_URGENT = 2.0
_MAX_TURN_WAIT = 1.0
# A retry needs this much time, or a fifth of a short deadline. An interrupted write has an unknown outcome.
_MIN_RETRY_TIME = 0.5
# An attempt that is cancelled sooner says nothing about its node.
_SUSPICIOUS_WAIT = 0.1
_TOKEN_POLL = 0.02
_HEADERS = {"accept": JSON, "accept-encoding": "gzip, deflate"}


class _StaleConnection(Exception):
    """A reused connection was closed before the response began."""


@dataclass
class Reply:
    response: httpx.Response
    cluster: str | None
    node: int
    # The reader of a stream must discard its connection.
    pool: Pool
    connection: Connection

    def json(self) -> Any:
        return self.response.json()


class Transport:
    def __init__(
        self,
        urls: list[str],
        token: Token | Reloaded[str],
        tls: Reloaded[ssl.SSLContext],
        *,
        timeout: float,
        deadline: float,
        idle_timeout: float,
        max_connections: int,
    ) -> None:
        if not urls:
            raise ConfigError("a client needs at least one endpoint")
        if not (timeout > 0 and idle_timeout > 0):
            raise ConfigError("`timeout` and `idle_timeout` must be positive")
        if not (isinstance(max_connections, int) and max_connections > 0):
            raise ConfigError("`max_connections` must be a positive integer")
        self.urls = urls
        self.token = token if callable(token) or isinstance(token, Reloaded) else checked_token(token)
        self.timeout = timeout
        self.deadline = deadline
        self.idle_timeout = idle_timeout
        # The current node is this number modulo the number of URLs.
        self.node = 0
        # The node that the client moved to when a node last shut down.
        self._after_shutdown = -1
        self.clusters = Clusters()
        self.timeouts = Timeouts()
        # The cluster of each open lease.
        self.lease_origins: dict[int, str | None] = {}
        # Called at the first request in a process or event loop.
        self.on_new_home: Callable[[], None] = lambda: None
        self._tls = tls
        self._placement = Placement(len(urls))
        self._max_connections = max_connections
        # Inherited pools stay here, because their finalizers must not run in a child.
        self._pools: dict[Home, Pool] = {}
        self._proven_urls: set[str] = set()
        self._responded_at: dict[str, float] = {}
        self._closed = False

    def leave(self, node: int) -> None:
        """Moves on from a node that has failed, unless another request already did."""
        if self.node == node:
            self.node = node + 1

    def leave_draining(self, node: int) -> None:
        """Leaves a node that is shutting down.

        If the previous endpoint's shutdown brought the client here, it goes back: in a rolling restart, that node has
        restarted already, and the next one has not.
        """
        if self.node != node:
            return
        if node == self._after_shutdown:
            self.node = node + len(self.urls) - 1
        else:
            self.node = self._after_shutdown = node + 1

    def url(self, node: int) -> str:
        return self.urls[node % len(self.urls)]

    def retry_pause(self, end: float) -> float:
        """The additional pause before a retry at the current node. It takes at most half of the time until `end`."""
        return min(self.timeouts.pause(self.url(self.node)), max(end - now(), 0) / 2)

    def connections(self) -> Iterator[Connection]:
        for pool in self._pools.copy().values():
            yield from pool.connections.copy()

    async def periodic_turn(self, left: float) -> ExitStack:
        """Lets renewals and probes take turns, so that they need only one connection although a busy node delays them.

        After a twentieth of the time that is `left`, the caller goes without its turn. Use the result in `with`.
        """
        turn = ExitStack()
        pool = self._pools.get(here())
        if pool and left >= _URGENT and await pool.periodic.acquire(min(left / 20, _MAX_TURN_WAIT)):
            turn.callback(pool.periodic.release)
        return turn

    async def send(self, request: Request) -> Reply:
        """Waits for a connection, and retries until the deadline.

        A request keeps its slot through its retries. Its deadline starts with the slot, so a long queue alone fails no
        request. But the time in the queue counts during an outage, or the queued requests' deadlines would add up.
        """
        allowed = request.wait + self._deadline_of(request)
        if not request.queued:
            return await self._retry(request, min(now() + allowed, request.end))
        called = now()
        pool = await self._pool()
        if not await pool.slots.acquire(request.end - called):
            raise request.unsent("the call timed out while all of `max_connections` were in use")
        try:
            outage = pool.outage if pool.outage_at > max(called, pool.responded_at) else None
            start = max(called, pool.responded_at) if outage else now()
            end = request.end if request.end < math.inf else start + allowed
            if outage and now() + self._retry_time(request) >= end:
                raise request.unsent(str(outage))
            try:
                return await self._retry(request, end)
            except Unavailable as error:
                if request.end == math.inf:
                    pool.outage = error
                    pool.outage_at = now()
                raise
        finally:
            pool.slots.release()

    def _deadline_of(self, request: Request) -> float:
        return self.deadline if request.deadline is None else request.deadline

    def _retry_time(self, request: Request) -> float:
        """How long before its deadline a request makes no further attempt."""
        return 0 if request.end < math.inf else min(_MIN_RETRY_TIME, self._deadline_of(request) / 5)

    async def _retry(self, request: Request, end: float) -> Reply:
        if self._deadline_of(request) > 0 and not request.stream:
            request.cutoff = end if request.end == math.inf else math.inf
        end -= self._retry_time(request)
        key = request.headers.get("idempotency-key")
        may_have_applied = False
        misconfigured = set()
        # One wiped node must not end a lock, so another cluster's rejection counts only after all endpoints were tried.
        rejection: Error | None = None
        untried: list[int] = []
        failures = 0
        if now() >= request.end:
            raise request.unsent("the call timed out")
        while True:
            node = untried.pop(0) if rejection else self.node
            asked = now()
            try:
                return await self.attempt(request, node)
            except Error as error:
                failures += 1
                # The cluster stores these results under the idempotency key, so they cover all attempts.
                is_final = isinstance(error, PreconditionFailed | NotFound | Conflict)
                may_have_applied = bool(key) and not is_final and (may_have_applied or error.may_have_applied)
                error.may_have_applied = may_have_applied
                error.idempotency_key = key
                pause = 0 if failures < len(self.urls) else backoff(failures - len(self.urls))
                if error.code == OTHER_CLUSTER:
                    if not rejection:
                        untried = list(range(node + 1, node + len(self.urls)))
                    rejection = error
                elif isinstance(error, Unavailable):
                    pause = max(pause, error.retry_after)
                    if error._cluster == request.origin or now() >= min(request.end, request.cutoff):
                        rejection = None
                elif isinstance(error, ConfigError):
                    misconfigured.add(self.url(node))
                else:
                    raise
                self.leave(node)
                if rejection and untried:
                    continue
                if rejection:
                    self.clusters.adopt(rejection._cluster)
                    rejection.may_have_applied = may_have_applied
                    raise recast(rejection, request.if_other_cluster) from None
                if now() + pause >= end or misconfigured >= set(self.urls):
                    raise
                log.debug("retrying a request: %s", error)
            except BaseException as error:
                if not (isinstance(error, Exception) or request.wait or request.stream):
                    self._note_cancellation(node, asked)
                raise
            await sleep(pause + self.retry_pause(end - pause))

    def _note_cancellation(self, node: int, asked: float) -> None:
        """A caller's own timeout would otherwise keep the client on a hung node.

        That is weak evidence, so watches and other requests stay.
        """
        if now() - asked >= _SUSPICIOUS_WAIT and self._responded_at.get(self.url(node), -math.inf) < asked:
            self.leave(node)

    async def attempt(self, request: Request, node: int) -> Reply:
        """Asks one node. If a reused connection turns out to be closed, retries once on a new one."""
        end = now() + self._limits(request, self.url(node))[1]
        try:
            return await self._authenticated(request, node, reuse=True)
        except _StaleConnection:
            log.debug("retrying a request on a new connection to %s", self.url(node))
        try:
            return await self._authenticated(replace(request, end=end), node, reuse=False)
        except Error as error:
            # The node may have received the first request.
            error.may_have_applied = True
            raise

    async def _authenticated(self, request: Request, node: int, *, reuse: bool) -> Reply:
        """If the node rejects credentials that have just been replaced, asks it again."""
        used = await self._credentials(check_now=False)
        try:
            return await self._exchange(request, node, *used, reuse=reuse)
        except (Unauthenticated, ConfigError) as error:
            if error.may_have_applied:
                raise
            if isinstance(error, Unauthenticated) and isinstance(self.token, TokenCommand):
                self.token.reject(used[0])
                while self.token.is_replacing and now() < min(request.end, request.cutoff) and not self._closed:
                    await sleep(_TOKEN_POLL)
            try:
                current = await self._credentials(check_now=True)
            except TokenUnavailable as failure:
                # The rejection must not pass for an outage.
                raise error from failure
            if current == used:
                raise
        return await self._exchange(request, node, *current, reuse=reuse)

    async def _credentials(self, *, check_now: bool) -> tuple[str, ssl.SSLContext]:
        token = self.token
        if isinstance(token, Reloaded):
            token = token.get(check_now=check_now)
        elif isinstance(token, TokenCommand):
            token = token()
        elif callable(token):
            try:
                token = checked_token(await resolved(token()))
            except Exception as error:
                raise TokenUnavailable(f"the token callback failed: {error!r}") from error
        return token, self._tls.get(check_now=check_now)

    async def _exchange(self, request: Request, node: int, token: str, tls: ssl.SSLContext, *, reuse: bool) -> Reply:
        check_cancelled()
        started = now()
        was_current = node == self.node
        url = self.url(node)
        pool = await self._pool()
        prepared = self._prepare(request, url, token)
        connection = await pool.take(url, tls, reuse=reuse)
        response = None
        try:
            response = await pool.send(connection, prepared)
            # A success without this header comes from another server.
            is_good = response.is_success and "mmapd-node" in response.headers
            if not (is_good and request.stream):
                await response.aread()
        except BaseException as error:
            await pool.discard(connection)
            if isinstance(error, httpx.TimeoutException):
                self.timeouts.record(url, started)
                self._leave_hung(node)
                # If a firewall has dropped the idle connections too, each would cost another timeout.
                await pool.close_idle(url)
            is_closed = isinstance(error, httpx.ReadError | httpx.WriteError | httpx.RemoteProtocolError)
            is_early = response is None and now() - started < self._limits(request, url)[0]
            if is_closed and is_early and connection.is_reused:
                await pool.close_idle(url)
                raise _StaleConnection from error
            if isinstance(error, httpx.RequestError):
                raise transport_error(url, error) from error
            if isinstance(error, ssl.SSLError):
                # With TLS 1.3, a node rejects a client certificate after the handshake.
                raise transport_error(url, httpx.ReadError(str(error))) from error
            raise
        reply = Reply(response, cluster_of(response.headers), node, pool, connection)
        if is_good and request.stream:
            prepared.extensions["timeout"]["read"] = self.idle_timeout
            connection.stream = (url, reply.cluster)
        else:
            await pool.put_back(connection)
        failure = None if is_good else response_error(url, response, has_worked=url in self._proven_urls)
        self._learn(reply, failure)
        # A watch that began at a skipped node stays there, and its probes keep their connection.
        if was_current and node in self._placement.skipped and not connection.stream:
            await pool.close_idle(url)
        if failure:
            raise failure
        return reply

    def _limits(self, request: Request, url: str) -> tuple[float, float]:
        """The server's timeout for an attempt, and how long the client waits."""
        left = max(min(request.end, request.cutoff) - now(), 0.001)
        # The server responds a little before the deadline, so that it can report the outcome.
        margin = min(_GRACE, (left - request.wait) / 5) + request.wait if request.cutoff < math.inf else 0
        wanted = (request.timeout or self.timeout) * (self.timeouts.factor(url) if request.backs_off else 1)
        timeout = max(min(self.timeout, wanted, left - margin), 0.05)
        return timeout, min(timeout + request.wait + (0 if request.timeout else _GRACE), left)

    def _prepare(self, request: Request, url: str, token: str) -> httpx.Request:
        timeout, patience = self._limits(request, url)
        end = now() + patience
        phases = httpx.Timeout(patience, connect=min(timeout, _CONNECT_TIMEOUT * self.timeouts.factor(url))).as_dict()

        async def deduct_elapsed(*_: object) -> None:
            """httpx times each phase separately, but a slow handshake must not extend a renewal or a deadline."""
            phases["read"] = phases["write"] = max(end - now(), 0.001)

        is_tight = request.timeout or min(request.end, request.cutoff) < end + 2 * patience
        headers = _HEADERS | self.clusters.headers(request.origin)
        headers["user-agent"] = f"python-httpx/{httpx.__version__}"
        if token:
            headers["authorization"] = f"Bearer {token}"
        if request.body is not None:
            headers["content-type"] = JSON
        try:
            return httpx.Request(
                request.method,
                url + request.target(duration(timeout)),
                headers=headers | request.headers,
                content=request.body,
                extensions={"timeout": phases, "trace": deduct_elapsed if is_tight else None},
            )
        except httpx.InvalidURL as error:
            raise Error(f"invalid request: {error}") from error

    def _learn(self, reply: Reply, failure: Error | None) -> None:
        self._responded_at[self.url(reply.node)] = now()
        if not isinstance(failure, Unavailable | ConfigError):
            self._proven_urls.add(self.url(reply.node))
            reply.pool.responded_at = now()
            self.timeouts.reset()
            is_crowded = reply.response.headers.get("mmapd-crowded") == "true"
            if reply.node == self.node and self._placement.skips(reply.node, is_crowded=is_crowded):
                self.leave(reply.node)
        elif failure.status == httpx.codes.GATEWAY_TIMEOUT:
            self._leave_hung(reply.node)
        superseded = self.clusters.superseded
        self.clusters.observe(reply.response.headers, failure.code if failure else None)
        if self.clusters.superseded != superseded:
            self._interrupt_streams(lambda _, cluster: cluster in self.clusters.superseded)

    def _leave_hung(self, node: int) -> None:
        self.leave(node)
        self._interrupt_streams(lambda url, _: url == self.url(node))

    def _interrupt_streams(self, is_affected: Callable[[str, str | None], bool]) -> None:
        for connection in self.connections():
            if connection.stream and is_affected(*connection.stream):
                connection.interrupt()

    async def _pool(self) -> Pool:
        if self._closed:
            raise Closed("the client is closed")
        if pool := self._pools.get(here()):
            return pool
        for home in self._pools.copy():
            if home.has_ended:
                self._pools.pop(home, None)
        pool = self._pools.setdefault(here(), Pool(self._max_connections))
        await pool.cleanup.arm()
        self.on_new_home()
        return pool

    async def close(self) -> None:
        if not self._closed:
            self._closed = True
            for pool in self._pools.copy().values():
                await pool.cleanup.run()
