"""Locks with fenced writes, and leader election."""

import math
import os
import socket
from collections.abc import Callable
from contextlib import suppress
from typing import Self

from .. import _schema
from .._clock import Seconds, end_of, now, seconds
from .._credentials import Grace
from .._errors import (
    Compacted,
    Conflict,
    Error,
    LockLost,
    NotFound,
    PreconditionFailed,
    Unauthenticated,
    Unavailable,
    recast,
)
from .._process import mutex
from .._protocol import Request, escape, named
from .._txn import Op, Transaction
from .._values import Entry, Key, Value, duration, key_text, to_json
from .etcd_queue import campaign
from .key_lease import KeyLease
from .keys import Keys
from .leases import Lease
from .runtime import sleep
from .scope import Resource, Scope, check_callback
from .transport import Reply
from .watch import Watch


class Lock(Keys):
    """A held lock. Writes through it raise LockLost, and change nothing, once the lock is no longer held."""

    def __init__(
        self, scope: Scope, name: Key, token: int, lease: Lease, strict: bool | None, entry: Entry | None = None
    ) -> None:
        super().__init__(scope)
        self.name = key_text(name)
        self.token = token
        """The fencing token, which grows with each holder."""
        self.lease = lease
        self._strict = strict
        self._fence = {"mmapd-fence": f"{escape(scope.full(name))};{token}"}
        self._entry = entry
        self._is_entered = False

    @classmethod
    def _of_key(cls, scope: Scope, held: _schema.LockHeld, lease: Lease, strict: bool | None) -> Self | None:
        """None if the key was deleted after it was locked."""
        if not (body := held.get("entry")):
            return None
        entry = Entry._parse_with_ttl(body, scope.prefix)
        return cls(scope, entry.key, held["token"], lease, strict, entry)

    @property
    def entry(self) -> Entry:
        """The key that `any=True` has locked, as it was read after the grant."""
        if not self._entry:
            raise AttributeError("only a lock with `any=True` has an entry")
        return self._entry

    @property
    def lost(self) -> bool:
        """Turns true before the lock can have expired, or at the first renewal after an eviction, and stays true."""
        return self.lease.lost

    async def wait_lost(self, timeout: Seconds | None = None) -> bool:
        """Waits until `lost` is true or the timeout has passed, and returns `lost`."""
        return await self.lease.wait_lost(timeout)

    def _guard(self, on_lost: Callable[["Lock"], object] | None) -> bool:
        """From now on, the lease's renewals check the lock, and its loss is reported as the lock's.

        Returns false if the lease is lost already.
        """
        with mutex():
            if self.lease.lost:
                return False
            self.lease._checks = self.lease._checks | self._fence
            self.lease._subject = f"the lock {self.name!r}"
            if on_lost:
                self.lease._on_lost = lambda _: on_lost(self)
            return True

    async def _exclude_etcd(self, value: Value, end: float) -> None:
        key = await campaign(self, self.name, self.lease, value, end)
        self.lease._checks = self._fence | {"mmapd-check-key": escape(self._scope.full(key))}
        # Somebody may have released our lock during the wait.
        await self.lease._check()

    async def _proclaim(self, value: Value) -> None:
        request = self._put_request(self.name, value, None, self.lease.id, None)
        request.queued = False
        await self._write(request, math.inf)

    async def _write(
        self, request: Request, end: float, idempotency_key: str | None = None, if_revision: int | None = None
    ) -> Reply:
        if self.lease._home.is_inherited:
            self.lease._is_loss_seen = True
            raise LockLost(f"the lock {self.name!r} belongs to the parent process")
        request.headers.update(self._fence)
        request.origin = self.lease._origin
        try:
            return await super()._write(request, end, idempotency_key, if_revision)
        except PreconditionFailed as error:
            if error.reason == "bound" or (if_revision is not None and error.reason == "condition"):
                raise
            await self.lease._evict(error)
            self.lease._is_loss_seen = True
            raise recast(error, LockLost) from None

    async def close(self) -> None:
        """Releases the lock."""
        await self.lease.close()

    async def __aenter__(self) -> Self:
        if self.lease._has_ended():
            await self.close()
            raise LockLost(self.lease._loss or f"the lock {self.name!r} was released; call `lock` for each `with`")
        with mutex():
            if self._is_entered:
                raise Conflict(f"another block is using the lock {self.name!r}; call `lock` for each `with`")
            self._is_entered = True
        return self

    async def __aexit__(self, raised: object = None, *_: object) -> None:
        # Decided first, because the release also wakes `wait_lost`.
        is_strict = not (self.lease._on_lost or self.lease._is_loss_seen) if self._strict is None else self._strict
        try:
            # Finds an eviction since the last renewal. The release of a `KeyLease` does that itself.
            must_check = (is_strict or self.lease._on_lost) and not isinstance(self.lease, KeyLease)
            if must_check and not raised and not self.lease._has_ended():
                with suppress(Error):
                    await self.lease._check(min(self._transport.timeout, (self.lease._valid_until - now()) / 2))
        finally:
            await self.close()
        if is_strict and self.lease._loss and not raised:
            raise LockLost(self.lease._loss)


