"""Reads a prefix's keys as one nested document. All clients share the cases in tests/fixtures/typed-values.json."""

import json
from contextlib import suppress
from decimal import Decimal
from typing import Any, NoReturn

from ._errors import InvalidConfig
from ._values import JSON, Entry, Snapshot

_MAX_DEPTH = 32
_MAX_NAMED = 10
_UNTYPED = ("", "application/octet-stream", "application/x-www-form-urlencoded")


def _reject_constant(name: str) -> NoReturn:
    raise ValueError(f"{name} is not JSON")


_decoder = json.JSONDecoder(parse_constant=_reject_constant)


def _as_javascript_prints(number: float) -> str:
    if number == 0:
        return "0"
    if 1e-6 <= abs(number) < 1e21:
        return f"{Decimal(repr(number)):f}".removesuffix(".0")
    return repr(number).replace("e-0", "e-")


def _typed(entry: Entry) -> object:
    kind = entry.content_type.partition(";")[0].strip().lower()
    text = entry.text
    source = text.removeprefix("\ufeff")
    if kind == JSON or kind.endswith("+json"):
        return _decoder.decode(source)
    if kind in _UNTYPED:
        with suppress(ValueError):
            value = _decoder.decode(source)
            if type(value) not in (int, float) or _as_javascript_prints(float(source)) == source.strip():
                return value
    return text


def _insert(folder: dict[str, Any], path: str, entry: Entry) -> str | None:
    """Returns the problem, if there is one."""
    *parents, name = path.split("/")
    if not name and not entry.value:
        # Consul's marker of a folder.
        return None
    if len(parents) >= _MAX_DEPTH:
        return f"more than {_MAX_DEPTH} levels"
    try:
        path.encode()
        value = _typed(entry)
    except UnicodeError:
        return "not UTF-8"
    except (ValueError, RecursionError):
        return "invalid JSON"
    for parent in parents:
        if folder.get(parent) is None:
            folder[parent] = {}
        folder = folder[parent]
        if not isinstance(folder, dict):
            return "below a value that is not an object"
    folder[name] = value
    return None


def to_document(snapshot: Snapshot, prefix: str) -> dict[str, Any]:
    document: dict[str, Any] = {}
    problems = {}
    # A key sorts before the keys below it, which therefore win.
    for key in sorted(snapshot):
        if problem := _insert(document, key[len(prefix) :], snapshot[key]):
            problems[key] = problem
    if problems:
        raise invalid_config(snapshot.revision, problems)
    return document


def schema_problems(error: Any, prefix: str) -> dict[str, str]:
    """Takes only paths and codes from pydantic's errors, because messages may contain values."""
    with suppress(AttributeError, KeyError, TypeError):
        return {prefix + "/".join(map(str, each["loc"])): str(each["type"]) for each in error.errors()}
    return {prefix: f"the schema raised {type(error).__name__}"}


def invalid_config(revision: int, problems: dict[str, str], details: Exception | None = None) -> InvalidConfig:
    paths = list(problems)
    named = ", ".join(f"{path!r} ({problems[path]})" for path in paths[:_MAX_NAMED])
    rest = f" and {len(paths) - _MAX_NAMED} more" if len(paths) > _MAX_NAMED else ""
    error = InvalidConfig(f"invalid configuration at revision {revision}: {named}{rest}")
    error.revision = revision
    error.paths = paths
    error.details = details
    return error
