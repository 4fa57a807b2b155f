"""kube-apiserver with 1000 CRDs on three nodes of mmapd, through restarts, a killed leader and a large deletion.

    python3 -m tests.e2e.etcd.many_resources target/release/mmapd

No watch of the API server may be cancelled, and no limit may reject it. The nodes have the default
limits of a pod of 2 GiB, and must stay within `limits.memory`. Also runs kubeadm's check of an external etcd.
Needs micromamba and openssl. Logs are left in target/etcd/logs/many-resources.
"""

import json
import resource
import shutil
import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path

from tests.e2e.etcd import install
from tests.e2e.etcd import with_kubernetes as kubernetes
from tests.e2e.etcd.with_kubernetes import Cluster, named
from tests.support import commands
from tests.support.checks import timed
from tests.support.nodes import Mmapd, get

CRDS = 1000
# The default of limits.memory in a pod of 2 GiB.
POD_MEMORY_MIB = 1365


def install_kubeadm() -> Path:
    def fetch(folder: Path) -> None:
        commands.run("micromamba", "create", "-y", "-p", folder / "env", "--override-channels", "-c", "conda-forge",
                     f"kubernetes-node={kubernetes.KUBERNETES}")

    return install.cached(f"conda/kubeadm-{kubernetes.KUBERNETES}", fetch) / "env/bin/kubeadm"


def kubeadm_preflight(cluster: Cluster) -> None:
    kubeadm = install_kubeadm()
    api = {"apiVersion": "kubeadm.k8s.io/v1beta4"}
    documents = [
        {**api, "kind": "InitConfiguration", "localAPIEndpoint": {"advertiseAddress": "192.0.2.1"},
         "nodeRegistration": {"name": "localhost", "criSocket": f"unix://{cluster.folder}/no-runtime"}},
        {**api, "kind": "ClusterConfiguration", "kubernetesVersion": kubernetes.KUBERNETES,
         "etcd": {"external": {"endpoints": cluster.store.urls}}}]
    (cluster.folder / "kubeadm.yaml").write_text("\n---\n".join(map(json.dumps, documents)))
    # It fails in any case, before it pulls images, because there is no container runtime.
    done = subprocess.run([kubeadm, "init", "phase", "preflight", "--config=kubeadm.yaml", "-v=1"], cwd=cluster.folder,
                          env=cluster.environment, capture_output=True, text=True, timeout=120, check=False)
    output = done.stdout + done.stderr
    assert "validating the external etcd version" in output, output
    assert "ExternalEtcdVersion" not in output, output


def custom_resources(cluster: Cluster) -> None:
    def create(nth: int) -> None:
        version = {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": {"type": "object"}}}
        spec = {"group": f"g{nth}.test", "scope": "Cluster", "names": {"plural": "hats", "kind": "Hat"},
                "versions": [version]}
        cluster.call("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions",
                     named(f"hats.g{nth}.test", spec=spec))

    def use(nth: int) -> None:
        # The first request makes the API server connect and watch.
        cluster.wait(lambda: cluster.get(f"/apis/g{nth}.test/v1/hats?resourceVersion=0"), f"CRD {nth} is served")

    with ThreadPoolExecutor(8) as pool:
        list(pool.map(create, range(CRDS)))
        list(pool.map(use, range(CRDS)))
    wait_for_watches(cluster)


def wait_for_watches(cluster: Cluster) -> None:
    def watches() -> float:
        lines = [line for url in cluster.store.urls for line in get(f"{url}/metrics").decode().splitlines()]
        return sum(float(line.split()[-1]) for line in lines if line.startswith("mmapd_watch_streams "))

    cluster.wait(lambda: watches() >= CRDS, "each CRD has its watch")


def rolling_restarts(cluster: Cluster) -> None:
    for node in 3 * [0, 1, 2]:
        process = cluster.store.processes.pop(node)
        process.terminate()
        assert process.wait(60) == 0
        cluster.store.start(node)
        wait_for_watches(cluster)


def killed_leader(cluster: Cluster) -> None:
    leader = cluster.store.leader()
    cluster.store.kill(leader)
    cluster.store.leader()
    cluster.store.start(leader)
    wait_for_watches(cluster)


def large_namespace(cluster: Cluster) -> None:
    cluster.call("POST", "/api/v1/namespaces", named("large"))
    path, data = "/api/v1/namespaces/large/configmaps", {"value": "x" * 50_000}
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda nth: cluster.call("POST", path, named(f"n{nth}", data=data)), range(2000)))
    cluster.call("DELETE", "/api/v1/namespaces/large")
    cluster.wait(lambda: "large" not in cluster.stored("namespaces"), "the namespace is gone")
    assert not cluster.stored("configmaps/large")


def initializations(cluster: Cluster) -> dict[str, int]:
    """A cache of the API server is initialized again whenever its watch has ended for good."""
    lines = [line.split() for line in cluster.get("/metrics").splitlines()
             if line.startswith("apiserver_watch_cache_initializations_total{")]
    return {name: int(count) for name, count in lines}


def verdict(cluster: Cluster, at_start: dict[str, int]) -> None:
    def write(nth: int) -> None:
        path = f"/apis/g{nth}.test/v1/hats"
        cluster.call("POST", path, named("red", apiVersion=f"g{nth}.test/v1", kind="Hat"))
        cluster.wait(lambda: cluster.get(f"{path}?resourceVersion=0")["items"], "its watch has the write")

    with ThreadPoolExecutor(8) as pool:
        list(pool.map(write, range(CRDS)))
    counts = initializations(cluster)
    again = [name for name, count in counts.items() if count != at_start.get(name, 1)]
    assert len(counts) >= CRDS and not again, f"{len(again)} of {len(counts)} watches ended: {again[:5]}"
    for node in cluster.store.processes:
        assert "a limit is reached" not in cluster.store.log(node).read_text(), cluster.store.log(node)


def peak_memory_mib(store: Mmapd, stop: threading.Event) -> int:
    """The most anonymous memory of any node until `stop` is set."""
    peak = 0
    while not stop.wait(0.05):
        for process in list(store.processes.values()):
            with suppress(OSError):
                lines = Path(f"/proc/{process.pid}/status").read_text().splitlines()
                peak = max([peak, *(int(line.split()[1]) >> 10 for line in lines if line.startswith("RssAnon:"))])
    return peak


def main(binary: str) -> None:
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    programs, logs = kubernetes.prepare(), install.LOGS / "many-resources"
    shutil.rmtree(logs, ignore_errors=True)
    settings = {"MMAPD_LIMITS__MEMORY": f"{POD_MEMORY_MIB}MiB"}
    with Mmapd(binary, 3, settings=settings, logs=logs) as store, ExitStack() as stack:
        stop = threading.Event()
        peak = stack.enter_context(ThreadPoolExecutor(1)).submit(peak_memory_mib, store, stop)
        stack.callback(stop.set)
        cluster = Cluster(store, programs, stack)
        kubernetes.start(cluster, compaction="1m", controllers="namespace-controller,serviceaccount-controller")
        at_start = initializations(cluster)
        for step in kubeadm_preflight, custom_resources, rolling_restarts, killed_leader, large_namespace:
            with timed(step.__name__):
                step(cluster)
                cluster.check_alive()
        verdict(cluster, at_start)
        stop.set()
        print(f"peak memory of a node: {peak.result()} MiB")
        assert 0 < peak.result() <= POD_MEMORY_MIB
        print(f"no watch ended; at the start these had several caches: {[k for k, n in at_start.items() if n > 1]}")


if __name__ == "__main__":
    main(sys.argv[1])
