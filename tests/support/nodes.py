"""Starts clusters of mmapd and of etcd on loopback, with one interface for both. Nodes count from 0.

    with Mmapd(binary, nodes=3) as store:    # or Etcd(install.etcd(), nodes=3)
        store.post("/v3/kv/put", {"key": b"a", "value": b"1"})
        store.kill(store.leader())

    with ManagedCluster(binary, nodes=3) as cluster:    # with TLS and authentication
        cluster.ctl("put", "color", "blue")
"""

import base64
import http.client
import json
import os
import random
import re
import shutil
import socket
import ssl
import subprocess
import tempfile
import time
import urllib.request
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, Self, TypeVar

from tests.support.commands import run

T = TypeVar("T")
DIRECT = urllib.request.build_opener(urllib.request.ProxyHandler({}))
# Below the ports of outgoing connections, one of which could else take the port of a killed node.
PORTS = iter(random.sample(range(20000, 32000), 12000))


def wait_for(condition: Callable[[], T | None], what: str, seconds: float = 60, interval: float = 0.05) -> T:
    """Until the condition returns something true, which is returned. A failed request counts as "not yet"."""
    end = time.monotonic() + seconds
    while True:
        failure = None
        try:
            if got := condition():
                return got
        except (OSError, http.client.HTTPException) as error:
            failure = error
        if time.monotonic() > end:
            raise TimeoutError(f"after {seconds} s not yet: {what}") from failure
        time.sleep(interval)


def is_free(port: int) -> bool:
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
        return True


def free_port() -> int:
    """Never the same one twice."""
    return next(filter(is_free, PORTS))


def environment() -> dict[str, str]:
    """Our variables, without those and the saved contexts that could lead a store or a client to another server."""
    kept = {name: value for name, value in os.environ.items()
            if not name.startswith(("ETCD", "MMAPD_")) and not name.lower().endswith("_proxy") and name != "PORT"}
    return kept | {"XDG_CONFIG_HOME": "/nonexistent"}


def tls_opener(ca: Path) -> urllib.request.OpenerDirector:
    https = urllib.request.HTTPSHandler(context=ssl.create_default_context(cafile=ca))
    return urllib.request.build_opener(urllib.request.ProxyHandler({}), https)


def get(url: str, seconds: float = 5, opener: urllib.request.OpenerDirector = DIRECT) -> bytes:
    with opener.open(url, timeout=seconds) as answer:
        return bytes(answer.read())


def post(url: str, body: Mapping[str, Any], seconds: float = 5, opener: urllib.request.OpenerDirector = DIRECT) -> Any:
    """A call of the JSON gateway. Bytes are sent as base64; the answer is left as it is. Raises OSError."""
    data = json.dumps(body, default=lambda raw: base64.b64encode(raw).decode()).encode()
    request = urllib.request.Request(url, data, {"Content-Type": "application/json"})
    with opener.open(request, timeout=seconds) as answer:
        return json.load(answer)


