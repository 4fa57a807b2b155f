# Generated from _async/watch.py by generate.py. Do not edit.
"""Watches that continue on another node, without gaps or duplicates.

A node that is cut off from the quorum still sends progress messages. A watch therefore probes its node with a
linearizable read at random intervals. The probes also bound the age of a cache. They have their own timer, because a
write reaches all watches at once and would align them.
"""

import json
import math
import random
import weakref
from collections import deque
from collections.abc import Iterator
from contextlib import suppress
from typing import Self

import httpx

from .. import _schema
from .._clock import Seconds, end_of, now
from .._clusters import OTHER_CLUSTER
from .._credentials import Grace
from .._errors import Closed, Compacted, ConfigError, Error, Unauthenticated, Unavailable, log
from .._protocol import EventParser, Query, Request, backoff
from .._values import Change, Event
from .runtime import Home, Resumable, Task, here, sleep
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
        self.has_delivered = False
        # Why a probe has interrupted the stream.
        self.failure: Exception | None = None


class Feed:
    """The messages after a revision of the cluster `origin`, for one reader in one process and event loop."""

    def __init__(
        self, scope: Scope, query: Query, after: int | None, origin: str | None, current_at: float = -math.inf
    ) -> None:
        self.origin = origin
        self._stream_error: Error | None = None
        # It outlasts the stream, because a node without a quorum accepts a new one.
        self._probe_error: Unavailable | None = None
        self._current_at = current_at
        self._track = scope.track
        self._transport = scope.transport
        self._prefix = scope.prefix
        self._query = query
        self._position = after
        # The position up to which the reader has processed the events.
        self._consumed = -1
        self._prober: Task | None = None
        self._node = scope.transport.node
        self._stream: _Stream | None = None
        self._stopped = False
        self._failures = 0
        # The revision and the time of the probes that the feed had not reached. Only the prober changes it.
        self._pending: deque[tuple[int, float]] = deque(maxlen=64)

    @property
    def error(self) -> Error | None:
        # A lost quorum explains an unavailable node, but not a rejected token or certificate.
        error = self._stream_error
        if error and not isinstance(error, Unavailable):
            return error
        return self._probe_error or error

    @property
    def current_at(self) -> float:
        """The reader has processed every write that was acknowledged before this time."""
        reached = [asked for revision, asked in self._pending.copy() if revision <= self._consumed]
        return max([*reached, self._current_at])

    def stop(self) -> None:
        """Makes `read` raise Closed. Any thread may call it."""
        self._stopped = True
        if stream := self._stream:
            stream.reply.connection.interrupt()
        if self._prober:
            self._prober.cancel()

    def join(self) -> None:
        """Waits for the prober of a stopped feed."""
        if self._prober:
            self._prober.join()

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
                self._stream_error = error
                if not grace.covers_rejection():
                    raise
                sleep(Grace.PAUSE)
            except (Unavailable, ConfigError) as error:
                if self._stopped:
                    break
                log.debug("a watch leaves its node: %s", error)
                self._stream_error = error
                self._transport.leave(self._node)
                self.disconnect()
                if isinstance(error, ConfigError):
                    misconfigured.add(self._transport.url(self._node))
                if (end is not None and now() >= end) or misconfigured >= set(self._transport.urls):
                    error.may_have_applied = False
                    raise
                self._failures += 1
                pause = backoff(self._failures) + self._transport.retry_pause(end or math.inf)
                sleep(max(pause, error.retry_after if isinstance(error, Unavailable) else 0))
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
        if stream.failure:
            self.disconnect()
            raise stream.failure
        if not stream.messages:
            if stream.has_delivered and self._position is not None:
                self._consumed = self._position
                self._start_probing()
            try:
                chunk = next(stream.chunks, None)
            except (httpx.RequestError, OSError) as error:
                if stream.failure:
                    return None
                raise Unavailable(f"{url}: {error!r}") from error
            if chunk is not None:
                stream.messages.extend(stream.parser.feed(chunk))
            elif not stream.failure:
                raise Unavailable(f"{url} ended the stream")
            return None
        kind, data = stream.messages.popleft()
        if kind == b"draining":
            self._transport.leave_draining(self._node)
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
            self._probe_error = None
        self._position = event.revision
        stream.has_delivered = True
        self._stream_error = None
        return event

    def _start_probing(self) -> None:
        if not self._prober:
            self._prober = self._track(Task(self._keep_probing, "mmapd probe"), cancel=True)
            # A concurrent `stop` may have found no prober yet.
            if self._stopped:
                self._prober.cancel()

    def _keep_probing(self) -> None:
        while not self._stopped:
            sleep(random.uniform(1, 2) * self._transport.idle_timeout / _PROBES)
            with self._transport.periodic_turn(self._transport.idle_timeout):
                if not self._stopped and (stream := self._stream) and not stream.failure:
                    try:
                        self._probe(stream.reply.node)
                        self._probe_error = None
                    except Exception as error:  # noqa: BLE001 - the reader raises it
                        if isinstance(error, Unavailable) and stream is self._stream:
                            self._probe_error = error
                        stream.failure = error
                        stream.reply.connection.interrupt()

    def _probe(self, node: int) -> None:
        asked = now()
        # The stream may overtake the probe's response.
        position = self._position or 0
        # An empty transaction needs no permission.
        probe = Request("POST", "/v1/txn", body=b"{}", origin=self.origin)
        try:
            reply = self._transport.attempt(probe, node)
        except Error as error:
            if error.code == OTHER_CLUSTER:
                raise Unavailable(str(error)) from error
            # Another node would apply the same rate limit.
            if isinstance(error, Unavailable) and error.status != 429:
                raise
            return
        revision = reply.json()["revision"]
        if revision < position:
            raise Compacted(f"the cluster is at revision {revision}, before the watch's {position}")
        self._failures = 0
        while self._pending and self._pending[0][0] <= self._consumed:
            self._current_at = self._pending[0][1]
            self._pending.popleft()
        self._pending.append((revision, asked))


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
        self._reader = Resumable(self._feed.read, self._feed.disconnect, self._scope.track)
        self._drop = weakref.finalize(self, _drop, self._home, self._feed, self._reader)
        self._drop.atexit = False

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Event:
        with suppress(Closed):
            if event := self.next():
                return event
        raise StopIteration

    def next(self, timeout: Seconds | None = None) -> Event | None:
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
            self._feed.join()
        else:
            self._drop()
