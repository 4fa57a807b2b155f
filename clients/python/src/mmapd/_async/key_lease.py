"""The lease of a lock on any key, which needs no requests of its own if a key is free."""

import base64
from contextlib import suppress

from .. import _schema
from .._errors import Error, NotFound
from .._protocol import Request, named
from .._values import duration, key_bytes, to_json
from .leases import Lease
from .scope import Scope


class KeyLease(Lease):
    """A lease that the request for a lock creates, and that ends with the lock's release.

    Opening it raises Conflict if no key with the prefix is free.
    """

    held: _schema.LockHeld

    def __init__(self, scope: Scope, prefix: bytes, owner: str, ttl: float, deadline: float | None) -> None:
        super().__init__(scope, ttl, deadline)
        self._prefix = prefix
        self._owner = owner
        # A request that was cancelled, and may have locked a key.
        self._cancelled: Request | None = None

    def _grant_request(self) -> Request:
        body: _schema.LockRequest = {"any": True, "ttl": duration(self._ttl), "owner": self._owner}
        request = named("POST", "locks", self._prefix)
        request.body = to_json(body)
        return request

    async def _create(self, request: Request) -> int:
        try:
            reply = await self._send(request)
        except BaseException as error:
            if not isinstance(error, Exception):
                self._cancelled = request
            raise
        held: _schema.LockHeld = reply.json()
        self.held = held
        return held["lease"]

    async def _stop(self) -> None:
        if request := self._cancelled:
            # Its idempotency key finds the lock, which would otherwise be held for a whole TTL.
            request.deadline = 0
            with suppress(Error):
                self._id = await self._create(request)
        await super()._stop()

    def _revoke_request(self, lease: int) -> Request:
        name = key_bytes(self.held.get("name") or base64.b64decode(self.held.get("name_b64") or ""))
        return named("DELETE", "locks", name, token=self.held["token"])

    def _was_gone(self, error: NotFound) -> None:
        self._lose(error, precedes_close=True)