class Store(ABC):
    name: str
    # Answers 200 when the node serves.
    ready_path: str
    # Has the CA and the credentials, if the nodes need any.
    opener = DIRECT
    ready_seconds = 60

    def __init__(self, binary: str | Path, nodes: int = 1, *, first_port: int | None = None,
                 settings: Mapping[str, str] | None = None, logs: Path | None = None, parent: Path | None = None) -> None:
        """`settings` are environment variables.

        The data is in a temporary directory below `parent`. Logs are removed with it, unless `logs` names a directory.
        """
        self.binary = Path(binary).resolve()
        self.ports = [first_port + node if first_port else free_port() for node in range(nodes)]
        self.urls = [f"http://127.0.0.1:{port}" for port in self.ports]
        self.settings = settings or {}
        # Additional variables of single nodes.
        self.node_settings: dict[int, Mapping[str, str]] = {}
        self.folder = Path(tempfile.mkdtemp(prefix=f"{self.name}-", dir=parent))
        self.logs = logs or self.folder
        self.processes: dict[int, subprocess.Popen[bytes]] = {}

    def __enter__(self) -> Self:
        try:
            self.logs.mkdir(parents=True, exist_ok=True)
            for node in range(len(self.urls)):
                self.log(node).unlink(missing_ok=True)
                self.start(node)
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        for node in list(self.processes):
            self.kill(node)
        shutil.rmtree(self.folder)

    def log(self, node: int) -> Path:
        return self.logs / f"{self.name}-{node}.log"

    def launcher(self, node: int) -> list[str]:
        """The command that precedes a node's arguments."""
        return [str(self.binary)]

    def start(self, node: int) -> None:
        """The start of the last missing node waits until all are ready; fewer may not be able to serve."""
        self.spawn(node)
        if len(self.processes) == len(self.urls):
            self.wait_until_ready()

    def spawn(self, node: int) -> None:
        """Starts the process, and does not wait."""
        if not is_free(self.ports[node]):
            raise RuntimeError(f"somebody else listens at {self.urls[node]}")
        with self.log(node).open("ab") as log:
            self.processes[node] = subprocess.Popen(
                [*self.launcher(node), *self.arguments(node)], cwd=self.folder,
                env={**environment(), **self.settings, **self.node_settings.get(node, {})},
                stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def kill(self, node: int) -> None:
        process = self.processes.pop(node)
        process.kill()
        process.wait()

    def check_alive(self) -> None:
        for node, process in self.processes.items():
            if process.poll() is not None:
                raise RuntimeError(f"node {node} of {self.name} ended:\n{self.log(node).read_text()[-2000:]}")

    def wait_until_ready(self) -> None:
        """Until every running node serves."""

        def ready() -> bool:
            self.check_alive()
            for node in self.processes:
                get(self.urls[node] + self.ready_path, opener=self.opener)
            return True

        wait_for(ready, f"{self.name} is ready", self.ready_seconds)

    def leader(self) -> int:
        """Waits until exactly one running node says that it leads."""

        def alone() -> list[int]:
            leaders = [node for node in list(self.processes) if self.leads(node)]
            return leaders if len(leaders) == 1 else []

        return wait_for(alone, f"{self.name} has a leader")[0]

    def post(self, path: str, body: Mapping[str, Any], node: int | None = None) -> Any:
        """To that node, or to the first that runs."""
        return post(self.urls[min(self.processes) if node is None else node] + path, body, opener=self.opener)

    @abstractmethod
    def arguments(self, node: int) -> list[str]: ...

    @abstractmethod
    def leads(self, node: int) -> bool: ...


class Etcd(Store):
    name = "etcd"
    ready_path = "/health"

    def __enter__(self) -> Self:
        self.peers = [f"http://127.0.0.1:{free_port()}" for _ in self.urls]
        return super().__enter__()

    def arguments(self, node: int) -> list[str]:
        cluster = ",".join(f"n{n}={url}" for n, url in enumerate(self.peers))
        return [f"--name=n{node}", f"--data-dir={node}", "--logger=zap", f"--initial-cluster={cluster}",
                f"--listen-client-urls={self.urls[node]}", f"--advertise-client-urls={self.urls[node]}",
                f"--listen-peer-urls={self.peers[node]}", f"--initial-advertise-peer-urls={self.peers[node]}"]

    def leads(self, node: int) -> bool:
        status = self.post("/v3/maintenance/status", {}, node)
        return bool(status.get("leader") == status["header"]["member_id"])


class Mmapd(Store):
    name = "mmapd"
    ready_path = "/readyz"

    def arguments(self, node: int) -> list[str]:
        peers = [f"--peer={n}={url}" for n, url in enumerate(self.urls, 1)]
        return [f"--id={node + 1}", f"--listen=127.0.0.1:{self.ports[node]}", f"--db={node}/db", f"--log={node}/log",
                *(peers if len(peers) > 1 else [])]

    def leads(self, node: int) -> bool:
        return bool(json.loads(get(f"{self.urls[node]}/v1/status", opener=self.opener))["role"] == "leader")


class ManagedCluster(Mmapd):
    """A cluster of `mmapd init` and `mmapd join`, with TLS and authentication. Node N has the ID N + 1.

    All nodes vote once the `with` block is entered. Requests and commands use the administrator's token.
    """

    init_options: Sequence[str] = ()
    # For `init`, `join` and the running nodes.
    common_options: Sequence[str] = ()

    def __init__(self, binary: str | Path, nodes: int = 3, *, settings: Mapping[str, str] | None = None,
                 logs: Path | None = None, parent: Path | None = None) -> None:
        super().__init__(binary, nodes, settings=settings, logs=logs, parent=parent)
        self.urls = [url.replace("http:", "https:") for url in self.urls]
        self.ca = self.folder / "0/tls/ca.pem"
        self.admin_token = ""
        # The environment of commands, which must not find the user's saved logins.
        self.env = {**environment(), "XDG_CONFIG_HOME": str(self.folder)}

    def arguments(self, node: int) -> list[str]:
        return [*self.common_options, f"--config={node}/mmapd.toml"]

    def start(self, node: int) -> None:
        is_new = not (self.folder / str(node)).exists()
        if is_new:
            self.enroll(node)
        super().start(node)
        if is_new and len(self.processes) == len(self.urls):
            wait_for(lambda: len(self.voter_urls()) == len(self.urls), "all nodes vote")

    def enroll(self, node: int) -> None:
        address = self.urls[node].removeprefix("https://")
        options = [*self.common_options, f"--advertise={address}", f"--dir={node}", "--no-start"]
        if node == 0:
            printed = self.command(*self.launcher(node), "init", *self.init_options, *options)
            self.admin_token = re.findall(r"--token (\S+)", printed)[0]
            self.opener = tls_opener(self.ca)
            self.opener.addheaders = [("Authorization", f"Bearer {self.admin_token}")]
        else:
            self.wait_until_ready()
            token = self.call("POST", "/v1/cluster/join-tokens", {})["token"]
            self.command(*self.launcher(node), "join", token, *options)

    def command(self, *words: object) -> str:
        return run(*words, cwd=self.folder, env=self.env)

    def login(self, node: int | None = None) -> dict[str, str]:
        """The variables with which a client reaches this node, or all nodes."""
        endpoints = ",".join(self.urls) if node is None else self.urls[node]
        return {"MMAPD_ENDPOINTS": endpoints, "MMAPD_CACERT": str(self.ca), "MMAPD_TOKEN": self.admin_token}

    def ctl(self, *arguments: object, node: int | None = None, binary: Path | None = None) -> str:
        """Runs a client command, and returns its standard output."""
        return run(binary or self.binary, *arguments, "--timeout=60s", cwd=self.folder, env=self.env | self.login(node))

    def call(self, method: str, path: str, body: object = None, node: int | None = None) -> Any:
        """Retries a request until it succeeds, so it must be safe to retry. The default is the first running node."""
        url = self.urls[min(self.processes) if node is None else node] + path
        request = urllib.request.Request(url, None if body is None else json.dumps(body).encode(), method=method)

        def attempt() -> bytes:
            with self.opener.open(request, timeout=3) as response:
                return bytes(response.read())

        return json.loads(wait_for(attempt, f"{method} {path} succeeds"))

    def create_token(self, role: str) -> str:
        """Returns a new token that is named after its role."""
        # Not `call`: a retry would find the name taken.
        url = f"{self.urls[self.leader()]}/v1/auth/tokens"
        return str(post(url, {"name": role, "roles": [role]}, 60, self.opener)["token"])

    def voter_urls(self) -> list[str]:
        return [member["url"] for member in self.call("GET", "/v1/cluster")["members"] if member["voter"]]
