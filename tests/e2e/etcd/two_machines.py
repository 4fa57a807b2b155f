"""Patroni on two machines, with a third mmapd voter 150 ms away: "Two database machines" in docs/etcd.md.

    python3 -m tests.e2e.etcd.two_machines PATH_TO_MMAPD

The settings and Patroni's token come from the manual. Everything runs in namespaces without a network. Needs root,
iproute2 and Debian's postgresql. Logs are left in target/etcd/logs/two-machines.
"""

import json
import os
import re
import shutil
import signal
import subprocess
import sys
import textwrap
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from tests.e2e.etcd import install, with_patroni
from tests.e2e.etcd.distant import DISTANT_ADDRESS, NEAR_ADDRESS, DistantMachine
from tests.e2e.etcd.production import blocks, reap_until
from tests.e2e.etcd.with_patroni import PATIENCE
from tests.support.commands import ROOT, isolated, raise_loopback, run
from tests.support.nodes import ManagedCluster, get, wait_for

ROUND_TRIP = 0.15
# Node N shares its machine with Patroni's server N.
NEAR, DISTANT = (0, 1), 2
# From this feature version on, a slow leader transfers its leadership.
HANDOVER_VERSION = 11
LOGS = install.LOGS / "two-machines"


def recipe(language: str) -> str:
    section = (ROOT / "docs/etcd.md").read_text().split("### Two database machines\n")[1].split("\n## ")[0]
    [block] = re.findall(rf"(?s)```{language}\n(.*?) *```", section)
    return textwrap.dedent(block)


class Voters(ManagedCluster):
    common_options = ("--config=recipe.toml",)

    def __init__(self, binary: Path) -> None:
        super().__init__(binary, 3, logs=LOGS)
        self.machine = DistantMachine(ROUND_TRIP)
        self.urls = [f"https://{DISTANT_ADDRESS if node == DISTANT else NEAR_ADDRESS}:{port}"
                     for node, port in enumerate(self.ports)]
        (self.folder / "recipe.toml").write_text(recipe("toml"))

    def start(self, node: int) -> None:
        if node == DISTANT:
            self.machine.call(partial(super().start, node))
        else:
            super().start(node)

    def status(self, node: int) -> Any:
        return json.loads(get(f"{self.urls[node]}/v1/status", opener=self.opener))

    def wait_for_near_leader(self) -> int:
        """Unlike `leader`, it does not need a response from the distant node."""
        return wait_for(lambda: [node for node in NEAR if self.leads(node)], "a nearby node leads", PATIENCE)[0]

    def transfer_to(self, node: int) -> None:
        self.ctl("leader", "--transfer", node + 1)
        wait_for(lambda: self.leads(node), f"node {node + 1} leads")

    def elect_distant(self) -> None:
        """Makes it win an ordinary election, as the only running node that has the last write."""
        leader, follower = NEAR
        self.transfer_to(leader)
        self.kill(follower)
        self.ctl("put", "last", "write", node=leader)
        self.kill(leader)
        self.start(follower)
        wait_for(lambda: self.leads(DISTANT), "the distant node wins the election")
        self.start(leader)

    @contextmanager
    def distant_frozen(self) -> Iterator[None]:
        self.processes[DISTANT].send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self.processes[DISTANT].send_signal(signal.SIGCONT)

    @contextmanager
    def distant_disk_stalled(self) -> Iterator[None]:
        disk = self.machine.disk
        delayed_before = disk.delayed
        disk.stall()
        try:
            wait_for(lambda: disk.delayed > delayed_before, "a sync stalls")
            yield
        finally:
            disk.resume()


