"""The blocking client of mmapd. `mmapd.aio` has the same interface for asyncio.

with mmapd.connect() as db:
    db.put("color", "blue")
"""

from . import aio
from ._clock import Seconds
from ._errors import (
    BoundFailed,
    Closed,
    Compacted,
    ConfigError,
    Conflict,
    Error,
    Forbidden,
    InvalidConfig,
    LockLost,
    NotFound,
    PreconditionFailed,
    Unauthenticated,
    Unavailable,
)
from ._sync.cache import Cache
from ._sync.client import Client, connect
from ._sync.config import Config
from ._sync.leases import Lease, Registration
from ._sync.locks import Lock, Observer
from ._sync.watch import Watch
from ._txn import Compare, Op, OpResult, TxnResult
from ._values import Change, Entry, Event, Key, Snapshot, Value, Version

__all__ = [
    "BoundFailed",
    "Cache",
    "Change",
    "Client",
    "Closed",
    "Compacted",
    "Compare",
    "Config",
    "ConfigError",
    "Conflict",
    "Entry",
    "Error",
    "Event",
    "Forbidden",
    "InvalidConfig",
    "Key",
    "Lease",
    "Lock",
    "LockLost",
    "NotFound",
    "Observer",
    "Op",
    "OpResult",
    "PreconditionFailed",
    "Registration",
    "Seconds",
    "Snapshot",
    "TxnResult",
    "Unauthenticated",
    "Unavailable",
    "Value",
    "Version",
    "Watch",
    "aio",
    "connect",
]
