"""Kubernetes' API server and controller manager, on three nodes of etcd and then of mmapd.

Needs micromamba and openssl. Logs are left in target/etcd/logs/kubernetes.
"""

import base64
import itertools
import json
import secrets
import shutil
import ssl
import subprocess
import sys
import tempfile
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPResponse, HTTPSConnection
from pathlib import Path
from typing import Any, NamedTuple
from urllib.error import HTTPError

from tests.e2e.etcd import application, install
from tests.support import commands
from tests.support.nodes import Store, free_port, wait_for

KUBERNETES = "1.34.3"
PATIENCE = 180
WRITERS = 4


def fetch(folder: Path) -> None:
    if not shutil.which("micromamba"):
        sys.exit("micromamba is missing: it is needed to install Kubernetes from conda-forge")
    commands.run("micromamba", "create", "-y", "-p", folder / "env", "--override-channels", "-c", "conda-forge",
                f"kubernetes-server={KUBERNETES}", f"kubernetes-client={KUBERNETES}")


class Refused(OSError):
    def __init__(self, status: int, text: str) -> None:
        super().__init__(f"{status} {text}")
        self.status = status


class Cluster:
    def __init__(self, store: Store, programs: Path, stack: ExitStack) -> None:
        self.store = store
        self.programs = programs
        self.stack = stack
        self.folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="kubernetes-")))
        # Nothing of ours, which might name a real cluster.
        self.environment = {"HOME": str(self.folder)}
        self.patience = PATIENCE
        self.poll_interval = 0.05
        self.port = free_port()
        self.token = secrets.token_hex()
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        # One key serves TLS and signs the tokens of service accounts.
        commands.run("openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes",
                    "-subj", "/CN=test", "-addext", "subjectAltName=IP:127.0.0.1", "-keyout", "key", "-out", "cert",
                    cwd=self.folder)
        self.tls = ssl.create_default_context(cafile=self.folder / "cert")
        (self.folder / "tokens").write_text(f"{self.token},admin,admin,system:masters\n")
        (self.folder / "config").write_text(json.dumps({
            "clusters": [{"name": "test", "cluster": {"server": f"https://127.0.0.1:{self.port}",
                                                      "certificate-authority": "cert"}}],
            "users": [{"name": "admin", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "admin"}}],
            "current-context": "test",
        }))

    def spawn(self, program: str, *arguments: str) -> None:
        with (self.store.logs / f"{program}.log").open("ab") as log:
            process = subprocess.Popen([self.programs / program, *arguments], cwd=self.folder, env=self.environment,
                                       stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        self.processes[program] = self.stack.enter_context(process)
        self.stack.callback(process.kill)

    def check_alive(self) -> None:
        self.store.check_alive()
        for program, process in self.processes.items():
            assert process.poll() is None, f"{program} ended"

    def wait(self, condition: Callable[[], object], what: str) -> None:
        def holds() -> object:
            self.check_alive()
            return condition()

        wait_for(holds, what, self.patience, self.poll_interval)

    def kubectl(self, command: str, given: object = None) -> str:
        done = subprocess.run([self.programs / "kubectl", "--kubeconfig=config", *command.split()], cwd=self.folder,
                              env=self.environment, input=json.dumps(given), capture_output=True, text=True,
                              timeout=PATIENCE, check=False)
        assert done.returncode == 0, f"kubectl {command}: {done.stderr}"
        return done.stdout

    @contextmanager
    def request(self, method: str, path: str, body: object = None) -> Iterator[HTTPResponse]:
        with closing(HTTPSConnection("127.0.0.1", self.port, context=self.tls, timeout=PATIENCE)) as connection:
            connection.request(method, path, json.dumps(body) if body else None,
                               {"Authorization": f"Bearer {self.token}", "Content-Type": "application/json"})
            answer = connection.getresponse()
            if answer.status >= 300:
                raise Refused(answer.status, f"{method} {path}: {answer.read().decode()}")
            yield answer

    def call(self, method: str, path: str, body: object = None) -> Any:
        with self.request(method, path, body) as answer:
            return json.load(answer) if "json" in answer.headers["Content-Type"] else answer.read().decode()

    def get(self, path: str) -> Any:
        return self.call("GET", path)

    def namespace(self, name: str) -> str:
        """Makes it, and returns the path of its ConfigMaps."""
        self.kubectl(f"create namespace {name}")
        return f"/api/v1/namespaces/{name}/configmaps"

    def stored(self, folder: str, node: int = 0) -> dict[str, int]:
        """Names and revisions from the store itself, since the API server may answer from its cache."""
        prefix = f"/registry/{folder}/".encode()
        request = {"key": prefix, "range_end": prefix[:-1] + b"0", "keys_only": True}
        answer = wait_for(lambda: self.store.post("/v3/kv/range", request, node), "a read")
        return {base64.b64decode(one["key"]).removeprefix(prefix).decode(): int(one["mod_revision"])
                for one in answer.get("kvs", [])}


def version(thing: Any) -> int:
    return int(thing["metadata"]["resourceVersion"])


def named(name: str, **fields: object) -> dict[str, Any]:
    return {"metadata": {"name": name}, **fields}


def start_api_server(cluster: Cluster, compaction: str, flags: tuple[str, ...], servers: str | None) -> None:
    cluster.spawn(
        "kube-apiserver", f"--etcd-servers={servers or ','.join(cluster.store.urls)}",
        f"--etcd-compaction-interval={compaction}", "--bind-address=127.0.0.1", f"--secure-port={cluster.port}",
        "--tls-cert-file=cert", "--tls-private-key-file=key", "--token-auth-file=tokens", "--authorization-mode=RBAC",
        "--service-account-key-file=cert", "--service-account-signing-key-file=key",
        f"--service-account-issuer=https://127.0.0.1:{cluster.port}", "--service-cluster-ip-range=10.0.0.0/24",
        # An endpoint of a service may not be on loopback.
        "--advertise-address=127.0.0.1", "--endpoint-reconciler-type=none", *flags)
    cluster.wait(lambda: cluster.get("/readyz"), "the API server is ready")


def start(cluster: Cluster, compaction: str = "15s",
          # That controller would put a ConfigMap among ours.
          controllers: str = "*,-root-ca-certificate-publisher-controller", flags: tuple[str, ...] = (),
          servers: str | None = None) -> None:
    start_api_server(cluster, compaction, flags, servers)
    cluster.spawn(
        "kube-controller-manager", "--kubeconfig=config", "--secure-port=0", "--flex-volume-plugin-dir=plugins",
        f"--controllers={controllers}",
        # A write lost with etcd's leader takes 7 s to fail, and a busy machine adds to that.
        "--leader-elect-lease-duration=60s", "--leader-elect-renew-deadline=40s")
    cluster.wait(lambda: cluster.get("/api/v1/namespaces/default/serviceaccounts/default"), "controllers work")


def custom_resources(cluster: Cluster) -> None:
    cluster.namespace("shop")
    schema = {"type": "object", "properties": {"size": {"type": "integer"}}}
    cluster.kubectl("create -f -", named(
        "hats.shop.test", apiVersion="apiextensions.k8s.io/v1", kind="CustomResourceDefinition", spec={
            "group": "shop.test", "scope": "Namespaced", "names": {"plural": "hats", "kind": "Hat"},
            "versions": [{"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": schema}}]}))
    cluster.wait(lambda: "hats.shop.test" in cluster.kubectl("api-resources -o name"), "hats are known")
    for name, size in ("red", 1), ("tall", 2), ("red", 3):
        cluster.kubectl("-n shop apply --server-side -f -", named(name, apiVersion="shop.test/v1", kind="Hat", size=size))
    sizes = cluster.kubectl("-n shop get hats -o jsonpath={.items[*].size}")
    assert sizes == "3 2", sizes


