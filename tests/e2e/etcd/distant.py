"""A distant machine: a network namespace behind a link that delays each packet, with a disk that can stall.

Not every kernel has netem, so two TUN devices and a relay form the link. Create the machine as root, inside the namespaces
of `commands.isolated`. It lasts as long as the process.
"""

import ctypes
import fcntl
import os
import platform
import queue
import struct
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import TypeVar

from tests.support.commands import raise_loopback, run

T = TypeVar("T")
NEAR_ADDRESS, DISTANT_ADDRESS = "192.0.2.1", "192.0.2.2"

LIBC = ctypes.CDLL(None, use_errno=True)
CLONE_NEWNET = 0x40000000
TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x1, 0x1000
# The numbers of seccomp, and of fsync, fdatasync and msync.
SYSTEM_CALLS = {"x86_64": (317, 74, 75, 26), "aarch64": (277, 82, 83, 227)}
BPF_LOAD, BPF_JUMP_IF_EQUAL, BPF_RETURN = 0x20, 0x15, 0x06
SECCOMP_SET_MODE_FILTER, SECCOMP_FILTER_FLAG_NEW_LISTENER = 1, 8
SECCOMP_RET_ALLOW, SECCOMP_RET_USER_NOTIF = 0x7FFF0000, 0x7FC00000
SECCOMP_IOCTL_NOTIF_RECV, SECCOMP_IOCTL_NOTIF_SEND = 0xC0502100, 0xC0182101
SECCOMP_USER_NOTIF_FLAG_CONTINUE = 1


def checked(result: int) -> int:
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result


def background(work: Callable[[], None]) -> None:
    threading.Thread(target=work, daemon=True).start()


def open_tun(address: str, peer: str) -> int:
    """Creates a device in the calling thread's network namespace."""
    device = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", b"wan", IFF_TUN | IFF_NO_PI))
    environment = {"PATH": f"{os.defpath}:/usr/sbin:/sbin"}
    run("ip", "address", "add", address, "peer", peer, "dev", "wan", env=environment)
    run("ip", "link", "set", "wan", "up", env=environment)
    return device


def relay(source: int, target: int, delay: float) -> None:
    in_flight: queue.SimpleQueue[tuple[float, bytes]] = queue.SimpleQueue()

    def receive() -> None:
        while packet := os.read(source, 1 << 16):
            in_flight.put((time.monotonic() + delay, packet))

    def deliver() -> None:
        while True:
            due, packet = in_flight.get()
            time.sleep(max(0, due - time.monotonic()))
            os.write(target, packet)

    background(receive)
    background(deliver)


def intercept_syncs() -> int:
    """Each sync of the calling thread's future children waits for a response on the returned descriptor."""
    seccomp, *syncs = SYSTEM_CALLS[platform.machine()]
    steps = [(BPF_LOAD, 0, 0, 0),
             *((BPF_JUMP_IF_EQUAL, len(syncs) - n, 0, call) for n, call in enumerate(syncs)),
             (BPF_RETURN, 0, 0, SECCOMP_RET_ALLOW), (BPF_RETURN, 0, 0, SECCOMP_RET_USER_NOTIF)]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *step) for step in steps))
    program = struct.pack("HP", len(steps), ctypes.addressof(code))
    return checked(LIBC.syscall(seccomp, SECCOMP_SET_MODE_FILTER, SECCOMP_FILTER_FLAG_NEW_LISTENER, program))


class DistantMachine:
    def __init__(self, round_trip: float) -> None:
        # Clear it to stall the disk.
        self.disk_works = threading.Event()
        self.disk_works.set()
        self.is_sync_stalled = False
        # A network namespace and a seccomp filter belong to a thread, and its children inherit them.
        self._thread = ThreadPoolExecutor(max_workers=1)
        self.call(lambda: checked(LIBC.unshare(CLONE_NEWNET)))
        self.call(raise_loopback)
        near = open_tun(NEAR_ADDRESS, DISTANT_ADDRESS)
        distant = self.call(lambda: open_tun(DISTANT_ADDRESS, NEAR_ADDRESS))
        relay(near, distant, round_trip / 2)
        relay(distant, near, round_trip / 2)
        self._syncs = self.call(intercept_syncs)
        background(self._serve_syncs)

    def call(self, work: Callable[[], T]) -> T:
        """Processes that `work` starts run on this machine."""
        return self._thread.submit(work).result()

    def _serve_syncs(self) -> None:
        while True:
            # A signal withdraws the request.
            with suppress(FileNotFoundError, InterruptedError):
                fcntl.ioctl(self._syncs, SECCOMP_IOCTL_NOTIF_RECV, request := bytearray(80))
                self.is_sync_stalled = not self.disk_works.is_set()
                self.disk_works.wait()
                self.is_sync_stalled = False
                response = struct.pack("8sqiI", request[:8], 0, 0, SECCOMP_USER_NOTIF_FLAG_CONTINUE)
                fcntl.ioctl(self._syncs, SECCOMP_IOCTL_NOTIF_SEND, response)
