"""Leases that are renewed in the background, and keys that live on them."""

import math
from collections.abc import Callable

from .. import _schema
from .._clock import Seconds, end_of, now
from .._errors import ConfigError, Error, NotFound, PreconditionFailed, Unauthenticated, Unavailable, log
from .._process import mutex
from .._protocol import Request, escape, named
from .._values import Key, Value, duration, encode, to_json
from .runtime import Signal, Task, check_cancelled, here, sleep, uninterrupted
from .scope import Resource, Scope, call_back, check_callback
from .transport import Reply

# The part of the TTL for which the client relies on a renewal. The rest covers late timers and clock drift.
_TRUSTED = 0.95
# Timers stop while the machine is suspended, so waits look at the clock this often.
_STEP = 0.25
# How long closing waits for `on_lost`, which may itself be waiting for the holder to finish.
_CALLBACK_PATIENCE = 1.0


class _Renewed(Resource):
    """Only the process that created a lease renews or revokes it."""

    def __init__(self, scope: Scope, ttl: float) -> None:
        super().__init__(scope)
        self._ttl = ttl
        self._id = 0
        self._origin: str | None = None
        self._valid_until = -math.inf
        # Headers that make a renewal also check the lease's lock or key.
        self._checks: dict[str, str] = {}
        self._key_state: str | None = None
        self._task: Task | None = None

    async def _send(self, request: Request) -> Reply:
        """Sends a request that names the lease. In another cluster, its ID would be somebody else's."""
        request.queued = False
        request.origin = self._origin
        request.if_other_cluster = NotFound
        reply = await self._transport.send(request)
        self._origin = self._origin or reply.cluster
        return reply

    def _share_of(self, seconds: float) -> float:
        """A timeout that leaves time to try every node."""
        return max(seconds / len(self._transport.urls), 0.05)

    def _grant_request(self) -> Request:
        return Request("POST", "/v1/leases", body=to_json({"ttl": duration(self._ttl)}))

    async def _create(self, request: Request) -> int:
        lease: _schema.LeaseMade = (await self._send(request)).json()
        return lease["id"]

    async def _grant(self, deadline: float | None = None) -> float:
        """Creates the lease, and returns until when it is valid."""
        while True:
            # Any attempt may have created the lease, so its lifetime counts from the first one.
            asked = now()
            request = self._grant_request()
            request.timeout = self._share_of(self._ttl)
            request.deadline = deadline
            request.backs_off = True
            self._origin = None
            self._id = await self._create(request.as_write())
            if now() - asked < self._ttl / 3:
                return asked + self._ttl * _TRUSTED
            try:
                return await self._renew(self._ttl, deadline)
            except NotFound:
                continue

    async def _renew(self, left: float, deadline: float | None, until: float = math.inf) -> float:
        """Renews the lease, and returns until when it is valid. No attempt lasts beyond `until`."""
        end = now() + (self._transport.deadline if deadline is None else deadline)
        path = f"/v1/leases/{self._id}/keepalive"
        share = self._share_of(left)
        request = Request("POST", path, headers=self._checks, deadline=0, end=until)
        pause = 0.0
        while True:
            asked = now()
            # While the lease is valid, an attempt and the pause before it fit into the endpoint's share.
            request.backs_off = asked >= self._valid_until
            request.timeout = share if request.backs_off else max(share - pause, share / 2)
            try:
                reply = await self._send(request)
            except (Unavailable, ConfigError, Unauthenticated) as error:
                # Credentials from a file or a callback may be replaced in time.
                is_final = isinstance(error, Unauthenticated) and isinstance(self._transport.token, str)
                pause = min(self._ttl / 50, _STEP) + self._transport.retry_pause(end)
                if now() < self._valid_until:
                    pause = min(pause, share / 2)
                pause = max(pause, error.retry_after if isinstance(error, Unavailable) else 0)
                if is_final or now() + pause >= end:
                    raise
                await sleep(pause)
            else:
                self._key_state = reply.response.headers.get("mmapd-key-state")
                return asked + self._ttl * _TRUSTED

    async def _sleep_until_due(self) -> None:
        while (left := self._valid_until - self._ttl * 2 / 3 - now()) > 0:
            await sleep(min(left, _STEP))

    async def _stop(self) -> None:
        self._valid_until = -math.inf
        if self._task:
            self._task.cancel()
        await self._revoke()
        if self._task:
            await self._task.join()
            # The task may have created another lease meanwhile.
            await self._revoke()

    def _revoke_request(self, lease: int) -> Request:
        return Request("DELETE", f"/v1/leases/{lease}")

    def _was_gone(self, error: NotFound) -> None:
        """Called if there was nothing to revoke."""

    async def _revoke(self) -> None:
        lease, self._id = self._id, 0
        if not lease or self._home.is_inherited:
            return
        request = self._revoke_request(lease)
        request.timeout = self._share_of(self._ttl)
        request.deadline = min(self._ttl, self._transport.timeout)
        try:
            await self._send(request.as_write())
        except NotFound as error:
            self._was_gone(error)
        except Error as error:
            log.warning("lease %d was not revoked, and is left to expire: %s", lease, error)


