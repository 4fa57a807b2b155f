"""Locks, waiters, leases, watches and caches outlive short JWTs and rotated tokens, but not a revocation.

    python3 -m tests.e2e.identity.renewal target/release/mmapd target/release/mmapctl CLIENTS

CLIENTS is the directory in which `need_clients` of .ci/stages.sh has installed the packages. Each has a program
`follower ROLE NAME`, which runs until it fails:

    lock    waits for the lock, prints "acquired", and holds it
    lease   keeps the key on a lease, and prints "acquired"
    watch   prints each value below the prefix, from the first revision
    cache   keeps printing the value of the prefix's key `n`, and fails at an error once it is 30 s old

Needs openssl. Logs are left in target/etcd/logs/identity.
"""

import argparse
import json
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from tests.e2e.identity.cluster import LOGS, Nodes
from tests.e2e.identity.issuer import Issuer, TokenFile
from tests.support.checks import absolute, parse, run_checks, select
from tests.support.nodes import free_port, wait_for

CLIENTS = ("mmapctl", "python", "typescript")
# The seconds from one token's expiry to the next. The first JWT also has to last until all programs have started.
LIFETIME = 4
STARTUP = 15
# How many seconds after the expiry a late replacement comes.
LATENESS = 2
COUNTER = "shop/data/n"


class Workload:
    """Runs each role with each client, all with one token file."""

    def __init__(self, nodes: Nodes, mmapctl: Path, packages: Path, stack: ExitStack) -> None:
        self.nodes = nodes
        self.mmapctl = mmapctl
        self.packages = packages
        self.stack = stack
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.written = 0

    def command(self, client: str, role: str, name: str) -> list[str | Path]:
        if client == "python":
            return [sys.executable, "-u", self.packages / "follower.py", role, name]
        if client == "typescript":
            return ["node", self.packages / "follower.js", role, name]
        arguments = {
            # One request could cover this wait.
            "lock": ["lock", "run", name, "--wait=60s", "--", "sh", "-c", "echo acquired; exec cat"],
            "watch": ["watch", name, "--after=0", "--output=raw"],
            "cache": ["sync", name, "synced", "--exec=cat synced/n; echo"],
        }
        return [self.mmapctl, "--timeout=10s", *arguments[role]]

    def spawn(self, label: str, command: list[str | Path]) -> None:
        env = self.nodes.env | self.nodes.login() | {"MMAPD_TOKEN_FILE": str(self.file.path),
                                                    "PYTHONPATH": str(self.packages / "site")}
        del env["MMAPD_TOKEN"]
        with (self.nodes.logs / f"{label}.out").open("w") as out, (self.nodes.logs / f"{label}.err").open("w") as err:
            process = subprocess.Popen(command, cwd=self.nodes.folder, env=env, stdin=subprocess.PIPE, stdout=out,
                                       stderr=err)
        self.processes[label] = self.stack.enter_context(process)
        self.stack.callback(process.kill)

    def output(self, label: str, stream: str = "out") -> str:
        return (self.nodes.logs / f"{label}.{stream}").read_text()

    def wait(self, condition: Callable[[], object], what: str) -> None:
        def holds() -> object:
            for label, process in self.processes.items():
                assert process.poll() is None, f"{label} ended before {what}:\n{self.output(label, 'err')}"
            return condition()

        wait_for(holds, what)

    def wait_for_line(self, label: str, line: object) -> None:
        self.wait(lambda: str(line) in self.output(label).splitlines(), f"{label} prints {line}")

    def tickets(self) -> list[int]:
        """The places of all holders and waiters."""
        locks = [self.nodes.call("GET", f"/v1/locks/shop/{client}") for client in CLIENTS]
        return [one["ticket"] for lock in locks for one in (lock["holder"], *lock["waiting"])]

    def start(self, token: str) -> None:
        self.file = TokenFile(self.nodes.folder, token)
        self.write()
        for client in CLIENTS:
            self.spawn(f"{client}-holder", self.command(client, "lock", f"shop/{client}"))
            for role in "watch", "cache":
                self.spawn(f"{client}-{role}", self.command(client, role, "shop/data/"))
            # mmapctl renews a lease only for a lock.
            if client != "mmapctl":
                self.spawn(f"{client}-lease", self.command(client, "lease", f"shop/leased/{client}"))
        for label in self.processes:
            self.wait_for_line(label, "acquired" if label.endswith(("holder", "lease")) else self.written)
        for client in CLIENTS:
            self.spawn(f"{client}-waiter", self.command(client, "lock", f"shop/{client}"))
        self.wait(lambda: len(self.tickets()) == 2 * len(CLIENTS), "all waiters are queued")
        self.places = self.tickets()

    def write(self) -> int:
        self.written += 1
        self.nodes.ctl("put", COUNTER, self.written)
        return self.written

    def replace(self, token: str, is_late: bool) -> None:
        """Writes until the current token has expired, and checks that all programs continue with the new one."""
        old = self.file.path.read_text()
        if not is_late:
            self.file.replace(token)
        self.wait(lambda: self.write() and self.nodes.statuses(old) == {401}, "the token expires")
        if is_late:
            end = time.monotonic() + LATENESS
            self.wait(lambda: self.write() and time.monotonic() > end, "the replacement is late")
            self.file.replace(token)
        self.write()
        for client in CLIENTS:
            for role in "watch", "cache":
                self.wait_for_line(f"{client}-{role}", self.written)
            seen = self.output(f"{client}-watch").split()
            assert seen == [str(n + 1) for n in range(self.written)], (client, seen)
        assert self.tickets() == self.places
        assert len(self.nodes.call("GET", "/v1/keys?prefix=shop/leased/")["items"]) == 2
        self.nodes.check_logs(old, token)

    def hand_over(self) -> None:
        """Evicts the holders, and queues new waiters behind their successors."""
        for client in CLIENTS:
            lock = f"shop/{client}"
            self.processes.pop(f"{client}-holder").kill()
            self.nodes.ctl("lock", "release", lock, self.nodes.call("GET", f"/v1/locks/{lock}")["holder"]["token"])
            self.wait_for_line(f"{client}-waiter", "acquired")
            self.spawn(f"{client}-last-waiter", self.command(client, "lock", lock))
        self.wait(lambda: len(self.tickets()) == 2 * len(CLIENTS), "all waiters are queued")

    def expect_failures(self) -> None:
        for label, process in self.processes.items():
            assert process.wait(60) != 0, label
            error = self.output(label, "err")
            assert re.search("lost|no binding|valid token", error), (label, error)


