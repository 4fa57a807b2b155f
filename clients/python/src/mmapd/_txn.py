"""The parts of a transaction."""

import base64
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any, Literal, Self, TypeAlias, cast

from . import _schema
from ._clock import Seconds
from ._values import Entry, Key, Value, duration, encode, increment_body, key_bytes, to_json

Operator: TypeAlias = Literal["==", "!=", "<", ">"]
_OPERATORS = {"==": "eq", "!=": "ne", "<": "lt", ">": "gt"}


def _base64(data: Key) -> str:
    return base64.b64encode(key_bytes(data)).decode()


def _number(operator: Operator, number: int) -> _schema.NumberTest:
    return cast(_schema.NumberTest, {_OPERATORS[operator]: number})


@dataclass(frozen=True, slots=True)
class Compare:
    """A condition of a transaction. A missing key has revision and version 0, and fails every value comparison."""

    _body: _schema.TxnCompare

    @classmethod
    def exists(cls, key: Key, exists: bool = True) -> Self:
        return cls({"key_b64": _base64(key), "exists": exists})

    @classmethod
    def value(cls, key: Key, operator: Operator, value: Value) -> Self:
        """Compares bytewise, so "<" and ">" reject a number."""
        if operator in ("<", ">") and isinstance(value, int | float) and not isinstance(value, bool):
            raise TypeError(
                f'"{operator}" compares bytes, so 10 sorts before 9; '
                "bound a counter with an increment's `min` or `max`, or pass str or bytes to compare text"
            )
        test = {_OPERATORS[operator]: _base64(encode(value)[0]), "encoding": "base64"}
        return cls({"key_b64": _base64(key), "value": cast(_schema.BytesTest, test)})

    @classmethod
    def revision(cls, key: Key, operator: Operator, revision: int) -> Self:
        return cls({"key_b64": _base64(key), "mod_revision": _number(operator, revision)})

    @classmethod
    def version(cls, key: Key, operator: Operator, version: int) -> Self:
        return cls({"key_b64": _base64(key), "version": _number(operator, version)})


@dataclass(frozen=True, slots=True)
class Op:
    """A step of a transaction."""

    _body: _schema.TxnStep

    @classmethod
    def put(
        cls,
        key: Key,
        value: Value,
        *,
        ttl: Seconds | None = None,
        lease: int | None = None,
        content_type: str | None = None,
        keep_lifetime: bool = False,
        previous: bool = False,
    ) -> Self:
        """With `keep_lifetime`, the key must exist, and keeps its TTL or lease."""
        data, kind = encode(value)
        step: _schema.PutStep = {
            "key_b64": _base64(key),
            "value": _base64(data),
            "encoding": "base64",
            "content_type": content_type or kind,
            "ttl": None if ttl is None else duration(ttl),
            "lease": lease,
            "keep_lifetime": keep_lifetime,
        }
        if previous:
            step["prev"] = True
        return cls({"put": step})

    @classmethod
    def increment(
        cls, key: Key, by: int = 1, *, min: int | None = None, max: int | None = None, ttl: Seconds | None = None
    ) -> Self:
        """Like the client's `increment`. If a bound fails, `txn` raises BoundFailed and changes nothing."""
        step = {"key_b64": _base64(key), **increment_body(by, min, max, ttl)}
        return cls({"increment": cast(_schema.IncrementStep, step)})

    @classmethod
    def get(cls, key: Key) -> Self:
        return cls({"get": {"key_b64": _base64(key)}})

    @classmethod
    def get_prefix(cls, prefix: Key, *, limit: int | None = None) -> Self:
        return cls({"get": {"prefix_b64": _base64(prefix), "limit": limit}})

    @classmethod
    def delete(cls, key: Key, *, previous: bool = False) -> Self:
        return cls._delete({"key_b64": _base64(key)}, previous)

    @classmethod
    def delete_prefix(cls, prefix: Key, *, previous: bool = False) -> Self:
        if not prefix:
            raise ValueError("the prefix must not be empty")
        return cls._delete({"prefix_b64": _base64(prefix)}, previous)

    @classmethod
    def _delete(cls, step: _schema.DeleteStep, previous: bool) -> Self:
        if previous:
            step["prev"] = True
        return cls({"delete": step})


@dataclass(frozen=True, slots=True)
class OpResult:
    entries: list[Entry]
    """The keys that a get has read."""
    more: bool
    """Whether `entries` or `previous` omits keys, because of a limit or the size of the response."""
    deleted: int
    previous: list[Entry] = field(default_factory=list)
    """The entries that a step with `previous=True` has replaced or deleted."""
    value: int | None = None
    """The counter's new value, after an increment."""

    @classmethod
    def _parse(cls, step: Mapping[str, Any], body: _schema.StepResult, prefix: bytes) -> Self:
        if read := cast(_schema.StepItems | None, body.get("get")):
            return cls([Entry._parse(item, prefix) for item in read["items"]], read["more"], 0)
        if written := cast(_schema.Written | None, body.get("put")):
            previous = [Entry._parse(item, prefix)] if (item := written.get("prev")) else []
            return cls([], "prev" in step["put"] and not previous and not written["created"], 0, previous)
        if counted := cast(_schema.Incremented | None, body.get("increment")):
            return cls([], False, 0, value=counted["value"])
        deleted = cast(_schema.StepResultDelete, body)["delete"]
        previous = [Entry._parse(item, prefix) for item in deleted.get("prev") or []]
        return cls([], "prev" in step["delete"] and len(previous) < deleted["deleted"], deleted["deleted"], previous)


@dataclass(frozen=True, slots=True)
class TxnResult:
    succeeded: bool
    """Whether all comparisons held."""
    revision: int
    results: list[OpResult]
    """One result for each step of the branch that ran."""

    def __bool__(self) -> bool:
        return self.succeeded


class Transaction:
    """A whole transaction, with the client's prefix before its keys."""

    def __init__(self, when: Iterable[Compare], then: Iterable[Op], otherwise: Iterable[Op], prefix: bytes) -> None:
        self._prefix = prefix
        self._when = [self._prefixed(compare._body) for compare in when]
        self._then = [self._prefixed(op._body) for op in then]
        self._otherwise = [self._prefixed(op._body) for op in otherwise]
        steps = self._then + self._otherwise
        revisions = (number for compare in self._when for number in compare.get("mod_revision", {}).values())
        self.is_read = all("get" in step for step in steps)
        # The first numbers that tie the transaction to a cluster.
        self.revision: int | None = next(filter(None, revisions), None)
        self.lease: int | None = next(filter(None, (step["put"]["lease"] for step in steps if "put" in step)), None)

    def _prefixed(self, part: Mapping[str, Any]) -> dict[str, Any]:
        prefixed = dict(part)
        for name, value in part.items():
            if name in ("key_b64", "prefix_b64"):
                prefixed[name] = _base64(self._prefix + base64.b64decode(value))
            elif isinstance(value, dict):
                prefixed[name] = self._prefixed(value)
        return prefixed

    def encode(self) -> bytes:
        return to_json({"if": self._when, "then": self._then, "else": self._otherwise})

    def result(self, answer: _schema.TxnAnswer) -> TxnResult:
        steps = zip(self._then if answer["succeeded"] else self._otherwise, answer["results"], strict=True)
        results = [OpResult._parse(step, body, self._prefix) for step, body in steps]
        return TxnResult(answer["succeeded"], answer["revision"], results)
