"""A distant machine: a network namespace behind a link that delays each packet, with a disk that can stall.

Not every kernel has netem, so two TUN devices and a relay form the link. Create the machine as root, inside the namespaces
of `commands.isolated`. It lasts as long as the process.
"""

import ctypes
import fcntl
import os
import struct
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from tests.support.commands import raise_loopback, run
from tests.support.disks import Disk
from tests.support.links import Link, background

NEAR_ADDRESS, DISTANT_ADDRESS = "192.0.2.1", "192.0.2.2"

CLONE_NEWNET = 0x40000000
TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x1, 0x1000
LARGEST_PACKET = 1 << 16


def enter_network_namespace() -> None:
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNET):
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    raise_loopback()


def open_tun(address: str, peer: str) -> int:
    """Creates a device in the calling thread's network namespace."""
    device = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", b"wan", IFF_TUN | IFF_NO_PI))
    environment = {"PATH": f"{os.defpath}:/usr/sbin:/sbin"}
    run("ip", "address", "add", address, "peer", peer, "dev", "wan", env=environment)
    run("ip", "link", "set", "wan", "up", env=environment)
    return device


def relay(source: int, target: int, link: Link) -> None:
    packets = iter(partial(os.read, source, LARGEST_PACKET), b"")
    background(link.carry, packets, partial(os.write, target))


class DistantMachine:
    def __init__(self, round_trip: float) -> None:
        self.disk = Disk()
        # A network namespace belongs to a thread, and its children inherit it.
        self._thread = ThreadPoolExecutor(max_workers=1)
        self._thread.submit(enter_network_namespace).result()
        near = open_tun(NEAR_ADDRESS, DISTANT_ADDRESS)
        distant = self._thread.submit(open_tun, DISTANT_ADDRESS, NEAR_ADDRESS).result()
        relay(near, distant, Link(round_trip / 2))
        relay(distant, near, Link(round_trip / 2))

    def call(self, spawn: Callable[[], None]) -> None:
        """Processes that `spawn` starts run on this machine."""
        self._thread.submit(self.disk.attach, spawn).result()
