"""The clock for leases and ages. Like the cluster's, it advances while this machine is suspended."""

import math
import sys
import time
from datetime import timedelta
from typing import TypeAlias

Seconds: TypeAlias = float | timedelta


def seconds(span: Seconds) -> float:
    return span.total_seconds() if isinstance(span, timedelta) else span


def now() -> float:
    if sys.platform == "linux":
        return time.clock_gettime(time.CLOCK_BOOTTIME)
    elif sys.platform == "darwin":
        return time.clock_gettime(time.CLOCK_MONOTONIC)
    else:
        return time.monotonic()


def end_of(timeout: Seconds | None) -> float:
    return math.inf if timeout is None else now() + seconds(timeout)
