"""Installs, damages, scales, upgrades and restores releases of the chart while a client writes.

    python3 -m tests.helm.lifecycle target/release/mmapd target/release/mmapctl [SCENARIO...]

Helm, the API server and the controller manager are real. Needs root, micromamba, ip, objdump and openssl.
Everything runs in namespaces of its own. Logs are left in target/etcd/logs/helm.
"""

import argparse
import json
import os
import re
import shutil
import signal
import ssl
import subprocess
import tempfile
import time
import tomllib
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from urllib.error import HTTPError

from tests.archive import harness
from tests.etcd import install, with_kubernetes
from tests.etcd.with_kubernetes import Cluster, Refused, named
from tests.helm import api, image, tools
from tests.helm.kubelet import Kubelet
from tests.helm.network import GATEWAY, Network, forward
from tests.helm.release import NAME, Release, Writer
from tests.support.commands import ROOT, run
from tests.support.nodes import Mmapd, get

LOGS = install.LOGS / "helm"
VERSION = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
CONTROLLERS = ",".join(f"{name}-controller" for name in (
    "disruption", "endpointslice", "garbage-collector", "job", "persistentvolumeclaim-protection", "serviceaccount",
    "statefulset"))


def status_of(request: Callable[[], object]) -> int:
    try:
        request()
    except Refused as error:
        return error.status
    return 200


def install_with_defaults(release: Release) -> None:
    notes = release.helm("install", NAME, tools.CHART, "--wait")
    release.load_credentials()
    release.settle(3)
    assert status_of(lambda: release.request("GET", "/v1/keys", token="")) == 401
    try:
        release.request("GET", "/v1/status", host=release.node_host(1), port=3003)
    except (ssl.SSLError, ConnectionError):
        pass
    else:
        raise AssertionError("the peer port accepts a client without a certificate")

    # `kubectl port-forward` needs a real kubelet.
    commands = "".join(re.findall(r"(?m)^  .*\n", notes.partition("NOTES:")[2]))
    commands, count = re.subn(rf".* port-forward service/{NAME}-client 3001\n", "", commands)
    assert count == 1, notes
    forward(("127.0.0.1", 3001), lambda: (release.host, 3001))
    # The last command is `mmapctl health`, which may find a loaded machine too slow.
    assert "tolerates 1 voter failure" in release.shell(f"{commands.rstrip()} || true"), commands
    release.wait(release.test, "`helm test` passes")


def kill_the_leader(release: Release, _: Writer) -> None:
    leader = release.leader()
    release.signal(leader, signal.SIGKILL)
    release.wait(lambda: release.pods()[leader]["status"]["containerStatuses"][0]["restartCount"], "a restart")
    release.settle(3)
    release.delete_pods(release.leader())
    release.settle(3)


def delete_a_volume(release: Release, _: Writer) -> None:
    release.delete_pods(release.leader(), volumes=True)
    release.settle(3)


def scale_up(release: Release, _: Writer) -> None:
    before = release.uids()
    release.upgrade("--wait", replicas=5)
    release.settle(5)
    assert before < release.uids(), "scaling restarted a pod"


def scale_down(release: Release, writer: Writer) -> None:
    release.shell("mmapctl leader --transfer 5")
    release.upgrade("--wait", replicas=3)
    assert release.voters().keys() == {1, 2, 3}
    release.settle(3)
    leader = release.leader()
    release.signal(leader, signal.SIGSTOP)
    writer.check()
    assert not release.test(), "`helm test` passes although a member hangs"
    release.signal(leader, signal.SIGKILL)
    release.settle(3)


def scale_up_and_roll_back(release: Release, writer: Writer) -> None:
    """Pods 4 and 5 find the volumes that they had before."""
    scale_up(release, writer)
    release.helm("rollback", NAME, "--wait")
    assert release.voters().keys() == {1, 2, 3}
    release.settle(3)


