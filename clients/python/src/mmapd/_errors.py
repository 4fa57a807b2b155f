"""The client's exceptions, and the logger for failures that no call can raise."""

import logging
from collections.abc import Sequence

log = logging.getLogger("mmapd")


class Error(Exception):
    """The base class of all errors of the client."""

    code: str | None = None
    """The server's error code, such as "over-quota". None if the error is not from a node."""
    reason: str | None = None
    """Refines some codes: for example, "fence" or "condition" for "precondition-failed"."""
    status: int | None = None
    request_id: str | None = None
    """The request's ID in the node's log."""
    may_have_applied: bool = False
    """Whether the write may have happened, or still may. If false, it did not and will not."""
    idempotency_key: str | None = None
    """Pass it to the same call to retry the write safely."""
    _cluster: str | None = None


def recast(error: Error, kind: type[Error]) -> Error:
    other = kind(*error.args)
    vars(other).update(vars(error))
    return other


class Unavailable(Error):
    """No node completed the request before the deadline."""

    retry_after: float = 0


class NotFound(Error):
    """The lease does not exist, or the key that `keep_lifetime` needs."""


class Conflict(Error):
    """Another client holds the lock, or no key is free."""


class PreconditionFailed(Error):
    """The condition of a write did not hold."""


class BoundFailed(PreconditionFailed):
    """An increment would pass its `min` or `max`, so nothing has changed."""

    key: str = ""
    """The counter, relative to the client's prefix."""
    value: int = 0
    ttl: float | None = None
    """The counter's remaining time to live in seconds, if it has one."""


class LockLost(PreconditionFailed):
    """The lock is no longer held: a fenced write was rejected, or a block was not protected."""


class Compacted(Error):
    """The revision is not in the cluster's history, or is from another cluster. Read the keys again."""


class Unauthenticated(Error):
    """The token is missing, unknown or expired."""


class Forbidden(Error):
    """The token lacks a permission."""


class Closed(Error):
    """The client was closed."""


class ConfigError(Error):
    """An endpoint, a credential or a certificate is unusable."""


class TokenUnavailable(ConfigError):
    """The token's command or callback has failed, as it may in any outage of the network."""


class InvalidConfig(Error):
    """The keys of a `config` are missing, unreadable, or rejected by its schema. The message contains no values."""

    revision: int = 0
    paths: Sequence[str] = ()
    """The keys or fields at fault, such as "app/db/port"."""
    details: Exception | None = None
    """What the schema raised. It may contain values."""
