"""Stand-ins for the pod network, cluster DNS and kube-proxy. Use them only in namespaces of the test's own."""

import itertools
import random
import socket
import struct
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from ipaddress import IPv4Address
from pathlib import Path
from typing import Any

from tests.e2e.etcd.with_kubernetes import Cluster
from tests.e2e.helm.api import Watched, background
from tests.support.commands import run

# The machine's address on the pods' bridge. It serves DNS.
GATEWAY = "10.244.0.1"
DOMAIN = "cluster.local"
# CoreDNS's default in Kubernetes, also for names that do not exist.
CACHE_SECONDS = 30
Address = tuple[str, int]


def resolv_conf(namespace: str) -> str:
    return f"nameserver {GATEWAY}\nsearch {namespace}.svc.{DOMAIN} svc.{DOMAIN} {DOMAIN}\noptions ndots:5\n"


def copy(source: socket.socket, target: socket.socket) -> None:
    with suppress(OSError):
        while data := source.recv(65536):
            target.sendall(data)
    for one in source, target:
        with suppress(OSError):
            one.shutdown(socket.SHUT_RDWR)


def forward(address: Address, target: Callable[[], Address]) -> None:
    """Listens at the address, and connects each client to the target."""
    listener = socket.create_server(address)

    def connect(client: socket.socket) -> None:
        with client, suppress(OSError), socket.create_connection(target()) as server:
            background(copy, client, server)
            copy(server, client)

    def accept() -> None:
        while True:
            background(connect, listener.accept()[0])

    background(accept)


class Network:
    def __init__(self, cluster: Cluster, work: Path) -> None:
        # For `ip netns`.
        run("mount", "-t", "tmpfs", "tmpfs", "/run")
        run("ip", "link", "add", "name", "pods", "address", "02:00:00:00:00:01", "type", "bridge")
        run("ip", "address", "add", f"{GATEWAY}/16", "dev", "pods")
        run("ip", "link", "set", "pods", "up")
        # The test resolves names like a pod.
        (work / "resolv.conf").write_text(resolv_conf("default"))
        run("mount", "--bind", work / "resolv.conf", "/etc/resolv.conf")
        self.numbers = itertools.count(2)
        self.api_server = ("127.0.0.1", cluster.port)
        # The namespace and name of the pod at each address.
        self.pods: dict[str, tuple[str, str]] = {}
        # The name caches of these pods' machines, with each answer's expiry. Other pods get current answers.
        self.caches: dict[tuple[str, str], dict[str, tuple[float, list[str]]]] = {}
        self.services = Watched(cluster, "/api/v1/services")
        self.slices = Watched(cluster, "/apis/discovery.k8s.io/v1/endpointslices")
        background(self.serve_names)
        background(self.serve_services)

    def attach(self, name: str, pod: tuple[str, str]) -> str:
        """Creates a network namespace, and returns its address. No address is used twice."""
        number = next(self.numbers)
        address = str(IPv4Address("10.244.0.0") + number)
        self.pods[address] = pod
        run("ip", "netns", "add", name)
        run("ip", "-batch", "-", typed=f"link add name pod{number} type veth peer name eth0 netns {name}\n"
                                       f"link set pod{number} master pods up\n")
        run("ip", "-netns", name, "-batch", "-", typed=f"link set lo up\naddress add {address}/16 dev eth0\n"
                                                       f"link set eth0 up\nroute add default via {GATEWAY}\n")
        return address

    def detach(self, name: str) -> None:
        run("ip", "-netns", name, "link", "delete", "eth0")
        run("ip", "netns", "delete", name)

    def endpoints(self, namespace: str, service: str) -> list[tuple[Any, dict[str, int]]]:
        """The ready endpoints, each with its ports by name."""
        return [(endpoint, {port["name"]: port["port"] for port in one["ports"]})
                for one in self.slices.objects.values()
                if one["metadata"]["namespace"] == namespace
                and one["metadata"]["labels"]["kubernetes.io/service-name"] == service
                for endpoint in one["endpoints"] or [] if endpoint["conditions"]["ready"]]

    def resolve(self, labels: list[str]) -> list[str]:
        match labels:
            case [*host, name, namespace, "svc", "cluster", "local"] if service := self.services.find(namespace, name):
                if service["spec"]["clusterIP"] != "None":
                    return [] if host else [service["spec"]["clusterIP"]]
                return [endpoint["addresses"][0] for endpoint, _ in self.endpoints(namespace, name)
                        if host in ([], [endpoint.get("hostname")])]
        return []

    def resolve_for(self, client: str, labels: list[str]) -> list[str]:
        cache = self.caches.get(self.pods.get(client, ("", "")), {})
        name = ".".join(labels)
        if name not in cache or cache[name][0] < time.monotonic():
            cache[name] = (time.monotonic() + CACHE_SECONDS, self.resolve(labels))
        return cache[name][1]

    def serve_names(self) -> None:
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as server:
            server.bind((GATEWAY, 53))
            while True:
                query, client = server.recvfrom(512)
                labels = []
                at = 12
                while query[at]:
                    labels.append(query[at + 1:at + 1 + query[at]].decode().lower())
                    at += 1 + query[at]
                addresses = self.resolve_for(client[0], labels)
                flags = 0x8580 if addresses else 0x8583
                is_ipv4 = query[at + 1:at + 3] == b"\0\1"
                records = [struct.pack("!HHHIH", 0xC00C, 1, 1, 0, 4) + socket.inet_aton(address)
                           for address in addresses if is_ipv4]
                header = query[:2] + struct.pack("!5H", flags, 1, len(records), 0, 0)
                with suppress(OSError):
                    server.sendto(header + query[12:at + 5] + b"".join(records), client)

    def serve_services(self) -> None:
        # A later Service may get the address of a deleted one.
        served: dict[Address, tuple[str, str, str]] = {}

        def target(address: Address) -> Address:
            return self.choose(*served[address])

        while True:
            for service in self.services.objects.values():
                host = service["spec"]["clusterIP"]
                for port in service["spec"]["ports"]:
                    address = (host, port["port"])
                    is_new = address not in served
                    served[address] = (service["metadata"]["namespace"], service["metadata"]["name"], port["name"])
                    if is_new and host != "None":
                        run("ip", "address", "replace", f"{host}/32", "dev", "lo")
                        forward(address, partial(target, address))
            time.sleep(0.2)

    def choose(self, namespace: str, service: str, port: str) -> Address:
        if (namespace, service) == ("default", "kubernetes"):
            return self.api_server
        if not (endpoints := self.endpoints(namespace, service)):
            raise ConnectionRefusedError(f"{service} has no ready endpoint")
        endpoint, ports = random.choice(endpoints)
        return endpoint["addresses"][0], ports[port]
