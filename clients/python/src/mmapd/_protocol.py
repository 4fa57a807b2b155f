"""Requests, error responses and event streams, without I/O."""

import base64
import math
import random
import re
import secrets
import ssl
import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import TypeAlias
from urllib.parse import quote

import httpx

from . import _errors, _schema
from ._clusters import SUPERSEDED_CLUSTER, cluster_of
from ._errors import ConfigError, Error, Unavailable
from ._values import key_bytes, key_text, seconds_of

Query: TypeAlias = dict[str, str | bytes | int | None]

# A proxy rejects the request itself with these, so a retry cannot help.
_TOO_LARGE = (413, 414, 431)
# How the versions of OpenSSL report a response in plain HTTP.
_NOT_TLS = re.compile("WRONG_VERSION_NUMBER|RECORD_LAYER_FAILURE|PACKET_LENGTH_TOO_LONG")
_BY_CODE: dict[str, type[Error]] = {
    "not-found": _errors.NotFound,
    "conflict": _errors.Conflict,
    "still-queued": _errors.Conflict,
    "precondition-failed": _errors.PreconditionFailed,
    "compacted": _errors.Compacted,
    "unauthenticated": _errors.Unauthenticated,
    "forbidden": _errors.Forbidden,
}


@dataclass
class Request:
    """A request that is safe to retry: it is idempotent, or has an idempotency key."""

    method: str
    path: str
    query: Query = field(default_factory=dict)
    headers: dict[str, str] = field(default_factory=dict)
    body: bytes | None = None
    timeout: float | None = None
    """Limits an attempt, for a response that is useless if late."""
    backs_off: bool = False
    """Whether `timeout` grows after timeouts at the endpoint, up to the client's."""
    deadline: float | None = None
    """Replaces the client's deadline."""
    wait: float = 0
    """How long the server may hold the request in a queue."""
    end: float = math.inf
    """When the caller stops waiting, even during an attempt."""
    cutoff: float = math.inf
    """When the deadline ends an attempt. The transport sets it."""
    queued: bool = True
    """Whether the request counts against `max_connections`."""
    stream: bool = False
    origin: str | None = None
    """The cluster that the request's revision, cursor, lease or fence came from."""
    if_other_cluster: type[Error] = _errors.Compacted

    def as_write(self, idempotency_key: str | None = None) -> "Request":
        # Keys that begin with the time are adjacent in the server's B-tree, so it writes fewer pages.
        self.headers["idempotency-key"] = idempotency_key or f"{int(time.time()):08x}{secrets.token_hex(12)}"
        return self

    def advance(self, cluster: str | None, received: int, **position: str | int | None) -> None:
        """Turns the request for a page into that for the next one."""
        self.origin = self.origin or cluster
        self.query.update(position)
        if isinstance(limit := self.query["limit"], int):
            self.query["limit"] = limit - received

    def unsent(self, message: str) -> Unavailable:
        error = Unavailable(message)
        error.idempotency_key = self.headers.get("idempotency-key")
        return error

    def target(self, timeout: str) -> str:
        given = {name: value for name, value in self.query.items() if value is not None}
        pairs = [f"{name}={value if isinstance(value, int) else escape(value)}" for name, value in given.items()]
        return f"{self.path}?{'&'.join([*pairs, f'timeout={timeout}'])}"


def escape(name: str | bytes) -> str:
    return quote(key_bytes(name))


def named(method: str, route: str, name: str | bytes, **query: str | int | None) -> Request:
    """A request for a key or a lock. Names with dot segments go in the query, because URLs normalize them."""
    if {b".", b".."} & set(key_bytes(name).split(b"/")):
        return Request(method, f"/v1/{route}/", {"name" if route == "locks" else "key": name, **query})
    return Request(method, f"/v1/{route}/{escape(name)}", {**query})


def flag(value: bool) -> str | None:
    return "true" if value else None