class Lease(_Renewed):
    """A lease that is renewed until it is closed. Closing revokes it, which deletes its keys."""

    id: int

    def __init__(
        self,
        scope: Scope,
        ttl: float,
        deadline: float | None = None,
        on_lost: Callable[["Lease"], object] | None = None,
    ) -> None:
        check_callback("on_lost", on_lost)
        super().__init__(scope, ttl)
        self._deadline = deadline
        self._on_lost = on_lost
        self._subject = "the lease"
        self._lost = False
        # Why the lease was lost before it was closed.
        self._loss: str | None = None
        # Whether the program has learned of the loss, from `lost` or from a fenced write.
        self._is_loss_seen = False
        self._callback: Task | None = None
        self._changed = Signal()

    @property
    def lost(self) -> bool:
        """Turns true before the lease can have expired, or once it is known to be revoked, and stays true."""
        if has_ended := self._has_ended():
            self._is_loss_seen = True
        return has_ended

    def _has_ended(self) -> bool:
        """`lost` for the client's own use."""
        if now() >= self._valid_until or self._home.is_inherited:
            self._lost = True
        return self._lost

    async def wait_lost(self, timeout: Seconds | None = None) -> bool:
        """Waits until `lost` is true or the timeout has passed, and returns `lost`."""
        end = end_of(timeout)
        while not self._has_ended() and now() < end:
            await self._changed.wait(self._has_ended, min(_STEP, min(end, self._valid_until) - now()))
        return self.lost

    async def close(self) -> None:
        """Revokes the lease. It can be called repeatedly."""
        if self._task and self._has_ended():
            self._lose("it was not renewed in time")
        await super().close()

    async def _start(self) -> None:
        self._valid_until = await self._grant(self._deadline)
        self.id = self._id
        self._subject = f"lease {self.id}"
        self._transport.lease_origins[self.id] = self._origin
        self._task = Task(self._keep, "mmapd lease")

    async def _stop(self) -> None:
        self._lost = True
        self._changed.notify()
        await super()._stop()
        if self._task:
            self._transport.lease_origins.pop(self.id, None)
        if self._callback:
            await self._callback.join(_CALLBACK_PATIENCE)

    def _lose(self, cause: object, *, precedes_close: bool = False) -> None:
        """Reports the first loss, unless the lease was closed before."""
        with mutex():
            if (self._closed and not precedes_close) or self._loss:
                return
            self._lost = True
            if self._home.is_inherited:
                self._loss = f"{self._subject} belongs to the parent process"
                return
            self._loss = f"{self._subject} may be lost: {cause}"
        log.warning("%s", self._loss)
        if (on_lost := self._on_lost) and here().is_running:
            self._callback = Task(lambda: call_back(on_lost, self), "mmapd callback")
        self._changed.notify()

    async def _check(self, patience: float = math.inf) -> None:
        """Renews the lease, or learns that the lease or its lock is gone."""
        left = min(self._valid_until - now(), patience)
        try:
            valid_until = await self._renew(left, left, now() + left)
        except NotFound as error:
            self._lose(error)
        except PreconditionFailed as error:
            await self._evict(error)
        else:
            if self._key_state not in (None, "attached"):
                await self._evict(Error("its key in etcd's queue is gone"))
            elif not self._has_ended():
                self._valid_until = valid_until

    async def _evict(self, cause: Error) -> None:
        """Gives up a lease whose lock is gone, so that a deposed leader's key disappears."""
        self._lose(cause)
        await uninterrupted(self._revoke)

    async def _keep(self) -> None:
        try:
            await self._sleep_until_due()
            while not self._has_ended():
                with await self._transport.periodic_turn(self._valid_until - now()):
                    if self._has_ended():
                        break
                    await self._check()
                await self._sleep_until_due()
            self._lose("it was not renewed in time")
        except Error as error:
            self._lose(error)
        finally:
            self._lose("its renewals have stopped")


