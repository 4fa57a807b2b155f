"""A cluster that is configured by etcd's environment files, and can run on either binary."""

import json
import re
from pathlib import Path
from typing import Any

from tests.e2e.etcd import install
from tests.support.commands import ROOT, run
from tests.support.nodes import Etcd, environment, free_port, wait_for

SAVE, RESTORE, GO_BACK, *_ = re.findall(r"```sh\n(.*?)```", (ROOT / "docs/replace-etcd.md").read_text(), re.DOTALL)
# Not in sorted order, and the fourth sorts first.
NAMES = ["pg-c", "pg-a", "pg-b", "added"]


class Deployment(Etcd):
    def __init__(self, mmapd: Path, first: Path, nodes: int = 3, logs: Path | None = None) -> None:
        super().__init__("/bin/bash", nodes, logs=logs)
        self.mmapd = mmapd
        self.ctl_settings: dict[str, str] = {}
        self.added: dict[int, str] = {}
        self.install(first)

    def install(self, binary: Path) -> None:
        (self.folder / "etcd").unlink(missing_ok=True)
        (self.folder / "etcd").symlink_to(binary)

    def arguments(self, node: int) -> list[str]:
        file = self.folder / f"{node}.env"
        if not file.exists():
            file.write_text(f"""
ETCD_DATA_DIR="{self.folder}/{node}"
ETCD_LISTEN_PEER_URLS="{self.peers[node]}"
ETCD_LISTEN_CLIENT_URLS="http://127.0.0.2:{self.ports[node]},http://localhost:{self.ports[node]}"
ETCD_ADVERTISE_CLIENT_URLS="{self.urls[node]}"
ETCD_INITIAL_ELECTION_TICK_ADVANCE="false"
ETCD_AUTO_COMPACTION_RETENTION="1"
""" + self.added.get(node, f"""
ETCD_NAME="{NAMES[node]}"
ETCD_INITIAL_ADVERTISE_PEER_URLS="{self.peers[node]}"
ETCD_INITIAL_CLUSTER="{','.join(map('='.join, zip(NAMES, self.peers, strict=False)))}"
ETCD_INITIAL_CLUSTER_STATE="new"
ETCD_INITIAL_CLUSTER_TOKEN="patroni"
"""))
        return ["-ac", f". {file}; exec ./etcd"]

    def shell(self, script: str, node: int = 0) -> str:
        path = f"{self.mmapd.parent}:{install.etcd().parent}:{environment()['PATH']}"
        env = {**environment(), "PATH": path, "ETCDCTL_ENDPOINTS": self.urls[node], "ETCDCTL_DIAL_TIMEOUT": "30s",
               "ETCDCTL_COMMAND_TIMEOUT": "30s", **self.ctl_settings}
        return run("bash", "-ec", script, cwd=self.folder, env=env)

    def ctl(self, command: str, node: int = 0) -> Any:
        return json.loads(self.shell(f"etcdctl -w json {command}", node))

    def eventually(self, script: str) -> None:
        wait_for(lambda: self.shell(f"{script} >&2 && echo done || true"), script)

    def add(self, flags: str = "") -> None:
        """Starts one more member from the variables that etcdctl prints."""
        node = len(self.urls)
        self.ports.append(free_port())
        self.urls.append(f"http://127.0.0.1:{self.ports[node]}")
        self.peers.append(f"http://127.0.0.1:{free_port()}")
        self.added[node] = self.shell(f"etcdctl member add {NAMES[node]} --peer-urls {self.peers[node]} {flags} | grep ^ETCD_")
        self.start(node)

    def replace(self, binary: Path) -> None:
        """Migrates with the commands of the manual."""
        # The read makes this member apply all acknowledged writes.
        self.shell(f"etcdctl get any; {SAVE}")
        for node in range(len(self.urls)):
            self.kill(node)
            self.shell(f". ./{node}.env\n{RESTORE if binary == self.mmapd else GO_BACK}")
        self.install(binary)
        for node in range(len(self.urls)):
            self.start(node)
