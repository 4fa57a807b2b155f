"""Three nodes of `mmapd init` and `mmapd join` with continuous backups, each of which can run either binary."""

import http.client
import json
import re
import signal
import ssl
import uuid
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from tests.support.nodes import ManagedCluster, wait_for

NODES = range(3)
PATIENCE = 120
# The log outlasts a restart, but not much more. The history is never trimmed.
SITE = """
[storage]
segment = "256KiB"
checkpoint_log = "2MiB"
log_retain = "0B"
auto_compaction = false

[watch]
progress = "1s"

[backup]
url = "{archive}"
interval = "500ms"
"""


class Client:
    """Keeps one connection. A request that fails for a transient reason is retried on the next of `ports`."""

    def __init__(self, ports: list[int], ca: Path, token: str | None) -> None:
        self.ports = ports
        self.context = ssl.create_default_context(cafile=ca)
        self.headers = {"Authorization": f"Bearer {token}"} if token else {}
        self.connection = self.connect()

    def connect(self) -> http.client.HTTPSConnection:
        return http.client.HTTPSConnection("127.0.0.1", self.ports[0], timeout=30, context=self.context)

    def next_node(self) -> None:
        self.connection.close()
        self.ports = [*self.ports[1:], self.ports[0]]
        self.connection = self.connect()

    def open(self, method: str, path: str, body: object = None,
             headers: Mapping[str, str] | None = None) -> http.client.HTTPResponse:
        """One attempt, whose body is left unread."""
        data = None if body is None else json.dumps(body)
        self.connection.request(method, path, data, {**self.headers, "Accept": "application/json", **(headers or {})})
        response = self.connection.getresponse()
        if response.status in (429, 503, 504):
            raise ConnectionError(f"{response.status} {response.read()!r}")
        return response

    def request(self, method: str, path: str, body: object = None,
                headers: Mapping[str, str] | None = None) -> tuple[int, bytes]:
        def attempt() -> tuple[int, bytes]:
            try:
                response = self.open(method, path, body, headers)
                return response.status, response.read()
            except (OSError, http.client.HTTPException):
                self.next_node()
                raise

        return wait_for(attempt, f"a response to {method} {path}", PATIENCE)

    def call(self, method: str, path: str, body: object = None, headers: Mapping[str, str] | None = None) -> Any:
        status, content = self.request(method, path, body, headers)
        assert status in (200, 201), f"{method} {path} on port {self.ports[0]}: {status} {content!r}"
        return json.loads(content)

    def get(self, path: str) -> Any:
        return self.call("GET", path)

    def write(self, method: str, path: str, body: object = None, headers: Mapping[str, str] | None = None) -> Any:
        """Applied exactly once, however often it is retried."""
        return self.call(method, path, body, {"Idempotency-Key": uuid.uuid4().hex, **(headers or {})})


class Cluster(ManagedCluster):
    """All nodes start with the binary that is given here."""

    # Certificates are renewed after 40 s, which is during the upgrade.
    init_options = ("--cert-lifetime=2m",)
    common_options = ("--config=site.toml",)
    ready_seconds = PATIENCE

    def __init__(self, binary: Path, logs: Path) -> None:
        super().__init__(binary, len(NODES), logs=logs)
        self.binaries = dict.fromkeys(NODES, self.binary)
        self.archive = self.folder / "archive"
        self.archive.mkdir()
        (self.folder / "site.toml").write_text(SITE.format(archive=self.archive))

    def launcher(self, node: int) -> list[str]:
        return [str(self.binaries[node])]

    def client(self, token: str | None, first: int = 0) -> Client:
        return Client(self.ports[first:] + self.ports[:first], self.ca, token)

    def at(self, node: int, token: str | None = None) -> Client:
        """A client of one node, by default the administrator."""
        return Client([self.ports[node]], self.ca, self.admin_token if token is None else token)

    def status(self, node: int) -> Any:
        return self.at(node).get("/v1/status")

    def metric(self, node: int, name: str) -> float:
        text = self.at(node).request("GET", "/metrics")[1].decode()
        return float(re.findall(rf"(?m)^{name} (\S+)", text)[0])

    def start_binary(self, node: int, binary: Path, settings: Mapping[str, str]) -> None:
        self.binaries[node] = binary
        self.node_settings[node] = settings
        self.start(node)

    def stop(self, node: int, how: signal.Signals) -> None:
        self.check_intact(node)
        process = self.processes[node]
        process.send_signal(how)
        code = process.wait(PATIENCE)
        del self.processes[node]
        assert code == 0 or how == signal.SIGKILL, f"node {node} exited with {code}"

    def check_intact(self, node: int) -> None:
        """A node that differs from its peers, or cannot read a page, repairs itself. That would hide the fault."""
        assert self.metric(node, "mmapd_db_digest_mismatches_total") == 0, f"the state of node {node} differed"
        assert not list((self.folder / str(node)).rglob("quarantine/*")), f"node {node} found a corrupt file"

    def make_leader(self, node: int) -> None:
        def transferred() -> bool:
            self.at(node).request("POST", "/v1/cluster/leader", {"to": node + 1})
            return self.leads(node)

        wait_for(transferred, f"node {node} leads", PATIENCE)

    def catch_up_by_snapshot(self, node: int) -> None:
        """Kills a node, and starts it once the others have dropped the entries that it lacks. Needs ongoing writes."""
        self.stop(node, signal.SIGKILL)
        last = max(self.status(other)["last_log_index"] for other in self.processes)
        wait_for(lambda: all(self.status(other)["first_log_index"] > last + 1 for other in self.processes),
                 "the log is trimmed", PATIENCE)
        self.start(node)
        wait_for(lambda: self.metric(node, "mmapd_raft_snapshots_received_total"), f"node {node} has a snapshot")

    def compact(self, node: int) -> None:
        """Rewrites every page, in the layout of the cluster's feature version."""
        self.ctl("compact", node=node, binary=self.binaries[node])

    def digest(self, node: int) -> str:
        """Covers the node's entire state, including the history."""
        with self.at(node).open("GET", "/v1/backup") as response:
            assert response.status == 200, response.read()
            return response.headers["Mmapd-Digest"]