def deployment(cluster: Cluster) -> None:
    def owners() -> list[str]:
        pods = cluster.get("/api/v1/namespaces/shop/pods")["items"]
        return [pod["metadata"]["ownerReferences"][0]["name"] for pod in pods]

    cluster.kubectl("-n shop create deployment web --image=never-pulled --replicas=5")
    cluster.wait(lambda: len(owners()) == 5, "five pods")
    replica_set = cluster.kubectl("-n shop get replicasets -o jsonpath={.items[*].metadata.name}")
    cluster.kubectl("-n shop scale deployment web --replicas=2")
    cluster.wait(lambda: owners() == [replica_set] * 2, "two pods of the replica set")


def namespace_deletion(cluster: Cluster) -> None:
    folders = [f"{kind}/shop" for kind in ("shop.test/hats", "deployments", "replicasets", "pods")]
    assert all(map(cluster.stored, folders))
    cluster.kubectl("delete namespace shop")
    assert not any(map(cluster.stored, folders)), "contents outlived their namespace"
    assert "shop" not in cluster.stored("namespaces")


def paged_lists(cluster: Cluster) -> None:
    path = cluster.namespace("pages")
    names = [f"n{n:02}" for n in range(50)]
    for name in names:
        cluster.call("POST", path, named(name))
    page = cluster.get(f"{path}?limit=7")
    # Later pages must show the time of the first.
    cluster.call("DELETE", f"{path}/{names[-1]}")
    cluster.call("POST", path, named("newer"))
    for at in range(0, len(names), 7):
        if at:
            page = cluster.get(f"{path}?limit=7&continue={page['metadata']['continue']}")
        assert [one["metadata"]["name"] for one in page["items"]] == names[at:at + 7], page
        assert page["metadata"].get("remainingItemCount", 0) == len(names[at + 7:]), page["metadata"]
    assert not page["metadata"].get("continue")


