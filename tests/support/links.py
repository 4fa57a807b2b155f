"""Links that delay or limit the traffic between two nodes, and TCP relays on loopback that use them."""

import contextlib
import itertools
import math
import os
import queue
import socket
import struct
import threading
import time
from collections.abc import Callable, Iterable
from functools import partial
from pathlib import Path

# Not the nodes' address, so that a relay cannot take a port that was chosen for a node.
ADDRESS = "127.0.0.2"
# Both are small, so that connections share a limited link fairly and its queue is short.
CHUNK_BYTES, BUFFER_BYTES = 16 << 10, 128 << 10
NETLINK_SOCK_DIAG, SOCK_DIAG_BY_FAMILY, NLM_F_REQUEST = 4, 20, 1
# The offset of `idiag_inode` in the kernel's response.
INODE_OFFSET = 84


class Link:
    """One direction between two nodes. All its connections share the rate."""

    def __init__(self, delay: float = 0.0) -> None:
        self.delay = delay
        self.bytes_per_second = math.inf
        self.carried_bytes = self.delayed_chunks = 0
        self.busy_until = 0.0
        self.lock = threading.Lock()

    def transmit(self, size: int) -> float:
        """Waits until the link has sent so many bytes. Returns the time of their arrival."""
        with self.lock:
            self.carried_bytes += size
            self.delayed_chunks += self.delay > 0
            sent = self.busy_until = max(self.busy_until, time.monotonic()) + size / self.bytes_per_second
        sleep_until(sent)
        return sent + self.delay

    def carry(self, chunks: Iterable[bytes], send: Callable[[bytes], object]) -> None:
        """Passes each chunk to `send` when it arrives. Returns when the end of `chunks` has arrived too, also after an I/O error."""
        in_flight: queue.SimpleQueue[tuple[float, bytes]] = queue.SimpleQueue()

        def deliver() -> None:
            with contextlib.suppress(OSError):
                while True:
                    arrival, chunk = in_flight.get()
                    sleep_until(arrival)
                    if not chunk:
                        break
                    send(chunk)

        delivery = background(deliver)
        with contextlib.suppress(OSError):
            for chunk in chunks:
                in_flight.put((self.transmit(len(chunk)), chunk))
        in_flight.put((time.monotonic() + self.delay, b""))
        delivery.join()


def sleep_until(moment: float) -> None:
    if (seconds := moment - time.monotonic()) > 0:
        time.sleep(seconds)


def background(work: Callable[..., object], *arguments: object) -> threading.Thread:
    thread = threading.Thread(target=work, args=arguments, daemon=True)
    thread.start()
    return thread


def forward(source: socket.socket, target: socket.socket, link: Link) -> None:
    """Copies one direction of a connection until it ends."""
    with contextlib.suppress(OSError):
        target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        link.carry(iter(partial(source.recv, CHUNK_BYTES), b""), target.sendall)
        target.shutdown(socket.SHUT_RDWR)


def remote_inode(connection: socket.socket) -> int:
    """The inode of the socket at the other end of a loopback connection. Reading /proc/net/tcp would take too long."""
    (source, source_port), (target, target_port) = connection.getpeername(), connection.getsockname()
    ends = struct.pack("!HH16s16sIq", source_port, target_port, socket.inet_aton(source), socket.inet_aton(target), 0, -1)
    request = struct.pack("BBHi", socket.AF_INET, socket.IPPROTO_TCP, 0, -1) + ends
    with socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, NETLINK_SOCK_DIAG) as kernel:
        kernel.send(struct.pack("IHHII", 16 + len(request), SOCK_DIAG_BY_FAMILY, NLM_F_REQUEST, 0, 0) + request)
        response = kernel.recv(4096)
    return int(struct.unpack_from("I", response, INODE_OFFSET)[0]) if len(response) >= INODE_OFFSET + 4 else 0


def has_socket(pid: int, inode: int) -> bool:
    with contextlib.suppress(OSError):
        for descriptor in Path(f"/proc/{pid}/fd").iterdir():
            with contextlib.suppress(OSError):
                if os.readlink(descriptor) == f"socket:[{inode}]":
                    return True
    return False


class Network:
    """A relay in front of each node's port. `links[a, b]` carries the bytes from a to b, whichever of them connected."""

    def __init__(self, ports: dict[int, int], pids: Callable[[], dict[int, int]]) -> None:
        self.ports, self.pids = ports, pids
        self.links = {(source, target): Link() for source, target in itertools.permutations(ports, 2)}
        self.listeners = {node: socket.create_server((ADDRESS, 0)) for node in ports}
        for node, listener in self.listeners.items():
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, BUFFER_BYTES)
            background(self.accept, node)

    def url(self, node: int) -> str:
        return f"http://{ADDRESS}:{self.listeners[node].getsockname()[1]}"

    def links_of(self, node: int) -> list[Link]:
        return [link for ends, link in self.links.items() if node in ends]

    def accept(self, node: int) -> None:
        with contextlib.suppress(OSError):
            while True:
                background(self.relay, self.listeners[node].accept()[0], node)

    def relay(self, caller: socket.socket, node: int) -> None:
        with caller, socket.socket() as callee, contextlib.suppress(OSError):
            inode = remote_inode(caller)
            # Other callers, such as mmapctl, get links without faults.
            source = next((peer for peer, pid in self.pids().items() if has_socket(pid, inode)), 0)
            there, back = self.links.get((source, node), Link()), self.links.get((node, source), Link())
            # TCP's handshake.
            time.sleep(there.delay + back.delay)
            callee.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, BUFFER_BYTES)
            callee.connect(("127.0.0.1", self.ports[node]))
            responses = background(forward, callee, caller, back)
            forward(caller, callee, there)
            responses.join()

    def close(self) -> None:
        for listener in self.listeners.values():
            listener.shutdown(socket.SHUT_RDWR)
            listener.close()
