# Generated from _async/etcd_queue.py by generate.py. Do not edit.
"""Takes part in etcd's locks and elections: each client writes `NAME/LEASE`, and the oldest key below `NAME/` wins."""

from .._clock import now
from .._errors import Conflict, Error, LockLost
from .._values import Value
from .keys import Keys
from .leases import Lease
from .runtime import sleep

# Only the holder of our own lock polls.
_POLL = 0.25


def campaign(fenced: Keys, name: str, lease: Lease, value: Value, end: float) -> str:
    """Waits until the lease also holds etcd's lock, and returns its key."""
    key = f"{name}/{lease.id:x}"
    timeout = fenced._transport.timeout
    while not lease.lost:
        queue = fenced.list(f"{name}/", keys_only=True, timeout=timeout)
        for entry in queue.values():
            if entry.lease is None:
                raise Error(
                    f"the key {entry.key!r} has no lease, and would block etcd's lock forever; "
                    "move it, or choose another lock name"
                )
        if key not in queue:
            fenced.put(key, value, lease=lease.id, timeout=timeout)
        elif queue[key].create_revision == min(entry.create_revision for entry in queue.values()):
            return key
        elif now() >= end:
            raise Conflict(f"an etcd client holds the lock {name!r}")
        else:
            sleep(_POLL)
    raise LockLost(f"the lease was lost while waiting for the lock {name!r}")