def consistent_lists(cluster: Cluster) -> str:
    def from_cache() -> int:
        wanted = ("apiserver_watch_cache_consistent_read_total", '"configmaps"', 'fallback="false"', 'success="true"')
        return sum(int(line.split()[-1]) for line in cluster.get("/metrics").splitlines()
                   if all(word in line for word in wanted))

    path = cluster.namespace(f"fresh-{secrets.token_hex(4)}")
    before, lists = from_cache(), 20
    for n in range(lists):
        written = cluster.call("POST", path, named(f"n{n}"))
        if n % 2:
            # The cache of ConfigMaps learns of this revision only by a progress notification.
            cluster.call("POST", path.replace("configmaps", "secrets"), named(f"n{n}"))
        assert version(written) in map(version, cluster.get(path)["items"]), "a list missed the write before it"
    cached = from_cache() - before
    # If progress requests get no answer, the API server falls back to the store, which hides it.
    assert cached >= lists, f"only {cached} of {lists} lists came from the cache"
    return f"{cached} of {lists} from the cache"


def compaction(cluster: Cluster) -> None:
    old = version(cluster.get("/api/v1/namespaces/default"))

    def compacted(node: int) -> bool:
        try:
            cluster.store.post("/v3/kv/range", {"key": b"any", "revision": old}, node)
        except HTTPError as error:
            return b"required revision has been compacted" in error.read()
        return False

    def expired() -> bool:
        try:
            cluster.get(f"/api/v1/namespaces?resourceVersion={old}&resourceVersionMatch=Exact")
        except Refused as error:
            return error.status == 410
        return False

    cluster.wait(lambda: all(map(compacted, cluster.store.processes)), "every node has compacted")
    cluster.wait(expired, "a list in the past is refused as too old")


class Change(NamedTuple):
    name: str
    kind: str
    value: str


