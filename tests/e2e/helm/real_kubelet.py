"""A real kubelet and containerd run a release with one member, in an emulated machine.

    python3 -m tests.e2e.helm.real_kubelet target/release/mmapd target/release/mmapctl

Needs root, micromamba, ip, mkfs.ext4, objdump and openssl, on x86-64. Everything runs in namespaces of its own.
Logs are left in target/etcd/logs/kubelet.
"""

import argparse
import json
import os
import re
import shutil
import signal
import tempfile
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

from tests.e2e.archive import harness
from tests.e2e.etcd import install, with_kubernetes
from tests.e2e.etcd.with_kubernetes import Cluster, named
from tests.e2e.helm import api, guest, tools
from tests.e2e.helm.guest import Guest
from tests.e2e.helm.lifecycle import (
    CONTROLLERS,
    VERSION,
    start_control_plane,
    status_of,
)
from tests.e2e.helm.network import Network
from tests.e2e.helm.release import NAME, BaseRelease
from tests.support.checks import timed
from tests.support.commands import Running, run

LOGS = install.LOGS / "kubelet"
POD = f"{NAME}-1"
WAIT = ("--wait", "--wait-for-jobs", f"--timeout={guest.PATIENCE}s")


def container(release: BaseRelease) -> Any:
    [status] = release.pods()[1]["status"]["containerStatuses"]
    return status


def wait_for_restart(release: BaseRelease, before: Any) -> None:
    release.wait(lambda: (now := container(release))["ready"] and now["containerID"] != before["containerID"],
                 "a new container is ready")


def install_chart(release: BaseRelease) -> None:
    """The access Job takes the issuer from its own token, and the member fetches the keys with its own."""
    node = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [guest.NODE]}]}
    release.cluster.call("POST", "/api/v1/persistentvolumes", named("disk", spec={
        "capacity": {"storage": "10Gi"}, "accessModes": ["ReadWriteOnce"], "local": {"path": guest.VOLUME},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [node]}}}))
    release.helm("install", NAME, tools.CHART, *WAIT, "--set=replicas=1,image.repository=localhost/mmapd",
                 "--set=access.enabled=true", '--set-json=access.serviceAccounts=[{"name":"default","prefixes":["a/"]}]')
    release.load_credentials()
    token = release.kubectl("create", "token", "default", "--audience=mmapd", "--duration=24h").strip()
    release.wait(lambda: release.request("PUT", "/v1/keys/a/b", "c", token=token), "a service account can write")
    release.wait(lambda: status_of(lambda: release.request("PUT", "/v1/keys/b", "c", token=token)) == 403,
                 "it cannot write elsewhere")


def check_confinement(release: BaseRelease, machine: Guest) -> None:
    status = dict(re.findall(r"(\w+):\s+(.*)", machine.shell("cat /proc/$(pidof mmapd)/status")))
    assert status["Uid"].split() == ["65532"] * 4 and status["NSpid"].split()[-1] == "1", status
    assert (status["Seccomp"], status["NoNewPrivs"], int(status["CapBnd"], 16)) == ("2", "1", 0), status
    # Two thirds of resources.limits.memory.
    assert '"memory":"1365MiB"' in release.kubectl("logs", POD), "the node does not see its cgroup's limit"


def execute_and_forward(release: BaseRelease, _: Guest) -> None:
    release.kubectl("exec", POD, "--", "mmapctl", "put", "color", "blue", "--timeout=1m")
    forward = Running("kubectl", f"--namespace={release.namespace}", "port-forward", f"service/{NAME}-client", ":3001",
                      env=release.env)
    port = int(forward.wait_for(r"127\.0\.0\.1:(\d+)"))
    release.wait(lambda: release.request("GET", "/v1/keys/color", host="localhost", port=port) == "blue", "a forwarded read")
    forward.process.kill()


def kill_the_process(release: BaseRelease, machine: Guest) -> None:
    before = container(release)
    machine.shell("kill -KILL $(pidof mmapd)")
    release.wait(lambda: container(release)["lastState"].get("terminated", {}).get("exitCode") == 128 + signal.SIGKILL,
                 "the kubelet reports the signal")
    wait_for_restart(release, before)


