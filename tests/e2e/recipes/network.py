"""A private network with three nodes at the recipes' addresses, in which a page's programs run as they are written."""

import os
import re
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

from tests.e2e.clients.cluster import NODES, Cluster, address
from tests.support.commands import ROOT, isolated, run

BLOCK = re.compile(r"<!-- recipe: (\S+) -->\n\n```\w+\n(.*?)^```", re.DOTALL | re.MULTILINE)


def isolate(module: str, install: Callable[[], object] = lambda: None) -> None:
    """Restarts the module as the first process of new namespaces, so that no other process outlives it."""
    if os.getpid() != 1 or sys.argv[-1] != "--isolated":
        install()
        sys.exit(subprocess.call(isolated(module, *sys.argv[1:], "--isolated"), cwd=ROOT))
    sys.argv.pop()


class Program(subprocess.Popen[bytes]):
    def __init__(self, command: str, log: Path, cwd: Path, env: dict[str, str]) -> None:
        self.log = log
        with log.open("wb") as file:
            super().__init__(f"exec {command}", shell=True, cwd=cwd, env=env, stdin=subprocess.DEVNULL, stdout=file, stderr=file)

    @property
    def output(self) -> str:
        return self.log.read_text()

    def stop(self) -> None:
        self.terminate()
        self.wait(60)


class Site(Cluster):
    def __init__(self, binary: str) -> None:
        super().__init__(Path(binary))
        self.urls = [f"https://{address(node)}:3001" for node in NODES]
        self.env["PATH"] = f"{self.binary.parent}:{self.env['PATH']}"
        self.programs: list[Program] = []

    def __exit__(self, *raised: object) -> None:
        for program in self.programs:
            program.kill()
        for program in self.programs[-15:] if any(raised) else []:
            print(f"--- {program.args!r}\n{program.output[-1500:]}")
        super().__exit__()

    def unpack(self, page: str) -> None:
        """Writes each block that is marked `<!-- recipe: FILE -->` to its file."""
        for name, text in BLOCK.findall((ROOT / "docs/recipes" / page).read_text()):
            (self.folder / name).write_text(text)

    def administer(self, script: str) -> str:
        return run("sh", "-e", script, cwd=self.folder, env=self.env | self.login())

    def launch(self, command: str, token: str = "", directory: str = ".", **variables: str) -> Program:
        env = self.env | self.login() | {"MMAPD_TOKEN": token} | variables
        self.programs.append(Program(command, self.folder / f"program-{len(self.programs)}.log", self.folder / directory, env))
        return self.programs[-1]

    def keys(self, prefix: str) -> list[dict[str, Any]]:
        return list(self.call("GET", f"/v1/keys?prefix={prefix}")["items"])
