# Generated from _async/watch.py by generate.py. Do not edit.
"""Watches that continue on another node, without gaps or duplicates.

A node that is cut off from the quorum still sends progress messages. A watch therefore probes its node with a
linearizable read now and then. The probes also bound the age of a cache.
"""

import json
import math
import weakref
from collections import deque
from collections.abc import Iterator
from contextlib import suppress
from typing import Self

import httpx

from .. import _schema
from .._clock import end_of, now
from .._clusters import OTHER_CLUSTER
from .._credentials import Grace
from .._errors import Closed, Compacted, ConfigError, Error, Unauthenticated, Unavailable, log
from .._protocol import EventParser, Query, Request, backoff
from .._values import Change, Event
from .runtime import Home, Resumable, here, sleep
from .scope import Resource, Scope
from .transport import Reply

# The most probes within the idle timeout.
_PROBES = 6


class _Stream:
    def __init__(self, reply: Reply) -> None:
        self.reply = reply
        self.chunks: Iterator[bytes] = reply.response.iter_bytes()
        self.parser = EventParser()
        self.messages: deque[tuple[bytes, bytes]] = deque()
        self.probed = now()


class Feed:
    """The messages after a revision of the cluster `origin`, for one reader in one process and event loop."""

    def __init__(self, scope: Scope, query: Query, after: int | None, origin: str | None) -> None:
        self.origin = origin
        self.error: Error | None = None
        # Every write that was acknowledged before this time has been returned.
        self.current_at = -math.inf
        self._transport = scope.transport
        self._prefix = scope.prefix
        self._query = query
        self._position = after
        self._node = scope.transport.node
        self._stream: _Stream | None = None
        self._stopped = False
        self._failures = 0
        # The revision and the time of the probes that the feed has not reached.
        self._pending: deque[tuple[int, float]] = deque(maxlen=64)

    def stop(self) -> None:
        """Makes `read` raise Closed. Any thread may call it."""
        self._stopped = True
        if stream := self._stream:
            stream.reply.connection.interrupt()

    def disconnect(self) -> None:
        stream, self._stream = self._stream, None
        if stream:
            stream.reply.pool.discard(stream.reply.connection)

    def read(self, end: float | None = None) -> Event:
        """Returns the next message. A progress message is an event without changes.

        Only the start of a watch has an `end`. It does not wait for a rejected token to be replaced.
        """
        misconfigured = set()
        grace = Grace(self._transport.token, self._transport.deadline if end is None else 0)
        while not self._stopped:
            try:
                if event := self._step():
                    return event
            except Unauthenticated as error:
                self.error = error
                if not grace.covers_rejection():
                    raise
                sleep(Grace.PAUSE)
            except (Unavailable, ConfigError) as error:
                if self._stopped:
                    break
                log.debug("a watch leaves its node: %s", error)
                self.error = error
                self._transport.leave(self._node)
                self.disconnect()
                if isinstance(error, ConfigError):
                    misconfigured.add(self._transport.url(self._node))
                if (end is not None and now() >= end) or misconfigured >= set(self._transport.urls):
                    error.may_have_applied = False
                    raise
                self._failures += 1
                sleep(max(backoff(self._failures), error.retry_after if isinstance(error, Unavailable) else 0))
        self.disconnect()
        raise Closed("the watch is closed")

    def _connect(self) -> None:
        headers = {"accept": "text/event-stream"}
        request = Request("GET", "/v1/watch", self._query, headers, deadline=0, queued=False, stream=True)
        if self._position is not None:
            headers["last-event-id"] = str(self._position)
            request.origin = self.origin
        self._node = self._transport.node
        reply = self._transport.send(request)
        self._node = reply.node
        self.origin = reply.cluster or request.origin
        self._stream = _Stream(reply)

    def _step(self) -> Event | None:
        stream = self._stream
        if not stream:
            self._connect()
            return None
        url = self._transport.url(self._node)
        if stream.reply.cluster in self._transport.clusters.superseded:
            raise Unavailable(f"a restored cluster has superseded the one at {url}")
        if not stream.messages:
            self._confirm(stream)
            try:
                chunk = next(stream.chunks, None)
            except (httpx.RequestError, OSError) as error:
                raise Unavailable(f"{url}: {error!r}") from error
            if chunk is None:
                raise Unavailable(f"{url} ended the stream")
            stream.messages.extend(stream.parser.feed(chunk))
            return None
        kind, data = stream.messages.popleft()
        # Other messages end the stream. The next request then fails with the details, or succeeds.
        if kind not in (b"change", b"progress"):
            return None
        try:
            body: _schema.WatchChange = json.loads(data)
            event = Event(body["revision"], [Change._parse(change, self._prefix) for change in body.get("events", [])])
        except (ValueError, KeyError, TypeError) as error:
            raise Unavailable(f"{url} sent an invalid event: {error}") from error
        if event.revision != self._position:
            self._failures = 0
        self._position = event.revision
        self.error = None
        return event

    def _confirm(self, stream: _Stream) -> None:
        """Probes the node if that is due, and advances `current_at`."""
        if self._position is None:
            return
        if now() - stream.probed >= self._transport.idle_timeout / _PROBES:
            asked = now()
            # An empty transaction needs no permission.
            probe = Request("POST", "/v1/txn", body=b"{}", origin=self.origin)
            try:
                reply = self._transport.attempt(probe, self._node)
            except Error as error:
                if error.code == OTHER_CLUSTER:
                    raise Unavailable(str(error)) from error
                # Another node would apply the same rate limit.
                if isinstance(error, Unavailable) and error.status != 429:
                    raise
            else:
                revision = reply.json()["revision"]
                if revision < self._position:
                    self.disconnect()
                    raise Compacted(f"the cluster is at revision {revision}, before the watch's {self._position}")
                self._failures = 0
                self._pending.append((revision, asked))
            stream.probed = now()
        while self._pending and self._pending[0][0] <= self._position:
            self.current_at = self._pending.popleft()[1]


