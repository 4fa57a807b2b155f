"""Thousands of processes with a cache and a registration each, through writes, restarts and outages.

The three nodes share one core, and the processes get the others.
"""

import base64
import contextlib
import itertools
import os
import secrets
import signal
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from figures import three
from fleet_hosts import Host, enter_new_network, opened_connections
from secured import PREFIX, SecuredEtcd, SecuredMmapd, post_to
from systems import await_that

HOSTS = 3
LOCKS = 75
CACHED_KEYS = 20
# In seconds. A lost lease shows within its TTL.
START, IDLE, TTL, CUT, RECOVERY_MAX = 15, 20, 10, 15, 30
EVENTS = ("idle", "write", "restart", "kill", "freeze", "cut")
# Each column's title, its name in a sample, and its decimal places.
COLUMNS = (("all registered and current after, s", "seconds", 2), ("lost leases", "lost_leases", 0), ("lost locks", "lost_locks", 0),
           ("new peer connections", "peer_connections", 0), ("new client connections", "client_connections", 0),
           ("nodes' CPU, cores", "cores", 2), ("clients' longest timer lag, ms", "lag_ms", 0))


class FleetMmapd(SecuredMmapd):
    verbs = ("read", "write", "lock")
    watches = "mmapd_watch_streams"

    def launch(self, node: int) -> None:
        self.cluster.start(node - 1)
        self.processes[node] = self.cluster.processes[node - 1]

    def avoid_leader_at(self, node: int) -> None:
        """Transfers leadership to the next node, so that the fleet's writes have to be forwarded."""
        self.cluster.call("POST", "/v1/cluster/leader", {"to": node % self.count + 1}, node - 1)


class FleetEtcd(SecuredEtcd):
    """With JWTs, because a restarted member forgets its simple tokens."""

    watches = "etcd_debugging_mvcc_watcher_total"
    auth_token = "jwt,priv-key=jwt.key,sign-method=HS256,ttl=24h"

    def start(self) -> None:
        (self.folder / "jwt.key").write_text(secrets.token_hex())
        super().start()

    def signal(self, node: int, number: int) -> None:
        super().signal(node, number)
        if number == signal.SIGTERM:
            # On a separate gRPC port, etcd waits for ever for the streams of its clients.
            threading.Timer(1, self.processes[node].kill).start()

    def avoid_leader_at(self, node: int) -> None:
        """Does nothing, because etcd's clients use all nodes."""


# The servers, and the options of their clients.
FLEETS = {"mmapd": (FleetMmapd, []), "mmapd-grpc": (FleetMmapd, ["--grpc"]), "etcd": (FleetEtcd, ["--grpc"])}


@contextlib.contextmanager
def on_first_core() -> Iterator[None]:
    """For the processes that this thread starts meanwhile."""
    cores = os.sched_getaffinity(0)
    os.sched_setaffinity(0, {0})
    try:
        yield
    finally:
        os.sched_setaffinity(0, cores)


@contextlib.contextmanager
def cpu_limit(percent: int) -> Iterator[Path | None]:
    """A cgroup that gets this part of a core, unless that is all of it."""
    if percent == 100:
        yield None
        return
    version_1 = Path("/sys/fs/cgroup/cpu")
    group = (version_1 if version_1.exists() else version_1.parent) / f"mmapd-fleet-{os.getpid()}"
    group.mkdir()
    try:
        if version_1.exists():
            (group / "cpu.cfs_period_us").write_text("10000")
            (group / "cpu.cfs_quota_us").write_text(str(100 * percent))
        else:
            (group / "cpu.max").write_text(f"{100 * percent} 10000")
        yield group
    finally:
        group.rmdir()


