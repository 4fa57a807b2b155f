"""Installs, damages, scales, upgrades and restores releases of the chart while a client writes.

    python3 -m tests.e2e.helm.lifecycle target/release/mmapd target/release/mmapctl [CHECK...] [--released DIRECTORY]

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
import textwrap
import time
import tomllib
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from urllib.error import HTTPError

from tests.e2e.archive import harness
from tests.e2e.etcd import install, with_kubernetes
from tests.e2e.etcd.with_kubernetes import Cluster, Refused, named
from tests.e2e.helm import api, image, tools
from tests.e2e.helm.kubelet import Kubelet
from tests.e2e.helm.network import GATEWAY, Network, forward
from tests.e2e.helm.release import NAME, Release, Writer
from tests.support.checks import parse, select, timed
from tests.support.commands import ROOT, run
from tests.support.nodes import Etcd, Mmapd, get

LOGS = install.LOGS / "helm"
VERSION = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
COMMITS = dict(re.findall(r"(?m)^([\d.]+) (\w+) ", (ROOT / "tests/fixtures/released/releases.txt").read_text()))
PREVIOUS = list(COMMITS)[-1]
CONTROLLERS = ",".join(f"{name}-controller" for name in (
    "disruption", "endpointslice", "garbage-collector", "job", "persistentvolumeclaim-protection", "serviceaccount",
    "statefulset"))


def status_of(request: Callable[[], object]) -> int:
    try:
        request()
    except Refused as error:
        return error.status
    return 200


def failure(command: Callable[[], object]) -> str:
    try:
        command()
    except RuntimeError as error:
        return str(error)
    raise AssertionError("the command succeeded")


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


def wait_for_backup(release: Release) -> int:
    """Returns a restorable revision that has all writes so far."""
    revision = release.get("/v1/keys?limit=1")["revision"]
    release.wait(lambda: any(one["to_revision"] >= revision for one in release.get("/v1/backups")["ranges"]),
                 "the writes are backed up")
    return max(int(one["to_revision"]) for one in release.get("/v1/backups")["ranges"])


def lose_volumes_together(release: Release, *nodes: int) -> None:
    """The new pods wait until all old ones are gone. A leader that is still stopping would admit them one by one."""
    pods = {(release.namespace, f"{NAME}-{node}") for node in nodes}
    release.kubelet.unschedulable |= pods
    release.delete_pods(*nodes, volumes=True)
    release.kubelet.unschedulable -= pods


def delete_all_volumes(release: Release, writer: Writer) -> None:
    backed_up = len(writer.acknowledged)
    wait_for_backup(release)
    lose_volumes_together(release, 1, 2, 3)
    writer.excused |= set(writer.acknowledged[backed_up:])


def readiness(release: Release) -> str:
    try:
        return get(f"http://{release.node_host(1)}:3002/readyz").decode()
    except HTTPError as error:
        return error.read().decode()


def recover_from_a_survivor(release: Release, writer: Writer) -> None:
    replicated = len(writer.acknowledged)
    release.wait(lambda: release.request("GET", "/v1/keys?limit=1", host=release.node_host(1)), "node 1 is current")
    lose_volumes_together(release, 2, 3)
    writer.excused |= set(writer.acknowledged[replicated:])
    release.wait(lambda: "cluster.recover = " in readiness(release), "the survivor prints the value")
    value = readiness(release).partition("cluster.recover = ")[2].partition('"')[0]
    release.upgrade("--no-hooks", "--set", f"recovery.cluster={value}")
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
    release.mmapctl("status")
    release.kubectl("delete", f"statefulset/{NAME}")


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


def roll_back_a_stopped_cluster(release: Release) -> None:
    release.install(1)
    release.mmapctl("put", "color", "blue")
    release.upgrade(settings={"storage": {"quota": "plenty"}})
    log = release.kubelet.worker(release.namespace, f"{NAME}-1").log
    release.wait(lambda: "exited with 78" in log.read_text(), "the member rejects the setting")
    release.helm("rollback", NAME, "--wait")
    release.settle(1)
    assert release.mmapctl("get", "color").strip() == "blue"

    # The Job removes two members, and then Kubernetes rejects the new claim template.
    release.upgrade("--wait", replicas=3, serviceAccount={"create": True}, commonLabels={"team": "a"})
    release.settle(3)
    assert "Forbidden" in failure(lambda: release.upgrade(replicas=1, storage={"size": "20Gi"}))
    release.helm("rollback", NAME, "--wait")
    release.settle(3)
    release.helm("uninstall", NAME, "--wait")


def roll_back_to_open(release: Release) -> None:
    """The Job of the open revision must remove members of a cluster that demands a token."""
    release.helm("install", NAME, tools.CHART, "--wait", "--set=etcd.service=open,replicas=1")
    release.mmapctl("put", "color", "blue")
    release.upgrade("--wait", etcd={"service": "password"})
    release.upgrade("--wait", replicas=3)
    release.load_credentials()
    release.settle(3)
    release.helm("rollback", NAME, 1, "--wait")
    release.load_credentials(auth=None)
    release.settle(1)
    assert etcdctl(release, "get", "color", "--print-value-only").stdout == "blue\n"
    # Now the Job sends a token that the cluster does not need.
    release.upgrade("--wait", replicas=3)
    release.settle(3)
    release.helm("uninstall", NAME, "--wait")


def log_in_with_a_service_account(release: Release) -> None:
    """An application in another namespace has only the manual's volume."""
    shop = release.neighbour("shop")
    shop.kubectl("create", "serviceaccount", "web")
    web = {"namespace": shop.namespace, "name": "web", "prefixes": ["shop/", "$(MMAPD_TOKEN)/"]}
    release.install(3, access={"enabled": True, "serviceAccounts": [web]}, serviceAccount={"create": True})
    [volume] = re.findall(r"(?s)```yaml\n(projected:.*?)```", (ROOT / "docs/kubernetes.md").read_text())
    members = release.pods()[1]["spec"]
    shop.kubectl("create", "-f", "-", typed=f"""
apiVersion: v1
kind: Pod
metadata: {{name: web, labels: {{mmapd-client: "true"}}}}
spec:
  serviceAccountName: web
  automountServiceAccountToken: false
  securityContext: {json.dumps(members["securityContext"])}
  containers:
    - name: web
      image: mmapd:{VERSION}
      args: [watch, shop/]
      securityContext: {json.dumps(members["containers"][0]["securityContext"])}
      env:
        - {{name: MMAPD_ENDPOINTS, value: "https://{release.host}:3001"}}
        - {{name: MMAPD_TOKEN_FILE, value: /run/mmapd/token}}
        - {{name: MMAPD_CACERT, value: /run/mmapd/ca.crt}}
      volumeMounts: [{{name: mmapd, mountPath: /run/mmapd}}]
  volumes:
    - name: mmapd
{textwrap.indent(volume, " " * 6)}""")
    shop.kubectl("wait", "--for=condition=Ready", "pod/web")
    pod = release.kubelet.worker(shop.namespace, "web")
    release.wait(lambda: release.request("PUT", "/v1/keys/shop/hat", "red") and "shop/hat" in pod.log.read_text(),
                 "the application sees a change")
    pod.execute("mmapctl", "put", "$(MMAPD_TOKEN)/a", "literal")
    assert "permission" in failure(lambda: pod.execute("mmapctl", "put", "other", "x"))
    shop.kubectl("delete", "pod/web", "--wait=false")

    def statuses(account: str = "web") -> list[int]:
        token = shop.kubectl("create", "token", account, "--audience=mmapd").strip()
        return [status_of(partial(release.request, method, "/v1/keys/shop/hat", token=token)) for method in ("GET", "PUT")]

    assert statuses() == [200, 200] and statuses("default") == [401, 401]
    before = release.uids()
    release.mmapctl("role", "set", "by-hand", "--prefix=other/")
    release.upgrade("--wait", "--wait-for-jobs", access={"serviceAccounts": [web | {"verbs": ["read", "observe"]}]})
    assert statuses() == [200, 403]
    release.upgrade("--wait", "--wait-for-jobs", access={"serviceAccounts": []})
    roles = release.mmapctl("role", "ls")
    assert statuses() == [401, 401] and "web" not in roles and "by-hand" in roles
    release.helm("rollback", NAME, "--wait", "--wait-for-jobs")
    release.wait(lambda: statuses() == [200, 403], "the rollback grants the access again")
    release.helm("rollback", NAME, "--wait", "--wait-for-jobs")
    release.wait(lambda: statuses() == [401, 401], "a rollback revokes the access")
    release.upgrade("--wait", "--wait-for-jobs", access={"serviceAccounts": [web]})
    assert statuses() == [200, 200] and release.uids() == before
    release.upgrade("--wait", "--wait-for-jobs", access={"enabled": False, "serviceAccounts": []})
    assert statuses() == [401, 401]
    release.helm("uninstall", NAME, "--wait")