class Registration(_Renewed):
    """A key that exists while this process lives.

    The key is written again if the end of a lease takes it, but not if somebody deletes or overwrites it.
    A deleted key that is restored on the same lease, as by `mmapctl undo`, is registered again.
    """

    def __init__(self, scope: Scope, key: Key, value: Value, ttl: float) -> None:
        super().__init__(scope, ttl)
        self._key = key
        self._value, self._content_type = encode(value)
        self._is_written = False
        self._is_replaced = False
        self._is_deleted = False

    @property
    def active(self) -> bool:
        """Whether the key existed at the last renewal, and the lease is certainly valid."""
        self._resume()
        return self._is_written and not self._closed and not self._home.is_inherited and now() < self._valid_until

    async def _start(self) -> None:
        await self._register()
        self._task = Task(self._keep, "mmapd registration")

    def _has_ended(self) -> bool:
        # A deleted key can return only on its lease.
        return self._closed or (self._is_deleted and not self._id)

    def _resume(self) -> None:
        with mutex():
            is_wanted = not (self._has_ended() or self._home.is_inherited)
            if is_wanted and self._task and self._task.is_left_behind:
                self._task.cancel()
                self._task = Task(self._keep, "mmapd registration")

    async def _register(self) -> None:
        self._checks = {}
        request = named("PUT", "keys", self._scope.full(self._key))
        request.headers["content-type"] = self._content_type
        request.body = self._value
        # A lease is replaced only once it is gone. A delayed put could otherwise move the key to an abandoned one.
        valid_until = await (self._renew(self._ttl, None) if self._id else self._grant())
        request.query["lease"] = self._id
        await self._send(request.as_write())
        self._checks = {"mmapd-check-key": escape(self._scope.full(self._key))}
        self._valid_until = valid_until
        self._is_written = True
        self._is_replaced = False

    def _note_key_state(self) -> None:
        state = self._key_state
        if self._is_deleted and state != "attached":
            return
        if state == "missing":
            # The history no longer has the cause.
            state = "expired" if self._is_replaced else "deleted"
        if state == "replaced" and not self._is_replaced:
            log.warning("another client has overwritten the registered key %r", self._key)
        if state == "deleted":
            log.warning("the registered key %r was deleted, and is not written again", self._key)
        if state in ("attached", "replaced", "expired", "deleted"):
            self._is_written = state in ("attached", "replaced")
            self._is_replaced = state == "replaced"
            self._is_deleted = state == "deleted"

    async def _renew_when_due(self) -> None:
        await self._sleep_until_due()
        due = now()
        with await self._transport.periodic_turn(self._valid_until - due):
            check_cancelled()
            # A registration outlives its lease, so a suspension during the wait must not use up its timeouts.
            left = max(self._ttl * 2 / 3 - (now() - due), self._ttl / 2)
            self._valid_until = await self._renew(left, None)

    async def _keep(self) -> None:
        while not self._has_ended():
            try:
                if self._is_written or self._is_deleted:
                    await self._renew_when_due()
                    self._note_key_state()
                else:
                    await self._register()
            except NotFound:
                self._id = 0
                self._is_written = False
            except Exception as error:
                if not self._closed:
                    is_bug = not isinstance(error, Error)
                    log.warning("the registration of %r is not being renewed: %s", self._key, error, exc_info=is_bug)
                await sleep(self._ttl / 3)
