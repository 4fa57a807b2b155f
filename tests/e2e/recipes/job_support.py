"""Runs `lock run` against one node, with a directory and a lock for each case."""

import json
import os
import subprocess
import sys
import tempfile
import traceback
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from tests.support.checks import timed
from tests.support.commands import run
from tests.support.nodes import Mmapd, environment, wait_for


def stat(pid: int) -> list[str]:
    """The fields after a process's name: its state, its parent, and so on."""
    return Path(f"/proc/{pid}/stat").read_text().rsplit(") ", 1)[1].split()


def is_alive(pid: int) -> bool:
    try:
        return stat(pid)[0] != "Z"
    except OSError:
        return False


def await_listing(supervisor: int) -> None:
    """The supervisor reads files only to list its descendants. The first listing may have begun too early."""

    def reads() -> str:
        return Path(f"/proc/{supervisor}/io").read_text().split("syscr:")[1].split()[0]

    for _ in range(2):
        wait_for(partial(lambda before: reads() != before, reads()), "the supervisor looks for daemons", interval=0.5)


class Case:
    def __init__(self, node: Mmapd, binary: Path) -> None:
        self.folder = Path(tempfile.mkdtemp(dir=node.folder))
        # Some workers run as another user.
        node.folder.chmod(0o755)
        self.folder.chmod(0o777)
        self.lock, self.binary = self.folder.name, binary.resolve()
        self.env = environment() | {"MMAPD_ENDPOINTS": node.urls[0], "MMAPD": str(self.binary), "LOCK": self.lock}

    def write(self, name: str, text: str) -> None:
        (self.folder / name).write_text(text)

    def lines(self, name: str) -> list[str]:
        """The complete lines of a file, which may not exist yet."""
        file = self.folder / name
        return file.read_text().split("\n")[:-1] if file.exists() else []

    def await_lines(self, name: str, count: int = 1) -> list[str]:
        wait_for(lambda: len(self.lines(name)) >= count, f"{name} has {count} lines")
        return self.lines(name)

    def evict(self) -> None:
        holder = json.loads(run(self.binary, "lock", "show", self.lock, "-o", "json", env=self.env))["holder"]
        run(self.binary, "lock", "release", self.lock, holder["token"], env=self.env)

    def start(self, *words: str, launcher: tuple[str, ...] = ()) -> "subprocess.Popen[bytes]":
        """Starts `lock run` as cron does: in a new session, without a terminal, and with no ignored signals."""
        with (self.folder / "said").open("ab") as log:
            return subprocess.Popen(["env", "--default-signal", *launcher, self.binary, "lock", "run", self.lock, *words],
                                    cwd=self.folder, env=self.env, stdin=subprocess.DEVNULL, stdout=log, stderr=log,
                                    start_new_session=True)


def run_cases(node: Mmapd, binary: Path, cases: Mapping[str, Callable[[Case], None]], at_once: int) -> None:
    def passes(name: str) -> bool:
        case = Case(node, binary)
        try:
            with timed(name):
                cases[name](case)
        except (AssertionError, OSError, RuntimeError, subprocess.SubprocessError):
            print(f"FAILED: {name}\n{traceback.format_exc()}{os.linesep.join(case.lines('said'))}")
            return False
        return True

    with ThreadPoolExecutor(at_once) as pool:
        passed = sum(pool.map(passes, cases))
    print(f"{binary}: {passed} of {len(cases)} cases pass")
    if passed < len(cases):
        sys.exit(1)
