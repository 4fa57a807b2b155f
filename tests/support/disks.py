"""A disk whose syncs can be delayed while its process runs. Uses seccomp's user notifications, which need Linux 5.19."""

import contextlib
import ctypes
import fcntl
import os
import platform
import select
import struct
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

# The system call numbers of seccomp, fsync, fdatasync and msync.
SYSTEM_CALLS = {"x86_64": (317, 74, 75, 26), "aarch64": (277, 82, 83, 227)}
PR_SET_NO_NEW_PRIVS, SET_MODE_FILTER = 38, 1
# Without WAIT_KILLABLE_RECV, each of Go's preemption signals would restart a delayed sync.
NEW_LISTENER, WAIT_KILLABLE_RECV = 8, 32
BPF_LOAD, BPF_JUMP_IF_EQUAL, BPF_RETURN = 0x20, 0x15, 0x06
RET_ALLOW, RET_USER_NOTIF = 0x7FFF0000, 0x7FC00000
NOTIF_RECV, NOTIF_SEND, NOTIF_BYTES, FLAG_CONTINUE = 0xC0502100, 0xC0182101, 80, 1


def intercept_syncs() -> int:
    """Installs a filter on the calling thread and its future children. Returns the descriptor that receives their syncs."""
    seccomp, *syncs = SYSTEM_CALLS[platform.machine()]
    steps = [(BPF_LOAD, 0, 0, 0),
             *((BPF_JUMP_IF_EQUAL, len(syncs) - index, 0, call) for index, call in enumerate(syncs)),
             (BPF_RETURN, 0, 0, RET_ALLOW), (BPF_RETURN, 0, 0, RET_USER_NOTIF)]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *step) for step in steps))
    libc = ctypes.CDLL(None, use_errno=True)
    libc.prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)
    program = struct.pack("HP", len(steps), ctypes.addressof(code))
    listener: int = libc.syscall(seccomp, SET_MODE_FILTER, NEW_LISTENER | WAIT_KILLABLE_RECV, program)
    if listener < 0:
        raise SystemExit(f"delaying syncs needs seccomp and Linux 5.19: {os.strerror(ctypes.get_errno())}")
    return listener


class Disk:
    """Each sync waits for `delay` seconds and for the end of a stall. Then the kernel performs it."""

    def __init__(self) -> None:
        self.delay = 0.0
        #: The number of syncs that had to wait.
        self.delayed = 0
        self.is_running = threading.Event()
        self.is_running.set()

    def stall(self) -> None:
        self.is_running.clear()

    def resume(self) -> None:
        self.is_running.set()

    def attach(self, spawn: Callable[[], None]) -> None:
        """The processes that `spawn` starts use this disk. `spawn` may wait for them."""
        # A filter cannot be removed, so it goes on a thread that ends here.
        with ThreadPoolExecutor(1) as thread:
            listener = thread.submit(intercept_syncs).result()
            threading.Thread(target=self.serve, args=(listener,), daemon=True).start()
            thread.submit(spawn).result()

    def serve(self, listener: int) -> None:
        poll = select.poll()
        poll.register(listener, select.POLLIN)
        with open(listener, "rb", buffering=0), ThreadPoolExecutor(64) as waiting:
            while not poll.poll()[0][1] & select.POLLHUP:
                notification = bytearray(NOTIF_BYTES)
                # Fails if the caller was killed meanwhile.
                with contextlib.suppress(OSError):
                    fcntl.ioctl(listener, NOTIF_RECV, notification)
                    response = bytes(notification[:8]) + struct.pack("qiI", 0, 0, FLAG_CONTINUE)
                    if self.delay or not self.is_running.is_set():
                        self.delayed += 1
                        waiting.submit(self.release_later, listener, response)
                    else:
                        fcntl.ioctl(listener, NOTIF_SEND, response)

    def release_later(self, listener: int, response: bytes) -> None:
        time.sleep(self.delay)
        self.is_running.wait()
        with contextlib.suppress(OSError):
            fcntl.ioctl(listener, NOTIF_SEND, response)