def configure_patroni(voters: Voters, stack: ExitStack) -> with_patroni.Cluster:
    [commands] = blocks("docs/etcd.md", "Patroni", "sh")
    variables = voters.env | voters.login() | {"PATH": f"{voters.binary.parent}:{os.defpath}"}
    [token] = re.findall(r"(?m)^mmapd_\S+", run("bash", "-ec", commands, cwd=voters.folder, env=variables))
    etcd3 = recipe("yaml").replace("TOKEN", token)
    for node in NEAR:
        etcd3 = etcd3.replace(f"db{node + 1}.example.com:3001", voters.urls[node].removeprefix("https://"))
    patroni = with_patroni.Cluster(voters, with_patroni.prepare(), stack, etcd3, servers=len(NEAR))
    shutil.copy(voters.folder / "mmapd-ca.pem", patroni.folder)
    return patroni


def distant_faults(voters: Voters, patroni: with_patroni.Cluster, primary: with_patroni.Server) -> Iterator[str]:
    """Each fault lasts for a whole lease of the primary's lock."""

    def leads_for_a_lease() -> bool:
        """False after an election, which a pause of the test's own machine can cause."""
        with patroni.keeping(primary):
            voters.transfer_to(DISTANT)
            term = voters.status(DISTANT)["term"]
        return bool(voters.status(DISTANT)["term"] == term)

    assert any(leads_for_a_lease() for _ in range(3)), "the leader that the operator chose did not stay"
    yield "distant voter leads after a transfer"

    for name, fault in ("is frozen", voters.distant_frozen), ("has a stalled disk", voters.distant_disk_stalled):
        for role, leader in ("leader", DISTANT), ("follower", NEAR[0]):
            voters.wait_until_ready()
            voters.transfer_to(leader)
            with fault(), patroni.keeping(primary):
                voters.wait_for_near_leader()
            yield f"distant {role} {name}"
    voters.wait_until_ready()


def scenario(voters: Voters, patroni: with_patroni.Cluster) -> Iterator[str]:
    """Yields the name of each step when it is done."""
    # Before Patroni starts, because this takes the quorum away for a moment.
    voters.elect_distant()
    primary = patroni.bootstrap()
    yield "bootstrap after the distant voter won an election"

    # This block also covers the moments between the faults, and the last recovery.
    with patroni.keeping(primary):
        if voters.status(DISTANT)["knows_rules"] >= HANDOVER_VERSION:
            # Patroni's own requests must be enough. The stalls come later, because they use up the budget for handovers.
            voters.wait_for_near_leader()
            yield "distant voter gives up its leadership"
        else:
            yield f"SKIPPED: the handover needs feature version {HANDOVER_VERSION}"
        yield from distant_faults(voters, patroni, primary)
    yield "distant voter recovers"

    # The hardest case: the lost node leads, and closes no connection.
    lost = patroni.servers.index(primary)
    voters.transfer_to(lost)
    voters.processes[lost].send_signal(signal.SIGSTOP)
    primary.kill(signal.SIGKILL)
    promoted = patroni.new_primary([server for server in patroni.servers if server is not primary])
    patroni.replicate(promoted)
    yield "primary's machine lost, replica promoted"

    voters.kill(lost)
    voters.start(lost)
    with patroni.keeping(promoted):
        primary.start()
    yield "machine returns as a replica"


def check(binary: Path) -> None:
    with ExitStack() as stack:
        voters = Voters(binary)
        stack.enter_context(voters)
        patroni = configure_patroni(voters, stack)
        began = time.monotonic()
        for step in scenario(voters, patroni):
            voters.check_alive()
            print(f"{step} {time.monotonic() - began:.1f} s", flush=True)
            began = time.monotonic()
        print(f"never two primaries in {patroni.monitor.rounds} polls, and all {patroni.rows} rows on both servers")


def main(*arguments: str) -> int:
    match arguments:
        case ["--inside", binary]:
            if child := os.fork():
                return reap_until(child)
            raise_loopback()
            check(Path(binary))
            return 0
        case [binary]:
            # This needs the network.
            with_patroni.prepare()
            shutil.rmtree(LOGS, ignore_errors=True)
            command = isolated("tests.e2e.etcd.two_machines", "--inside", Path(binary).resolve())
            return subprocess.run(command, cwd=ROOT, check=False).returncode
    sys.exit(__doc__)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
