"""Patroni keeps three PostgreSQL servers through failures, on three nodes of etcd and then of mmapd.

Needs Debian's postgresql. Logs are left in target/etcd/logs/patroni.
"""

import json
import os
import pwd
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

from tests.e2e.etcd import application, install
from tests.support import commands
from tests.support.nodes import Store, free_port, wait_for

PATRONI = "4.1.5"
PSYCOPG = "2.9.13"
# The shortest lease that Patroni allows.
TTL = 20
PATIENCE = 180
# PostgreSQL refuses to run as root.
USER = pwd.getpwnam("nobody") if os.getuid() == 0 else None


def postgresql() -> Path:
    found = sorted(Path("/usr/lib/postgresql").glob("*/bin/postgres"))
    if not found:
        sys.exit("PostgreSQL is missing: apt-get install postgresql")
    return found[-1].parent


def make_venv(folder: Path) -> None:
    # Our own Python may lie in a home that the other user cannot enter.
    commands.run("/usr/bin/python3", "-m", "venv", "--without-pip", folder)
    commands.run(sys.executable, "-m", "pip", "--python", folder / "bin/python", "install",
                f"patroni[etcd3]=={PATRONI}", f"psycopg2-binary=={PSYCOPG}")


class Server:
    """One Patroni and its PostgreSQL."""

    def __init__(self, name: str, folder: Path, store: Store, etcd3: str) -> None:
        self.name = name
        self.folder = folder
        self.port = free_port()
        self.data = folder / name
        self.config = folder / f"{name}.yml"
        self.log = store.logs / f"{name}.log"
        self.environment = {"PATH": f"{postgresql()}:{os.defpath}", "HOME": str(folder), "LANG": "C.UTF-8"}
        self.process: subprocess.Popen[bytes] | None = None
        rest, database = f"127.0.0.1:{free_port()}", f"127.0.0.1:{self.port}"
        settings = {
            "scope": "demo",
            "name": name,
            "restapi": {"listen": rest, "connect_address": rest},
            "bootstrap": {
                "dcs": {"ttl": TTL, "loop_wait": 2, "retry_timeout": 8, "postgresql": {"use_pg_rewind": True}},
                "initdb": ["no-sync"],
            },
            "postgresql": {
                "listen": database,
                "connect_address": database,
                "data_dir": str(self.data),
                "pgpass": str(folder / f"{name}.pgpass"),
                "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "replicator"}},
                "pg_hba": ["host all,replication all 127.0.0.1/32 trust"],
                "basebackup": [{"checkpoint": "fast"}, "no-sync"],
                "parameters": {"unix_socket_directories": "", "shared_buffers": "16MB", "fsync": "off"},
            },
            # A watchdog would restart the machine when Patroni is killed.
            "watchdog": {"mode": "off"},
        }
        self.config.write_text(etcd3 + "".join(f"{key}: {json.dumps(value)}\n" for key, value in settings.items()))

    def spawn(self, program: str, *arguments: str | Path) -> subprocess.Popen[bytes]:
        programs = self.folder / "venv/bin"
        user: dict[str, Any] = {"user": USER.pw_uid, "group": USER.pw_gid, "extra_groups": []} if USER else {}
        with self.log.open("ab") as log:
            return subprocess.Popen([programs / "python", programs / program, *arguments], cwd=self.folder,
                                    env=self.environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log,
                                    start_new_session=True, **user)

    def start(self) -> None:
        self.process = self.spawn("patroni", self.config)

    def postmaster(self) -> int | None:
        with suppress(OSError, ValueError):
            pid = int((self.data / "postmaster.pid").read_text().partition("\n")[0])
            # The file outlives a killed server, whose number may be another's by now.
            if bytes(self.data) in Path(f"/proc/{pid}/cmdline").read_bytes():
                return pid
        return None

    def kill(self, signal_to_postgresql: signal.Signals) -> None:
        if self.process:
            os.killpg(self.process.pid, signal.SIGKILL)
            self.process.wait()
            self.process = None
        # It has a session of its own. Its children end when they miss it.
        if pid := self.postmaster():
            with suppress(ProcessLookupError):
                os.kill(pid, signal_to_postgresql)
            wait_for(lambda: not self.postmaster(), f"{self.name} has ended")

    def sql(self, query: str) -> str | None:
        """None if the server is away or refuses."""
        address = f"host=127.0.0.1 port={self.port} user=postgres connect_timeout=10"
        done = subprocess.run(["psql", "-XAtc", query, address], env=self.environment, capture_output=True, text=True,
                              timeout=PATIENCE, check=False)
        return None if done.returncode else done.stdout.strip()

    def role(self) -> str | None:
        return self.sql("select case when pg_is_in_recovery() then 'replica' else 'primary' end")


class Monitor(threading.Thread):
    """Asks the servers themselves, since Patroni only repeats what the store says."""

    def __init__(self, servers: list[Server]) -> None:
        super().__init__()
        self.servers = servers
        self.roles: dict[Server, str | None] = {}
        self.rounds = 0
        self.stopped = threading.Event()

    def run(self) -> None:
        while not self.stopped.wait(0.2):
            self.roles = {server: server.role() for server in self.servers}
            self.rounds += 1
            primaries = [server for server in self.servers if self.roles[server] == "primary"]
            # The first is asked again, since it may have handed over between two questions.
            if len(primaries) > 1 and primaries[0].role() == "primary":
                raise AssertionError(f"two primaries: {[server.name for server in primaries]}")

    def having(self, role: str) -> list[Server]:
        assert self.is_alive(), "the monitor failed, see above"
        return [server for server, its in self.roles.items() if its == role]

    def stop(self) -> None:
        self.stopped.set()
        self.join()


