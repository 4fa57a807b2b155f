"""The clock for leases and ages. Like the cluster's, it advances while this machine is suspended."""

import math
import sys
import time


def now() -> float:
    if sys.platform == "linux":
        return time.clock_gettime(time.CLOCK_BOOTTIME)
    elif sys.platform == "darwin":
        return time.clock_gettime(time.CLOCK_MONOTONIC)
    else:
        return time.monotonic()


def end_of(timeout: float | None) -> float:
    return math.inf if timeout is None else now() + timeout
