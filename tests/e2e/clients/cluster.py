"""Up to three nodes of `mmapd init` and `mmapd join`, each in its own network namespace. Run it under `isolated`."""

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
    def __init__(self, binary: Path, nodes: range = NODES, logs: Path | None = None) -> None:
        self.nodes = nodes
        self.wire()
        super().__init__(binary, len(nodes), settings={"MMAPD_WATCH__PROGRESS": "500ms"}, logs=logs)
        self.urls = [f"https://{address(node)}:{self.ports[node]}" for node in nodes]
        self.cuts: list[tuple[int, int]] = []

    def wire(self) -> None:
        # `ip netns` keeps its names in /run, and this mount is visible only here.
        run("mount", "-t", "tmpfs", "tmpfs", "/run")
        ip(CLIENTS, "link add eth0 address 02:00:00:00:00:fe type bridge")
        for node in self.nodes:
            ip(CLIENTS, f"netns add n{node}")
            ip(CLIENTS, f"link add p{node} type veth peer name eth0 netns n{node}")
            ip(CLIENTS, f"link set p{node} master eth0 up")
        for host in [*self.nodes, CLIENTS]:
            ip(host, f"addr add {address(host)}/24 dev eth0")
            ip(host, "link set eth0 up")
            ip(host, "link set lo up")

    def launcher(self, node: int) -> list[str]:
        return ["ip", "netns", "exec", f"n{node}", str(self.binary)]

    def freeze(self, node: int) -> None:
        self.processes[node].send_signal(signal.SIGSTOP)

    def partition(self, node: int) -> None:
        """The node loses its peers, but still responds to clients."""
        for other in set(self.nodes) - {node}:
            self.cut(node, other)

    def unplug(self, node: int) -> None:
        self.partition(node)
        self.cut(node, CLIENTS)

    def cut(self, one: int, other: int) -> None:
        self.drop(one, other)
        self.drop(other, one)

    def drop(self, source: int, target: int) -> None:
        """The packets go to a hardware address that nobody has, so neither host learns of the loss."""
        ip(source, f"neigh replace {address(target)} lladdr 02:00:00:00:00:ff dev eth0")
        if (source, target) not in self.cuts:
            self.cuts.append((source, target))

    def reconnect(self) -> None:
        while self.cuts:
            source, target = self.cuts.pop()
            ip(source, f"neigh del {address(target)} dev eth0")

    def heal(self) -> None:
        self.reconnect()
        for process in self.processes.values():
            process.send_signal(signal.SIGCONT)
        for node in self.nodes:
            if node not in self.processes:
                self.start(node)
        for node in self.nodes:
            self.call("POST", "/v1/txn", {}, node)