class Cluster:
    """Running servers, a table that grows, and a monitor."""

    def __init__(self, store: Store, venv: Path, stack: ExitStack, etcd3: str, servers: int = 3) -> None:
        """`etcd3` is that section of Patroni's config file."""
        self.store = store
        self.rows = 0
        self.folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="patroni-")))
        # The other user may not be able to enter the repository.
        shutil.copytree(venv, self.folder / "venv", symlinks=True)
        self.servers = [Server(f"pg{n}", self.folder, store, etcd3) for n in range(servers)]
        for server in self.servers:
            # With this signal PostgreSQL gives back its shared memory.
            stack.callback(server.kill, signal.SIGQUIT)
        self.monitor = Monitor(self.servers)
        self.monitor.start()
        stack.callback(self.monitor.stop)

    def bootstrap(self) -> Server:
        """Returns the primary."""
        if USER:
            commands.run("chown", "-hR", str(USER.pw_uid), self.folder)
        for server in self.servers:
            server.start()
        primary = self.new_primary(self.servers)
        wait_for(lambda: primary.sql("create table if not exists numbers (n int primary key)"), "a table")
        self.replicate(primary)
        return primary

    def new_primary(self, among: list[Server]) -> Server:
        return wait_for(lambda: set(among) & set(self.monitor.having("primary")), "a new primary", PATIENCE).pop()

    def replicate(self, primary: Server) -> None:
        """New rows and all earlier ones reach every running server."""
        running = [server for server in self.servers if server.process]
        wait_for(lambda: set(self.monitor.having("replica")) == set(running) - {primary}, "the others follow", PATIENCE)
        assert primary.sql(f"insert into numbers select generate_series({self.rows + 1}, {self.rows + 100})"), \
            "a write failed"
        self.rows += 100
        wait_for(lambda: all(server.sql("select count(*) from numbers") == str(self.rows) for server in running),
                 f"every server has {self.rows} rows", PATIENCE)

    @contextmanager
    def keeping(self, primary: Server) -> Iterator[None]:
        """The primary keeps its lock and its role during the block, and for a whole lease afterwards."""

        def state() -> object:
            lock = wait_for(lambda: self.store.post("/v3/kv/range", {"key": b"/service/demo/leader"}), "a read")
            # To step down, PostgreSQL has to start again.
            return lock.get("kvs"), primary.sql("select pg_postmaster_start_time()")

        before = state()
        yield
        # Only after a whole lease is it known that renewals still count.
        end = time.monotonic() + TTL + 5
        wait_for(lambda: primary not in self.monitor.having("primary") or time.monotonic() > end, "a lease has passed")
        after = state()
        assert after == before, f"the primary did not stay: {before} became {after}"
        self.replicate(primary)

    def switch_over(self, primary: Server) -> None:
        candidate = self.monitor.having("replica")[0]
        key = f"/service/demo/members/{candidate.name}".encode()
        wait_for(lambda: self.store.post("/v3/kv/range", {"key": key}).get("kvs"), "the candidate is a member")
        with primary.spawn("patronictl", "-c", primary.config, "switchover", "--force", "--leader", primary.name,
                           "--candidate", candidate.name) as patronictl:
            try:
                assert patronictl.wait(PATIENCE) == 0, "patronictl failed"
            finally:
                patronictl.kill()
        self.replicate(self.new_primary([candidate]))
        assert self.monitor.having("primary") == [candidate]


def scenario(cluster: Cluster) -> Iterator[str]:
    """Yields the name of each step when it is done."""
    store = cluster.store
    servers = cluster.servers
    first = cluster.bootstrap()
    yield "bootstrap"

    first.kill(signal.SIGKILL)
    primary = cluster.new_primary([server for server in servers if server is not first])
    cluster.replicate(primary)
    yield "failover"

    first.start()
    cluster.replicate(primary)
    yield "return as a replica"

    with cluster.keeping(primary):
        leader = store.leader()
        store.kill(leader)
        store.leader()
    store.start(leader)
    yield "store's leader killed"

    # The leader is spared: it is the one that might go on renewing leases.
    followers = set(store.processes) - {store.leader()}
    for node in followers:
        store.kill(node)
    wait_for(lambda: cluster.monitor.having("replica") == servers, "the primary steps down", PATIENCE)
    yield "majority lost"

    for node in followers:
        store.start(node)
    primary = cluster.new_primary(servers)
    cluster.replicate(primary)
    yield "recovery"

    cluster.switch_over(primary)
    yield "switchover"


def run(store: Store, venv: Path) -> None:
    with ExitStack() as stack:
        hosts = [url.removeprefix("http://") for url in store.urls]
        cluster = Cluster(store, venv, stack, f"etcd3:\n  hosts: {json.dumps(hosts)}\n")
        began = time.monotonic()
        for step in scenario(cluster):
            store.check_alive()
            print(f"{step} {time.monotonic() - began:.1f} s", end=", ", flush=True)
            began = time.monotonic()
        print(f"never two primaries in {cluster.monitor.rounds} polls")


def prepare() -> Path:
    return install.cached(f"venv/patroni-{PATRONI}-{PSYCOPG}", make_venv)


if __name__ == "__main__":
    sys.exit(application.main("Patroni", PATRONI, __doc__, prepare, run))
