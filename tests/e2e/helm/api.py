"""What the stand-ins for Kubernetes' components share: watched collections and background threads."""

import json
import os
import signal
import threading
import traceback
from collections.abc import Callable
from typing import Any

from tests.e2e.etcd.with_kubernetes import Cluster

# Set when the test tears its cluster down, which makes the threads fail.
STOPPING = threading.Event()


def background(task: Callable[..., object], *arguments: object) -> None:
    """Runs the task in a thread. An exception ends the whole test, which would otherwise wait in vain."""

    def guarded() -> None:
        try:
            task(*arguments)
        except Exception:  # noqa: BLE001
            if not STOPPING.is_set():
                STOPPING.set()
                traceback.print_exc()
                # Ends the main thread with KeyboardInterrupt, so that it cleans up.
                os.kill(os.getpid(), signal.SIGINT)

    threading.Thread(target=guarded, daemon=True).start()


class Watched:
    """The current objects of a collection, by UID."""

    def __init__(self, cluster: Cluster, path: str) -> None:
        # Replaced on each change, so that other threads can iterate over it.
        self.objects: dict[str, Any] = {}
        background(self.follow, cluster, path)

    def follow(self, cluster: Cluster, path: str) -> None:
        while True:
            listed = cluster.get(path)
            self.objects = {one["metadata"]["uid"]: one for one in listed["items"]}
            start = listed["metadata"]["resourceVersion"]
            with cluster.request("GET", f"{path}?watch=1&timeoutSeconds=60&resourceVersion={start}") as response:
                for event in map(json.loads, response):
                    if event["type"] == "ERROR":
                        break
                    uid = event["object"]["metadata"]["uid"]
                    objects = {**self.objects, uid: event["object"]}
                    if event["type"] == "DELETED":
                        del objects[uid]
                    self.objects = objects

    def find(self, namespace: str, name: str) -> Any:
        for one in self.objects.values():
            if (one["metadata"]["namespace"], one["metadata"]["name"]) == (namespace, name):
                return one
        return None
