"""The client."""

import copy
import ssl
import typing
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, Self

from .._capture import capturing_node, note_uncaptured
from .._clock import Seconds, seconds
from .._config import node_urls, resolve
from .._credentials import File, Reloaded, Token, tls_from, token_from
from .._errors import InvalidConfig
from .._protocol import Query, flag
from .._values import Event, Key, Value
from .cache import Cache
from .config import Config, Model, unvalidated
from .keys import Keys
from .leases import Lease, Registration
from .locks import Lock, Observer, acquire
from .runtime import opener
from .scope import Scope
from .transport import Transport
from .watch import Watch

if TYPE_CHECKING:
    # Type checkers include this module. `typing` has defaults only from Python 3.13.
    from typing_extensions import TypeVar

    T = TypeVar("T", default=dict[str, Any])
else:
    T = typing.TypeVar("T")


class Client(Keys):
    """A client of one cluster. Unlike `connect`, the constructor reads neither variables nor a context.

    All times are seconds or a `timedelta`. `timeout` limits one attempt at one node. A request fails at `deadline`,
    even during an attempt, except that a deadline of 0 allows one whole attempt.
    `timeout` must not exceed the server's `limits.max_timeout`.
    A watch leaves a node that is silent for `idle_timeout`, which must exceed the server's `watch.progress`.
    Requests queue for `max_connections`; watches, leases and waits for locks use further connections.
    `token` may be a function, which is called before each attempt. It takes precedence over `token_file`.
    An endpoint HOST:PORT means https with `tls`, or with a token unless the host is loopback.
    """

    def __init__(
        self,
        endpoints: str | Sequence[str],
        *,
        token: Token | None = None,
        token_file: File | None = None,
        tls: ssl.SSLContext | Reloaded[ssl.SSLContext] | None = None,
        timeout: Seconds = 5,
        deadline: Seconds = 30,
        idle_timeout: Seconds = 30,
        max_connections: int = 32,
    ) -> None:
        urls = node_urls(endpoints, has_tls=bool(tls), has_credential=bool(token or token_file))
        transport = Transport(
            urls,
            token or (token_from(token_file) if token_file else ""),
            _tls_source(tls, urls),
            timeout=seconds(timeout),
            deadline=seconds(deadline),
            idle_timeout=seconds(idle_timeout),
            max_connections=max_connections,
        )
        super().__init__(Scope(transport))

    def scoped(self, prefix: Key) -> Self:
        """Returns a client whose keys and lock names are relative to a prefix, in arguments and in results.

        It shares this client's connections. Closing it closes only what it has opened.
        """
        client = copy.copy(self)
        client._scope = Scope(self._transport, self._scope.full(prefix), self._scope)
        return client

    @opener
    async def watch(self, prefix: Key = "", *, after: int | None = None, previous: bool = False) -> Watch:
        """Watches a prefix from now on, or after a revision that was read earlier.

        With `previous`, each change also has the entry that it replaced or deleted.
        """
        query: Query = {"prefix": self._scope.full(prefix), "prev": flag(previous)}
        return await Watch(self._scope, query, after, self._origin(after))._open()

    @opener
    async def watch_key(self, key: Key, *, after: int | None = None, previous: bool = False) -> Watch:
        """Like `watch`, for a single key."""
        query: Query = {"key": self._scope.full(key), "prev": flag(previous)}
        return await Watch(self._scope, query, after, self._origin(after))._open()

    @opener
    async def cache(
        self,
        prefix: Key,
        *,
        on_change: Callable[[Event], object] | None = None,
        stale_start: bool = False,
        fallback: File | None = None,
    ) -> Cache:
        """Reads a prefix into memory, and follows its changes in the background.

        `on_change` gets each event after the cache has applied it, and the cache waits until it returns.
        If the cache has to list its keys again, one event has the whole difference.
        With `stale_start`, it starts from the most current node if no quorum responds within 3 s.
        `fallback` implies that, and also keeps the keys in this file, for a start without any node.
        """
        return await Cache(self._scope, prefix, on_change, stale_start=stale_start, fallback=fallback)._open()

    @opener
    async def config(
        self,
        prefix: Key,
        schema: Model[T] | Callable[[Any], T] = unvalidated,
        *,
        fallback: File | None = None,
        allow_empty: bool = False,
        on_change: Callable[[T], object] | None = None,
        on_error: Callable[[InvalidConfig], object] | None = None,
    ) -> Config[T]:
        """Reads a folder of keys as one nested value, and follows its changes. It can start without a quorum.

        `schema` is a class with `model_validate`, or a function of the document that returns the value or raises.
        The file `fallback` keeps the last good keys, for a start while the cluster is unreachable or the keys are
        invalid. Without it, invalid keys raise InvalidConfig, as does an empty folder unless `allow_empty` is set.
        `on_change` gets each good value after the first, and `on_error` the error of each rejected revision.
        """
        return await Config(self._scope, prefix, schema, fallback, allow_empty, on_change, on_error)._open()

    @opener
    async def lease(self, ttl: Seconds = 10, *, on_lost: Callable[[Lease], object] | None = None) -> Lease:
        """Creates a lease, and renews it in the background. Attach keys with `put(..., lease=lease.id)`."""
        return await Lease(self._scope, seconds(ttl), on_lost=on_lost)._open()

    @opener
    async def register(self, key: Key, value: Value, *, ttl: Seconds = 10) -> Registration:
        """Keeps a key in the cluster until the registration is closed, or until `ttl` after this process dies."""
        return await Registration(self._scope, key, value, seconds(ttl))._open()

    @opener
    async def lock(
        self,
        name: Key,
        *,
        any: bool = False,
        ttl: Seconds = 10,
        timeout: Seconds | None = None,
        owner: str | None = None,
        strict: bool | None = None,
        on_lost: Callable[[Lock], object] | None = None,
        etcd: bool = False,
    ) -> Lock:
        """Acquires a lock, and renews it in the background. Locks are fair and not reentrant.

        With `any`, the name is a prefix. The call locks the first key with it that nobody has locked, which is then
        the lock's `name` and `entry`.
        Raises Conflict if another client still holds the lock after `timeout`; 0 does not wait.
        `owner` describes the holder in `mmapctl lock ls`, by default with the host name and process ID.
        If the lock is lost, `on_lost` runs in the background. Without `on_lost`, the `with` block raises LockLost at
        its end, unless the program has seen the loss through `lost`, `wait_lost` or a fenced write.
        With `strict=True` the block raises after every loss, and with `strict=False` after none.
        `etcd` queues together with etcd clients of this name, so that they wait instead of failing.
        """
        return await acquire(
            self._scope, name, ttl, timeout, strict=strict, on_lost=on_lost, etcd=etcd, any_key=any, owner=owner
        )

    @opener
    async def elect(
        self,
        name: Key,
        value: Value,
        *,
        ttl: Seconds = 10,
        timeout: Seconds | None = None,
        strict: bool | None = None,
        on_lost: Callable[[Lock], object] | None = None,
        etcd: bool = False,
    ) -> Lock:
        """Waits to become the leader, who holds the lock `name` and keeps `value` in the key `name`."""
        return await acquire(
            self._scope, name, ttl, timeout, strict=strict, on_lost=on_lost, etcd=etcd, proclaim=(value,)
        )

    @opener
    async def observe(self, name: Key) -> Observer:
        """Follows the leader of an election."""
        return await Observer(self._scope, name)._open()

    async def close(self) -> None:
        """Closes the client with all of its watches, caches, leases, registrations and locks."""
        await self._scope.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