def cut_the_power(release: BaseRelease, machine: Guest) -> None:
    before = container(release)
    machine.cut_power()
    machine.start()
    wait_for_restart(release, before)


def delete_the_pod(release: BaseRelease, _: Guest) -> None:
    path = f"/api/v1/namespaces/{release.namespace}/pods?watch=1&fieldSelector=metadata.name={POD}"
    with release.cluster.request("GET", path) as changes:
        release.kubectl("delete", f"pod/{POD}", "--wait=false")
        last = next(change["object"] for change in map(json.loads, changes) if change["type"] == "DELETED")
    [status] = last["status"]["containerStatuses"]
    assert status["state"]["terminated"]["exitCode"] == 0, status


def roll_back_a_stopped_member(release: BaseRelease, _: Guest) -> None:
    """The hook relies on the order in which the kubelet resolves variables."""
    release.upgrade(settings={"storage": {"quota": "plenty"}})
    path = f"/api/v1/namespaces/{release.namespace}/pods/{POD}/log"
    release.wait(lambda: "plenty" in release.cluster.get(path), "the member rejects the setting")
    release.helm("rollback", NAME, *WAIT)


STEPS: list[Callable[[BaseRelease, Guest], None]] = [
    check_confinement, execute_and_forward, kill_the_process, cut_the_power, delete_the_pod, roll_back_a_stopped_member]


def scenario(release: BaseRelease, machine: Guest) -> None:
    """A continuous writer would take the guest's only CPU, so one write precedes each step."""
    install_chart(release)
    written = set()
    for step in STEPS:
        with timed(step.__name__):
            key = f"steps/{step.__name__}"
            release.wait(partial(release.request, "PUT", f"/v1/keys/{key}", "x"), "a write succeeds")
            written.add(key)
            step(release, machine)
            assert {item["key"] for item in release.get("/v1/keys?prefix=steps/")["items"]} == written


def is_ready(cluster: Cluster) -> bool:
    conditions = cluster.get(f"/api/v1/nodes/{guest.NODE}")["status"]["conditions"]
    return any((one["type"], one["status"]) == ("Ready", "True") for one in conditions)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("mmapd", type=Path)
    parser.add_argument("mmapctl", type=Path)
    arguments = parser.parse_args()
    # Downloads come first, because the namespace has no route to anywhere.
    programs = with_kubernetes.prepare()
    helm = tools.helm(tools.HELM_4)
    packages = guest.download()
    os.environ["PATH"] += ":/usr/sbin:/sbin"
    harness.isolate("tests.e2e.helm.real_kubelet", install=lambda: None)
    # A shell makes its background jobs ignore this signal.
    signal.signal(signal.SIGINT, signal.default_int_handler)

    shutil.rmtree(LOGS, ignore_errors=True)
    with ExitStack() as stack:
        work = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="kubelet-", ignore_cleanup_errors=True)))
        binaries = work / "bin"
        binaries.mkdir()
        # The guest unpacks the image slowly.
        run("strip", "-o", binaries / "mmapd", arguments.mmapd.resolve())
        run("strip", "-o", binaries / "mmapctl", arguments.mmapctl.resolve())
        # Without the node controller, nothing would remove a new node's taint.
        cluster = start_control_plane(binaries, programs, stack, LOGS, f"{CONTROLLERS},persistentvolume-binder-controller",
                                      "--disable-admission-plugins=TaintNodesByCondition",
                                      "--kubelet-preferred-address-types=InternalIP")
        cluster.patience = guest.PATIENCE
        # Leaves the CPU to the guest.
        cluster.poll_interval = 2
        cluster.spawn("kube-scheduler", "--kubeconfig=config", "--secure-port=0", "--leader-elect=false")
        Network(cluster, work)
        machine = Guest(packages, cluster, binaries, VERSION, work)
        machine.start()
        stack.callback(machine.cut_power)
        # Runs before the API server is killed.
        stack.callback(api.STOPPING.set)
        cluster.wait(lambda: is_ready(cluster), "the node is ready")
        scenario(BaseRelease(cluster, work, helm, binaries, "shop"), machine)
    print("kubelet: all steps passed")


if __name__ == "__main__":
    main()