def upgrade(release: Release, _: Writer) -> None:
    """Changes the image, a setting and the certificate's names, and enables monitoring and backups."""
    for kind in "ServiceMonitor", "PrometheusRule":
        plural = f"{kind.lower()}s"
        schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
        release.cluster.call("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", named(
            f"{plural}.monitoring.coreos.com", spec={
                "group": "monitoring.coreos.com", "scope": "Namespaced", "names": {"plural": plural, "kind": kind},
                "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}]}))
    release.create_secret("s3", {"AWS_ACCESS_KEY_ID": harness.KEY_ID, "AWS_SECRET_ACCESS_KEY": harness.SECRET})
    keygen = install.debian("age") / "usr/bin/age-keygen"
    identity = run(keygen)
    release.create_secret("age", {"identity": identity})
    before = release.uids()
    release.upgrade(
        "--wait", image={"tag": "next"}, settings={"storage": {"history": 2000000}}, tls={"extraNames": [GATEWAY]},
        monitoring={"serviceMonitor": True, "alerts": True, "dashboard": True},
        backup={"url": "s3://backups/mmapd", "endpoint": f"http://{GATEWAY}:8333", "credentialsSecret": "s3",
                "encryptTo": [run(keygen, "-y", typed=identity).strip()], "identitySecret": "age"})
    release.settle(3)
    assert not before & release.uids()
    assert {pod["spec"]["containers"][0]["image"] for pod in release.pods().values()} == {"mmapd:next"}
    assert re.search(r"storage\.history +environment +2000000", release.shell("mmapctl settings list"))
    forward((GATEWAY, 3001), lambda: (release.host, 3001))
    release.request("GET", "/v1/status", host=GATEWAY)

    path = f"/apis/monitoring.coreos.com/v1/namespaces/{release.namespace}/servicemonitors/{NAME}"
    [endpoint] = release.cluster.get(path)["spec"]["endpoints"]
    credentials = endpoint["authorization"]["credentials"]
    token = release.secret(credentials["name"])[credentials["key"]]
    assert "mmapd_raft_term" in release.request("GET", "/metrics", host=endpoint["tlsConfig"]["serverName"], token=token)
    assert status_of(lambda: release.request("GET", "/v1/keys", token=token)) == 403


def upgrade_without_changes(release: Release, _: Writer) -> None:
    def state() -> object:
        return release.uids(), [release.secret(f"{NAME}-{name}") for name in ("auth", "ca", "monitor", "tls")]

    before = state()
    release.upgrade("--wait")
    assert state() == before


def renew_the_certificate(release: Release, _: Writer) -> None:
    before = release.uids()
    old = release.secret(f"{NAME}-tls")["tls.crt"]
    release.kubectl("annotate", f"secret/{NAME}-tls", "checksum/names-")
    release.upgrade("--wait")
    renewed = release.secret(f"{NAME}-tls")["tls.crt"]
    assert renewed != old
    for node in release.pods():
        release.wait(partial(presents, release.node_host(node), renewed), f"node {node} has the new certificate")
    assert release.uids() == before


def presents(host: str, certificate: str) -> bool:
    return ssl.get_server_certificate((host, 3001), timeout=5) == certificate


def delete_all_volumes(release: Release, writer: Writer) -> None:
    backed_up = len(writer.acknowledged)
    revision = release.get("/v1/keys?limit=1")["revision"]
    release.wait(lambda: any(one["to_revision"] >= revision for one in release.get("/v1/backups")["ranges"]),
                 "the writes are backed up")
    release.delete_pods(1, 2, 3, volumes=True)
    writer.excused |= set(writer.acknowledged[backed_up:])


def readiness(release: Release) -> str:
    try:
        return get(f"http://{release.node_host(1)}:3002/readyz").decode()
    except HTTPError as error:
        return error.read().decode()


def recover_from_a_survivor(release: Release, writer: Writer) -> None:
    replicated = len(writer.acknowledged)
    release.wait(lambda: release.request("GET", "/v1/keys?limit=1", host=release.node_host(1)), "node 1 is current")
    release.delete_pods(2, 3, volumes=True)
    writer.excused |= set(writer.acknowledged[replicated:])
    release.wait(lambda: "cluster.recover = " in readiness(release), "the survivor prints the value")
    value = readiness(release).partition("cluster.recover = ")[2].partition('"')[0]
    release.upgrade("--no-hooks", "--set-string", f"settings.cluster.recover={value}")
    release.kubectl("delete", "pods", f"--selector=app.kubernetes.io/instance={NAME}")
    release.settle(3)


def restore_on_request(release: Release, writer: Writer) -> None:
    delete_all_volumes(release, writer)
    release.wait(lambda: "backup.restore" in readiness(release), "the nodes wait beside the archive")
    release.upgrade(backup={"restore": True})
    release.kubectl("delete", "pods", f"--selector=app.kubernetes.io/instance={NAME}")
    release.settle(3)


def restore_automatically(release: Release, writer: Writer) -> None:
    delete_all_volumes(release, writer)
    release.settle(3)


def reinstall(release: Release, _: Writer) -> None:
    values = release.helm("get", "values", NAME, "--output=json")
    release.helm("uninstall", NAME, "--wait")
    release.wait(lambda: not release.pods(), "the pods are gone")
    release.helm("install", NAME, tools.CHART, "--wait", "--values=-", typed=values)
    release.settle(3)
    release.wait(release.test, "`helm test` passes")


STEPS = [kill_the_leader, delete_a_volume, scale_up, scale_down, scale_up_and_roll_back, upgrade,
         upgrade_without_changes, renew_the_certificate, recover_from_a_survivor, restore_on_request,
         restore_automatically, scale_up_and_roll_back, reinstall]


def whole_life(release: Release) -> None:
    install_with_defaults(release)
    writer = Writer(release)
    with harness.SeaweedFs(Path(tempfile.mkdtemp(dir=release.kubelet.work))):
        forward((GATEWAY, 8333), lambda: ("127.0.0.1", 8333))
        for step in STEPS:
            began = time.monotonic()
            step(release, writer)
            writer.check()
            print(f"  {step.__name__.replace('_', ' ')}: {time.monotonic() - began:.0f} s, "
                  f"{len(writer.acknowledged)} writes acknowledged")
        writer.stopped.set()
        release.helm("uninstall", NAME, "--wait")


def etcdctl(release: Release, *arguments: str) -> subprocess.CompletedProcess[str]:
    command = [str(install.etcdctl()), f"--endpoints=http://{NAME}-etcd.{release.namespace}:2379",
               "--dial-timeout=1m", "--command-timeout=1m", *arguments]
    return subprocess.run(command, env={}, capture_output=True, text=True, check=False)


def etcd_with_password(release: Release) -> None:
    """Also grows a single member to three, and repairs an installation whose image does not exist."""
    release.helm("install", NAME, tools.CHART, "--set=etcd.service=password,replicas=1,image.tag=misspelled")
    release.wait(release.pods, "the pod exists")
    release.upgrade("--wait", image={"tag": VERSION})
    release.load_credentials()
    release.settle(1)
    [command] = re.findall(r".*root-password.*", release.helm("get", "notes", NAME))
    root = f"--user=root:{release.shell(command)}"
    release.wait(lambda: etcdctl(release, root, "put", "color", "blue").returncode == 0, "root can write")
    assert "user name is empty" in etcdctl(release, "get", "color").stderr
    assert "authentication failed" in etcdctl(release, "--user=root:wrong", "get", "color").stderr
    release.upgrade("--wait", replicas=3)
    release.settle(3)
    assert etcdctl(release, root, "get", "color", "--print-value-only").stdout == "blue\n"
    members = json.loads(etcdctl(release, root, "member", "list", "--write-out=json").stdout)["members"]
    urls = [url for member in members for url in member["clientURLs"]]
    assert len(urls) == 3
    assert etcdctl(release, root, f"--endpoints={','.join(urls)}", "endpoint", "health").returncode == 0
    release.upgrade("--wait", etcd={"rootPassword": 'a "new" $(password)'})
    assert etcdctl(release, '--user=root:a "new" $(password)', "get", "color").returncode == 0
    assert "authentication failed" in etcdctl(release, root, "get", "color").stderr
    release.wait(release.test, "`helm test` passes")
    release.helm("uninstall", NAME, "--wait")


def etcd_without_password(release: Release) -> None:
    release.helm("install", NAME, tools.CHART, "--wait", "--set=etcd.service=open")
    release.load_credentials(auth=None)
    release.settle(3)
    assert etcdctl(release, "put", "color", "blue").stdout == "OK\n"
    release.wait(release.test, "`helm test` passes")
    release.upgrade("--wait", etcd={"service": "password"})
    release.load_credentials()
    release.settle(3)
    assert "user name is empty" in etcdctl(release, "get", "color").stderr
    # The cluster has stored its requirement to authenticate, which one upgrade must clear.
    release.upgrade("--wait", etcd={"service": "open"})
    release.load_credentials(auth=None)
    release.settle(3)
    assert etcdctl(release, "get", "color", "--print-value-only").stdout == "blue\n"
    release.helm("uninstall", NAME, "--wait")


def rendered_with_own_secrets(release: Release) -> None:
    """Runs the manual's commands for `helm template`, then rotates the admin token."""
    manual = (ROOT / "docs/kubernetes.md").read_text().partition("\n## GitOps")[2]
    commands = "".join(re.findall(r"(?s)```sh\n(.*?)```", manual)[:1])
    (release.folder / "deploy").symlink_to(ROOT / "deploy")
    release.shell(f"kubectl config set-context --current --namespace={release.namespace}\n{commands}")
    release.load_credentials()
    release.settle(3)

    old = release.token
    release.kubectl("patch", "secret", f"{NAME}-auth", "--patch", json.dumps({"stringData": {"token": old[::-1]}}))
    release.kubectl("rollout", "restart", f"statefulset/{NAME}")
    release.kubectl("rollout", "status", f"statefulset/{NAME}", "--timeout=5m")
    release.load_credentials()
    release.settle(3)
    assert status_of(lambda: release.request("GET", "/v1/keys", token=old)) == 401


def upgrade_while_a_pod_is_down(release: Release) -> None:
    def refused_revision(tag: str) -> int:
        before = release.uids()
        release.signal(1, signal.SIGSTOP)
        release.wait(lambda: not release.pods()[1]["status"]["containerStatuses"][0]["ready"], "pod 1 is not ready")
        try:
            release.upgrade(image={"tag": tag})
        except RuntimeError as error:
            [revision] = re.findall(rf"not ready: {NAME}-1\. .* allowQuorumLossInRevision=(\d+)", str(error))
        else:
            raise AssertionError("the upgrade restarts a pod while another one is down")
        assert release.uids() == before
        return int(revision)

    release.helm("install", NAME, tools.CHART, "--wait")
    release.load_credentials()
    release.settle(3)
    release.upgrade(image={"tag": "next"}, allowQuorumLossInRevision=refused_revision("next"))
    release.signal(1, signal.SIGCONT)
    release.kubectl("rollout", "status", f"statefulset/{NAME}", "--timeout=5m")
    release.settle(3)
    # The release keeps the override among its values, but it has expired.
    refused_revision(VERSION)
    release.upgrade(service={"annotations": {"restarts": "nothing"}})
    release.signal(1, signal.SIGCONT)
    release.helm("uninstall", NAME, "--wait")


SCENARIOS = {
    "whole-life": (whole_life, tools.HELM_4),
    "etcd-with-password": (etcd_with_password, tools.HELM_3),
    "etcd-without-password": (etcd_without_password, tools.HELM_3),
    "quorum-guard": (upgrade_while_a_pod_is_down, tools.HELM_3),
    "gitops": (rendered_with_own_secrets, tools.HELM_4),
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("mmapd", type=Path)
    parser.add_argument("mmapctl", type=Path)
    parser.add_argument("scenarios", nargs="*", metavar="SCENARIO", help=", ".join(SCENARIOS))
    arguments = parser.parse_args()
    if unknown := set(arguments.scenarios) - SCENARIOS.keys():
        parser.error(f"there is no scenario {', '.join(unknown)}")
    # Downloads come first, because the namespace has no route to anywhere.
    programs = with_kubernetes.prepare()
    helms = {version: tools.helm(version) for _, version in SCENARIOS.values()}
    install.etcdctl()
    install.debian("age")
    os.environ["PATH"] += ":/usr/sbin:/sbin"
    harness.isolate("tests.helm.lifecycle")
    # A shell makes its background jobs ignore this signal.
    signal.signal(signal.SIGINT, signal.default_int_handler)

    shutil.rmtree(LOGS, ignore_errors=True)
    with ExitStack() as stack:
        work = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="helm-", ignore_cleanup_errors=True)))
        binaries = work / "bin"
        binaries.mkdir()
        shutil.copy(arguments.mmapd, binaries / "mmapd")
        shutil.copy(arguments.mmapctl, binaries / "mmapctl")
        built = image.unpack(binaries, work / "image")
        cluster = Cluster(stack.enter_context(Mmapd(binaries / "mmapd", logs=LOGS)), programs, stack)
        with_kubernetes.start(cluster, compaction="5m", controllers=CONTROLLERS)
        # No earlier release has automatic membership, so the upgrade goes to another tag of the same files.
        images = dict.fromkeys([f"mmapd:{VERSION}", "mmapd:next", f"registry.example/mmapd:{VERSION}"], built)
        kubelet = Kubelet(cluster, Network(cluster, work), images, work, LOGS)
        # Runs before the API server is killed.
        stack.callback(api.STOPPING.set)
        for name in arguments.scenarios or SCENARIOS:
            scenario, version = SCENARIOS[name]
            print(f"{name}, with Helm {version}")
            scenario(Release(kubelet, helms[version], binaries, name))
    print("helm: all scenarios passed")


if __name__ == "__main__":
    main()
