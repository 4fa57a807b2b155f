"""Runs the commands that a check needs."""

import fcntl
import os
import re
import socket
import struct
import subprocess
import sys
import threading
from collections.abc import Mapping
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
TIMEOUT = 60


def fake_clock(spec: str) -> dict[str, str]:
    """The variables that give a process another time of day, in libfaketime's format.

    The `faketime` command is no alternative: it fails if a killed process with the same pid has left a semaphore.
    """
    library = next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"))
    return {"LD_PRELOAD": str(library), "FAKETIME": spec, "FAKETIME_DONT_FAKE_MONOTONIC": "1"}


def run(*command: object, cwd: Path = ROOT, env: Mapping[str, str] | None = None, typed: str = "") -> str:
    """Returns the command's standard output. A failure raises RuntimeError with all of its output."""
    words = [str(word) for word in command]
    done = subprocess.run(words, cwd=cwd, env=env, input=typed, capture_output=True, text=True, check=False)
    if done.returncode:
        raise RuntimeError(f"{' '.join(words)} exited with {done.returncode}:\n{done.stdout[-4000:]}{done.stderr}")
    return done.stdout


def isolated(module: str, *arguments: object) -> list[str]:
    """The command that runs a Python module in new network, mount and process namespaces.

    The module can use fixed ports there after `raise_loopback`, and no process outlives it. Run it in ROOT.
    """
    user = ["--map-root-user"] if os.geteuid() else []
    return ["unshare", "--net", "--pid", "--fork", "--kill-child", "--mount-proc", *user,
            sys.executable, "-B", "-u", "-m", module, *map(str, arguments)]


def raise_loopback() -> None:
    """Like `ip link set lo up`, which not every machine has."""
    set_flags, up = 0x8914, 1
    with socket.socket() as one:
        fcntl.ioctl(one, set_flags, struct.pack("16sH22x", b"lo", up))


class Running:
    """A command that keeps running, as in a terminal of its own."""

    def __init__(self, *command: object, env: Mapping[str, str] | None = None, cwd: Path = ROOT) -> None:
        self.name = " ".join(map(str, command))
        self.output = ""
        self.process = subprocess.Popen([str(word) for word in command], text=True, env=env, cwd=cwd,
                                        stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)

    def type(self, line: str) -> None:
        assert self.process.stdin
        self.process.stdin.write(f"{line}\n")
        self.process.stdin.flush()

    def wait_for(self, pattern: str) -> str:
        """Reads the output up to the next line that matches, and returns the first group."""
        assert self.process.stdout
        # Killing the process closes the pipe, which ends the loop.
        watchdog = threading.Timer(TIMEOUT, self.process.kill)
        watchdog.start()
        try:
            for line in self.process.stdout:
                self.output += line
                if found := re.search(pattern, line):
                    return found[1]
        finally:
            watchdog.cancel()
        raise RuntimeError(f"{self.name} did not print {pattern} within {TIMEOUT} s:\n{self.output}")

    def wait_for_exit(self) -> None:
        rest, _ = self.process.communicate(timeout=TIMEOUT)
        if self.process.returncode:
            raise RuntimeError(f"{self.name} exited with {self.process.returncode}:\n{self.output}{rest}")

    def terminate(self) -> None:
        self.process.terminate()
        self.wait_for_exit()
