"""How a client spares slow and crowded nodes, without I/O."""

import math
import random

from ._clock import now

_MAX_FACTOR = 8
_PAUSE = 0.25


class Timeouts:
    """The consecutive timeouts at each endpoint."""

    def __init__(self) -> None:
        # The factor, and when a timeout last counted.
        self._by_url: dict[str, tuple[int, float]] = {}

    def record(self, url: str, started: float) -> None:
        """Requests that time out together count once."""
        factor, counted = self._by_url.get(url, (1, -math.inf))
        if started >= counted:
            self._by_url[url] = (min(factor * 2, _MAX_FACTOR), now())

    def reset(self) -> None:
        self._by_url.clear()

    def factor(self, url: str) -> int:
        """Multiplies the internal timeouts."""
        return self._by_url.get(url, (1, 0))[0]

    def pause(self, url: str) -> float:
        """The additional pause before a retry."""
        factor = self.factor(url)
        return random.uniform(0, _PAUSE * factor) if factor > 1 else 0


class Placement:
    """A new client skips crowded nodes, at most once around the list. Then it stays, or stale reads could go back."""

    def __init__(self, endpoints: int) -> None:
        self.skipped: set[int] = set()
        self._endpoints = endpoints
        self._is_settled = endpoints == 1

    def skips(self, node: int, *, is_crowded: bool) -> bool:
        """Decides on a response from the current node."""
        if self._is_settled or not is_crowded or node >= min(self.skipped.copy(), default=node) + self._endpoints:
            self._is_settled = True
            return False
        self.skipped.add(node)
        return True