def short_jwts(workload: Workload) -> None:
    nodes = workload.nodes
    with Issuer(nodes.folder) as issuer:
        nodes.set_issuer(issuer.url)
        nodes.bind("/sub=shop")
        expiry = time.time() + STARTUP
        workload.start(issuer.issue(expiry))
        for _ in range(3):
            expiry = max(expiry, time.time()) + LIFETIME
            workload.replace(issuer.issue(expiry), is_late=False)
        workload.replace(issuer.issue(expiry + 3600), is_late=True)
        workload.hand_over()
        nodes.ctl("auth", "binding", "del", "app")
        workload.expect_failures()


def rotated_tokens(workload: Workload) -> None:
    nodes = workload.nodes
    nodes.ctl("role", "set", "shop", "--prefix=shop/")
    workload.start(nodes.create_token("shop"))
    for is_late in False, False, False, True:
        rotated = nodes.ctl("token", "rotate", "shop", "--overlap=2s", "--output=json", binary=workload.mmapctl)
        workload.replace(json.loads(rotated)["token"], is_late)
    workload.hand_over()
    nodes.ctl("token", "revoke", "shop", binary=workload.mmapctl)
    workload.expect_failures()


def check(scenario: Callable[[Workload], None], mmapd: Path, mmapctl: Path, packages: Path) -> None:
    with ExitStack() as stack:
        empty = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        nodes = Nodes(mmapd, f"https://127.0.0.1:{free_port()}", empty, LOGS / scenario.__name__)
        workload = Workload(stack.enter_context(nodes), mmapctl, packages, stack)
        scenario(workload)
        print(f"all clients followed {workload.written} writes, and stopped at the revocation")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("mmapd", type=absolute)
    parser.add_argument("mmapctl", type=absolute)
    parser.add_argument("clients", type=absolute)
    arguments = parse(parser)
    checks = {scenario.__name__: partial(check, scenario) for scenario in (short_jwts, rotated_tokens)}
    run_checks(select(checks, arguments), arguments.mmapd, arguments.mmapctl, arguments.clients)


if __name__ == "__main__":
    main()
