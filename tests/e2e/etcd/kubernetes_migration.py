"""mmapd under kubeadm's etcd manifest, and a control plane that moves from etcd to mmapd and back.

    python3 -m tests.e2e.etcd.kubernetes_migration target/release/mmapd

Runs in a network namespace of its own, because the manifest has fixed ports. Needs micromamba, openssl and iproute2.
Logs are left in target/etcd/logs/kubernetes-migration.
"""

import argparse
import json
import shutil
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

from tests.e2e.etcd import install
from tests.e2e.etcd import with_kubernetes as kubernetes
from tests.e2e.etcd.deployment import Deployment
from tests.e2e.etcd.many_resources import install_kubeadm
from tests.support import commands
from tests.support.checks import absolute, named, parse, run_checks, select
from tests.support.nodes import Store, environment, get, wait_for

LOGS = install.LOGS / "kubernetes-migration"
# kubeadm rejects loopback addresses. The namespace has this one on its only interface.
ADDRESS = "192.0.2.1"


class StaticPod(Store):
    """Runs the command of kubeadm's manifest, and waits for its probes."""

    name = "etcd"

    def __init__(self, mmapd: Path) -> None:
        super().__init__(mmapd, logs=LOGS / "kubeadm")
        self.urls = [f"https://{ADDRESS}:2379"]
        api = {"apiVersion": "kubeadm.k8s.io/v1beta4"}
        documents = [
            {**api, "kind": "InitConfiguration", "localAPIEndpoint": {"advertiseAddress": ADDRESS},
             "nodeRegistration": {"name": "control", "criSocket": f"unix://{self.folder}/no-runtime"}},
            {**api, "kind": "ClusterConfiguration", "kubernetesVersion": kubernetes.KUBERNETES,
             "certificatesDir": f"{self.folder}/pki", "etcd": {"local": {"dataDir": f"{self.folder}/data"}}}]
        # The manifest's directory is not configurable, so kubeadm changes its root to the temporary one.
        root = self.folder / "root"
        root.mkdir()
        (root / "kubeadm.yaml").write_text("\n---\n".join(map(json.dumps, documents)))
        env = {"HOME": str(self.folder)}
        for phase in "certs all", "etcd local":
            commands.run(install_kubeadm(), "init", "phase", *phase.split(), f"--rootfs={root}",
                         "--config=/kubeadm.yaml", cwd=root, env=env)
        (self.folder / "pki").symlink_to(f"{root}{self.folder}/pki")
        pod = commands.run(kubernetes.prepare() / "kubectl", "label", "--local", "-o", "json", "-f",
                           root / "etc/kubernetes/manifests/etcd.yaml", "converted=json", env=env)
        [self.container] = json.loads(pod)["spec"]["containers"]
        self.binary = self.folder / self.container["command"][0]
        self.binary.symlink_to(mmapd)

    def arguments(self, node: int) -> list[str]:
        return list(self.container["command"][1:])

    def leads(self, node: int) -> bool:
        return True

    def wait_until_ready(self) -> None:
        ports = {port["name"]: port["containerPort"] for port in self.container["ports"]}
        probes = [self.container[f"{kind}Probe"]["httpGet"] for kind in ("startup", "liveness", "readiness")]

        def passes() -> bool:
            self.check_alive()
            return all(get(f"{it['scheme']}://{it['host']}:{ports[it['port']]}{it['path']}") for it in probes)

        wait_for(passes, "the probes pass")


def manifest(mmapd: Path) -> None:
    with StaticPod(mmapd) as store, ExitStack() as stack:
        ca, client = store.folder / "pki/etcd/ca.crt", store.folder / "pki/apiserver-etcd-client"
        read = [str(install.etcdctl()), "--endpoints=https://127.0.0.1:2379", f"--cacert={ca}", "get", "--prefix",
                "--keys-only", "/registry/shop.test/"]
        assert subprocess.run(read, env=environment(), capture_output=True, check=False).returncode
        assert "TLS handshake failed" in store.log(0).read_text()
        cluster = kubernetes.Cluster(store, kubernetes.prepare(), stack)
        kubernetes.start(cluster, flags=(f"--etcd-cafile={ca}", f"--etcd-certfile={client}.crt",
                                         f"--etcd-keyfile={client}.key"))
        kubernetes.custom_resources(cluster)
        assert "hats/shop/red" in commands.run(*read, f"--cert={client}.crt", f"--key={client}.key", env=environment())


def there_and_back(mmapd: Path) -> None:
    with Deployment(mmapd, install.etcd(), logs=LOGS / "moved") as store, ExitStack() as stack:
        cluster = kubernetes.Cluster(store, kubernetes.prepare(), stack)
        kubernetes.start(cluster)
        kubernetes.custom_resources(cluster)
        kubernetes.deployment(cluster)
        hats, pods = "/apis/shop.test/v1/namespaces/shop/hats", "/api/v1/namespaces/shop/pods"

        def move(binary: Path, replicas: int) -> None:
            before = cluster.get(hats)["items"]
            while cluster.processes:
                _, process = cluster.processes.popitem()
                process.kill()
                process.wait()
            # Else the next controller manager waits for the lease of the killed one.
            store.ctl("del /registry/leases/kube-system/kube-controller-manager")
            stored = store.ctl("get --prefix /registry/")["kvs"]
            store.replace(binary)
            assert store.ctl("get --prefix /registry/")["kvs"] == stored
            kubernetes.start(cluster)
            cluster.wait(lambda: cluster.get(hats)["items"] == before, "the objects have their resource versions")
            updated = cluster.call("PUT", f"{hats}/red", {**before[0], "size": 10 * replicas})
            assert kubernetes.version(updated) > max(it["mod_revision"] for it in stored)
            cluster.kubectl(f"-n shop scale deployment web --replicas={replicas}")
            cluster.wait(lambda: len(cluster.get(pods)["items"]) == replicas, "the controllers continue")

        move(mmapd, 4)
        move(install.etcd(), 6)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("mmapd", type=absolute)
    parser.add_argument("--isolated", action="store_true", help=argparse.SUPPRESS)
    arguments = parse(parser)
    checks = select(named(manifest, there_and_back), arguments)
    if not arguments.isolated:
        for fetch in install.etcd, kubernetes.prepare, install_kubeadm:
            fetch()
        shutil.rmtree(LOGS, ignore_errors=True)
        command = commands.isolated("tests.e2e.etcd.kubernetes_migration", arguments.mmapd, *checks, "--isolated")
        return subprocess.call(command, cwd=commands.ROOT)
    commands.raise_loopback()
    commands.run("ip", "address", "add", ADDRESS, "dev", "lo")
    run_checks(checks, arguments.mmapd)
    return 0


if __name__ == "__main__":
    sys.exit(main())
