"""Two machines with a witness, a spare machine, and a client that remembers the outcome of each write."""

import argparse
import contextlib
import http.client
import itertools
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import threading
import time
import urllib.request
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Self
from urllib.error import HTTPError

from tests.e2e.clients.cluster import Cluster
from tests.support.checks import absolute, parse, select, timed
from tests.support.commands import ROOT, isolated, run
from tests.support.nodes import tls_opener, wait_for

LOGS = ROOT / "target/witness"
BOTH, SPARE = (0, 1), 2
# Only detects hangs.
DEADLINE = 120
# Longer than the default, so that a busy machine causes no takeover.
ELECTION_SECONDS = 2
# What `health` says in each case without service.
RESTARTED = "has restarted.*mmapd recover"
SERVED_ALONE = "node {} has served alone, and may still do so.*mmapd recover"
NO_BUCKET = "witness.*[Rr]epair"
LOG_BEHIND = "log lacks entries.*mmapd recover"
BOTH_BEHIND = "Neither node has all the entries.*Stop both.*mmapd recover"
LEADERLESS = {"no-quorum", "no-leader"}
# Later writes reach the archive only in the witness's records.
NO_SEGMENTS = {"MMAPD_BACKUP__INTERVAL": "1h"}


def findings(health: Any, *names: str) -> list[Any]:
    return [it for it in health["findings"] if it["name"] in names]


