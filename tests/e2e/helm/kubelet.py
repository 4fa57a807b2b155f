"""A stand-in for the scheduler, a volume provisioner and the kubelet.

It runs a pod's command with its variables, volumes, user and probes, and reports the pod's status. It ignores
resources, affinity and seccomp, and fails on any field that it does not know.
"""

import base64
import http.client
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

from tests.e2e.etcd.with_kubernetes import Cluster, Refused, named
from tests.e2e.helm.api import Watched, background
from tests.e2e.helm.image import Image
from tests.e2e.helm.network import Network, resolv_conf
from tests.support.commands import run
from tests.support.nodes import get

NODE = "machine"
POD_FIELDS = {
    "affinity", "automountServiceAccountToken", "containers", "dnsPolicy", "enableServiceLinks", "hostname", "nodeName",
    "initContainers", "preemptionPolicy", "priority", "restartPolicy", "schedulerName", "securityContext",
    "serviceAccount", "serviceAccountName", "subdomain", "terminationGracePeriodSeconds", "tolerations", "volumes"}
CONTAINER_FIELDS = {
    "args", "command", "env", "envFrom", "image", "imagePullPolicy", "lifecycle", "livenessProbe", "name", "ports",
    "readinessProbe", "resources", "securityContext", "terminationMessagePath", "terminationMessagePolicy",
    "volumeMounts"}


class Missing(Exception):
    """The pod must wait for an image, a Secret or a ConfigMap."""


def now() -> str:
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())


def expand(text: str, env: dict[str, str]) -> str:
    """Replaces `$(NAME)` and `$$` as Kubernetes does."""
    return re.sub(r"\$\$|\$\((\w+)\)", lambda found: env.get(found[1], found[0]) if found[1] else "$", text)


class Kubelet:
    def __init__(self, cluster: Cluster, network: Network, images: dict[str, Image], work: Path, logs: Path) -> None:
        self.cluster = cluster
        self.network = network
        self.images = images
        self.work = work
        self.logs = logs
        self.pods = Watched(cluster, "/api/v1/pods")
        self.claims = Watched(cluster, "/api/v1/persistentvolumeclaims")
        self.secrets = Watched(cluster, "/api/v1/secrets")
        self.config_maps = Watched(cluster, "/api/v1/configmaps")
        self.workers: dict[str, Pod] = {}
        # Pods with these namespaces and names stay Pending, without an address.
        self.unschedulable: set[tuple[str, str]] = set()
        # So do pods whose label `hold` has one of these values.
        self.held: set[str] = set()
        cluster.call("POST", "/api/v1/nodes", named(NODE))
        background(self.schedule)

    def schedule(self) -> None:
        while True:
            for uid, pod in self.pods.objects.items():
                fits = (pod["metadata"]["namespace"], pod["metadata"]["name"]) not in self.unschedulable
                is_held = pod["metadata"].get("labels", {}).get("hold") in self.held
                if uid not in self.workers and fits and not is_held and all(self.claimed(pod).values()):
                    self.workers[uid] = Pod(self, pod)
                    background(self.workers[uid].run)
            time.sleep(0.1)

    def claimed(self, pod: Any) -> dict[str, Path | None]:
        """The directory of each of the pod's claims, by the volume's name. A new claim gets a new directory."""
        found: dict[str, Path | None] = {}
        for volume in pod["spec"].get("volumes", []):
            if source := volume.get("persistentVolumeClaim"):
                claim = self.claims.find(pod["metadata"]["namespace"], source["claimName"])
                is_usable = claim and "deletionTimestamp" not in claim["metadata"]
                found[volume["name"]] = self.work / f"claim-{claim['metadata']['uid']}" if is_usable else None
        return found

    def worker(self, namespace: str, name: str) -> "Pod":
        return self.workers[self.pods.find(namespace, name)["metadata"]["uid"]]