class Load:
    """Writers and a watch, with all that they were told."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.path = cluster.namespace("load")
        self.position = version(cluster.get(self.path))
        # With its revision, which the answer to a deletion does not have.
        self.acknowledged: dict[Change, int | None] = {}
        self.uncertain: set[Change] = set()
        self.seen: dict[Change, int] = {}
        self.counts: dict[int, int] = defaultdict(int)
        self.watches = 0
        self.stop_writing = threading.Event()
        self.stop_watching = threading.Event()

    def write(self, writer: int) -> None:
        life = [("POST", "ADDED", "1"), ("PUT", "MODIFIED", "2"), ("PUT", "MODIFIED", "3"), ("DELETE", "DELETED", "3")]
        for n in itertools.count():
            if self.stop_writing.is_set():
                return
            name = f"w{writer}-{n}"
            thing = named(name)
            for method, kind, value in life if n % 2 else life[:-1]:
                change = Change(name, kind, value)
                try:
                    thing = self.cluster.call(method, self.path if method == "POST" else f"{self.path}/{name}",
                                              None if method == "DELETE" else {**thing, "data": {"value": value}})
                except Refused as error:
                    # Nobody else writes this object, so a conflict or "not found" is a wrong answer.
                    if error.status < 500 and error.status != 429:
                        raise
                    self.uncertain.add(change)
                    break
                self.acknowledged[change] = None if method == "DELETE" else version(thing)
                self.counts[writer] += 1

    def watch(self) -> None:
        while not self.stop_watching.is_set():
            self.watches += 1
            # Short, so that it is resumed often.
            path = f"{self.path}?watch=1&timeoutSeconds=2&resourceVersion={self.position}"
            with self.cluster.request("GET", path) as answer:
                for event in map(json.loads, answer):
                    thing = event["object"]
                    assert event["type"] != "ERROR", f"the watch cannot go on: {thing}"
                    change = Change(thing["metadata"]["name"], event["type"], thing["data"]["value"])
                    assert version(thing) > self.position, f"out of order after {self.position}: {event}"
                    assert change not in self.seen, f"twice: {event}"
                    self.seen[change] = self.position = version(thing)

    def check(self) -> None:
        for change, revision in self.acknowledged.items():
            assert change in self.seen, f"the watch missed {change}"
            assert revision in (None, self.seen[change]), f"{change}: written at {revision}, seen at {self.seen[change]}"
        invented = self.seen.keys() - self.acknowledged.keys() - self.uncertain
        assert not invented, f"nobody wrote {invented}"
        last = {change.name: change for change in self.seen}
        left = {(name, self.seen[change], change.value) for name, change in last.items() if change.kind != "DELETED"}
        listed = {(one["metadata"]["name"], version(one), one["data"]["value"])
                  for one in self.cluster.get(self.path)["items"]}
        assert listed == left, f"the list and the watch differ in {listed ^ left}"
        for node in self.cluster.store.processes:
            wrong = self.cluster.stored("configmaps/load", node).items() ^ {one[:2] for one in left}
            assert not wrong, f"node {node} and the watch differ in {wrong}"

    def summary(self) -> str:
        return (f"{len(self.acknowledged)} writes acknowledged, {len(self.uncertain)} not, "
                f"{len(self.seen)} events in {self.watches} watches")


@contextmanager
def running(load: Load) -> Iterator[Callable[[], None]]:
    """Yields a function that waits for more writes, and checks at the end that nothing was lost."""
    cluster = load.cluster
    with ThreadPoolExecutor(WRITERS + 1) as pool, ExitStack() as stack:
        stack.callback(load.stop_writing.set)
        stack.callback(load.stop_watching.set)
        watch = pool.submit(load.watch)
        writers = [pool.submit(load.write, writer) for writer in range(WRITERS)]

        def wait(condition: Callable[[], bool], what: str) -> None:
            def holds() -> bool:
                for task in watch, *writers:
                    if task.done() and task.exception():
                        raise AssertionError("a writer or the watch failed") from task.exception()
                return condition()

            cluster.wait(holds, what)

        def progress() -> None:
            before = load.counts.copy()
            wait(lambda: all(load.counts[n] >= before[n] + 100 for n in range(WRITERS)), "every writer gets on")

        progress()
        yield progress
        load.stop_writing.set()
        for writer in writers:
            writer.result()
        end = Change("end", "ADDED", "1")
        load.acknowledged[end] = version(cluster.call("POST", load.path, named(end.name, data={"value": end.value})))
        wait(lambda: end in load.seen, "the watch has the last write")
    watch.result()
    load.check()


def leader_kills(cluster: Cluster) -> str:
    load = Load(cluster)
    with running(load) as progress:
        for _ in range(2):
            leader = cluster.store.leader()
            cluster.store.kill(leader)
            progress()
            cluster.store.start(leader)
            progress()
    return load.summary()


def lease(cluster: Cluster) -> None:
    path = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/kube-controller-manager"
    before = cluster.get(path)["spec"]
    assert before["holderIdentity"] and before["leaseTransitions"] == 0, before
    cluster.wait(lambda: cluster.get(path)["spec"]["renewTime"] > before["renewTime"], "the lease is renewed")


# Consistent lists come twice: the second time, the API server's watches have had to reconnect.
STEPS: list[Callable[[Cluster], str | None]] = [
    start, custom_resources, deployment, namespace_deletion, paged_lists, consistent_lists, compaction, leader_kills,
    consistent_lists, lease]


def run(store: Store, programs: Path) -> None:
    with ExitStack() as stack:
        cluster = Cluster(store, programs, stack)
        for step in STEPS:
            began = time.monotonic()
            note = step(cluster)
            cluster.check_alive()
            print(f"{step.__name__.replace('_', ' ')} {time.monotonic() - began:.1f} s",
                  end=f" ({note}), " if note else ", ", flush=True)
        print("nothing lost")


def prepare() -> Path:
    return install.cached(f"conda/kubernetes-{KUBERNETES}", fetch) / "env/bin"


if __name__ == "__main__":
    sys.exit(application.main("Kubernetes", KUBERNETES, __doc__, prepare, run))
