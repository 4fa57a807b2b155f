"""One node with Kubernetes' large objects and as much history, none of it in the page cache."""

import base64
import ctypes
import http.client
import itertools
import json
import os
import random
import subprocess
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

from over_grpc import command, with_baseline
from restarts import read_header, restart
from systems import EtcdGrpc, Mmapd

SMALLEST, LARGEST = 10_000, 100_000
MEAN = (SMALLEST + LARGEST) // 2
# The updates beside each maintenance task.
UPDATES_PER_SECOND, WRITERS = 200, 8
PROCESS_MADVISE, MADV_PAGEOUT = 440, 21
# One call of process_madvise covers less than 2 GiB.
PAGEOUT_BYTES = 1 << 30


def evict(service: Any) -> None:
    """Takes the database of the running node out of the page cache."""
    pid, path = service.processes[1].pid, next((service.folder / "1").rglob("db"))
    libc = ctypes.CDLL(None, use_errno=True)
    with path.open("rb") as file, open(os.pidfd_open(pid)) as process:
        os.fsync(file.fileno())
        size = path.stat().st_size
        maps = [line for line in Path(f"/proc/{pid}/maps").read_text().splitlines() if line.endswith(f" {path}")]
        start, end = (int(address, 16) for address in maps[0].split()[0].split("-"))
        for address in range(start, min(end, start + size), PAGEOUT_BYTES):
            span = (ctypes.c_size_t * 2)(address, min(PAGEOUT_BYTES, end - address))
            if libc.syscall(PROCESS_MADVISE, process.fileno(), span, 1, MADV_PAGEOUT, 0) < 0:
                raise OSError(ctypes.get_errno(), "process_madvise needs root and Linux 5.10")
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def read_bytes(service: Any) -> int:
    return int(Path(f"/proc/{service.processes[1].pid}/io").read_text().split("\nread_bytes: ")[1].split()[0])


def connect(service: Any) -> http.client.HTTPConnection:
    return http.client.HTTPConnection(service.grpc_target(1)[0])


def call(connection: http.client.HTTPConnection, path: str, body: object) -> Any:
    connection.request("POST", path, None if body is None else json.dumps(body))
    response = connection.getresponse()
    text = response.read()
    if response.status != 200:
        raise RuntimeError(f"{path}: {response.status} {text!r}")
    return json.loads(text)


def encoded(data: bytes) -> str:
    return base64.b64encode(data).decode()


def some_keys(service: Any, count: int) -> list[str]:
    """Names are hashes, so the values of the first keys are scattered over the file."""
    query = {"key": encoded(b"/"), "range_end": encoded(b"0"), "keys_only": True, "limit": count}
    return [pair["key"] for pair in call(connect(service), "/v3/kv/range", query)["kvs"]]


def update(service: Any, keys: list[str], is_done: threading.Event) -> float:
    """Sends guarded Txns at a steady rate, and returns the longest wait for one that succeeded."""
    connection, value = connect(service), encoded(os.urandom(MEAN))
    longest, due = 0.0, time.monotonic()
    since = due
    for key in itertools.cycle(keys):
        txn = {"compare": [{"key": key, "target": "MOD", "result": "GREATER", "mod_revision": 0}],
               "success": [{"request_put": {"key": key, "value": value}}]}
        try:
            call(connection, "/v3/kv/txn", txn)
        except RuntimeError:
            if not is_done.is_set():
                continue
        now = time.monotonic()
        longest, due = max(longest, now - since), max(now, due + WRITERS / UPDATES_PER_SECOND)
        if is_done.wait(due - now):
            break
        since = time.monotonic()
    return longest


def beside_updates(service: Any, keys: list[str], task: Callable[[], object]) -> str:
    """The duration of a task on a cold store, and the longest wait of an update meanwhile."""
    evict(service)
    random.Random(len(keys)).shuffle(keys)
    is_done, start = threading.Event(), time.monotonic()
    with ThreadPoolExecutor(WRITERS) as pool:
        waits = [pool.submit(update, service, keys[first::WRITERS], is_done) for first in range(WRITERS)]
        try:
            task()
            seconds = time.monotonic() - start
        finally:
            is_done.set()
    return f"{seconds:.1f} s; pause {max(wait.result() for wait in waits):.2f} s"


