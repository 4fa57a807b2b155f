"""A Kubernetes node in an emulated machine, with Debian's kernel, containerd, runc and CNI plugins.

Its only link is a port of the stand-in network's bridge, in a network namespace without a route out.
"""

import json
import re
import shutil
import socket
import subprocess
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import NamedTuple

from deploy.packages import build
from tests.e2e.etcd import install
from tests.e2e.etcd.with_kubernetes import Cluster
from tests.e2e.helm import image
from tests.e2e.helm.network import DOMAIN, GATEWAY
from tests.support.commands import run

NODE = "guest"
ADDRESS = "10.244.0.2"
PODS = "10.245.0.0/24"
# The second disk's mount point.
VOLUME = "/volume"
SHELL_PORT = 23
PATIENCE = 1200
# Below the 48 minutes after which the kubelet renews a token.
CLOCK_LEAD = timedelta(minutes=40)

INIT = f"""#!/bin/sh
set -e
export PATH=/usr/bin:/bin
mount -t proc proc /proc
mount -t sysfs sysfs /sys
mount -t cgroup2 cgroup2 /sys/fs/cgroup
mount -t devtmpfs devtmpfs /dev
mkdir /dev/pts
mount -t devpts devpts /dev/pts
mount -t tmpfs tmpfs /run
modprobe -a virtio_pci virtio_blk virtio_net veth overlay
mount /dev/vda {VOLUME}
mount --make-rshared /
hostname {NODE}
ip link set lo up
ip link set eth0 up
ip address add {ADDRESS}/16 dev eth0
ip route add default via {GATEWAY}
nc -ll -p {SHELL_PORT} -e /bin/sh &
ulimit -n 65536
containerd --log-level=warn &
until [ -S /run/containerd/containerd.sock ]; do sleep 1; done
for image in $(ls /images); do
    ctr --namespace=k8s.io images import "/images/$image"
    rm "/images/$image"
done
sync
kubelet --config=/etc/kubelet.json --kubeconfig=/etc/kubeconfig --node-ip={ADDRESS} --housekeeping-interval=1m
"""
KUBELET = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration",
    "clusterDNS": [GATEWAY], "clusterDomain": DOMAIN, "resolvConf": "", "makeIPTablesUtilChains": False,
    "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
    "authorization": {"mode": "AlwaysAllow"},
    "localStorageCapacityIsolation": False,
}
CNI = {"cniVersion": "1.0.0", "name": "pods", "plugins": [
    {"type": "ptp", "ipam": {"type": "host-local", "subnet": PODS, "dataDir": "/run/cni", "routes": [{"dst": "0.0.0.0/0"}]}}]}


class Packages(NamedTuple):
    qemu: Path
    kernel: Path
    runtime: Path


def download() -> Packages:
    def missing(package: str) -> list[str]:
        return re.findall(r"(?m)^Inst (\S+)", run("apt-get", "--simulate", "--no-install-recommends", "install", package))

    def versioned(package: str) -> list[str]:
        return re.findall(r"Depends: (\S+)", run("apt-cache", "depends", package))

    return Packages(install.debian("qemu-system-x86", "qemu-system-data", "seabios", dependencies=missing),
                    install.debian("linux-image-cloud-amd64", dependencies=versioned),
                    install.debian("busybox-static", "containerd", "runc", "containernetworking-plugins"))


