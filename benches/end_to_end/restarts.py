"""Restarts of a node with a large store: with its files in the page cache, and without, as after a reboot."""

import json
import os
import subprocess
import time
from typing import Any

from figures import three
from over_grpc import command
from systems import Mmapd, ask, await_that, its_turn

BURST = 900
# Few enough that readahead caches only a small part of the store meanwhile.
UNCACHED_READS = 100


def evict(service: Any, node: int) -> None:
    """Drops the files of a stopped node from the page cache."""
    for path in (service.folder / str(node)).rglob("*"):
        if path.is_file():
            with path.open("rb") as file:
                os.fsync(file.fileno())
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def restart(service: Any, node: int, *, is_cold: bool) -> float:
    """Kills a node. Returns the seconds from its next start to its first linearizable read."""
    service.kill(node)
    if is_cold:
        evict(service, node)
    start = time.monotonic()
    service.launch(node)
    url = f"{service.bases[node]}/v3/kv/range"
    await_that("a read succeeds", lambda: ask(url, "POST", b'{"key":"YQ=="}')[0] == 200, pause=0.005)
    return time.monotonic() - start


def put(setup: Any, service: Any, *, check: bool = True, **options: int) -> bool:
    load = command(setup, service, "put", keys=setup.many, seed=next(setup.seeds), **options)
    return subprocess.run(load, check=check, stdout=subprocess.DEVNULL).returncode == 0


def survives_burst(setup: Any, service: Any, node: int) -> bool:
    """Makes a node the leader. Returns whether a burst of writes then succeeds without an election."""
    def header() -> Any:
        return json.loads(ask(f"{service.bases[node]}/v3/kv/range", "POST", b'{"key":"YQ=="}')[1])["header"]

    target = json.dumps({"targetID": header()["member_id"]}).encode()
    ask(f"{service.bases[service.leader()]}/v3/maintenance/transfer-leadership", "POST", target)
    await_that("the restarted node leads", lambda: service.leader() == node, pause=0.005)
    term = header()["raft_term"]
    return put(setup, service, check=False, clients=BURST, operations=BURST) and bool(header()["raft_term"] == term)


def uncached_reads(setup: Any, service: Any) -> str:
    """The median latency of local reads from a store that is too large to preload, and of the same reads repeated."""
    node = service.follower()
    # After an orderly stop there is no log to replay, which would warm the cache.
    service.processes[node].terminate()
    service.processes[node].wait()
    service.settings["MMAPD_LIMITS__MEMORY"] = "160MiB"
    restart(service, node, is_cold=True)
    load = [setup.grpc, *service.grpc_target(node), "local", f"--keys={setup.many}", "--clients=1",
            f"--operations={UNCACHED_READS}"]
    return ", ".join(f"{json.loads(subprocess.check_output(load))['p50']:.2f}" for _ in range(2))


def restarts(setup: Any, services: list[Any]) -> list[str]:
    lines = ["", "A follower is killed right after writes. Seconds are those to its first read: min / median / max.", "",
             (f"| service | seconds, warm | seconds, cold | bursts of {BURST} Puts that fail or depose it as a cold leader "
              "| ms for a read: uncached, cached |"), "|---|---|---|---|---|"]
    for service in services:
        seconds: dict[bool, list[float]] = {False: [], True: []}
        failures = 0
        with its_turn(service):
            for is_cold in [False, True] * setup.repetitions:
                put(setup, service, clients=256, seconds=1)
                node = service.follower()
                seconds[is_cold].append(restart(service, node, is_cold=is_cold))
                failures += is_cold and not survives_burst(setup, service, node)
            reads = uncached_reads(setup, service) if isinstance(service, Mmapd) else "-"
        lines.append(f"| {service.name} | {three(seconds[False], 2)} | {three(seconds[True], 2)} "
                     f"| {failures} of {setup.repetitions} | {reads} |")
    return lines
