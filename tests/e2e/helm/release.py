"""A release of the chart as its users see it, and a client that writes to it."""

import base64
import http.client
import itertools
import json
import ssl
import subprocess
import threading
import time
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

from tests.e2e.etcd.with_kubernetes import Cluster, Refused, named
from tests.e2e.helm.api import background
from tests.e2e.helm.kubelet import Kubelet
from tests.e2e.helm.tools import CHART
from tests.support.commands import run
from tests.support.nodes import wait_for

NAME = "mmapd"


class BaseRelease:
    """The release `mmapd` in a new namespace, which enforces the strictest Pod Security Standard."""

    def __init__(self, cluster: Cluster, work: Path, helm: Path, binaries: Path, namespace: str) -> None:
        self.cluster = cluster
        self.namespace = namespace
        self.folder = work / f"user-{namespace}"
        self.folder.mkdir()
        self.env = {"HOME": str(self.folder), "KUBECONFIG": str(self.cluster.folder / "config"),
                    "PATH": f"{helm.parent}:{self.cluster.programs}:{binaries}:/usr/bin:/bin"}
        self.host = f"{NAME}-client.{namespace}.svc"
        self.cluster.call("POST", "/api/v1/namespaces", {
            "metadata": {"name": namespace, "labels": {"pod-security.kubernetes.io/enforce": "restricted"}}})
        self.wait(lambda: self.cluster.get(f"/api/v1/namespaces/{namespace}/serviceaccounts/default"), "a namespace")
        self.cluster.call("POST", f"/api/v1/namespaces/{namespace}/configmaps",
                          named("kube-root-ca.crt", data={"ca.crt": (self.cluster.folder / "cert").read_text()}))

    def wait(self, condition: Callable[[], object], what: str) -> None:
        self.cluster.wait(condition, what)

    def shell(self, commands: str) -> str:
        return run("bash", "-e", "-o", "pipefail", "-c", commands, cwd=self.folder, env=self.env)

    def helm(self, *arguments: object, typed: str = "") -> str:
        return run("helm", f"--namespace={self.namespace}", *arguments, cwd=self.folder, env=self.env, typed=typed)

    def kubectl(self, *arguments: str, typed: str = "") -> str:
        return run("kubectl", f"--namespace={self.namespace}", *arguments, env=self.env, typed=typed)

    def install(self, replicas: int, chart: Path = CHART, **values: object) -> None:
        self.helm("install", NAME, chart, "--wait", "--wait-for-jobs", f"--set=replicas={replicas}", "--values=-",
                  typed=json.dumps(values))
        self.load_credentials()
        self.settle(replicas)

    def upgrade(self, *flags: str, **values: object) -> None:
        self.helm("upgrade", NAME, CHART, "--reset-then-reuse-values", "--values=-", *flags, typed=json.dumps(values))

    def secret(self, name: str) -> dict[str, str]:
        data = self.cluster.get(f"/api/v1/namespaces/{self.namespace}/secrets/{name}")["data"]
        return {key: base64.b64decode(value).decode() for key, value in data.items()}

    def create_secret(self, name: str, data: dict[str, str]) -> None:
        self.cluster.call("POST", f"/api/v1/namespaces/{self.namespace}/secrets", named(name, stringData=data))

    def pods(self) -> dict[int, Any]:
        """The members' pods by node ID."""
        path = f"/api/v1/namespaces/{self.namespace}/pods?labelSelector=app.kubernetes.io/component=member"
        return {int(pod["metadata"]["name"].rpartition("-")[2]): pod for pod in self.cluster.get(path)["items"]}

    def uids(self) -> set[str]:
        return {pod["metadata"]["uid"] for pod in self.pods().values()}

    def delete_pods(self, *nodes: int, volumes: bool = False) -> None:
        """Returns when the old pods are gone."""
        old = {self.pods()[node]["metadata"]["uid"] for node in nodes}
        claims = [f"pvc/data-{NAME}-{node}" for node in nodes if volumes]
        self.kubectl("delete", "--wait=false", *claims, *(f"pod/{NAME}-{node}" for node in nodes))
        self.wait(lambda: not old & self.uids(), "the old pods are gone")

    def node_host(self, node: int) -> str:
        return f"{NAME}-{node}.{NAME}.{self.namespace}.svc"

    def load_credentials(self, tls: str = f"{NAME}-tls", auth: str | None = f"{NAME}-auth") -> None:
        """Clients keep these from now on, so they notice if an upgrade replaces a Secret."""
        self.tls = ssl.create_default_context(cadata=self.secret(tls)["ca.crt"])
        self.token = self.secret(auth)["token"].strip() if auth else ""

    def request(self, method: str, path: str, body: str | None = None, *, host: str | None = None, port: int = 3001,
                token: str | None = None) -> Any:
        token = self.token if token is None else token
        with closing(http.client.HTTPSConnection(host or self.host, port, context=self.tls, timeout=6)) as connection:
            connection.request(method, path, body, {"Authorization": f"Bearer {token}"} if token else {})
            response = connection.getresponse()
            text = response.read().decode()
        if response.status >= 300:
            raise Refused(response.status, text)
        return json.loads(text) if "json" in response.headers.get("Content-Type", "") else text

    def get(self, path: str) -> Any:
        """Retries until the request succeeds."""
        return wait_for(lambda: self.request("GET", path), path, self.cluster.patience, self.cluster.poll_interval)

    def voters(self) -> dict[int, bool]:
        return {member["id"]: member["voter"] for member in self.get("/v1/cluster")["members"]}

    def leader(self) -> int:
        return int(self.get("/v1/cluster")["leader"])

    def settle(self, count: int) -> None:
        """Waits until the cluster is healthy, and has exactly this many pods, all ready and all voters."""
        nodes = set(range(1, count + 1))

        def is_ready(pod: Any) -> bool:
            return any(status["ready"] for status in pod["status"].get("containerStatuses", []))

        self.wait(lambda: (pods := self.pods()).keys() == nodes and all(map(is_ready, pods.values())),
                  f"{count} pods are ready")
        self.wait(lambda: self.voters() == dict.fromkeys(nodes, True), f"the members are {count} voters")

        def is_healthy() -> bool:
            health = self.request("GET", "/v1/cluster/health")
            if (health["verdict"], health["tolerates"]) != ("healthy", (count - 1) // 2):
                raise OSError(health)
            return True

        self.wait(is_healthy, "the cluster is healthy")

    def test(self) -> bool:
        command = ["helm", f"--namespace={self.namespace}", "test", NAME]
        return subprocess.run(command, env=self.env, capture_output=True, check=False).returncode == 0


class Release(BaseRelease):
    """A release whose pods the kubelet stand-in runs."""

    def __init__(self, kubelet: Kubelet, helm: Path, binaries: Path, namespace: str) -> None:
        super().__init__(kubelet.cluster, kubelet.work, helm, binaries, namespace)
        self.kubelet = kubelet
        self.programs = (helm, binaries)

    def neighbour(self, suffix: str) -> "Release":
        return Release(self.kubelet, *self.programs, f"{self.namespace}-{suffix}")

    def signal(self, node: int, number: int) -> None:
        self.kubelet.worker(self.namespace, f"{NAME}-{node}").signal(number)

    def mmapctl(self, *arguments: str) -> str:
        """Runs it in the first member's pod."""
        return self.kubelet.worker(self.namespace, f"{NAME}-1").execute("mmapctl", *arguments)


class Writer:
    """Writes new keys through the client Service, and remembers those that were acknowledged."""

    def __init__(self, release: Release) -> None:
        self.release = release
        self.acknowledged: list[str] = []
        # Writes that had not been backed up when all volumes were deleted.
        self.excused: set[str] = set()
        self.times = [time.monotonic()]
        self.stopped = threading.Event()
        background(self.write)

    def write(self) -> None:
        for number in itertools.count():
            if self.stopped.is_set():
                return
            key = f"load/{number:07}"
            try:
                self.release.request("PUT", f"/v1/keys/{key}", key)
                self.acknowledged.append(key)
                self.times.append(time.monotonic())
            except Refused as error:
                assert error.status >= 500, f"a write was rejected: {error}"
            except ssl.SSLCertVerificationError:
                raise
            except (OSError, http.client.HTTPException):
                pass
            # Leaves CPU for the cluster.
            time.sleep(0.05)

    def longest_pause(self) -> float:
        return max(after - before for before, after in itertools.pairwise([*self.times, time.monotonic()]))

    def check(self) -> None:
        """Waits for more writes, then looks for all that were acknowledged."""
        count = len(self.acknowledged) + 20
        self.release.wait(lambda: len(self.acknowledged) >= count, "writes succeed")
        missing = set(self.acknowledged) - self.excused
        path = "/v1/keys?prefix=load/&limit=1000"
        page = self.release.get(path)
        while True:
            missing -= {item["key"] for item in page["items"]}
            if not page.get("next"):
                break
            page = self.release.get(f"{path}&cursor={page['next']}")
        assert not missing, f"{len(missing)} acknowledged writes are lost, from {min(missing)}"
