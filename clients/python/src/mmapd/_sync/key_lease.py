# Generated from _async/key_lease.py by generate.py. Do not edit.
"""The lease of a lock on any key, which needs no requests of its own if a key is free."""

import base64
from contextlib import suppress

from .. import _schema
from .._errors import Closed, Error, NotFound
from .._protocol import Request, named
from .._values import duration, key_bytes, to_json
from .leases import Lease
from .runtime import Task
from .scope import Resource, Scope


def _release_request(held: _schema.LockHeld) -> Request:
    name = key_bytes(held.get("name") or base64.b64decode(held.get("name_b64") or ""))
    return named("DELETE", "locks", name, token=held["token"])


class _Withdrawal(Resource):
    """Releases the lock that a request of unknown outcome may have taken, which would block a key for a whole TTL.

    It runs in the background, because the caller has stopped waiting. Closing the client waits for it.
    """

    def __init__(self, scope: Scope, request: Request) -> None:
        super().__init__(scope)
        self._request = request
        self._task: Task | None = None

    def _start(self) -> None:
        self._task = Task(self._withdraw, "mmapd cleanup")

    def _withdraw(self) -> None:
        self._request.deadline = self._transport.timeout
        with suppress(Error):
            # The idempotency key finds the lock, or makes a delayed copy of the request harmless.
            reply = self._transport.send(self._request)
            release = _release_request(reply.json())
            release.origin, release.deadline, release.queued = reply.cluster, self._transport.timeout, False
            self._transport.send(release.as_write())
        self._scope.remove(id(self))

    def _stop(self) -> None:
        if self._task:
            self._task.join()


class KeyLease(Lease):
    """A lease that the request for a lock creates, and that ends with the lock's release.

    Opening it raises Conflict if no key with the prefix is free.
    """

    held: _schema.LockHeld

    def __init__(self, scope: Scope, prefix: bytes, owner: str, ttl: float, deadline: float | None) -> None:
        super().__init__(scope, ttl, deadline)
        self._prefix = prefix
        self._owner = owner
        self._unresolved_request: Request | None = None

    def _grant_request(self) -> Request:
        body: _schema.LockRequest = {"any": True, "will_renew": True, "ttl": duration(self._ttl), "owner": self._owner}
        request = named("POST", "locks", self._prefix)
        request.body = to_json(body)
        return request

    def _create(self, request: Request) -> int:
        try:
            reply = self._send(request)
        except BaseException as error:
            if not isinstance(error, Error) or error.may_have_applied:
                self._unresolved_request = request
            raise
        held: _schema.LockHeld = reply.json()
        self.held = held
        return held["lease"]

    def _stop(self) -> None:
        if self._unresolved_request:
            with suppress(Closed):
                _Withdrawal(self._scope, self._unresolved_request)._open()
        super()._stop()

    def _revoke_request(self, lease: int) -> Request:
        return _release_request(self.held)

    def _was_gone(self, error: NotFound) -> None:
        self._lose(error, precedes_close=True)