async def acquire(
    scope: Scope,
    name: Key,
    ttl: Seconds,
    timeout: Seconds | None,
    *,
    strict: bool | None,
    on_lost: Callable[[Lock], object] | None,
    etcd: bool,
    any_key: bool = False,
    owner: str | None = None,
    proclaim: tuple[Value] | None = None,
) -> Lock:
    """Queues under a new lease until the lock is held. Revoking the lease leaves the queue or releases the lock."""
    check_callback("on_lost", on_lost)
    if any_key and etcd:
        raise ValueError("`any` cannot be combined with `etcd`")
    transport = scope.transport
    ttl, timeout = seconds(ttl), None if timeout is None else seconds(timeout)
    end = end_of(timeout)
    owner = f"{socket.gethostname()}:{os.getpid()}" if owner is None else owner
    deadline = None if timeout is None else min(timeout + transport.timeout, transport.deadline)
    try:
        while any_key:
            own = await KeyLease(scope, scope.full(name), owner, ttl, deadline)._open()
            if (lock := Lock._of_key(scope, own.held, own, strict)) and lock._guard(on_lost):
                return lock
            await own.close()
    except Conflict:
        if now() >= end:
            raise
    lease = await Lease(scope, ttl, deadline)._open()
    grace = Grace(transport.token, transport.deadline)
    try:
        while True:
            try:
                if lease.lost:
                    await lease.close()
                    lease = await Lease(scope, ttl, transport.timeout)._open()
                wait = max(min(end - now(), transport.timeout), 0)
                held = await _poll(lease, scope.full(name), owner, wait, etcd=etcd, any_key=any_key)
                if not any_key:
                    lock = Lock(scope, name, held["token"], lease, strict)
                elif not (lock := Lock._of_key(scope, held, lease, strict)):
                    await lease.close()
                    continue
                if etcd:
                    await lock._exclude_etcd(proclaim[0] if proclaim else owner, end)
                if proclaim:
                    await lock._proclaim(proclaim[0])
                if lock._guard(on_lost):
                    return lock
            except Unauthenticated:
                if now() >= end or not grace.covers_rejection():
                    raise
                await sleep(Grace.PAUSE)
            except (Conflict, Unavailable, NotFound, LockLost) as error:
                if now() >= end:
                    if error.code == "still-queued":
                        why = "no key is free below" if any_key else "another client still holds the lock"
                        raise Conflict(f"{why} {name!r} after {timeout} s") from None
                    raise
                if isinstance(error, Unavailable):
                    await sleep(min(max(error.retry_after, 0.1), max(end - now(), 0)))
                elif error.code == "still-queued":
                    grace.reset()
                else:
                    await lease.close()
    except BaseException:
        await lease.close()
        raise


async def _poll(lease: Lease, name: bytes, owner: str, wait: float, *, etcd: bool, any_key: bool) -> _schema.LockHeld:
    """Requests with the same lease share one place in the queue, so they need no idempotency key."""
    body: _schema.LockRequest = {"lease": lease.id, "owner": owner}
    if any_key:
        body["any"] = True
    if wait:
        body.update({"wait": duration(wait), "stay_queued": True})
    request = named("POST", "locks", name)
    if etcd:
        request.headers["mmapd-etcd-queue"] = "true"
    request.body = to_json(body)
    request.wait = wait
    request.deadline = lease._transport.timeout
    held: _schema.LockHeld = (await lease._send(request)).json()
    return held


class Observer(Resource):
    """An iterator over the leaders of an election, starting with the current one. None means that there is none."""

    _closes_when_dropped = True
    _may_enter_closed = True

    def __init__(self, scope: Scope, name: Key) -> None:
        super().__init__(scope)
        self._name = name
        self._watch: Watch | None = None
        self._leader: Entry | None = None
        self._is_new = True

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Entry | None:
        while not self._closed:
            if self._is_new:
                self._is_new = False
                return self._leader
            if not self._watch:
                await self._start()
                continue
            try:
                if event := await anext(self._watch, None):
                    self._see(event.changes[-1].entry)
            except Compacted:
                behind, self._watch = self._watch, None
                await behind.close()
        raise StopAsyncIteration

    def _see(self, leader: Entry | None) -> None:
        self._is_new = self._is_new or leader != self._leader
        self._leader = leader

    async def _start(self) -> None:
        transaction = Transaction([], [Op.get(self._name)], [], self._scope.prefix)
        reply = await self._transport.send(Request("POST", "/v1/txn", body=transaction.encode()))
        read = transaction.result(reply.json())
        self._see(next(iter(read.results[0].entries), None))
        self._watch = Watch(self._scope, {"key": self._scope.full(self._name)}, read.revision, reply.cluster)

    async def _stop(self) -> None:
        if self._watch:
            await self._watch.close()
