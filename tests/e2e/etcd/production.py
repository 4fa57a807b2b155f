"""kube-apiserver and Patroni keep working behind HAProxy while a member is replaced and the CA is rotated.

    python3 -m tests.e2e.etcd.production PATH_TO_MMAPD

The commands and settings come from the manual and deploy/README.md. They run in namespaces
without a network, on their own ports. Needs root, haproxy, micromamba, openssl and Debian's postgresql. Logs are left in
target/etcd/logs/production.
"""

import json
import os
import re
import shlex
import shutil
import signal
import ssl
import subprocess
import sys
import time
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

from tests.docs.docs_check import on_loopback
from tests.e2e.etcd import install, with_kubernetes, with_patroni
from tests.support.commands import ROOT, isolated, raise_loopback, run
from tests.support.nodes import Mmapd, environment, get, wait_for

HOST = "kv.example"
BALANCER = f"https://{HOST}:3000"
LOGS = install.LOGS / "production"


def blocks(page: str, heading: str, language: str) -> list[str]:
    """The code blocks of one section of the manual."""
    section = re.split(r"\n##+ ", (ROOT / page).read_text().split(f"# {heading}\n")[1])[0]
    return [block.replace("\\\n", "") for block in re.findall(rf"(?ms)^```{language}\n(.*?)^```", section)]


def guide(page: str, heading: str) -> list[str]:
    """The example commands in one section of the manual, adapted to this machine."""
    return re.findall(r"(?m)^\$ (.*)", on_loopback("".join(blocks(page, heading, "console"))))


def opener(context: ssl.SSLContext) -> urllib.request.OpenerDirector:
    return urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context))


class Production(Mmapd):
    """The cluster of the production guide. Node N has the ID N + 1, and restarts with its first command."""

    def __init__(self, binary: Path) -> None:
        super().__init__(binary, 3, first_port=3001, logs=LOGS)
        self.urls = [url.replace("http:", "https:") for url in self.urls]
        self.variables = {**environment(), "PATH": f"{self.binary.parent}:{environment()['PATH']}:/usr/sbin",
                          "HOME": str(self.folder), "XDG_CONFIG_HOME": ""}
        init, first, second, self.login = guide("docs/production.md", "Create the cluster")[:4]
        self.commands = [f"{init} --extra-host {HOST}", first, second]

    def shell(self, script: str) -> str:
        return run("bash", "-ec", script, cwd=self.folder, env=self.variables)

    def arguments(self, node: int) -> list[str]:
        # The guide's commands run one after another.
        if node == 1 and "ADMIN" not in self.variables:
            self.read_tokens()
        elif node == 2:
            self.printed(1, "Joined cluster")
        return self.shell(f"echo {self.commands[node]}").split()[1:]

    def printed(self, node: int, pattern: str) -> re.Match[str]:
        def found() -> re.Match[str] | None:
            self.check_alive()
            return re.search(pattern, self.log(node).read_text())

        return wait_for(found, f"node {node} prints {pattern}")

    def read_tokens(self) -> None:
        printed = self.printed(0, r"(?s)mmapd join (\S+).*mmapd join (\S+).*--ca-pin (\S+) --token (\S+)\n")
        self.variables.update(zip(["JOIN1", "JOIN2", "PIN", "ADMIN"], printed.groups(), strict=True))
        self.opener = opener(ssl.create_default_context(cafile=self.folder / "node1/tls/ca.pem"))
        self.opener.addheaders = [("Authorization", f"Bearer {self.variables['ADMIN']}")]

    def wait_for_voters(self) -> None:
        def all_vote() -> bool:
            self.check_alive()
            voters = re.findall(r"(?m)^\d+ +(\S+) .* yes ", self.shell("mmapctl cluster"))
            return sorted(voters) == sorted(self.urls[node] for node in self.processes)

        self.wait_until_ready()
        wait_for(all_vote, "all members vote")

    def replace(self, dead: int) -> int:
        """Returns the new node."""
        join = guide("docs/members.md", "Replace a machine")[0].replace("--replace 3", f"--replace {dead + 1}")
        # A restart needs the same token.
        self.commands.append(self.shell(f"echo {join}"))
        self.ports.append(3004)
        self.urls.append("https://127.0.0.1:3004")
        self.start(3)
        self.wait_for_voters()
        return 3

    def restart(self, node: int) -> None:
        self.processes[node].terminate()
        assert self.processes.pop(node).wait(60) == 0, f"node {node} did not stop cleanly"
        self.start(node)
        self.wait_until_ready()