class Probe:
    def __init__(self, container: Any, kind: str, address: str) -> None:
        self.spec = container.get(kind)
        # None until the first success, or enough failures.
        self.passes = None if self.spec else True
        self.failures = 0
        if self.spec:
            ports = {port["name"]: port["containerPort"] for port in container["ports"]}
            request = self.spec["httpGet"]
            self.url = f"{request['scheme'].lower()}://{address}:{ports[request['port']]}{request['path']}"
            self.due = time.monotonic() + self.spec.get("initialDelaySeconds", 0)

    def poll(self) -> bool | None:
        if self.spec and time.monotonic() >= self.due:
            self.due = time.monotonic() + self.spec["periodSeconds"]
            try:
                get(self.url, self.spec["timeoutSeconds"])
                self.passes = True
                self.failures = 0
            except (OSError, http.client.HTTPException):
                self.failures += 1
                if self.failures >= self.spec["failureThreshold"]:
                    self.passes = False
        return self.passes


class Pod:
    def __init__(self, kubelet: Kubelet, pod: Any) -> None:
        self.kubelet = kubelet
        self.metadata = pod["metadata"]
        self.spec = pod["spec"]
        [self.main] = self.spec["containers"]
        containers = [*self.spec.get("initContainers", []), self.main]
        self.container, *self.remaining = containers
        unknown = (self.spec.keys() - POD_FIELDS) | (set().union(*containers) - CONTAINER_FIELDS)
        assert not unknown, f"the kubelet stand-in does not implement {unknown}"
        self.uid = self.metadata["uid"]
        self.path = f"/api/v1/namespaces/{self.metadata['namespace']}/pods/{self.metadata['name']}"
        self.log = kubelet.logs / f"{self.metadata['namespace']}-{self.metadata['name']}.log"
        self.folder = kubelet.work / f"pod-{self.uid}"
        self.claimed = kubelet.claimed(pod)
        self.tokens: dict[str, bytes] = {}
        self.projected: dict[str, dict[str, bytes]] = {}
        self.reported: object = None
        self.restarts = 0

    @property
    def security(self) -> Any:
        return self.spec["securityContext"] | self.container["securityContext"]

    def run(self) -> None:
        self.folder.mkdir()
        self.address = self.kubelet.network.attach(self.uid, (self.metadata["namespace"], self.metadata["name"]))
        self.call("POST", "/binding", named(self.metadata["name"], target={"name": NODE}))
        state: dict[str, Any] = {"waiting": {"reason": "ContainerCreating"}}
        phase = "Pending"
        while not self.is_deleted():
            try:
                self.start()
            except Missing as missing:
                self.report(phase, {"waiting": {"reason": "ContainerCreating", "message": f"missing: {missing}"}})
                time.sleep(0.5)
                continue
            code = self.supervise()
            self.note(f"exited with {code}")
            if code == 0 and self.remaining:
                self.container = self.remaining.pop(0)
                continue
            state = {"terminated": {"exitCode": code, "finishedAt": now()}}
            policy = self.spec["restartPolicy"]
            if self.is_deleted() or policy == "Never" or (policy == "OnFailure" and code == 0):
                phase = "Failed" if code else "Succeeded"
                break
            phase = "Running"
            self.report(phase, state)
            # The real backoff begins at ten seconds.
            time.sleep(2)
            self.restarts += 1
        self.kubelet.network.detach(self.uid)
        self.report(phase if phase == "Succeeded" else "Failed", state)
        while not self.is_deleted():
            time.sleep(0.2)
        self.call("DELETE", "", {"gracePeriodSeconds": 0, "preconditions": {"uid": self.uid}})
        shutil.rmtree(self.folder)

    def is_deleted(self) -> bool:
        pod = self.kubelet.pods.objects.get(self.uid)
        return not pod or "deletionTimestamp" in pod["metadata"]

    def call(self, method: str, suffix: str, body: object = None) -> Any:
        """Returns None if the pod is gone or has changed."""
        try:
            return self.kubelet.cluster.call(method, self.path + suffix, body)
        except Refused as error:
            if error.status not in (404, 409):
                raise
            return None

    def note(self, text: str) -> None:
        with self.log.open("a") as log:
            print(f"--- {now()} kubelet: {text}", file=log)

    def report(self, phase: str, state: dict[str, Any], is_ready: bool = False) -> None:
        if self.remaining and phase == "Running":
            phase, state, is_ready = "Pending", {"waiting": {"reason": "PodInitializing"}}, False
        if self.reported == (phase, state, is_ready):
            return
        self.reported = (phase, state, is_ready)
        conditions = [{"type": kind, "status": str(is_ready), "lastTransitionTime": now()}
                      for kind in ("Ready", "ContainersReady")]
        container = {"name": self.main["name"], "image": self.main["image"], "ready": is_ready,
                     "state": state, "restartCount": self.restarts}
        while (pod := self.call("GET", "")) and pod["metadata"]["uid"] == self.uid:
            pod["status"] |= {"phase": phase, "conditions": conditions, "containerStatuses": [container],
                              "podIP": self.address, "podIPs": [{"ip": self.address}]}
            if self.call("PUT", "/status", pod):
                break

    def secret(self, name: str) -> dict[str, bytes]:
        if not (secret := self.kubelet.secrets.find(self.metadata["namespace"], name)):
            raise Missing(f"Secret {name}")
        return {key: base64.b64decode(value) for key, value in secret["data"].items()}

    def config_map(self, name: str) -> dict[str, bytes]:
        if not (config_map := self.kubelet.config_maps.find(self.metadata["namespace"], name)):
            raise Missing(f"ConfigMap {name}")
        return {key: value.encode() for key, value in config_map["data"].items()}

    def token(self, audience: str) -> bytes:
        """The service account's token. It lasts an hour, and is not renewed."""
        if audience not in self.tokens:
            path = f"/api/v1/namespaces/{self.metadata['namespace']}/serviceaccounts/{self.spec['serviceAccountName']}/token"
            spec = {"audiences": [audience] if audience else [],
                    "boundObjectRef": {"apiVersion": "v1", "kind": "Pod", "name": self.metadata["name"]}}
            self.tokens[audience] = self.kubelet.cluster.call("POST", path, {"spec": spec})["status"]["token"].encode()
        return self.tokens[audience]

    def environment(self, image: Image) -> dict[str, str]:
        fields = {f"metadata.labels['{name}']": value for name, value in self.metadata["labels"].items()}
        env: dict[str, str] = {}
        for source in self.container.get("envFrom", []):
            [(kind, reference)] = source.items()
            read = self.secret if kind == "secretRef" else self.config_map
            env |= {name: value.decode() for name, value in read(reference["name"]).items()}
        for variable in self.container.get("env", []):
            source = variable.get("valueFrom")
            if not source:
                value = expand(variable.get("value", ""), env)
            elif reference := source.get("secretKeyRef") or source.get("configMapKeyRef"):
                read = self.secret if "secretKeyRef" in source else self.config_map
                try:
                    value = read(reference["name"])[reference["key"]].decode()
                except (Missing, KeyError):
                    if reference.get("optional"):
                        continue
                    raise
            else:
                value = fields[source["fieldRef"]["fieldPath"]]
            env[variable["name"]] = value
        return dict(pair.split("=", 1) for pair in image.config["Env"]) | env

    def volume(self, volume: Any) -> Path:
        """Creates or updates the volume's directory."""
        group = self.security.get("fsGroup", 0)
        if folder := self.claimed.get(volume["name"]):
            # Like a new ext4 file system.
            for path in folder, folder / "lost+found":
                if not path.exists():
                    path.mkdir()
                    os.chown(path, 0, group)
                    path.chmod(0o2775)
            return folder
        if source := volume.get("secret"):
            files = self.secret(source["secretName"])
        elif source := volume.get("projected"):
            files = {}
            for part in source["sources"]:
                if token := part.get("serviceAccountToken"):
                    files[token["path"]] = self.token(token.get("audience", ""))
                else:
                    files |= select(self.config_map(part["configMap"]["name"]), part["configMap"])
        else:
            source = volume["configMap"]
            files = self.config_map(source["name"])
        files = select(files, source)
        folder = self.folder / f"volume-{volume['name']}"
        if self.projected.get(volume["name"]) != files:
            self.projected[volume["name"]] = files
            project(folder, files, source["defaultMode"], group)
        return folder

    def start(self) -> None:
        if not (image := self.kubelet.images.get(self.container["image"])):
            raise Missing(f"image {self.container['image']}")
        env = self.environment(image)
        volumes = {volume["name"]: self.volume(volume) for volume in self.spec.get("volumes", [])}
        (self.folder / "resolv.conf").write_text(resolv_conf(self.metadata["namespace"]))
        (self.folder / "hosts").write_text("127.0.0.1 localhost\n::1 localhost\n")
        mounts = [(self.folder / name, f"/etc/{name}", True) for name in ("hosts", "resolv.conf")]
        mounts += [(Path(device), device, False) for device in ("/dev/null", "/dev/urandom")]
        for mount in self.container.get("volumeMounts", []):
            assert mount.keys() <= {"name", "mountPath", "readOnly"}, mount
            mounts.append((volumes[mount["name"]], mount["mountPath"], mount.get("readOnly", False)))
        root = self.folder / "root"
        shutil.rmtree(root, ignore_errors=True)
        run("cp", "--archive", "--link", image.root, root)
        (root / "proc").mkdir()
        for source, target, _ in mounts:
            point = root / target.lstrip("/")
            point.parent.mkdir(parents=True, exist_ok=True)
            if source.is_dir():
                point.mkdir(exist_ok=True)
            else:
                point.touch()
        words = [*self.container.get("command", image.config["Entrypoint"]), *self.container.get("args", [])]
        command = [expand(word, env) for word in words]
        (self.folder / "spec").write_text(json.dumps({
            "root": root, "read_only": self.security["readOnlyRootFilesystem"], "mounts": mounts, "env": env,
            "command": command, "directory": image.config["WorkingDir"], "hostname": self.metadata["name"],
            "user": self.security["runAsUser"], "group": self.security["runAsGroup"],
            "groups": [self.security["fsGroup"]]}, default=str))
        (self.folder / "pid").unlink(missing_ok=True)
        self.note(f"starting {' '.join(command)} from {self.container['image']} at {self.address}")
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(
                ["nsenter", f"--net=/run/netns/{self.uid}", "unshare", "--mount", "--uts", "--pid", "--fork",
                 sys.executable, "-I", "-S", Path(__file__).with_name("container.py"), self.folder / "spec"],
                stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def supervise(self) -> int:
        """Probes the container until it exits or must stop, and returns its exit code."""
        state = {"running": {"startedAt": now()}}
        liveness = Probe(self.container, "livenessProbe", self.address)
        readiness = Probe(self.container, "readinessProbe", self.address)
        while self.process.poll() is None:
            if self.is_deleted() or liveness.poll() is False:
                self.stop()
                break
            self.report("Running", state, bool(readiness.poll()))
            with suppress(Missing):
                for volume in self.spec.get("volumes", []):
                    if volume["name"] in self.projected:
                        self.volume(volume)
            time.sleep(0.2)
        code = self.process.wait()
        return code if code >= 0 else 128 - code

    def execute(self, *command: str) -> str:
        """Like `kubectl exec`."""
        spec = json.loads((self.folder / "spec").read_text())
        return run(shutil.which("nsenter"), f"--target={(self.folder / 'pid').read_text()}", "--net", "--mount", "--pid",
                   "--root", "--wd", f"--setuid={spec['user']}", f"--setgid={spec['group']}", *command, env=spec["env"])

    def stop(self) -> None:
        self.note("stopping")
        pause = self.container["lifecycle"]["preStop"]["sleep"]["seconds"] if "lifecycle" in self.container else 0
        time.sleep(pause)
        self.signal(signal.SIGTERM)
        try:
            self.process.wait(self.spec["terminationGracePeriodSeconds"] - pause)
        except subprocess.TimeoutExpired:
            self.signal(signal.SIGKILL)

    def signal(self, number: int) -> None:
        with suppress(FileNotFoundError, ProcessLookupError, ValueError):
            os.kill(int((self.folder / "pid").read_text()), number)


def select(files: dict[str, bytes], source: Any) -> dict[str, bytes]:
    """Applies a volume source's `items`."""
    if "items" not in source:
        return files
    if absent := {item["key"] for item in source["items"]} - files.keys():
        raise Missing(f"keys {absent}")
    return {item["path"]: files[item["key"]] for item in source["items"]}


def project(folder: Path, files: dict[str, bytes], mode: int, group: int) -> None:
    """Replaces all files at once through the link `..data`, as the kubelet does."""
    folder.mkdir(exist_ok=True)
    version = Path(tempfile.mkdtemp(prefix="..", dir=folder))
    version.chmod(0o755)
    for name, content in files.items():
        (version / name).write_bytes(content)
        os.chown(version / name, 0, group)
        (version / name).chmod(mode)
    (folder / "..next").symlink_to(version.name)
    (folder / "..next").rename(folder / "..data")
    for name in files:
        with suppress(FileExistsError):
            (folder / name).symlink_to(f"..data/{name}")