def _drop(home: Home, feed: Feed, reader: Resumable[Event]) -> None:
    if not home.is_inherited:
        feed.stop()
        reader.stop_soon()


class Watch(Resource):
    """An iterator over events. It waits through outages, and ends when it is closed or no longer referenced.

    It raises Compacted if it falls behind the history, or meets another cluster.
    Cancelling a wait for the next event loses nothing.
    """

    revision: int
    """All changes up to this revision were returned. Pass it as `after` to resume."""

    _closes_when_dropped = True
    _may_enter_closed = True

    def __init__(self, scope: Scope, query: Query, after: int | None, origin: str | None) -> None:
        super().__init__(scope)
        self.revision = after or 0
        self._query = query
        self._attach(after, origin)

    def _attach(self, after: int | None, origin: str | None) -> None:
        self._home = here()
        self._feed = Feed(self._scope, self._query, after, origin)
        self._reader = Resumable(self._feed.read, self._feed.disconnect)
        self._drop = weakref.finalize(self, _drop, self._home, self._feed, self._reader)
        self._drop.atexit = False

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Event:
        with suppress(Closed):
            if event := self.next():
                return event
        raise StopIteration

    def next(self, timeout: float | None = None) -> Event | None:
        """Returns the next event, or None after the timeout, which loses nothing. Raises Closed at the watch's end."""
        end = end_of(timeout)
        while not self._closed:
            if self._home != here():
                self._drop()
                self._attach(self.revision, self._feed.origin)
            event = self._reader.call(end - now())
            if not event:
                return None
            self.revision = event.revision
            if event.changes:
                return event
        raise Closed("the watch is closed")

    def _start(self) -> None:
        # The first message has no changes. It reports where the watch begins.
        self.revision = (self._feed.read(now() + self._transport.deadline)).revision

    def _stop(self) -> None:
        if self._home == here():
            self._drop.detach()
            self._feed.stop()
            self._reader.stop()
        else:
            self._drop()
