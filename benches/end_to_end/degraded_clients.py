"""The clients that observe a degraded cluster."""

import contextlib
import http.client
import itertools
import threading
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Self

from degraded_clusters import Cluster, succeeded
from systems import DIRECT

from tests.support.links import background


def within(seconds: float, condition: Callable[[], object], pause: float = 0.02) -> bool:
    end = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > end:
            return False
        time.sleep(pause)
    return True


@dataclass(frozen=True)
class Response:
    start: float
    end: float
    status: int


class Requests:
    """During a `with` block, sends a request every `interval` seconds to the nodes in turn, even while earlier ones hang."""

    def __init__(self, send: Callable[[int], int], nodes: Sequence[int], interval: float = 0.05) -> None:
        self.send, self.nodes, self.interval = send, nodes, interval
        self.responses: list[Response] = []
        self.threads: list[threading.Thread] = []
        self.is_done = threading.Event()

    def __enter__(self) -> Self:
        self.scheduler = background(self.schedule)
        return self

    def __exit__(self, *_: object) -> None:
        self.is_done.set()
        self.scheduler.join()

    def schedule(self) -> None:
        for node in itertools.cycle(self.nodes):
            self.threads.append(background(self.request, node))
            if self.is_done.wait(self.interval):
                return

    def request(self, node: int) -> None:
        start = time.monotonic()
        status = self.send(node)
        self.responses.append(Response(start, time.monotonic(), status))

    def finished(self) -> list[Response]:
        """All responses, after waiting for the outstanding ones. Call it after the block."""
        for thread in self.threads:
            thread.join()
        return self.responses

    def success_times(self) -> list[float]:
        return sorted(response.end for response in list(self.responses) if succeeded(response.status))


class Watch:
    """Watches the key `probe` on one node, until the node ends the stream or exits."""

    def __init__(self, cluster: Cluster, node: int) -> None:
        self.last_change: float | None = None
        self.end: float | None = None
        background(self.follow, DIRECT.open(cluster.watch_request(node)), cluster.change_marker)

    def follow(self, stream: http.client.HTTPResponse, change_marker: bytes) -> None:
        with stream, contextlib.suppress(OSError, http.client.HTTPException):
            for line in stream:
                if change_marker in line:
                    self.last_change = time.monotonic()
        self.end = time.monotonic()
