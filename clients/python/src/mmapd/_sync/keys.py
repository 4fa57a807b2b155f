# Generated from _async/keys.py by generate.py. Do not edit.
"""Reads and writes of keys."""

import itertools
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Literal, TypeVar, cast

from .. import _schema
from .._clock import Seconds, end_of, now
from .._clusters import OTHER_CLUSTER
from .._errors import BoundFailed, Error, LockLost, NotFound, PreconditionFailed
from .._protocol import Request, backoff, flag, key_range, named
from .._txn import Compare, Op, Transaction, TxnResult
from .._values import (
    JSON,
    Entry,
    Key,
    Snapshot,
    Value,
    Version,
    duration,
    encode,
    increment_body,
    key_bytes,
    key_text,
    to_json,
)
from .runtime import resolved, sleep
from .scope import Scope
from .transport import Reply

T = TypeVar("T")


class Keys:
    """The operations that a client and a held lock share. A lock's writes are fenced.

    A call's `timeout` replaces the client's deadline, and includes the wait for a connection.
    """

    def __init__(self, scope: Scope) -> None:
        self._scope = scope
        self._transport = scope.transport

    def get(
        self,
        key: Key,
        *,
        revision: int | None = None,
        consistency: Literal["linearizable", "lease", "stale"] | None = None,
        timeout: Seconds | None = None,
    ) -> Entry | None:
        """Reads a key, optionally at an earlier revision. Returns None if it does not exist."""
        request = named("GET", "keys", self._scope.full(key), revision=revision, consistency=consistency)
        request.origin = self._origin(revision)
        entry, _ = self._get(request, end_of(timeout))
        return entry

    def put(
        self,
        key: Key,
        value: Value,
        *,
        if_revision: int | None = None,
        ttl: Seconds | None = None,
        lease: int | None = None,
        keep_lifetime: bool = False,
        content_type: str | None = None,
        idempotency_key: str | None = None,
        timeout: Seconds | None = None,
    ) -> int:
        """Writes a key, and returns the new revision.

        Raises PreconditionFailed if `if_revision` is not the key's revision; 0 means that the key must not exist.
        With `keep_lifetime` the key keeps its TTL or lease, and a missing key raises NotFound.
        """
        request = self._put_request(key, value, ttl, lease, content_type)
        request.query["keep_lifetime"] = flag(keep_lifetime)
        written: _schema.Written = (self._write(request, end_of(timeout), idempotency_key, if_revision)).json()
        return written["revision"]

    def swap(
        self,
        key: Key,
        value: Value,
        *,
        if_revision: int | None = None,
        ttl: Seconds | None = None,
        lease: int | None = None,
        keep_lifetime: bool = False,
        content_type: str | None = None,
        idempotency_key: str | None = None,
        timeout: Seconds | None = None,
    ) -> Entry | None:
        """Like `put`, but returns the entry that it replaced."""
        request = self._put_request(key, value, ttl, lease, content_type)
        request.query["keep_lifetime"] = flag(keep_lifetime)
        return self._write_for_previous(key, request, end_of(timeout), idempotency_key, if_revision)

    def touch(self, key: Key, ttl: Seconds, *, timeout: Seconds | None = None) -> Entry | None:
        """Gives a key a new TTL from now on, and reads it. Returns None if it does not exist.

        The key keeps its revision, and leaves its lease if it has one.
        """
        request = named("PATCH", "keys", self._scope.full(key), prev="true")
        request.headers["content-type"] = "application/merge-patch+json"
        request.body = to_json({"ttl": duration(ttl)})
        try:
            touched: _schema.Touched = (self._write(request, end_of(timeout))).json()
        except NotFound:
            return None
        return Entry._parse_with_ttl(body, self._scope.prefix) if (body := touched.get("prev")) else None

    def delete(
        self,
        key: Key,
        *,
        if_revision: int | None = None,
        idempotency_key: str | None = None,
        timeout: Seconds | None = None,
    ) -> bool:
        """Deletes a key, and returns whether it existed."""
        request = named("DELETE", "keys", self._scope.full(key))
        deleted: _schema.Deleted = (self._write(request, end_of(timeout), idempotency_key, if_revision)).json()
        return deleted["deleted"] > 0

    def pop(
        self,
        key: Key,
        *,
        if_revision: int | None = None,
        idempotency_key: str | None = None,
        timeout: Seconds | None = None,
    ) -> Entry | None:
        """Like `delete`, but returns the entry that it deleted."""
        request = named("DELETE", "keys", self._scope.full(key))
        return self._write_for_previous(key, request, end_of(timeout), idempotency_key, if_revision)

    def delete_prefix(self, prefix: Key, *, idempotency_key: str | None = None, timeout: Seconds | None = None) -> int:
        """Atomically deletes all keys with a prefix, which must not be empty. Returns their number."""
        # An empty prefix stays empty in a scope too, so that the server rejects it.
        request = Request("DELETE", "/v1/keys", {"prefix": key_bytes(prefix) and self._scope.full(prefix)})
        deleted: _schema.Deleted = (self._write(request, end_of(timeout), idempotency_key)).json()
        return deleted["deleted"]

    def increment(
        self,
        key: Key,
        by: int = 1,
        *,
        min: int | None = None,
        max: int | None = None,
        ttl: Seconds | None = None,
        idempotency_key: str | None = None,
        timeout: Seconds | None = None,
    ) -> int:
        """Atomically adds `by` to a 64-bit counter, and returns the sum. A missing key counts as 0.

        Raises BoundFailed if a positive `by` would pass `max`, or a negative one `min`.
        `ttl` applies only if the key has neither a TTL nor a lease yet.
        """
        request = named("POST", "increment", self._scope.full(key))
        request.body = to_json(increment_body(by, min, max, ttl))
        counted: _schema.Incremented = (self._write(request, end_of(timeout), idempotency_key)).json()
        return counted["value"]

    def update(self, key: Key, change: Callable[[Any], T], *, timeout: Seconds | None = None) -> T:
        """Replaces a JSON value with `change(value)` by compare-and-swap, and returns the new value.

        `change` gets None for a missing key, and runs again after each conflict. The key keeps its TTL or lease.
        If `change` returns None, this raises TypeError and writes nothing.
        After an error with `may_have_applied`, another call may apply the change a second time.
        """
        end = end_of(timeout)
        last_start = now() + self._transport.deadline if timeout is None else end
        for conflicts in itertools.count():
            entry, origin = self._get(named("GET", "keys", self._scope.full(key)), end)
            value = cast(T, resolved(change(entry.json() if entry else None)))
            if value is None:
                raise TypeError("the function of `update` returned None; return the new value, or use `put` for null")
            unchanged = Compare.revision(key, "==", entry.revision if entry else 0)
            put = Op.put(key, to_json(value), content_type=JSON, keep_lifetime=entry is not None)
            try:
                if self._run(Transaction([unchanged], [put], [], self._scope.prefix), origin, end, None):
                    return value
            except PreconditionFailed as error:
                if error.code != OTHER_CLUSTER or error.may_have_applied or isinstance(error, LockLost):
                    raise
            if now() >= last_start:
                break
            sleep(backoff(conflicts) / 8)
        raise PreconditionFailed(f"other clients kept changing {key!r} until the deadline")

    def txn(
        self,
        when: Iterable[Compare] = (),
        then: Iterable[Op] = (),
        otherwise: Iterable[Op] = (),
        *,
        idempotency_key: str | None = None,
        timeout: Seconds | None = None,
    ) -> TxnResult:
        """Atomically runs `then` if all comparisons hold, and `otherwise` if not. The result is true if they held."""
        transaction = Transaction(when, then, otherwise, self._scope.prefix)
        origin = self._origin(transaction.revision, transaction.lease)
        return self._run(transaction, origin, end_of(timeout), idempotency_key)

    def scan(
        self,
        prefix: Key = "",
        *,
        start: Key | None = None,
        end: Key | None = None,
        limit: int | None = None,
        reverse: bool = False,
        keys_only: bool = False,
        revision: int | None = None,
        timeout: Seconds | None = None,
    ) -> Iterator[Entry]:
        """Like `list`, but iterates with one page in memory. `timeout` applies to each page."""
        request = self._listing(prefix, start, end, revision, limit=limit, reverse=reverse, keys_only=keys_only)
        more = True
        while more:
            page = self._next_page(request, end_of(timeout))
            more = page["more"] and request.query["limit"] != 0
            for item in page["items"]:
                yield Entry._parse(item, self._scope.prefix)

    def list(
        self,
        prefix: Key = "",
        *,
        start: Key | None = None,
        end: Key | None = None,
        limit: int | None = None,
        reverse: bool = False,
        keys_only: bool = False,
        revision: int | None = None,
        timeout: Seconds | None = None,
    ) -> Snapshot:
        """Reads the keys with a prefix, in byte order and at one revision.

        `start` and `end` are whole keys that narrow the range; `end` is exclusive. `limit` must be at least 1.
        """
        request = self._listing(prefix, start, end, revision, limit=limit, reverse=reverse, keys_only=keys_only)
        until = end_of(timeout)
        entries: dict[str, Entry] = {}
        while True:
            page = self._next_page(request, until)
            for item in page["items"]:
                entry = Entry._parse(item, self._scope.prefix)
                entries[entry.key] = entry
            if not page["more"] or request.query["limit"] == 0:
                listed = Snapshot(page["revision"], entries, page["more"])
                listed._origin = request.origin
                return listed

    def count(
        self,
        prefix: Key = "",
        *,
        start: Key | None = None,
        end: Key | None = None,
        revision: int | None = None,
        timeout: Seconds | None = None,
    ) -> int:
        """Counts the keys that `list` would read."""
        request = self._listing(prefix, start, end, revision)
        request.query["count_only"] = "true"
        return (self._next_page(request, end_of(timeout)))["count"]

    def history(
        self, key: Key, *, limit: int | None = None, before: int | None = None, timeout: Seconds | None = None
    ) -> Iterator[Version]:
        """Iterates over a key's retained changes, newest first, optionally only those before a revision."""
        request = named("GET", "history", self._scope.full(key), limit=limit, before=before)
        request.origin = self._origin(before)
        more = True
        while more:
            reply = self._send(request, end_of(timeout))
            page: _schema.Past = reply.json()
            request.advance(reply.cluster, len(page["items"]), before=page.get("next_before"))
            more = page["more"] and request.query["limit"] != 0
            for item in page["items"]:
                yield Version._parse(key_text(key), item)

    def _origin(self, revision: int | None, lease: int | None = None) -> str | None:
        """The cluster that the caller's numbers came from."""
        current = self._transport.clusters.current
        if lease:
            return self._transport.lease_origins.get(lease) or current
        return current if revision else None

    def _put_request(
        self, key: Key, value: Value, ttl: Seconds | None, lease: int | None, content_type: str | None
    ) -> Request:
        request = named("PUT", "keys", self._scope.full(key), ttl=None if ttl is None else duration(ttl), lease=lease)
        request.body, kind = encode(value)
        request.headers["content-type"] = content_type or kind
        request.origin = self._origin(None, lease)
        return request

    def _listing(
        self,
        prefix: Key,
        start: Key | None,
        end: Key | None,
        revision: int | None,
        *,
        limit: int | None = None,
        reverse: bool = False,
        keys_only: bool = False,
    ) -> Request:
        full = self._scope.full
        query = key_range(full(prefix), None if start is None else full(start), None if end is None else full(end))
        query.update(revision=revision, limit=limit, order="desc" if reverse else None, keys_only=flag(keys_only))
        return Request("GET", "/v1/keys", query, origin=self._origin(revision))

    def _next_page(self, request: Request, end: float) -> _schema.Page:
        reply = self._send(request, end)
        page: _schema.Page = reply.json()
        request.advance(reply.cluster, len(page["items"]), cursor=page.get("next"))
        return page

    def _get(self, request: Request, end: float) -> tuple[Entry | None, str | None]:
        """Also returns the cluster that responded."""
        try:
            reply = self._send(request, end)
        except NotFound as error:
            return None, error._cluster
        return Entry._parse_with_ttl(reply.json(), self._scope.prefix), reply.cluster

    def _run(self, transaction: Transaction, origin: str | None, end: float, idempotency_key: str | None) -> TxnResult:
        request = Request("POST", "/v1/txn", body=transaction.encode(), origin=origin)
        reply = self._send(request, end) if transaction.is_read else self._write(request, end, idempotency_key)
        return transaction.result(reply.json())

    def _write_for_previous(
        self, key: Key, request: Request, end: float, idempotency_key: str | None, if_revision: int | None
    ) -> Entry | None:
        request.query["prev"] = "true"
        reply = self._write(request, end, idempotency_key, if_revision)
        result: _schema.Written | _schema.Deleted = reply.json()
        if previous := result.get("prev"):
            return Entry._parse(previous, self._scope.prefix)
        if "mmapd-without-values" not in reply.response.headers:
            return None
        # The response to a retry omits large values.
        read = named("GET", "keys", self._scope.full(key), revision=result["revision"] - 1)
        read.origin = reply.cluster
        try:
            entry, _ = self._get(read, end)
        except Error as error:
            error.may_have_applied = True
            error.idempotency_key = request.headers["idempotency-key"]
            raise
        return entry

    def _write(
        self, request: Request, end: float, idempotency_key: str | None = None, if_revision: int | None = None
    ) -> Reply:
        if if_revision is not None:
            request.headers.update({"if-match": f'"{if_revision}"'} if if_revision else {"if-none-match": "*"})
        request.origin = request.origin or self._origin(if_revision)
        request.if_other_cluster = PreconditionFailed
        try:
            return self._send(request.as_write(idempotency_key), end)
        except BoundFailed as error:
            error.key = key_text(key_bytes(error.key).removeprefix(self._scope.prefix))
            raise

    def _send(self, request: Request, end: float) -> Reply:
        self._scope.check_open()
        request.end = end
        return self._transport.send(request)