class Haproxy:
    def __init__(self, store: Production, stack: ExitStack) -> None:
        self.store = store
        self.log = LOGS / "haproxy.log"
        self.config = shutil.copytree(ROOT / "deploy/haproxy", store.folder / "deploy/haproxy") / "tls.cfg"
        add_name, save_ca, start = blocks("deploy/README.md", "With TLS", "sh")[0].splitlines()
        store.shell(save_ca)
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(shlex.split(start), cwd=store.folder, env=store.variables,
                                            stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        stack.enter_context(self.process)
        stack.callback(self.process.terminate)
        wait_for(lambda: get(f"{BALANCER}/readyz", opener=store.opener), "HAProxy reaches a node")
        # Only now, because `init --extra-host` must be enough.
        store.shell(add_name)

    def replace(self, dead: int, new: int) -> None:
        self.config.write_text(self.config.read_text().replace(f":{self.store.ports[dead]}", f":{self.store.ports[new]}"))
        self.process.send_signal(signal.SIGUSR2)
        wait_for(lambda: json.loads(get(f"{BALANCER}/v1/status", opener=self.store.opener))["id"] == new + 1,
                 "HAProxy reaches the new node")


def authorize(cluster: with_kubernetes.Cluster, shell: Callable[[str], object]) -> tuple[str, ...]:
    """Runs the manual's commands in an administrator's shell. Returns the API server's flags for its certificate."""
    *commands, start = blocks("docs/etcd.md", "Kubernetes", "sh")[0].splitlines()
    shell("\n".join([f"cd {cluster.folder}", *commands]))
    return tuple(re.findall(r"--etcd-\w+file=\S+", start))


def start_kubernetes(store: Production, stack: ExitStack) -> with_kubernetes.Cluster:
    cluster = with_kubernetes.Cluster(store, with_kubernetes.prepare(), stack)
    with_kubernetes.start(cluster, servers=BALANCER, flags=authorize(cluster, store.shell))
    return cluster


def configure_patroni(store: Production, stack: ExitStack) -> with_patroni.Cluster:
    [commands] = blocks("docs/etcd.md", "Patroni", "sh")
    [etcd3] = blocks("docs/etcd.md", "Patroni", "yaml")
    [token] = re.findall(r"(?m)^mmapd_\S+", store.shell(commands))
    cluster = with_patroni.Cluster(store, with_patroni.prepare(), stack, etcd3.replace("TOKEN", token))
    shutil.copy(store.folder / "mmapd-ca.pem", cluster.folder)
    return cluster


def maintenance(store: Production, haproxy: Haproxy) -> Iterator[str]:
    """Yields the name of each step when it is done."""
    dead = store.leader()
    logged = len(haproxy.log.read_text())
    # Like a machine that lost power, it closes no connection.
    store.processes[dead].send_signal(signal.SIGSTOP)
    wait_for(lambda: f"ready/node{dead + 1} is DOWN" in haproxy.log.read_text()[logged:], "HAProxy notices")
    yield "leader hangs"

    store.kill(dead)
    haproxy.replace(dead, store.replace(dead))
    yield "member replaced"

    before = store.shell("mmapctl ca cert")
    store.shell(guide("docs/members.md", "Replace a machine")[1])
    after = store.shell("mmapctl ca cert")
    assert before not in after, "the CA is the same"
    new_ca = opener(ssl.create_default_context(cadata=after))
    for node in store.processes:
        get(f"{store.urls[node]}/readyz", opener=new_ca)
    yield "CA rotated"

    # Open connections outlast a rotation. This makes every client connect again with its old files.
    for node in list(store.processes):
        store.restart(node)
        yield f"node {node + 1} restarted"


def check(binary: Path) -> None:
    with ExitStack() as stack:
        store = Production(binary)
        stack.enter_context(store)
        hosts = store.folder / "hosts"
        hosts.write_text(f"127.0.0.1 localhost {HOST}\n")
        hosts.chmod(0o644)
        # Only this mount namespace sees the name.
        run("mount", "--bind", hosts, "/etc/hosts")
        store.shell(store.login)
        store.wait_for_voters()
        haproxy = Haproxy(store, stack)
        kubernetes = start_kubernetes(store, stack)
        patroni = configure_patroni(store, stack)
        primary = patroni.bootstrap()

        load = with_kubernetes.Load(kubernetes)
        with with_kubernetes.running(load) as progress, patroni.keeping(primary):
            began = time.monotonic()
            for step in maintenance(store, haproxy):
                progress()
                patroni.replicate(primary)
                print(f"{step} {time.monotonic() - began:.1f} s", flush=True)
                began = time.monotonic()
        with_kubernetes.consistent_lists(kubernetes)
        with_kubernetes.compaction(kubernetes)
        with_kubernetes.lease(kubernetes)
        patroni.switch_over(primary)
        assert all(server.process and server.process.poll() is None for server in patroni.servers), "Patroni ended"
        print(f"Kubernetes lost nothing: {load.summary()}")
        print(f"Patroni kept its primary, and then switched over: {patroni.rows} rows, {patroni.monitor.rounds} polls")


def reap_until(child: int) -> int:
    """Process 1 must reap orphans, or Patroni waits for a stopped PostgreSQL. Returns the child's exit code."""
    while True:
        ended, status = os.wait()
        if ended == child:
            return os.waitstatus_to_exitcode(status)


def main(*arguments: str) -> int:
    match arguments:
        case ["--inside", binary]:
            if child := os.fork():
                return reap_until(child)
            raise_loopback()
            check(Path(binary))
            return 0
        case [binary]:
            # These need the network.
            with_kubernetes.prepare()
            with_patroni.prepare()
            shutil.rmtree(LOGS, ignore_errors=True)
            command = isolated("tests.e2e.etcd.production", "--inside", Path(binary).resolve())
            return subprocess.run(command, cwd=ROOT, check=False).returncode
    sys.exit(__doc__)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
