"""The steady updates beside the maintenance tasks of cold.py."""

import base64
import http.client
import itertools
import json
import os
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Self

SMALLEST, LARGEST = 10_000, 100_000
MEAN = (SMALLEST + LARGEST) // 2
UPDATES_PER_SECOND, WRITERS = 200, 8


def connect(service: Any, node: int = 1) -> http.client.HTTPConnection:
    return http.client.HTTPConnection(service.grpc_target(node)[0])


def call(connection: http.client.HTTPConnection, path: str, body: object) -> Any:
    connection.request("POST", path, body if isinstance(body, bytes | None) else json.dumps(body))
    response = connection.getresponse()
    text = response.read()
    if response.status != 200:
        raise http.client.HTTPException(f"{path}: {response.status} {text!r}")
    return json.loads(text)


def post(service: Any, path: str, body: object, node: int = 1) -> Any:
    return call(connect(service, node), path, body)


def encoded(data: bytes) -> str:
    return base64.b64encode(data).decode()


class Updates:
    """Sends guarded Txns at a steady rate during a `with` block. A failed one is repeated, which prolongs its wait."""

    def __init__(self, service: Any, keys: list[str]) -> None:
        self.service, self.keys, self.is_done = service, keys, threading.Event()
        self.value = encoded(os.urandom(MEAN))
        self.waits: list[float] = []
        #: The revision of each key's last acknowledged update.
        self.acknowledged: dict[str, int] = {}

    def __enter__(self) -> Self:
        pool = ThreadPoolExecutor(WRITERS)
        self.writers = [pool.submit(self.write, self.keys[first::WRITERS]) for first in range(WRITERS)]
        pool.shutdown(wait=False)
        return self

    def __exit__(self, *_: object) -> None:
        self.is_done.set()
        for writer in self.writers:
            writer.result()

    def write(self, keys: list[str]) -> None:
        connection = connect(self.service)
        since = due = time.monotonic()
        for key in itertools.cycle(keys):
            txn = {"compare": [{"key": key, "target": "MOD", "result": "GREATER", "mod_revision": 0}],
                   "success": [{"request_put": {"key": key, "value": "*"}}]}
            # Encoding the value each time would take CPU time from the node.
            body = json.dumps(txn).replace("*", self.value).encode()
            try:
                self.acknowledged[key] = int(call(connection, "/v3/kv/txn", body)["header"]["revision"])
            except (OSError, http.client.HTTPException):
                connection.close()
                if not self.is_done.wait(0.01):
                    continue
            now = time.monotonic()
            self.waits.append(now - since)
            due = max(now, due + WRITERS / UPDATES_PER_SECOND)
            if self.is_done.wait(due - now):
                return
            since = time.monotonic()

    def verify(self) -> None:
        connection = connect(self.service)
        for key, revision in self.acknowledged.items():
            [pair] = call(connection, "/v3/kv/range", {"key": key})["kvs"]
            if int(pair["mod_revision"]) < revision or pair["value"] != self.value:
                raise RuntimeError(f"{self.service.name} has lost revision {revision}")