def download(service: Any, method: str, path: str, least: int) -> None:
    connection = connect(service)
    connection.request(method, path, "{}" if method == "POST" else None)
    response, size, tail = connection.getresponse(), 0, b""
    while piece := response.read(1 << 20):
        size, tail = size + len(piece), (tail + piece[-1000:])[-1000:]
    if response.status != 200 or size < least or b'{"error"' in tail:
        raise RuntimeError(f"{path}: {response.status} after {size} bytes: {tail!r}")


def measure(setup: Any, service: Any) -> dict[str, str]:
    objects = int(setup.gigabytes * 1e9) // 2 // MEAN
    rows: dict[str, str] = {}

    def load(work: str, **options: int) -> float:
        sizes = {"keys": objects, "size": SMALLEST, "max-size": LARGEST, "seed": next(setup.seeds)}
        said = json.loads(subprocess.check_output(command(setup, service, work, **sizes, **options)))
        return float(said["operations"] / said["seconds"])

    def note(row: str, text: str) -> None:
        rows[row] = text
        setup.say(f"{service.name}, {row}: {text}")

    def post(path: str, body: object) -> Any:
        return call(connect(service), path, body)

    load("create", operations=objects, clients=16)
    keys = some_keys(service, 10_000)
    load("txn", operations=objects // 2, clients=16)
    middle = read_header(service, 1)["revision"]
    load("txn", operations=objects // 2, clients=16)
    # So few that most of them find their object uncached.
    count = min(objects // 8, 10_000)
    for row, work, watchers in (("Range", "get", 0), ("guarded Txn with a watch", "txn", 1)):
        evict(service)
        before = read_bytes(service)
        rate = load(work, operations=count, watchers=watchers)
        note(row, f"{rate:.0f}/s; reads {(read_bytes(service) - before) / count / 1000:.0f} kB each")
    tasks: dict[str, Callable[[], object]] = {
        "list of all objects": partial(load, "list", operations=1, clients=1),
        "Compact of half the history": partial(post, "/v3/kv/compaction", {"revision": middle, "physical": True}),
        "Snapshot": partial(download, service, "POST", "/v3/maintenance/snapshot", objects * MEAN),
    }
    if isinstance(service, Mmapd):
        tasks["scrub"] = partial(post, "/v1/admin/scrub", None)
        tasks["backup"] = partial(download, service, "GET", "/v1/backup", objects * SMALLEST)
    tasks["defragmentation"] = partial(post, "/v3/maintenance/defragment", {})
    for row, task in tasks.items():
        note(row, beside_updates(service, keys, task))
    revision = read_header(service, 1)["revision"]
    note("restart after kill -9", f"{restart(service, 1, is_cold=True):.1f} s")
    if read_header(service, 1)["revision"] != revision:
        setup.complain(f"{service.name} has lost revision {revision}")
    return rows


def cold(setup: Any) -> list[str]:
    room = int(4e9 * setup.gigabytes) + (8 << 30)
    settings = {"ETCD_QUOTA_BACKEND_BYTES": str(room), "MMAPD_STORAGE__QUOTA": f"{room}B",
                "MMAPD_STORAGE__HISTORY_BYTES": f"{room}B", "MMAPD_STORAGE__MAP_MAX": f"{3 * room}B",
                "MMAPD_STORAGE__AUTO_COMPACTION": "false", "MMAPD_LIMITS__MEMORY": "3GiB",
                "MMAPD_LIMITS__MAX_TIMEOUT": "10m"}
    columns = {}
    for kind in with_baseline(setup, Mmapd, EtcdGrpc):
        service = setup.start(kind, 1, **settings)
        columns[service.name] = measure(setup, service)
        setup.stop_all()
    rows = [f"| {row} | {' | '.join(column.get(row, '') for column in columns.values())} |" for row in columns[Mmapd.name]]
    return ["", (f"One node with {setup.gigabytes:g} GB of objects of 10 to 100 kB, half of it history, in one run. The database leaves "
                 f"the page cache before each row. A pause is the longest of {UPDATES_PER_SECOND} guarded Txns per second."), "",
            f"| | {' | '.join(columns)} |", "|---" * (len(columns) + 1) + "|", *rows]
