"""Runs an application on a cluster with TLS, kills the node that it uses, and checks what it wrote.

An application finds the cluster in the MMAPD_ variables, and its keys below HOST_PREFIX. Each of its workers caches
`config/`, and repeats this round until the phase is "stop":

1. Take the phase from the cached `config/phase`.
2. Read some of `users/0` to `users/99`, and fail unless each has its number as its value.
3. Holding the strict lock `lock`, read `counter` and write it back plus 1. Only the lock prevents lost updates.
4. Write `{"rounds": ROUNDS, "phase": PHASE}` to `workers/ID`.
"""

import json
import os
import signal
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from itertools import count
from pathlib import Path
from typing import Any

from tests.support.nodes import ManagedCluster, wait_for

PATIENCE = 300
ROUNDS_PER_PHASE = 5
NUMBERS = count(1)


@dataclass
class Host:
    name: str
    command: Sequence[str | Path]
    cwd: Path
    env: Mapping[str, str] = field(default_factory=dict)
    workers: int = 1
    # Instead of the rounds, the application makes 10,000 reads at once under a lock, and checks them itself.
    burst: bool = False


class Trial:
    def __init__(self, cluster: ManagedCluster, token: str, host: Host) -> None:
        self.cluster = cluster
        self.token = token
        self.host = host
        self.prefix = f"hosts/{next(NUMBERS)}/"

    def run(self) -> str:
        """Returns a summary."""
        victim = self.cluster.leader()
        with self.application(victim) as process:
            if not self.host.burst:
                self.phase("start", process)
                self.phase("healthy", process)
                self.cluster.kill(victim)
                self.phase("degraded", process)
                self.cluster.start(victim)
                self.phase("healed", process)
            return self.finish(process)

    def finish(self, process: subprocess.Popen[bytes]) -> str:
        """Stops the application, checks its writes, and returns a summary."""
        if not self.host.burst:
            self.write({"config/phase": "stop"})
        assert process.wait(PATIENCE) == 0, f"{self.host.name} exited with {process.returncode}"
        if self.host.burst:
            return "all reads are right, and the lock was kept"
        rounds = self.rounds()
        assert self.read("counter") == [rounds], f"two holders wrote: {self.read('counter')} after {rounds} rounds"
        return f"the counter is exact after {rounds} rounds"

    @contextmanager
    def application(self, first: int) -> Iterator[subprocess.Popen[bytes]]:
        self.write({"counter": "0", "config/phase": "start", **{f"users/{n}": str(n) for n in range(100)}})
        urls = self.cluster.urls[first:] + self.cluster.urls[:first]
        env = {**self.cluster.env, "MMAPD_ENDPOINTS": ",".join(urls), "MMAPD_CACERT": str(self.cluster.ca),
               "MMAPD_TOKEN": self.token, "HOST_PREFIX": self.prefix, **self.host.env}
        with subprocess.Popen(self.host.command, cwd=self.host.cwd, env=env, stdin=subprocess.DEVNULL,
                              start_new_session=True) as process:
            try:
                yield process
            finally:
                with suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)

    def phase(self, name: str, process: subprocess.Popen[bytes]) -> None:
        """Waits until the cache of every worker has the new phase, and the workers have made progress."""
        self.write({"config/phase": name})
        goal = self.rounds() + ROUNDS_PER_PHASE * self.host.workers

        def has_converged() -> bool:
            assert process.poll() is None, f"{self.host.name} exited with {process.returncode} in the phase {name}"
            phases = [report["phase"] for report in self.read("workers/")]
            return phases == [name] * self.host.workers and self.rounds() >= goal

        wait_for(has_converged, f"all workers of {self.host.name} are in the phase {name}", PATIENCE)

    def rounds(self) -> int:
        return sum(report["rounds"] for report in self.read("workers/"))

    def read(self, prefix: str) -> list[Any]:
        page = self.cluster.call("GET", f"/v1/keys?prefix={self.prefix}{prefix}")
        return [json.loads(item["value"]) for item in page["items"]]

    def write(self, values: Mapping[str, str]) -> None:
        steps = [{"put": {"key": self.prefix + key, "value": value}} for key, value in values.items()]
        self.cluster.call("POST", "/v1/txn", {"then": steps})


def create_token(cluster: ManagedCluster) -> str:
    cluster.ctl("role", "set", "hosts", "--prefix=hosts/")
    return cluster.create_token("hosts")


def check(title: str, binary: Path, hosts: Sequence[Host]) -> None:
    with ManagedCluster(binary) as cluster:
        token = create_token(cluster)
        for host in hosts:
            print(f"{host.name}, {title}", flush=True)
            print(f"    {Trial(cluster, token, host).run()}", flush=True)
