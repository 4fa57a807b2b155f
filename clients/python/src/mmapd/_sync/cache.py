# Generated from _async/cache.py by generate.py. Do not edit.
"""A copy of a prefix in memory, which a watch keeps current."""

import math
from collections.abc import Callable

from .._clock import Seconds, end_of, now
from .._credentials import File
from .._errors import Closed, Compacted, Error, log
from .._mirror import Mirror
from .._process import mutex
from .._values import Event, Key, Snapshot
from .fallback import Fallback
from .keys import Keys
from .runtime import Signal, Task, caller, check_cancelled, sleep
from .scope import Resource, Scope, call_back, check_callback
from .startup import Source, first_contents
from .watch import Feed

_PAUSE = 0.5
# A new child may be about to call exec, or to close all of its descriptors.
_PAUSE_AFTER_FORK = 0.05


class Cache(Resource, Mirror):
    """A read-only mapping from full keys to entries. Reads never wait for the network.

    Each lookup or iteration shows one revision. Use `snapshot` to read several keys at the same one.
    During an outage the cache keeps its contents, and `age` grows.
    """

    __hash__ = object.__hash__

    def __init__(
        self,
        scope: Scope,
        prefix: Key,
        on_change: Callable[[Event], object] | None,
        *,
        stale_start: bool = False,
        fallback: File | None = None,
        consumer: Callable[[Event], object] | None = None,
    ) -> None:
        """Unlike `on_change`, `consumer` also gets the events without changes."""
        check_callback("on_change", on_change)
        Resource.__init__(self, scope)
        Mirror.__init__(self)
        self._prefix = prefix
        self._on_change = on_change
        self._consumer = consumer
        self._stale_start = stale_start
        self._fallback = Fallback(scope, prefix, fallback) if fallback else None
        self._source: Source = "quorum"
        self._feed = Feed(scope, {}, None, None)
        self._error: Error | None = None
        self._changed = Signal()
        self._task: Task | None = None

    @property
    def age(self) -> float:
        """An upper bound on staleness: the cache has every write that was acknowledged more seconds ago."""
        self._resume()
        return now() - self._feed.current_at

    @property
    def source(self) -> Source:
        """Where the contents came from. `age` is infinite until this is "quorum"."""
        self._resume()
        return self._source

    @property
    def error(self) -> Error | None:
        """Why the cache cannot follow the cluster, if its last attempt failed."""
        self._resume()
        if not self._closed and self._task and not self._task.is_running:
            return Error("the cache is not being updated, because its task or event loop has stopped")
        return self._error or self._feed.error

    def wait_for(self, revision: int, timeout: Seconds | None = None) -> bool:
        """Waits until the cache has a revision, such as that of a write to its prefix.

        Returns false after the timeout, or if the cache is closed first.
        """

        def has_revision() -> bool:
            # If the client has reached another cluster before the cache, their revisions are not comparable.
            origin = self._feed.origin
            return self._revision >= revision and (origin in (None, cluster, self._transport.clusters.current))

        cluster = self._transport.clusters.current
        self._resume()
        # The rest of the caller's loops must see the revision too.
        self._visits.pop(caller(), None)
        self._changed.wait(lambda: self._closed or has_revision(), end_of(timeout) - now())
        return has_revision()

    def _caller(self) -> object:
        return caller()

    def _resume(self) -> None:
        with mutex():
            if not self._closed and (orphan := self._task) and orphan.is_left_behind:
                self._task = None
                orphan.cancel()
                self._replace_feed(self._feed.origin, self._feed.current_at)
                pause = _PAUSE_AFTER_FORK if orphan.home.is_inherited else 0
                self._task = Task(lambda: self._follow(pause), "mmapd cache")

    def _start(self) -> None:
        if self._fallback:
            self._load(self._fallback.read() or None)
            self._save()
            self._fallback.flush()
        elif self._stale_start:
            self._load(None)
        else:
            self._list()
        self._start_following()

    def _load(self, saved: Snapshot | None) -> None:
        asked = now()
        listed, self._source, self._error = first_contents(self._scope, self._prefix, saved)
        self._replace(listed)
        self._replace_feed(listed._origin, asked if self._source == "quorum" else -math.inf)

    def _save(self) -> None:
        if self._fallback and self._source != "file":
            self._fallback.save(self.snapshot(), self._feed.origin)

    def _start_following(self) -> None:
        self._task = Task(lambda: self._follow(0), "mmapd cache")

    def _stop(self) -> None:
        self._changed.notify()
        self._feed.stop()
        if self._task:
            self._task.cancel()
            self._task.join()
        self._feed.join()
        if self._fallback:
            self._fallback.flush()

    def _replace_feed(self, origin: str | None, current_at: float) -> None:
        feed = Feed(self._scope, {"prefix": self._scope.full(self._prefix)}, self._revision, origin, current_at)
        self._feed.stop()
        self._feed = feed

    def _list(self) -> Event:
        asked = now()
        listed = Keys(self._scope).list(self._prefix)
        check_cancelled()
        with mutex():
            difference = self._replace(listed)
            self._replace_feed(listed._origin, asked)
            self._source = "quorum"
        self._save()
        return difference

    def _follow(self, pause: float) -> None:
        sleep(pause)
        # A watch would not confirm stale contents, because a node without a quorum accepts it.
        must_list = self._source != "quorum"
        while not self._closed:
            try:
                if must_list:
                    self._publish(self._list())
                    must_list = False
                self._consume(self._feed)
            except Closed:
                return
            except Exception as error:
                is_expected = isinstance(error, Error)
                is_news = not self._error or isinstance(self._error, Compacted)
                must_list = must_list or isinstance(error, Compacted) or not is_expected
                if not isinstance(error, Compacted) and is_news and not self._closed:
                    log.warning(
                        "the cache of %r is not being updated: %s", self._prefix, error, exc_info=not is_expected
                    )
                self._error = error if isinstance(error, Error) else Error(repr(error))
                sleep(_PAUSE)

    def _consume(self, feed: Feed) -> None:
        try:
            while not self._closed:
                event = feed.read()
                check_cancelled()
                applied = self._apply(event)
                if applied.changes:
                    self._save()
                self._publish(applied)
        finally:
            feed.disconnect()

    def _publish(self, event: Event) -> None:
        self._error = None
        self._changed.notify()
        if self._consumer:
            call_back(self._consumer, event)
        if self._on_change and event.changes:
            call_back(self._on_change, event)
