"""A prefix as one validated object, which keeps its last good value."""

import copy
import dataclasses
import math
from collections.abc import Callable
from typing import Any, Generic, NamedTuple, Protocol, TypeVar, cast

from .._clock import Seconds, end_of, now
from .._credentials import File
from .._document import invalid_config, schema_problems, to_document
from .._errors import Error, InvalidConfig, log
from .._values import Event, Key, Snapshot, key_bytes, key_text
from .cache import Cache
from .fallback import Fallback
from .runtime import Signal, resolved
from .scope import Resource, Scope, call_back, check_callback
from .startup import Source

T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)


class Model(Protocol[T_co]):
    """A class such as a pydantic model."""

    def model_validate(self, document: Any, /) -> T_co: ...


def unvalidated(document: Any) -> Any:
    return document


class _Position(NamedTuple):
    revision: int
    cluster: str | None
    source: Source


class _State(NamedTuple):
    """Replaced whole, because other threads read it."""

    value: Any
    shown: _Position
    # Ahead of `shown` while the keys are invalid.
    checked: _Position
    current_at: Callable[[], float]
    error: InvalidConfig | None = None


class Config(Resource, Generic[T]):
    """The keys of a prefix as one nested value. Reads never wait for the network.

    During an outage, and while the keys are invalid or missing, it keeps the last good value and sets `error`.
    """

    _state: _State

    def __init__(
        self,
        scope: Scope,
        prefix: Key,
        schema: Model[T] | Callable[[Any], T],
        fallback: File | None,
        allow_empty: bool,
        on_change: Callable[[T], object] | None,
        on_error: Callable[[InvalidConfig], object] | None,
    ) -> None:
        check_callback("on_change", on_change)
        check_callback("on_error", on_error)
        validate = getattr(schema, "model_validate", unvalidated if schema is None else schema)
        # A dataclass would take the whole document for its first field.
        if not callable(validate) or (isinstance(validate, type) and dataclasses.is_dataclass(validate)):
            raise TypeError("`schema` must be a function of the document, or a class with `model_validate`")
        super().__init__(scope)
        is_folder = scope.full(prefix)[-1:] in (b"", b"/")
        self._prefix = key_text(key_bytes(prefix) + (b"" if is_folder else b"/"))
        self._validate: Callable[[Any], object] = validate
        self._fallback = Fallback(scope, self._prefix, fallback) if fallback else None
        self._allow_empty = allow_empty
        self._on_change = on_change
        self._on_error = on_error
        self._cache = Cache(scope, self._prefix, None, consumer=self._update)
        self._checked_edits = 0
        self._changed = Signal()

    @property
    def value(self) -> T:
        """The last good value. Each change replaces it, so keep it in a variable to read one revision."""
        return cast(T, self._current.value)

    @property
    def revision(self) -> int:
        """The revision that `value` shows."""
        return self._current.shown.revision

    @property
    def source(self) -> Source:
        """Where `value` came from."""
        return self._current.shown.source

    @property
    def age(self) -> float:
        """An upper bound on the staleness of `value`, in seconds. It is infinite unless `source` is "quorum"."""
        return now() - self._current.current_at()

    @property
    def error(self) -> Error | None:
        """Why `value` may be outdated: InvalidConfig, or the failure to follow the cluster."""
        return self._current.error or self._cache.error

    async def wait_for(self, revision: int, timeout: Seconds | None = None) -> bool:
        """Waits until `value` has a revision, such as that of a write to the prefix.

        Raises InvalidConfig if the revision was rejected. Returns false after the timeout, or if closed first.
        """

        def has_revision(at: _Position) -> bool:
            current = self._transport.clusters.current
            return at.revision >= revision and (not current or at.cluster in (None, cluster, current))

        cluster = self._transport.clusters.current
        self._resume()
        await self._changed.wait(lambda: self._closed or has_revision(self._state.checked), end_of(timeout) - now())
        state = self._state
        if state.error and has_revision(state.checked) and not has_revision(state.shown):
            # A copy, because each raise would extend the traceback.
            raise copy.copy(state.error)
        return has_revision(state.shown)

    @property
    def _current(self) -> _State:
        self._resume()
        return self._state

    def _resume(self) -> None:
        self._cache._resume()

    def _position(self) -> _Position:
        return _Position(self._cache.revision, self._cache._feed.origin, self._cache.source)

    async def _start(self) -> None:
        saved = await self._fallback.read() if self._fallback else None
        if not saved and not self._allow_empty:
            saved = None
        await self._cache._load(saved)
        try:
            self._accept(await self._parse(self._cache.snapshot()), save=True)
        except InvalidConfig as error:
            if saved is None:
                raise
            try:
                value = await self._parse(saved)
            except InvalidConfig as unusable:
                log.warning("ignoring the fallback file: %s", unusable)
                raise error from None
            shown = _Position(saved.revision, saved._origin, "file")
            self._state = _State(value, shown, shown, lambda: -math.inf)
            await self._reject(error)
        if self._fallback:
            await self._fallback.flush()
        self._cache._start_following()

    async def _stop(self) -> None:
        self._changed.notify()
        await self._cache.close()
        if self._fallback:
            await self._fallback.flush()

    async def _parse(self, snapshot: Snapshot) -> T:
        document = to_document(snapshot, self._prefix)
        if not document and not self._allow_empty:
            raise invalid_config(snapshot.revision, {self._prefix: "no keys"})
        try:
            return cast(T, await resolved(self._validate(document)))
        except Exception as error:  # noqa: BLE001 - a schema may raise anything
            details = error
        # Not chained, because a traceback would print the values in the schema's message.
        raise invalid_config(snapshot.revision, schema_problems(details, self._prefix), details)

    async def _update(self, _: Event) -> None:
        state = self._state
        # Even an event without changes needs a check, if a fork has interrupted the previous one.
        if self._cache._edits != self._checked_edits:
            try:
                value = await self._parse(self._cache.snapshot())
            except InvalidConfig as error:
                await self._reject(error)
            else:
                self._accept(value, save=True)
                if self._on_change:
                    await call_back(self._on_change, value)
        elif state.error:
            self._publish(state._replace(checked=self._position()))
        else:
            self._accept(state.value, save=self._position().cluster != state.shown.cluster)

    def _accept(self, value: T, *, save: bool) -> None:
        at = self._position()
        feed = self._cache._feed
        if save and self._fallback and at.source != "file":
            self._fallback.save(self._cache.snapshot(), at.cluster)
        self._publish(_State(value, at, at, lambda: feed.current_at))

    async def _reject(self, error: InvalidConfig) -> None:
        state = self._state
        current_at = state.current_at()
        origin = " of the fallback file" if state.shown.source == "file" else ""
        log.warning("%s; using revision %d%s", error, state.shown.revision, origin)
        self._publish(state._replace(checked=self._position(), current_at=lambda: current_at, error=error))
        if self._on_error:
            await call_back(self._on_error, error)

    def _publish(self, state: _State) -> None:
        self._state = state
        self._checked_edits = self._cache._edits
        self._changed.notify()