class Pair(Cluster):
    """Node N has the ID N + 1. Entering starts nothing: call `enable` or `bootstrap`."""

    ready_seconds = DEADLINE

    def __init__(self, binary: Path, logs: Path) -> None:
        super().__init__(binary, logs=logs)
        self.archive = self.folder / "archive"
        self.archive.mkdir()
        self.settings = {"MMAPD_RAFT__ELECTION_TIMEOUT": f"{ELECTION_SECONDS}s"}
        self.numbers = itertools.count()
        self.acknowledged: dict[str, str] = {}
        #: The keys of writes whose outcome was `not_applied`.
        self.rejected: set[str] = set()

    def __enter__(self) -> Self:
        return self

    def start(self, node: int) -> None:
        """Does not wait, because the node may be unable to serve."""
        self.spawn(node)

    def configure(self, settings: Mapping[str, str]) -> None:
        self.settings = {**self.settings, **settings}

    def bootstrap(self, *backups: object) -> None:
        """Starts both nodes. With arguments for `backups enable`, it enables backups."""
        for node in BOTH:
            self.enroll(node)
            self.start(node)
        self.wait_until_ready()
        if backups:
            # SeaweedFS blocks uploads for its first 15 s.
            wait_for(lambda: not self.execute(0, "backups", "enable", *backups).returncode, "backups are enabled", DEADLINE, 1)
        self.write(0)

    def enable(self, *backups: object) -> None:
        """Follows the manual's recipe. The default destination is a shared directory."""
        self.bootstrap(*backups or [self.archive])
        self.mmapctl(0, "witness", "enable")
        health = self.health(0)
        assert health["tolerates"] == 1, f"`witness enable` returned too early: {health}"
        self.paired()

    def cannot_enable(self, cause: str) -> None:
        """`witness enable` fails with this cause, and changes nothing."""
        voters = self.voters(0)
        status, body = self.request(0, "PUT", "/v1/cluster/witness", b"", DEADLINE)
        assert status == 422 and cause in body["detail"], f"{status}: {body}"
        printed = self.mmapctl(0, "witness", "enable", fails=True)
        assert cause in printed, printed
        assert self.witness(0) is None and self.voters(0) == voters
        self.serves(0)

    def join(self, node: int, member: int, *options: str) -> None:
        token = self.mmapctl(member, "join-token", "create").split()[0]
        self.command(*self.launcher(node), "join", token, f"--advertise={self.urls[node].removeprefix('https://')}",
                     f"--dir={node}", "--no-start", *options)
        self.start(node)
        self.verify(node)

    def execute(self, node: int, *arguments: object) -> subprocess.CompletedProcess[str]:
        """Runs a command on a node's machine, with the node's settings. Its output includes the errors."""
        words = [*self.launcher(node), *map(str, arguments)]
        env = {**self.env, **self.settings, **self.node_settings.get(node, {}), **self.login(node)}
        done = subprocess.run(words, cwd=self.folder, env=env, text=True,
                              stdout=subprocess.PIPE, stderr=subprocess.STDOUT, timeout=2 * DEADLINE, check=False)
        with (self.logs / "commands.log").open("a") as log:
            log.write(f"{time.strftime('%T')} node {node + 1}$ {' '.join(map(str, arguments))}\n{done.stdout}"
                      f"(exit code {done.returncode})\n\n")
        return done

    def mmapctl(self, node: int, *arguments: object, fails: bool = False) -> str:
        done = self.execute(node, *arguments, f"--timeout={DEADLINE}s")
        assert bool(done.returncode) == fails, f"{arguments} exited with {done.returncode}:\n{done.stdout}"
        return done.stdout

    def login(self, node: int | None = None) -> dict[str, str]:
        ca = self.folder / f"{node}/tls/ca.pem"
        return super().login(node) | ({"MMAPD_CACERT": str(ca)} if ca.exists() else {})

    def request(self, node: int, method: str, path: str, body: bytes | None = None, seconds: float = 30,
                headers: Mapping[str, str] | None = None) -> tuple[int, Any]:
        """One attempt. It trusts the node's current CA, and returns the status and the JSON body of errors too."""
        headers = {"Authorization": f"Bearer {self.admin_token}", **(headers or {})}
        request = urllib.request.Request(self.urls[node] + path, body, headers, method=method)
        try:
            with tls_opener(self.folder / f"{node}/tls/ca.pem").open(request, timeout=seconds) as response:
                return response.status, json.load(response)
        except HTTPError as error:
            return error.code, json.load(error)

    def wait(self, what: str, condition: Callable[[], Any]) -> Any:
        """Like `wait_for`, but fails at once if a node has exited."""

        def checked() -> Any:
            self.check_alive()
            return condition()

        return wait_for(checked, what, DEADLINE, 0.1)

    def read_once(self, node: int, path: str) -> Any:
        status, body = self.request(node, "GET", path)
        if status != 200:
            raise OSError(f"{status}: {body}")
        return body

    def read(self, node: int, path: str) -> Any:
        return self.wait(f"node {node + 1} serves {path}", lambda: self.read_once(node, path))

    def witness(self, node: int) -> Any:
        return self.read(node, "/v1/cluster")["witness"]

    def voters(self, node: int) -> list[int]:
        return [member["id"] for member in self.read(node, "/v1/cluster")["members"] if member["voter"]]

    def term(self, node: int) -> int:
        return int(self.read(node, "/v1/status")["term"])

    def records(self) -> list[Path]:
        return sorted(path for path in self.archive.glob("**/witness/*/*") if path.name.isdigit())

    def try_write(self, node: int, size: int = 0) -> tuple[int, Any]:
        """Writes a new key once. The status is 0 without a response."""
        key = f"w/{next(self.numbers):06}"
        value = f"value of {key}".ljust(size, ".")
        try:
            status, body = self.request(node, "PUT", f"/v1/keys/{key}", value.encode())
        except (OSError, http.client.HTTPException) as error:
            return 0, {"outcome": "unknown", "detail": str(error)}
        if status in (200, 201):
            self.acknowledged[key] = value
        elif body["outcome"] == "not_applied":
            self.rejected.add(key)
        return status, body

    def write(self, node: int, count: int = 5) -> None:
        """Waits until the node has acknowledged this many writes."""

        def attempt() -> bool:
            status, body = self.try_write(node)
            if status != 201:
                raise OSError(f"{status}: {body}")
            return True

        for _ in range(count):
            self.wait(f"node {node + 1} acknowledges a write", attempt)

    def verify(self, node: int) -> None:
        """The node has every acknowledged write, and no rejected one."""
        expected, rejected = self.acknowledged.copy(), self.rejected.copy()
        pages = [self.read(node, "/v1/keys?prefix=w/")]
        while pages[-1]["more"]:
            pages.append(self.read(node, f"/v1/keys?cursor={pages[-1]['next']}"))
        stored = {item["key"]: item["value"] for page in pages for item in page["items"]}
        lost = [key for key, value in expected.items() if stored.get(key) != value]
        assert expected and not lost, f"node {node + 1} lost {len(lost)} of {len(expected)} acknowledged writes: {lost}"
        assert not rejected & set(stored), f"rejected writes were applied: {rejected & set(stored)}"

    def serves(self, *nodes: int) -> None:
        for node in nodes:
            self.write(node)
            self.verify(node)

    @contextlib.contextmanager
    def load(self) -> Iterator[None]:
        """Sends up to five writes a second to each running node."""
        done = threading.Event()

        def keep_writing(node: int) -> None:
            while not done.wait(0.2):
                if node in self.processes:
                    self.try_write(node)

        with ThreadPoolExecutor() as pool:
            writers = [pool.submit(keep_writing, node) for node in (*BOTH, SPARE)]
            try:
                before = len(self.acknowledged)
                wait_for(lambda: len(self.acknowledged) > before, "the load has begun", DEADLINE)
                yield
            finally:
                done.set()
            for writer in writers:
                writer.result()

    def health(self, node: int) -> Any:
        printed = self.execute(node, "health", "--output=json").stdout
        return json.JSONDecoder().raw_decode(printed, printed.index("{"))[0]

    def wait_for_health(self, node: int, what: str, holds: Callable[[Any], object]) -> Any:
        def attempt() -> Any:
            health = self.health(node)
            if not holds(health):
                raise OSError(json.dumps(health | {"members": None}, indent=1))
            return health

        health = wait_for(attempt, f"the health of node {node + 1} shows {what}", DEADLINE, 1)
        # Leaves the text that an operator would see in the log.
        self.execute(node, "health")
        return health

    def paired(self) -> tuple[int, int]:
        """Waits until any failure is tolerated, and checks both nodes. Returns the leader and the follower."""
        nodes = sorted(self.processes)
        self.serves(*nodes)
        for node in nodes:
            health = self.wait_for_health(node, "a tolerance of 1", lambda it: it["tolerates"] == 1)
            assert not findings(health, *LEADERLESS, "witness-failing", "two-voters", "single-voter"), health
        witness = self.witness(nodes[0])
        assert witness["state"] == "paired" and witness["error"] is None, witness
        nodes.remove(leader := health["leader"] - 1)
        return leader, nodes[0]

    def solo(self, node: int, *causes: str) -> None:
        """The node serves without its partner, and `health` names the partner in one of these findings."""
        self.serves(node)
        wait_for(lambda: self.witness(node)["state"] == "solo", f"node {node + 1} is solo", DEADLINE, 0.2)
        self.serves(node)
        names = causes or ["member-unreachable"]
        health = self.wait_for_health(node, f"one of {names}",
                                      lambda it: any(found["member"] != node + 1 for found in findings(it, *names)))
        assert (health["verdict"], health["tolerates"], health["leader"]) == ("unhealthy", 0, node + 1), health
        assert not findings(health, *LEADERLESS), health

    def both_serve_without_witness(self) -> None:
        self.serves(*BOTH)
        for node in BOTH:
            health = self.wait_for_health(node, "a failing witness", lambda it: findings(it, "witness-failing"))
            assert (health["verdict"], health["tolerates"]) == ("unhealthy", 0), health
            assert not findings(health, *LEADERLESS), health
        wait_for(lambda: self.witness(self.leader())["error"], "/v1/cluster has the witness's error", DEADLINE, 0.5)
        self.serves(*BOTH)

    def take_over(self) -> tuple[int, int]:
        """Kills the leader of a pair. Returns the solo node and the dead one."""
        leader, follower = self.paired()
        self.kill(leader)
        self.solo(follower)
        return follower, leader

    def stays_down(self, explanation: str, *nodes: int) -> None:
        """The nodes do not serve, although every takeover timer expires. `health` explains it with this pattern."""
        for node in nodes:
            self.read(node, "/v1/status")
        end = time.monotonic() + 8 * ELECTION_SECONDS
        while time.monotonic() < end:
            for node in nodes:
                for status, body in self.try_write(node), self.request(node, "GET", "/v1/keys?prefix=w/"):
                    assert status in (503, 504), f"node {node + 1} responded with {status}: {body}"
            time.sleep(0.5)
        for node in nodes:
            health = self.wait_for_health(node, f"no leader, and {explanation!r}", lambda it: any(
                re.search(explanation, found["observed"]) for found in findings(it, *LEADERLESS)))
            assert health["verdict"] == "unhealthy" and not health["tolerates"], health

    def terminate(self, node: int) -> None:
        process = self.processes.pop(node)
        process.terminate()
        assert process.wait(DEADLINE) == 0

    def thaw(self, node: int) -> None:
        self.processes[node].send_signal(signal.SIGCONT)

    @contextlib.contextmanager
    def frozen(self, *nodes: int) -> Iterator[None]:
        for node in nodes:
            self.freeze(node)
        for node in nodes:
            os.waitid(os.P_PID, self.processes[node].pid, os.WSTOPPED)
        yield
        for node in nodes:
            self.thaw(node)

    def kill_both(self) -> None:
        """Neither sees the other die."""
        for node in BOTH:
            self.freeze(node)
        for node in BOTH:
            self.kill(node)

    def take_image(self, node: int, name: str = "image") -> None:
        """Copies the disk of a frozen or stopped node."""
        run("cp", "-a", "--sparse=always", node, f"{name}-{node}", cwd=self.folder)

    def restore_image(self, node: int) -> None:
        shutil.rmtree(self.folder / str(node))
        (self.folder / f"image-{node}").rename(self.folder / str(node))

    @contextlib.contextmanager
    def without_bucket(self) -> Iterator[None]:
        """A file takes the shared directory's place, so that every access fails."""
        away = self.archive.rename(self.folder / "away")
        self.archive.touch()
        yield
        self.archive.unlink()
        away.rename(self.archive)

    def recover(self, node: int, *options: object) -> str:
        """Recovers the cluster in a node's directory, and checks the result."""
        done = self.execute(node, "recover", f"--dir={node}", "--no-start", *options)
        assert done.returncode == 0, done.stdout
        self.start(node)
        self.verify(node)
        assert self.witness(node) is None
        return done.stdout


def main(module: str, checks: Mapping[str, Callable[..., object]], install: Callable[[], object] = lambda: None) -> None:
    """Runs each check with a `Pair` in new namespaces, one at a time. Continues after a failure."""
    parser = argparse.ArgumentParser(description=sys.modules["__main__"].__doc__)
    parser.add_argument("mmapd", type=absolute)
    parser.add_argument("--isolated", action="store_true", help=argparse.SUPPRESS)
    arguments = parse(parser)
    checks = select(checks, arguments)
    if arguments.isolated:
        [(name, check)] = checks.items()
        shutil.rmtree(LOGS / name, ignore_errors=True)
        (LOGS / name).mkdir(parents=True)
        with timed(name), Pair(arguments.mmapd, LOGS / name) as pair:
            check(pair)
        return
    install()
    env = {name: value for name, value in os.environ.items() if name in ("PATH", "TMPDIR")}
    failed = [name for name in checks
              if subprocess.call(isolated(module, arguments.mmapd, name, "--isolated"), cwd=ROOT, env=env)]
    if failed:
        sys.exit(f"failed, with logs in {LOGS}: {' '.join(failed)}")