class Fleet:
    """Each event is a method that returns the seconds until the fleet has recovered."""

    def __init__(self, service: Any, command: list[str], size: int, cgroup: Path | None) -> None:
        self.cgroup = cgroup
        self.service, self.command, self.size = service, command, size // HOSTS * HOSTS
        self.hosts: list[Host] = []
        self.version = self.lag_ms = 0
        # By process ID, so that restarted nodes keep their earlier time.
        self.cpu_seconds: dict[int, float] = {}

    def limit_cpu(self) -> None:
        if self.cgroup:
            for process in self.service.processes.values():
                (self.cgroup / "cgroup.procs").write_text(str(process.pid))

    def state(self) -> Counter[str]:
        states = [host.state(self.version) for host in self.hosts]
        self.lag_ms = max([self.lag_ms, *(state["lag_ms"] for state in states)])
        return sum(states, Counter())

    def count_cpu_ms(self) -> int:
        for node, process in self.service.processes.items():
            if process.returncode is None:
                self.cpu_seconds[process.pid] = self.service.processor_of(node)
        return round(1000 * sum(self.cpu_seconds.values()))

    def counters(self) -> Counter[str]:
        return self.state() + Counter(peer_connections=opened_connections(os.getpid()), cpu_ms=self.count_cpu_ms(),
                                      client_connections=sum(opened_connections(host.process.pid) for host in self.hosts))

    def measure(self, event: str) -> dict[str, float]:
        before, self.lag_ms, start = self.counters(), 0, time.monotonic()
        try:
            seconds = getattr(self, event)()
        except TimeoutError:
            seconds = float("inf")
        counted = self.counters() - before
        return {**counted, "cores": counted["cpu_ms"] / 1000 / (time.monotonic() - start), "seconds": seconds, "lag_ms": self.lag_ms}

    def put(self, node: int, key: int = 0) -> bool:
        pair = {"key": f"{PREFIX}config/{key}", "value": str(self.version)}
        body = {name: base64.b64encode(text.encode()).decode() for name, text in pair.items()}
        return post_to(self.service, node, "/v3/kv/put", body, self.service.token)[0] == 200

    def recovery(self, node: int, limit: float = RECOVERY_MAX) -> float:
        """Writes at this node, and observes the fleet for at least a TTL. Returns when it was last incomplete."""
        start = recovered = time.monotonic()
        self.version += 1
        was_complete = False
        with ThreadPoolExecutor() as pool:
            pool.submit(await_that, "a write succeeds", lambda: time.monotonic() > start + limit or self.put(node), 0.2)
            while not was_complete or time.monotonic() < start + TTL:
                if time.monotonic() > start + limit:
                    raise TimeoutError
                time.sleep(0.02)
                state = self.state()
                if not was_complete:
                    recovered = time.monotonic()
                was_complete = state["current"] == state["registered"] == self.size and state["holding"] == LOCKS
        return recovered - start

    def start(self) -> float:
        self.service.avoid_leader_at(1)
        if not all(self.put(2, key) for key in range(CACHED_KEYS)):
            raise SystemExit(f"{self.service.name} rejects writes")
        targets = [self.service.grpc_target(node) for node in self.service.bases]
        command = [*self.command, *(address for address, *_ in targets), *targets[0][1:], f"--processes={self.size // HOSTS}",
                   f"--rate={self.size // HOSTS // START + 1}", f"--locks={LOCKS // HOSTS}"]
        self.hosts.extend(Host(number, command) for number in range(HOSTS))
        seconds = self.recovery(2, RECOVERY_MAX + START)
        # An overloaded start would scatter the clients over the nodes, so that a restart moves fewer of them.
        self.limit_cpu()
        return seconds

    def idle(self) -> float:
        time.sleep(IDLE)
        return 0

    def write(self) -> float:
        return max(self.recovery(2), self.recovery(2))

    def busiest_node(self) -> int:
        return int(max(self.service.bases, key=lambda node: self.service.metrics(node).get(self.service.watches, 0)))

    def interrupt(self, node: int, how: signal.Signals) -> float:
        """Stops a node, so that its clients land on a follower, and brings it back afterwards."""
        self.service.avoid_leader_at(node % 3 + 1)
        self.count_cpu_ms()
        self.service.signal(node, how)
        seconds = self.recovery((node + 1) % 3 + 1)
        if how == signal.SIGSTOP:
            self.service.signal(node, signal.SIGCONT)
        else:
            self.service.processes[node].wait(RECOVERY_MAX)
            with on_first_core():
                self.service.launch(node)
            self.limit_cpu()
        await_that(f"node {node} serves again", lambda: self.put(node), 0.2)
        return seconds

    def restart(self) -> float:
        return max(self.interrupt(node, signal.SIGTERM) for node in self.service.bases)

    def kill(self) -> float:
        return self.interrupt(self.busiest_node(), signal.SIGKILL)

    def freeze(self) -> float:
        return self.interrupt(self.busiest_node(), signal.SIGSTOP)

    def cut(self) -> float:
        for host in self.hosts:
            host.set_connected(False)
        time.sleep(CUT)
        for host in self.hosts:
            host.set_connected(True)
        return self.recovery(2)


def run(setup: Any, name: str, size: int, cgroup: Path | None) -> Iterator[tuple[str, dict[str, float]]]:
    """Measures the events in turn, until the fleet does not recover from one."""
    kind, options = FLEETS[name]
    enter_new_network()
    with on_first_core():
        service = setup.start(kind, 3, **({"MMAPD_LIMITS__CONNECTIONS": str(3 * size)} if size > 4500 else {}))
    running = Fleet(service, [setup.fleet, f"--lock-ttl={setup.lock_ttl}", *options], size, cgroup)
    try:
        for event in ("start", *setup.events):
            sample = running.measure(event)
            setup.say(f"{name}, {size}, {event}: " + ", ".join(f"{key} {sample.get(key, 0):.{places}f}" for _, key, places in COLUMNS))
            yield event, sample
            if sample["seconds"] == float("inf"):
                break
    finally:
        for host in running.hosts:
            host.stop()
        setup.stop_all()


def fleet(setup: Any) -> list[str]:
    cores = os.sched_getaffinity(0)
    if 0 not in cores or len(cores) < 2:
        raise SystemExit("the fleet needs core 0 for the nodes, and another one for the clients")
    os.sched_setaffinity(0, cores - {0})
    samples = defaultdict(list)
    with cpu_limit(setup.cpu_percent) as cgroup:
        for size, name in itertools.product(setup.processes * setup.repetitions, setup.fleets):
            for event, sample in run(setup, name, size, cgroup):
                samples[f"{size} | {name} | {event}"].append(sample)
    os.sched_setaffinity(0, cores)
    rows = [f"| {title} | {' | '.join(three([it.get(key, 0) for it in runs], places) for _, key, places in COLUMNS)} |"
            for title, runs in samples.items()]
    return ["", f"Cells show min / median / max. `inf`: the fleet did not recover within {RECOVERY_MAX} s.", "",
            f"| processes | service | event | {' | '.join(title for title, *_ in COLUMNS)} |", "|---" * (3 + len(COLUMNS)) + "|", *rows]
