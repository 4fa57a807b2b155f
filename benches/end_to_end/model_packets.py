"""A network namespace for each node, so that real TCP meets the loss of large packets. Needs root.

A relay cannot model that loss: etcd only recovers once its send buffer is full, and on loopback that buffer holds megabytes.
"""

import json
import os
import subprocess

from fleet_hosts import ROUTE_LOOPBACK, enter_new_network

# mmapd needs no authentication on loopback addresses.
SUBNET = "127.0.1"
# Where the nodes reach this process.
OWN_ADDRESS = f"{SUBNET}.254"
LARGEST_PACKET = 1400


def shell(script: str) -> str:
    return subprocess.check_output(["sh", "-ec", script], text=True)


class Switch:
    """Connects this process with the nodes. A node's packets pass eth0, edgeN, uplinkN and portN.

    They are dropped at uplinkN, because the sender's TCP would be told about a drop at eth0.
    """

    def __init__(self, nodes: list[int]) -> None:
        enter_new_network()
        shell(f"ip link add switch up type bridge; ip address add {OWN_ADDRESS}/24 dev switch; "
              f"ip route add {SUBNET}.0/24 dev switch table local")
        for node in nodes:
            shell(f"ip link add access{node} up type bridge; ip link add uplink{node} type veth peer name port{node}; "
                  f"ip link set uplink{node} master access{node} up; ip link set port{node} master switch up")

    @staticmethod
    def address(node: int) -> str:
        return f"{SUBNET}.{node}"

    def command_prefix(self, node: int) -> list[str]:
        """Runs the command that follows in a new namespace with this node's address."""
        script = (f"{ROUTE_LOOPBACK}; ip link set lo up; ip address del 127.0.0.1/8 dev lo; "
                  f"ip link add eth0 type veth peer name edge{node} netns {os.getpid()}; "
                  f"nsenter --target={os.getpid()} --net ip link set edge{node} master access{node} up; "
                  f'ip address add {self.address(node)}/24 dev eth0; ip link set eth0 gso_max_segs 1 up; exec "$@"')
        return ["unshare", "--net", "sh", "-ec", script, "-"]

    @staticmethod
    def drop_large_packets_from(node: int) -> None:
        """A token bucket drops every packet that exceeds its size."""
        shell(f"tc qdisc add dev uplink{node} root tbf rate 100mbit burst {LARGEST_PACKET} limit 1mb")

    @staticmethod
    def unplug(node: int) -> None:
        shell(f"ip link set port{node} nomaster")

    @staticmethod
    def separate(nodes: list[int]) -> None:
        """The nodes lose each other, and still reach this process."""
        for node in nodes:
            shell(f"bridge link set dev port{node} isolated on")

    @staticmethod
    def reset(nodes: list[int]) -> None:
        """Prepares for new nodes, after `unplug` or `separate`. The kernel may not have removed the old nodes' devices yet."""
        for node in nodes:
            shell(f"ip link set port{node} nomaster; ip link set port{node} master switch; ip link delete edge{node} 2>/dev/null || true")
        shell("ip neighbour flush dev switch")

    @staticmethod
    def dropped_packets(node: int) -> int:
        return int(json.loads(shell(f"tc -json -statistics qdisc show dev uplink{node}"))[0]["drops"])
