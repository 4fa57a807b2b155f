"""An application that writes, holds a lock, uses leases and watches, and records what was acknowledged."""

import http.client
import json
import random
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from typing import Any, NamedTuple, Self

from tests.e2e.upgrade.cluster import NODES, PATIENCE, Client, Cluster
from tests.support.nodes import wait_for

PREFIX = "app/load/"
KEYS_PER_WRITER = 120
LOCK_TTL = 30
# Near these sizes a value moves between a cell, pages of its own, and both.
BOUNDARIES = [1000, 2000, 4096, 8192]


class Change(NamedTuple):
    revision: int
    key: str
    # None for a deletion.
    value: str | None


def random_value(rng: random.Random) -> str:
    near = rng.choice(BOUNDARIES)
    sizes = [0, rng.randrange(300), rng.randrange(20_001), near + rng.randint(-250, 100), near + rng.randint(-8, 8)]
    size = rng.choices(sizes, weights=[1, 4, 3, 10, 2])[0]
    return rng.randbytes(size // 2 + 1).hex()[:size]


def events(response: http.client.HTTPResponse) -> Iterator[tuple[int, list[Any]]]:
    """The revision and the events of each complete message of a watch. A progress message has no events."""
    assert response.status == 200, response.read()
    fields: dict[bytes, bytes] = {}
    for line in response:
        if line == b"\n":
            if fields.get(b"event") in (b"change\n", b"progress\n"):
                yield int(fields[b"id"]), json.loads(fields[b"data"]).get("events", [])
            fields = {}
        else:
            name, _, text = line.partition(b": ")
            fields[name] = text


class Load:
    """Each writer has its own keys, so the responses tell exactly what the store must hold at each revision."""

    def __init__(self, cluster: Cluster, token: str, seed: int) -> None:
        self.cluster = cluster
        self.token = token
        self.seed = seed
        self.first_revision = cluster.client(token).get(f"/v1/keys?prefix={PREFIX}")["revision"]
        self.acknowledged: list[Change] = []
        self.watched: list[Change] = []
        self.ended = threading.Event()
        # A writer holds its lock from sending a request until it has recorded the result.
        self.locks = [threading.Lock() for _ in range(len(NODES) + 1)]
        self.pool = ThreadPoolExecutor(len(self.locks) + 2)
        self.tasks: list[Future[None]] = []

    def __enter__(self) -> Self:
        writers = [*map(self.write_keys, NODES), self.use_leases()]
        self.tasks = [self.pool.submit(self.repeat, *pair) for pair in zip(writers, self.locks, strict=True)]
        self.tasks += [self.pool.submit(self.hold_lock), self.pool.submit(self.watch)]
        return self

    def __exit__(self, *_: object) -> None:
        self.ended.set()
        self.pool.shutdown()
        self.check_tasks()

    def check_tasks(self) -> None:
        for task in self.tasks:
            if task.done():
                task.result()

    def until(self, condition: Callable[[], object], what: str) -> None:
        def holds() -> object:
            self.check_tasks()
            return condition()

        wait_for(holds, what, PATIENCE)

    def advance(self, changes: int) -> None:
        target = len(self.acknowledged) + changes
        self.until(lambda: len(self.acknowledged) >= target, f"{changes} more changes are acknowledged")

    @contextmanager
    def paused(self) -> Iterator[None]:
        """No key is written meanwhile."""
        with ExitStack() as stack:
            for lock in self.locks:
                stack.enter_context(lock)
            self.check_tasks()
            yield

    def changes(self) -> list[Change]:
        return sorted(self.acknowledged, key=lambda change: change[:2])

    def state(self, revision: int) -> dict[str, str]:
        last = {change.key: change.value for change in self.changes() if change.revision <= revision}
        return {key: value for key, value in last.items() if value is not None}

    def repeat(self, writer: Iterator[list[Change]], lock: threading.Lock) -> None:
        while not self.ended.wait(0.02):
            with lock:
                self.acknowledged.extend(next(writer))

    def write_keys(self, number: int) -> Iterator[list[Change]]:
        rng = random.Random(self.seed + number)
        client = self.cluster.client(self.token, number)
        keys = [f"{PREFIX}{number}/{nth:03}{'k' * rng.choice([0, 0, 7, 60, 600])}" for nth in range(KEYS_PER_WRITER)]
        present: set[str] = set()
        while True:
            if rng.random() < 0.02:
                prefix = f"{PREFIX}{number}/{rng.randrange(KEYS_PER_WRITER // 10):02}"
                values: dict[str, str | None] = {key: None for key in present if key.startswith(prefix)}
                response = client.write("DELETE", f"/v1/keys?prefix={prefix}")
                assert response["deleted"] == len(values), response
            else:
                chosen = rng.sample(keys, rng.choice([1, 1, 2, 6]))
                values = {key: None if key in present and rng.random() < 0.2 else random_value(rng) for key in chosen}
                steps = [{"delete": {"key": key}} if value is None else {"put": {"key": key, "value": value}}
                         for key, value in values.items()]
                response = client.write("POST", "/v1/txn", {"then": steps})
            present = (present - values.keys()) | {key for key, value in values.items() if value is not None}
            yield [Change(response["revision"], key, value) for key, value in values.items()]

    def use_leases(self) -> Iterator[list[Change]]:
        """Each lease is revoked some time later, often by another version than the one that granted it."""
        rng = random.Random(self.seed - 1)
        client = self.cluster.client(self.token)
        leases: dict[str, int] = {}
        while True:
            key = f"{PREFIX}leased/{rng.randrange(100)}"
            if key in leases:
                response = client.write("DELETE", f"/v1/leases/{leases.pop(key)}")
                yield [Change(response["revision"], key, None)]
            else:
                value = random_value(rng)
                leases[key] = client.write("POST", "/v1/leases", {"ttl": "1h"})["id"]
                put = {"key": key, "value": value, "lease": leases[key]}
                response = client.write("POST", "/v1/txn", {"then": [{"put": put}]})
                yield [Change(response["revision"], key, value)]

    def hold_lock(self) -> None:
        """Only renewals keep the lock, and the fence makes one fail if the lock was lost."""
        client = self.cluster.client(self.token)
        lock = client.write("POST", "/v1/locks/app/leader", {"ttl": f"{LOCK_TTL}s"})
        while not self.ended.wait(LOCK_TTL / 10):
            client.call("POST", f"/v1/leases/{lock['lease']}/keepalive",
                        headers={"Mmapd-Fence": f"app%2Fleader;{lock['token']}"})

    def watch(self) -> None:
        client = self.cluster.client(self.token)
        while not self.ended.wait(0.05):
            try:
                self.follow(client)
            except (OSError, http.client.HTTPException):
                pass
            client.next_node()

    def follow(self, client: Client) -> None:
        last = self.watched[-1].revision if self.watched else self.first_revision
        headers = {"Accept": "text/event-stream", "Last-Event-ID": str(last)}
        for revision, changed in events(client.open("GET", f"/v1/watch?prefix={PREFIX}", headers=headers)):
            self.watched.extend(sorted(Change(revision, event["key"], event.get("value")) for event in changed))
            if self.ended.is_set():
                return
