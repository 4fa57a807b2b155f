"""mmapd and etcd with default settings on modelled hardware, behind one interface."""

import enum
import json
import time
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit
from urllib.request import Request

from cold_updates import encoded
from model_packets import Switch
from model_volumes import Volume
from stalls import DidNotHappen
from systems import Clustered, EtcdJson, Mmapd, ask, await_that

from tests.support.disks import Disk
from tests.support.links import Network

# The clients' timeouts, in seconds.
WRITE_TIMEOUT, READ_TIMEOUT = 10, 2


class Model(enum.Enum):
    """What a case replaces. Each model adds latency, so a cluster has at most one."""

    NOTHING = enum.auto()
    DISKS = enum.auto()
    LINKS = enum.auto()
    PACKETS = enum.auto()
    #: Each node has a volume for all its files.
    VOLUMES = enum.auto()
    #: Each node has a volume for its database, and its log is elsewhere.
    DATABASE_VOLUMES = enum.auto()


def require(condition: object, otherwise: str) -> None:
    if not condition:
        raise DidNotHappen(otherwise)


def succeeded(status: int) -> bool:
    return status in (200, 201)


class Cluster(Clustered):
    bases: dict[int, str]
    #: Only those lines of a watch's response that report a change contain this.
    change_marker: bytes

    def __init__(self, nodes: int, folder: str, settings: dict[str, str], model: Model, switch: Switch | None = None) -> None:
        """`Model.PACKETS` creates a network, unless `switch` is an existing one."""
        super().__init__(nodes, folder, settings)
        self.model, self.nodes = model, list(range(1, nodes + 1))
        self.disks = {node: Disk() for node in self.nodes}
        self.volumes: dict[int, Volume] = {}
        if model is Model.LINKS:
            ports = {node: urlsplit(url).port or 0 for node, url in self.peer_listeners().items()}
            self.network = Network(ports, lambda: {node: process.pid for node, process in list(self.processes.items())})
        elif model is Model.PACKETS:
            self.switch = switch or Switch(self.nodes)
            for urls in (self.bases, self.peer_listeners()):
                urls.update({node: url.replace("127.0.0.1", self.switch.address(node)) for node, url in urls.items()})

    def start(self) -> None:
        if self.model in (Model.VOLUMES, Model.DATABASE_VOLUMES):
            for node in self.nodes:
                self.volumes[node] = Volume(self.folder / str(node))
        super().start()
        for node in self.nodes:
            self.await_write(node)
        # Until the work that follows a bootstrap is done.
        time.sleep(1)

    def spawn(self, node: int, command: list[Any], env: dict[str, str] | None = None) -> None:
        if self.model is Model.PACKETS:
            command = [*self.switch.command_prefix(node), *command]
        spawn = partial(super().spawn, node, command, env)
        if self.model is Model.DISKS:
            self.disks[node].attach(spawn)
        else:
            spawn()

    def stop(self) -> None:
        for disk in self.disks.values():
            disk.resume()
        if self.model is Model.LINKS:
            self.network.close()
        while self.volumes:
            self.volumes.popitem()[1].unmount()
        super().stop()

    def peer_url(self, node: int) -> str:
        return self.network.url(node) if self.model is Model.LINKS else self.peer_listeners()[node]

    def log_directory(self, node: int) -> Path:
        return Path(f"{node}-log" if self.model is Model.DATABASE_VOLUMES else f"{node}/log")

    def by_role(self) -> list[int]:
        """The leader, and then its followers."""
        leader = await_that(f"{self.name} has a leader", self.leader)
        return sorted(self.nodes, key=lambda node: node != leader)

    def await_write(self, node: int) -> None:
        await_that(f"node {node} of {self.name} accepts a write", lambda: succeeded(self.write(node)))

    def term(self) -> int:
        """The highest term that a node reports."""
        responses = [ask(f"{self.bases[node]}/v3/maintenance/status", "POST", b"{}") for node in self.processes]
        return max(int(json.loads(body)["raftTerm"]) for status, body in responses if status == 200)

    def has_applied(self, node: int, key: str) -> bool:
        """Whether a stale read finds the key on this node."""
        query = json.dumps({"key": encoded(key.encode()), "serializable": True, "keys_only": True}).encode()
        status, body = ask(f"{self.bases[node]}/v3/kv/range", "POST", query, timeout=READ_TIMEOUT)
        return status == 200 and bool(json.loads(body).get("kvs"))

    def peer_listeners(self) -> dict[int, str]:
        """The URL at which each node listens for its peers."""
        raise NotImplementedError

    def write(self, node: int, key: str = "probe", value: bytes = b"x") -> int:
        """Returns the HTTP status, or 0 without a response."""
        raise NotImplementedError

    def read(self, node: int) -> int:
        """Reads the key `probe` linearizably. Returns the HTTP status, or 0 without a response."""
        raise NotImplementedError

    def watch_request(self, node: int) -> Request:
        """The request that watches the key `probe`."""
        raise NotImplementedError


class MmapdCluster(Cluster, Mmapd):
    change_marker = b"event: change"

    def peer_listeners(self) -> dict[int, str]:
        return self.bases

    def launch(self, node: int) -> None:
        self.spawn(node, [self.binary, "--id", node, "--listen", urlsplit(self.bases[node]).netloc, "--db", f"{node}/db",
                          "--log", self.log_directory(node)],
                   {"MMAPD_PEERS": ",".join(f"{peer}={self.peer_url(peer)}" for peer in self.nodes)})

    def write(self, node: int, key: str = "probe", value: bytes = b"x") -> int:
        headers = {"Content-Type": "application/octet-stream"}
        return int(ask(f"{self.bases[node]}/v1/keys/{key}", "PUT", value, headers, WRITE_TIMEOUT)[0])

    def read(self, node: int) -> int:
        return int(ask(f"{self.bases[node]}/v1/keys/probe", timeout=READ_TIMEOUT)[0])

    def watch_request(self, node: int) -> Request:
        return Request(f"{self.bases[node]}/v1/watch?key=probe")


class EtcdCluster(Cluster, EtcdJson):
    name = "etcd"
    change_marker = b'"events"'
    peers: dict[int, str]

    def peer_listeners(self) -> dict[int, str]:
        return self.peers

    def launch(self, node: int) -> None:
        # The API v2 only tells the harness which node leads.
        self.spawn(node, [self.binary, "--name", f"n{node}", "--data-dir", node, "--wal-dir", self.log_directory(node),
                          "--enable-v2", "--listen-client-urls", self.bases[node], "--advertise-client-urls", self.bases[node],
                          "--listen-peer-urls", self.peers[node], "--initial-advertise-peer-urls", self.peer_url(node),
                          "--initial-cluster", ",".join(f"n{peer}={self.peer_url(peer)}" for peer in self.nodes)])

    def write(self, node: int, key: str = "probe", value: bytes = b"x") -> int:
        body = json.dumps({"key": encoded(key.encode()), "value": encoded(value)}).encode()
        return int(ask(f"{self.bases[node]}/v3/kv/put", "POST", body, timeout=WRITE_TIMEOUT)[0])

    def read(self, node: int) -> int:
        body = json.dumps({"key": encoded(b"probe")}).encode()
        return int(ask(f"{self.bases[node]}/v3/kv/range", "POST", body, timeout=READ_TIMEOUT)[0])

    def watch_request(self, node: int) -> Request:
        return Request(f"{self.bases[node]}/v3/watch", json.dumps({"create_request": {"key": encoded(b"probe")}}).encode())