def key_range(prefix: bytes, start: bytes | None, end: bytes | None) -> Query:
    """The keys with a prefix from `start` to `end`. The server takes either a prefix or a range."""
    if start is None and end is None:
        return {"prefix": prefix}
    # The first possible key is a zero byte.
    first = prefix or b"\0"
    start = max(first, start or b"")
    if stem := prefix.rstrip(b"\xff"):
        after_prefix = stem[:-1] + bytes([stem[-1] + 1])
        end = after_prefix if end is None else min(end, after_prefix)
    if end is not None and end <= start:
        return {"start": first, "end": first}
    return {"start": start, "end": end}


def backoff(failures: int) -> float:
    return min(0.025 * 2.0 ** min(failures, 6), 1) * random.uniform(0.5, 1)


def transport_error(url: str, cause: httpx.RequestError) -> Error:
    inner: BaseException | None = cause
    while inner and not isinstance(inner, ssl.SSLError):
        inner = inner.__cause__ or inner.__context__
    if isinstance(inner, ssl.SSLCertVerificationError):
        return ConfigError(f"TLS verification failed for {url}: {inner}; check `cacert` or MMAPD_CACERT")
    if inner and isinstance(cause, httpx.ConnectError) and _NOT_TLS.search(str(inner)):
        plain = url.replace("https:", "http:", 1)
        return ConfigError(f"the TLS handshake with {url} failed: {inner}; for a node without TLS, use {plain}")
    if isinstance(cause, httpx.LocalProtocolError):
        return Error(f"invalid request: {cause}")
    error = Unavailable(f"{url}: {str(cause) or type(cause).__name__}")
    error.may_have_applied = not isinstance(cause, httpx.ConnectError | httpx.ConnectTimeout)
    return error


def _node_error(problem: _schema.Problem, reason: str | None) -> Error:
    message = f"{problem['code']}: {problem['detail']}"
    if reason != "bound":
        return _BY_CODE.get(problem["code"], Error)(message)
    error = _errors.BoundFailed(message)
    error.key = key_text(problem.get("key") or base64.b64decode(problem.get("key_b64") or ""))
    error.value = problem.get("value") or 0
    error.ttl = seconds_of(ttl) if (ttl := problem.get("ttl")) else None
    return error


def response_error(url: str, response: httpx.Response, *, has_worked: bool) -> Error:
    """If the endpoint has worked before, a foreign response comes from a proxy in trouble, not from a wrong URL."""
    error: Error
    try:
        problem: _schema.Problem = response.json()
        code, detail = problem["code"], problem["detail"]
        is_unknown = problem["outcome"] == "unknown"
    except (ValueError, KeyError, TypeError):
        is_transient = response.status_code >= 500 or response.status_code == 429
        is_transient = is_transient or (has_worked and response.status_code not in _TOO_LARGE)
        kind = Unavailable if is_transient else ConfigError
        error = kind(f"{url} responded with {response.status_code}, and not as an mmapd node")
        error.may_have_applied = is_transient or response.is_success
    else:
        # An unknown route must not pass for a missing key.
        if (reason := problem.get("reason")) == "route":
            return ConfigError(f"{url}: {detail}; correct the endpoint's path")
        is_transient = problem["retryable"] or is_unknown or code == SUPERSEDED_CLUSTER
        error = Unavailable(f"{code}: {detail}") if is_transient else _node_error(problem, reason)
        error.code = code
        error.reason = reason
        error._cluster = cluster_of(response.headers)
        error.request_id = problem["request_id"]
        error.may_have_applied = is_unknown
    error.status = response.status_code
    # After other errors, another node may succeed at once.
    if isinstance(error, Unavailable) and error.status == 429:
        seconds = response.headers.get("retry-after", "")
        error.retry_after = int(seconds) if seconds.isdecimal() else 0
    return error


class EventParser:
    """Splits Server-Sent Events into their type and data. A node sends the data in one line."""

    def __init__(self) -> None:
        self._line = bytearray()
        self._fields: dict[bytes, bytes] = {}

    def feed(self, chunk: bytes) -> Iterator[tuple[bytes, bytes]]:
        *ends, rest = chunk.split(b"\n")
        for end in ends:
            name, _, value = bytes(self._line + end).partition(b":")
            self._line.clear()
            if name.strip() or value:
                self._fields[name] = value.strip()
            elif self._fields:
                yield self._fields.get(b"event", b""), self._fields.get(b"data", b"")
                self._fields = {}
        self._line += rest