def replace_credentials(release: Release) -> None:
    """The manual's procedures for a lost admin token and a stolen key."""
    release.install(3)
    release.mmapctl("put", "color", "blue")
    old_token, old_ca = release.token, release.secret(f"{NAME}-tls")["ca.crt"]
    release.kubectl("delete", "secret", f"{NAME}-auth")
    release.upgrade()
    release.load_credentials()
    release.settle(3)
    assert status_of(lambda: release.request("GET", "/v1/keys", token=old_token)) == 401
    release.kubectl("delete", "secret", f"{NAME}-ca", f"{NAME}-tls")
    release.upgrade("--no-hooks")
    release.delete_pods(1, 2, 3)
    release.load_credentials()
    release.settle(3)
    published = release.kubectl("get", f"configmap/{NAME}-ca.crt", r"--output=jsonpath={.data.ca\.crt}")
    assert old_ca != published == release.secret(f"{NAME}-tls")["ca.crt"]
    assert release.mmapctl("get", "color").strip() == "blue"
    release.helm("uninstall", NAME, "--wait")


def restore_a_file(release: Release, file: Path) -> None:
    claim = release.cluster.call("POST", f"/api/v1/namespaces/{release.namespace}/persistentvolumeclaims", named(
        "snapshots", spec={"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}))
    volume = release.kubelet.work / f"claim-{claim['metadata']['uid']}"
    volume.mkdir()
    shutil.copyfile(file, volume / file.name)
    release.install(1, recovery={"file": file.name, "volume": {"persistentVolumeClaim": {"claimName": "snapshots"}}})
    assert release.mmapctl("get", "color").strip() == "blue"


def restore_files(release: Release) -> None:
    snapshot, backup = release.folder / "snapshot.db", release.folder / "monday.backup"
    with Etcd(install.etcd(), logs=LOGS) as etcd:
        for command in ("put", "color", "blue"), ("snapshot", "save", snapshot):
            run(install.etcdctl(), f"--endpoints={etcd.urls[0]}", *command)
    restore_a_file(release, snapshot)
    (release.folder / "ca.crt").write_text(release.secret(f"{NAME}-tls")["ca.crt"])
    release.shell(f"mmapctl backup {backup} --endpoint=https://{release.host}:3001 --cacert=ca.crt --token={release.token}")
    release.helm("uninstall", NAME, "--wait")

    copy = release.neighbour("copy")
    restore_a_file(copy, backup)
    copy.mmapctl("put", "color", "green")
    copy.delete_pods(1)
    copy.settle(1)
    copy.upgrade("--wait", "--set", "recovery.file=,replicas=3")
    copy.settle(3)
    assert copy.mmapctl("get", "color").strip() == "green"
    copy.helm("uninstall", NAME, "--wait")


def recover_to_an_earlier_point(release: Release) -> None:
    """Rehearses first, in releases that only read the archive."""
    keys = {"AWS_ACCESS_KEY_ID": harness.KEY_ID, "AWS_SECRET_ACCESS_KEY": harness.SECRET}
    bucket = {"endpoint": f"http://{GATEWAY}:8333", "credentialsSecret": "s3"}
    url = "s3://backups/original"
    with harness.SeaweedFs(Path(tempfile.mkdtemp(dir=release.kubelet.work))):
        release.create_secret("s3", keys)
        release.install(3, backup=bucket | {"url": url})
        release.mmapctl("put", "color", "blue")
        point = f"{release.get('/v1/status')['cluster_id']}@{wait_for_backup(release)}"
        release.mmapctl("put", "color", "green")
        wait_for_backup(release)
        for color, cluster in ("green", ""), ("blue", point):
            copy = release.neighbour(color)
            copy.create_secret("s3", keys)
            copy.install(1, backup=bucket, recovery={"archive": url, "cluster": cluster})
            assert copy.mmapctl("get", "color").strip() == color
            copy.helm("uninstall", NAME, "--wait")
        release.upgrade("--no-hooks", "--set", f"recovery.cluster={point}")
        release.delete_pods(1, 2, 3)
        release.wait(lambda: release.get("/v1/keys/color") == "blue", "the cluster has the earlier point")
        release.settle(3)
        release.helm("uninstall", NAME, "--wait")


def restart_with_cached_names(release: Release, *, drain: bool) -> None:
    """Pod 1 has pod 3's old address for 30 s. The leader, pod 2, stops next and then finds no machine."""
    release.install(3)
    release.mmapctl("leader", "--transfer", "2")
    release.kubelet.network.caches[release.namespace, f"{NAME}-1"] = {}
    release.kubelet.unschedulable.add((release.namespace, f"{NAME}-2"))
    writer = Writer(release)
    if drain:
        for pod in f"{NAME}-3", f"{NAME}-2":
            path = f"/api/v1/namespaces/{release.namespace}/pods/{pod}/eviction"
            eviction = named(pod, apiVersion="policy/v1", kind="Eviction")
            release.wait(partial(release.cluster.call, "POST", path, eviction), f"the budget allows evicting {pod}")
    else:
        release.upgrade(image={"tag": "next"})
    release.wait(lambda: (pod := release.pods().get(2)) and pod["status"]["phase"] == "Pending", "pod 2 is Pending")
    writer.check()
    writer.stopped.set()
    assert writer.longest_pause() < 10, f"writes paused for {writer.longest_pause():.0f} s"
    release.wait(lambda: 'alarm="peer-silent"} 1' in release.get("/metrics"), "the metrics show the missing member")
    release.helm("uninstall", NAME, "--wait")


def released_chart(release: Release, version: str) -> Path:
    run("git", "archive", f"--output={release.folder}/chart.tar", f"{COMMITS[version]}:deploy/helm")
    release.shell("tar -xf chart.tar")
    return release.folder / "mmapd"


def upgrade_from(version: str, release: Release) -> None:
    # `--wait` would wait for a load balancer.
    release.helm("install", NAME, released_chart(release, version), "--set=service.type=LoadBalancer")
    release.load_credentials()
    release.settle(3)
    writer = Writer(release)
    writer.check()
    # With this flag, the values that the old chart lacks have no defaults.
    release.helm("upgrade", NAME, tools.CHART, "--reuse-values")
    release.kubectl("rollout", "status", f"statefulset/{NAME}", "--timeout=5m")
    release.settle(3)
    assert release.kubectl("get", f"service/{NAME}-client", "--output=jsonpath={.spec.sessionAffinity}") == "ClientIP"
    assert {pod["spec"]["containers"][0]["image"] for pod in release.pods().values()} == {f"mmapd:{VERSION}"}
    writer.check()
    writer.stopped.set()
    assert writer.longest_pause() < 10, f"writes paused for {writer.longest_pause():.0f} s"
    release.wait(release.test, "`helm test` passes")
    release.helm("uninstall", NAME, "--wait")


def supersede_failed_upgrades(release: Release) -> None:
    """The Jobs of failed upgrades, with the previous chart and with this one, run after a later upgrade's Job."""

    def access(*names: str) -> dict[str, object]:
        return {"enabled": True, "serviceAccounts": [{"name": name, "prefixes": [f"{name}/"]} for name in names]}

    def granted() -> set[str]:
        return set(re.findall(rf"k8s:{release.namespace}:(\w+)", release.mmapctl("role", "ls")))

    def has_run(job: str) -> bool:
        return any("exited with" in log.read_text() for log in LOGS.glob(f"{release.namespace}-{job}-*.log"))

    wait = "--wait", "--wait-for-jobs"
    released = released_chart(release, PREVIOUS)
    release.install(1, released, image={"tag": VERSION}, access=access("web"))
    for chart, account in (released, "second"), (tools.CHART, "third"):
        release.kubelet.held.add(account)
        values = {"access": access(f"not-{account}"), "jobs": {"podLabels": {"hold": account}}}
        failure(partial(release.helm, "upgrade", NAME, chart, "--reuse-values", "--values=-", *wait, "--timeout=1s",
                        typed=json.dumps(values)))
        [job] = re.findall(r"kind: Job\nmetadata:\n  name: (.*)", release.helm("get", "manifest", NAME))
        release.upgrade(*wait, access=access(account))
        assert granted() == {account} and not has_run(job)
        release.kubelet.held.clear()
        release.wait(partial(has_run, job), "the failed upgrade's Job has run")
        assert granted() == {account}
        release.kubectl("delete", f"job/{job}", "--cascade=foreground")
    release.helm("rollback", NAME, 1, *wait)
    release.settle(1)
    release.wait(lambda: granted() == {"web"}, "the rollback restores the first list")

    # Kubernetes rejects the claim template, so Helm creates the new Job but keeps the finished one.
    release.upgrade(*wait)
    assert "Forbidden" in failure(lambda: release.upgrade(access=access("rejected"), storage={"size": "20Gi"}))
    release.wait(lambda: granted() == {"rejected"}, "the failed upgrade's list is applied")
    [cleanup] = re.findall(r"kubectl (delete .*mmapd-access.*)", (ROOT / "docs/kubernetes.md").read_text())
    release.kubectl(*cleanup.split())
    release.helm("rollback", NAME, *wait)
    release.wait(lambda: granted() == {"web"}, "the rollback restores the earlier list")
    release.helm("uninstall", NAME, "--wait")


SCENARIOS: dict[str, tuple[Callable[[Release], None], str]] = {
    "whole-life": (whole_life, tools.HELM_4),
    "etcd-with-password": (etcd_with_password, tools.HELM_3),
    "etcd-without-password": (etcd_without_password, tools.HELM_3),
    "quorum-guard": (upgrade_while_a_pod_is_down, tools.HELM_3),
    "gitops": (rendered_with_own_secrets, tools.HELM_4),
    "rollback": (roll_back_a_stopped_cluster, tools.HELM_4),
    "rollback-to-open": (roll_back_to_open, tools.HELM_3),
    "service-accounts": (log_in_with_a_service_account, tools.HELM_4),
    "failed-upgrades-3": (supersede_failed_upgrades, tools.HELM_3),
    "failed-upgrades-4": (supersede_failed_upgrades, tools.HELM_4),
    "credentials": (replace_credentials, tools.HELM_3),
    "files": (restore_files, tools.HELM_4),
    "earlier-point": (recover_to_an_earlier_point, tools.HELM_3),
    "rollout": (partial(restart_with_cached_names, drain=False), tools.HELM_4),
    "drain": (partial(restart_with_cached_names, drain=True), tools.HELM_4),
    "previous-release": (partial(upgrade_from, PREVIOUS), tools.HELM_3),
}
NEEDED_RELEASES = {"previous-release": PREVIOUS}


def start_control_plane(binaries: Path, programs: Path, stack: ExitStack, logs: Path, controllers: str,
                        *flags: str) -> Cluster:
    cluster = Cluster(stack.enter_context(Mmapd(binaries / "mmapd", logs=logs)), programs, stack)
    run("openssl", "req", "-x509", "-key", "key", "-CA", "cert", "-CAkey", "key", "-subj", "/CN=kubernetes",
        "-addext", "subjectAltName=DNS:kubernetes.default.svc", "-addext", "basicConstraints=CA:FALSE",
        "-out", "service.crt", cwd=cluster.folder)
    with_kubernetes.start(cluster, "5m", controllers, ("--tls-sni-cert-key=service.crt,key", *flags))
    return cluster


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("mmapd", type=Path)
    parser.add_argument("mmapctl", type=Path)
    parser.add_argument("--released", type=Path, help=f"a directory with VERSION/mmapd, for {', '.join(NEEDED_RELEASES)}")
    arguments = parse(parser)
    scenarios = select(SCENARIOS, arguments)
    released = {NEEDED_RELEASES[name] for name in scenarios if name in NEEDED_RELEASES}
    if released and not arguments.released:
        parser.error(f"these scenarios need --released, with {' and '.join(sorted(released))}")
    # Downloads come first, because the namespace has no route to anywhere.
    programs = with_kubernetes.prepare()
    helms = {version: tools.helm(version) for _, version in SCENARIOS.values()}
    install.etcdctl()
    install.debian("age")
    os.environ["PATH"] += ":/usr/sbin:/sbin"
    harness.isolate("tests.e2e.helm.lifecycle")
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
        cluster = start_control_plane(binaries, programs, stack, LOGS, CONTROLLERS)
        images = dict.fromkeys([f"mmapd:{VERSION}", "mmapd:next", f"registry.example/mmapd:{VERSION}"], built)
        for version in released:
            earlier = shutil.copytree(binaries, work / version)
            shutil.copy(arguments.released / version / "mmapd", earlier / "mmapd")
            images[f"mmapd:{version}"] = image.unpack(earlier, work / f"image-{version}")
        kubelet = Kubelet(cluster, Network(cluster, work), images, work, LOGS)
        forward((GATEWAY, 8333), lambda: ("127.0.0.1", 8333))
        # Runs before the API server is killed.
        stack.callback(api.STOPPING.set)
        for name, (scenario, version) in scenarios.items():
            print(f"{name}, with Helm {version}")
            with timed(name):
                scenario(Release(kubelet, helms[version], binaries, name))
    print("helm: all scenarios passed")


if __name__ == "__main__":
    main()
