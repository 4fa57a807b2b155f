"""Keys, values and changes, and their encodings."""

import base64
import json
import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, Literal, Self, TypeAlias

from . import _schema
from ._clock import Seconds, seconds

Key: TypeAlias = str | bytes
"""Keys are returned as `str`. Bytes that are not UTF-8 become surrogates, as in `os.fsdecode`."""

Value: TypeAlias = bytes | bytearray | memoryview | str | int | float | Mapping[str, Any] | Sequence[Any] | None
"""Bytes are stored as they are, `str` as UTF-8 text, and everything else as JSON."""

JSON = "application/json"
_MILLISECONDS = {"d": 86_400_000, "h": 3_600_000, "m": 60_000, "s": 1000, "ms": 1}


def key_bytes(key: Key) -> bytes:
    if not isinstance(key, str | bytes):
        raise TypeError(f"a key must be str or bytes, not {type(key).__name__}")
    return key.encode(errors="surrogateescape") if isinstance(key, str) else key


def key_text(key: Key) -> str:
    return key.decode(errors="surrogateescape") if isinstance(key, bytes) else key


def _plain(value: object) -> object:
    if isinstance(value, Mapping):
        return dict(value)
    if isinstance(value, Sequence) and not isinstance(value, bytes | bytearray | memoryview):
        return list(value)
    raise TypeError(f"JSON cannot represent {type(value).__name__}")


def to_json(value: object) -> bytes:
    return json.dumps(value, separators=(",", ":"), allow_nan=False, default=_plain).encode()


def encode(value: Value) -> tuple[bytes, str]:
    """Returns the bytes and the content type."""
    if isinstance(value, bytes | bytearray | memoryview):
        return bytes(value), "application/octet-stream"
    if isinstance(value, str):
        return value.encode(), "text/plain; charset=utf-8"
    return to_json(value), JSON


def duration(span: Seconds) -> str:
    return f"{round(seconds(span) * 1000)}ms"


def seconds_of(text: str) -> float:
    """Parses a duration from the server, such as "90s"."""
    return sum(int(number) * _MILLISECONDS[unit] for number, unit in re.findall(r"(\d+)(ms|[dhms])", text)) / 1000


def increment_body(by: int, min: int | None, max: int | None, ttl: Seconds | None) -> _schema.IncrementRequest:
    for name, number in (("by", by), ("min", min), ("max", max)):
        if number is None and name != "by":
            continue
        if not isinstance(number, int) or isinstance(number, bool):
            raise TypeError(f"`{name}` must be an int, not {type(number).__name__}")
        if abs(number) >= 2**53:
            raise ValueError(f"the magnitude of `{name}` must be below 2^53")
    body: _schema.IncrementRequest = {"by": by, "ttl": None if ttl is None else duration(ttl)}
    if min is not None:
        body["min"] = min
    if max is not None:
        body["max"] = max
    return body


def _key_of(body: _schema.Envelope | _schema.WatchEvent, prefix: bytes) -> str:
    """The key, relative to the client's prefix."""
    key = body.get("key") or base64.b64decode(body.get("key_b64") or "")
    return key_text(key_bytes(key).removeprefix(prefix) if prefix else key)


@dataclass(frozen=True, slots=True)
class Entry:
    """A key with its value."""

    key: str
    value: bytes
    content_type: str
    revision: int
    """The revision of the last write. Pass it as `if_revision` to compare and swap."""
    create_revision: int
    version: int
    """The number of writes since the key's creation."""
    lease: int | None
    ttl: float | None = field(default=None, compare=False)
    """The seconds that were left of the key's TTL when it was read. Only reads of a single key report it."""

    @property
    def text(self) -> str:
        return self.value.decode()

    def json(self) -> Any:
        return json.loads(self.value)

    @classmethod
    def _parse(cls, body: _schema.Envelope | _schema.WatchEvent, prefix: bytes) -> Self:
        return cls._of(_key_of(body, prefix), body["mod_revision"], body)

    @classmethod
    def _parse_with_ttl(cls, body: _schema.Envelope, prefix: bytes) -> Self:
        ttl = body.get("ttl")
        return cls._of(_key_of(body, prefix), body["mod_revision"], body, seconds_of(ttl) if ttl else None)

    @classmethod
    def _of(
        cls,
        key: str,
        revision: int,
        body: _schema.Envelope | _schema.WatchEvent | _schema.WatchPrev | _schema.PastChange,
        ttl: float | None = None,
    ) -> Self:
        value = body.get("value") or ""
        return cls(
            key,
            base64.b64decode(value) if body.get("encoding") == "base64" else value.encode(),
            body.get("content_type") or "",
            revision,
            body.get("create_revision") or 0,
            body.get("version") or 0,
            body.get("lease"),
            ttl,
        )


@dataclass(frozen=True, slots=True)
class Change:
    key: str
    entry: Entry | None
    """None if the key was deleted."""
    reason: Literal["request", "ttl", "lease"]
    previous: Entry | None = None
    """The entry before the change, in a cache's callback and in a watch with `previous=True`."""

    @classmethod
    def _parse(cls, body: _schema.WatchEvent, prefix: bytes) -> Self:
        key = _key_of(body, prefix)
        entry = Entry._of(key, body["mod_revision"], body) if body["type"] == "put" else None
        previous = body.get("prev")
        return cls(key, entry, body["reason"], Entry._of(key, previous["mod_revision"], previous) if previous else None)


@dataclass(frozen=True, slots=True)
class Version:
    """A change in a key's history."""

    revision: int
    entry: Entry | None
    """None if the key was deleted."""
    reason: Literal["request", "ttl", "lease"]
    by: str | None
    """The token, user or certificate that made the change."""
    changed_at: datetime | None

    @classmethod
    def _parse(cls, key: str, body: _schema.PastChange) -> Self:
        entry = Entry._of(key, body["revision"], body) if body["type"] == "put" else None
        at = body.get("at")
        return cls(body["revision"], entry, body["reason"], body.get("by"), datetime.fromisoformat(at) if at else None)


@dataclass(frozen=True, slots=True)
class Event:
    """All watched changes of one revision."""

    revision: int
    changes: list[Change]


class Snapshot(Mapping[str, Entry]):
    """An immutable mapping from full keys to their entries at one revision."""

    def __init__(self, revision: int, entries: Mapping[str, Entry], more: bool = False) -> None:
        self.revision = revision
        self.more = more
        """Whether a listing's `limit` omitted keys."""
        self._origin: str | None = None
        self._entries = entries

    def __getitem__(self, key: Key) -> Entry:
        return self._entries[key_text(key)]

    def __iter__(self) -> Iterator[str]:
        return iter(self._entries)

    def __len__(self) -> int:
        return len(self._entries)

    def __repr__(self) -> str:
        return f"<Snapshot of {len(self)} keys at revision {self.revision}>"
