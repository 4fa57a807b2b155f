"""Three nodes of `mmapd init` and `mmapd join`, each in its own network namespace. Run it under `isolated`."""

import signal
from pathlib import Path

from tests.support.commands import run
from tests.support.nodes import ManagedCluster

NODES = range(3)
# The clients' place on the bridge, beside the nodes.
CLIENTS = 3


def address(host: int) -> str:
    return f"10.0.0.{host + 1}"


def ip(host: int, arguments: str) -> None:
    run("ip", *([] if host == CLIENTS else ["-n", f"n{host}"]), *arguments.split())


class Cluster(ManagedCluster):
    def __init__(self, binary: Path) -> None:
        self.wire()
        super().__init__(binary, len(NODES), settings={"MMAPD_WATCH__PROGRESS": "500ms"})
        self.urls = [f"https://{address(node)}:{self.ports[node]}" for node in NODES]
        self.cuts: list[tuple[int, int]] = []

    def wire(self) -> None:
        # `ip netns` keeps its names in /run, and this mount is visible only here.
        run("mount", "-t", "tmpfs", "tmpfs", "/run")
        ip(CLIENTS, "link add eth0 address 02:00:00:00:00:fe type bridge")
        for node in NODES:
            ip(CLIENTS, f"netns add n{node}")
            ip(CLIENTS, f"link add p{node} type veth peer name eth0 netns n{node}")
            ip(CLIENTS, f"link set p{node} master eth0 up")
        for host in [*NODES, CLIENTS]:
            ip(host, f"addr add {address(host)}/24 dev eth0")
            ip(host, "link set eth0 up")
            ip(host, "link set lo up")

    def launcher(self, node: int) -> list[str]:
        return ["ip", "netns", "exec", f"n{node}", str(self.binary)]

    def freeze(self, node: int) -> None:
        self.processes[node].send_signal(signal.SIGSTOP)

    def partition(self, node: int) -> None:
        """The node loses its peers, but still responds to clients."""
        for other in set(NODES) - {node}:
            self.cut(node, other)

    def unplug(self, node: int) -> None:
        self.partition(node)
        self.cut(node, CLIENTS)

    def cut(self, one: int, other: int) -> None:
        """Packets between the two go to a hardware address that nobody has, so neither learns of the loss."""
        for source, target in [(one, other), (other, one)]:
            ip(source, f"neigh replace {address(target)} lladdr 02:00:00:00:00:ff dev eth0")
            self.cuts.append((source, target))

    def heal(self) -> None:
        while self.cuts:
            source, target = self.cuts.pop()
            ip(source, f"neigh del {address(target)} dev eth0")
        for process in self.processes.values():
            process.send_signal(signal.SIGCONT)
        for node in NODES:
            if node not in self.processes:
                self.start(node)
        for node in NODES:
            self.call("POST", "/v1/txn", {}, node)
