"""What both clients need to survive a fork.

Some hosts, such as uWSGI, fork without running Python's hooks. Ownership is therefore always decided by process ID.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Callable

_mutexes: dict[int, threading.RLock] = {}


def mutex() -> threading.RLock:
    """Guards short changes in memory. A fork waits for it, and the child gets its own."""
    pid = os.getpid()
    return _mutexes.get(pid) or _mutexes.setdefault(pid, threading.RLock())


def after_fork(hook: Callable[[], None]) -> None:
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(after_in_child=hook)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(
        before=lambda: mutex().acquire(), after_in_parent=lambda: mutex().release(), after_in_child=_mutexes.clear
    )