def _tls_source(tls: ssl.SSLContext | Reloaded[ssl.SSLContext] | None, urls: list[str]) -> Reloaded[ssl.SSLContext]:
    if isinstance(tls, Reloaded):
        return tls
    if tls is None and any(url.startswith("https:") for url in urls):
        return tls_from(None, "", None, None)
    return Reloaded(lambda: ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT) if tls is None else tls)


def connect(
    endpoints: str | Sequence[str] | None = None,
    *,
    context: str | None = None,
    token: Token | None = None,
    token_file: File | None = None,
    cacert: File | None = None,
    cert: File | None = None,
    key: File | None = None,
    timeout: Seconds = 5,
    deadline: Seconds = 30,
    idle_timeout: Seconds = 30,
    max_connections: int = 32,
) -> Client:
    """Creates a client. It connects with its first request.

    Missing arguments come from MMAPD_ENDPOINTS, MMAPD_CONTEXT, MMAPD_TOKEN, MMAPD_TOKEN_FILE, MMAPD_TOKEN_COMMAND,
    MMAPD_CACERT, MMAPD_CERT and MMAPD_KEY, and then from the context of `mmapctl login`. The files of the token and the
    certificates are read again when they change. With a token command, this call blocks until that has run once.
    See `Client` for the other options.
    """
    is_uncaptured = not (node_urls(endpoints or "") or context or capturing_node())
    urls, token, token_file, tls = resolve(endpoints, context, token, token_file, cacert, cert, key)
    client = Client(
        urls,
        token=token,
        token_file=token_file,
        tls=tls,
        timeout=timeout,
        deadline=deadline,
        idle_timeout=idle_timeout,
        max_connections=max_connections,
    )
    if is_uncaptured:
        note_uncaptured(client._transport)
    return client