class Guest:
    """Has the image localhost/mmapd:VERSION. Its console is logged to guest.log."""

    def __init__(self, packages: Packages, cluster: Cluster, binaries: Path, version: str, work: Path) -> None:
        self.packages = packages
        self.cluster = cluster
        self.root_disk = work / "root.ext4"
        self.volume_disk = work / "volume.ext4"
        root = work / "root"
        self.add_programs(root)
        self.add_configuration(root, version)
        self.add_images(root, binaries, version)
        run("mkfs.ext4", "-E", "lazy_itable_init=0", "-d", root, self.root_disk, "4G")
        run("mkfs.ext4", "-E", "lazy_itable_init=0", self.volume_disk, "10G")
        shutil.rmtree(root)
        run("ip", "-batch", "-", typed=f"tuntap add mode tap name guest\nlink set guest master pods up\n"
                                       f"route add {PODS} via {ADDRESS}\n")

    def add_programs(self, root: Path) -> None:
        runtime = self.packages.runtime
        shutil.copytree(self.packages.kernel / "lib/modules", root / "lib/modules", symlinks=True)
        [modules] = (root / "lib/modules").iterdir()
        busybox = runtime / "bin/busybox"
        run(busybox, "depmod", "-b", root, modules.name)
        programs = {
            "bin": [busybox],
            "usr/bin": [self.cluster.programs / "kubelet", runtime / "usr/sbin/runc", Path("/bin/mount"),
                        *(runtime / "usr/bin" / name for name in ("containerd", "containerd-shim-runc-v2", "ctr"))],
            "opt/cni/bin": [runtime / "usr/lib/cni" / name for name in ("host-local", "loopback", "ptp")],
        }
        for folder, files in programs.items():
            for file in files:
                for source, target in (file, f"{folder}/{file.name}"), *((one, one) for one in image.libraries(file)):
                    copy = Path(f"{root}/{target}")
                    copy.parent.mkdir(parents=True, exist_ok=True)
                    shutil.copy(source, copy)
        for applet in set(run(busybox, "--list").split()) - {"busybox", "mount"}:
            (root / "bin" / applet).symlink_to("busybox")

    def add_configuration(self, root: Path, version: str) -> None:
        for folder in "dev", "etc/cni/net.d", "proc", "run", "sys", "tmp", VOLUME:
            Path(f"{root}/{folder}").mkdir(parents=True)
        config = json.loads((self.cluster.folder / "config").read_text())
        address = self.cluster.get("/api/v1/namespaces/default/services/kubernetes")["spec"]["clusterIP"]
        config["clusters"][0]["cluster"] |= {"server": f"https://{address}", "tls-server-name": "127.0.0.1"}
        files = {
            "init": INIT, "etc/kubelet.json": json.dumps(KUBELET), "etc/cni/net.d/pods.conflist": json.dumps(CNI),
            "etc/kubeconfig": json.dumps(config), "etc/cert": (self.cluster.folder / "cert").read_text(),
            "etc/hosts": "127.0.0.1 localhost\n", "etc/resolv.conf": "", "etc/machine-id": f"{1:032}\n",
            "etc/passwd": "root:x:0:0::/:/bin/sh\n",
            "etc/containerd/config.toml":
                f'version = 2\nplugins."io.containerd.grpc.v1.cri".sandbox_image = "localhost/pause:{version}"\n',
        }
        (root / "etc/containerd").mkdir()
        for path, text in files.items():
            (root / path).write_text(text)
        (root / "init").chmod(0o755)

    def add_images(self, root: Path, binaries: Path, version: str) -> None:
        release = build.Release(version, commit="", time=0, author="", architecture="amd64", about={})
        # Holds a pod's namespaces, like Kubernetes' own `pause`.
        pause = ([build.Entry("busybox", 0o755, (root / "bin/busybox").read_bytes())],
                 {"Entrypoint": ["/busybox", "sleep", "365d"]})
        (root / "images").mkdir()
        for name, (entries, config) in ("pause", pause), ("mmapd", image.contents(binaries)):
            (root / "images" / name).write_bytes(build.oci_archive(release, name, entries, config))

    def start(self) -> None:
        qemu = self.packages.qemu
        [kernel] = self.packages.kernel.glob("boot/vmlinuz-*")
        command: list[str | Path] = [
            qemu / "usr/bin/qemu-system-x86_64", "-L", qemu / "usr/share/qemu", "-L", qemu / "usr/share/seabios",
            "-nodefaults", "-no-user-config", "-display", "none", "-serial", "stdio", "-no-reboot",
            "-accel", "tcg", "-cpu", "Westmere", "-smp", "1", "-m", "3G", "-kernel", kernel,
            # The guest's clock counts instructions, so its probes and timeouts do not depend on the host's speed.
            # That clock falls behind, so it starts early, or new certificates and tokens would not be valid yet.
            "-icount", "shift=0", "-rtc", f"base={datetime.now(UTC) + CLOCK_LEAD:%Y-%m-%dT%H:%M:%S}",
            "-append", "root=/dev/nvme0n1 rootwait rw init=/init console=ttyS0 quiet panic=-1 mitigations=off",
            "-netdev", "tap,id=net,ifname=guest,script=no,downscript=no", "-device", "virtio-net,netdev=net,romfile=",
            # The kernel needs no module for NVMe, and thus no initial RAM disk.
            "-drive", f"file={self.root_disk},format=raw,if=none,id=root", "-device", "nvme,drive=root,serial=root",
            "-drive", f"file={self.volume_disk},format=raw,if=virtio",
        ]
        libraries = ":".join(f"{qemu}/{folder}/x86_64-linux-gnu" for folder in ("lib", "usr/lib"))
        with (self.cluster.store.logs / "guest.log").open("ab") as log:
            self.process = subprocess.Popen(command, env={"LD_LIBRARY_PATH": libraries}, stdin=subprocess.DEVNULL,
                                            stdout=log, stderr=log)
        self.cluster.processes["the guest"] = self.process

    def cut_power(self) -> None:
        """The guest loses whatever its kernel has not written to the disks."""
        self.process.kill()
        self.process.wait()

    def shell(self, commands: str) -> str:
        """Runs them as root, outside of any container."""
        with socket.create_connection((ADDRESS, SHELL_PORT), PATIENCE) as connection:
            connection.sendall(f"(set -e\n{commands}\n) </dev/null 2>&1; printf '\\n%s' $?; exit\n".encode())
            output, _, code = connection.makefile().read().rpartition("\n")
        if code != "0":
            raise RuntimeError(f"{commands} exited with {code}:\n{output}")
        return output
