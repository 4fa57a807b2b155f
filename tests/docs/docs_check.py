#!/usr/bin/env python3
"""Checks the manual:  python3 tests/docs/docs_check.py [--write] [--without-go] PATH_TO_MMAPD [PAGE...]

1. Every relative link and #anchor resolves, and every alert links to its section of the runbook.
2. The examples of README.md, deploy/README.md and docs/ (or of the given pages) run in order and print
   what is shown.
3. Every command that the runbook or the recovery page names succeeds on a cluster of `mmapd init`, in
   an example of its section or of that section's rehearsal.
4. The runbook's sample output (```text) appears in its section's rehearsal, apart from numbers and IDs.

Examples are ```console blocks. `$ ` starts a bash command and `> ` continues it. The lines up to the
next command are its standard output and standard error. `...` matches any text within a line, or,
alone on a line, any number of lines.

A section (##) without marks starts with a fresh node at localhost:3001, in an empty directory.
Examples before the first section need a mark. Marks are written `<!-- docs_check: MARK -->`:

    node            start over with one node
    cluster         start over with three nodes at localhost:3001 to 3003. Their config files are
                    node1.toml to node3.toml and have cluster.id. The key greeting is hello
    init            start over with three nodes of `mmapd init` and `mmapd join` at 127.0.0.1:3001 to
                    3003, in node1/ to node3/, and log in as admin. The key greeting is hello
    nothing         start over without nodes
    continue        keep the nodes of the previous section, as all marks below do
    stop 1 2        kill -9
    terminate 1     send SIGTERM and wait for the exit
    start 1         start again and wait until ready
    restart 1 2     terminate and start, one node at a time
    reload 1        send SIGHUP
    ready 4         wait until ready
    in new          change to the directory new/, until `in .` or the next section
    file a.toml     write the next block to this file
    configs 1 2 3   write the next block to node1.toml, and adapt its id, port and paths for the others
    eventually      repeat each command of the next block until its output matches
    type            type the next block into the playground

Some commands outlive their example, until the page starts over: `mmapd --config FILE`,
`mmapd playground` and `export NAME=VALUE`. A node that exits at once prints its log. `mmapd init`,
`join` and `recover` keep running too, and $JOIN1, $JOIN2, $PIN and $ADMIN are the values that `init` printed.
If a running node has the ID of a new one, marks call the new one by its port: 5 for 3005.

A rehearsal, in tests/docs/rehearsals/, runs after the page with its name. It causes each incident and
runs the commands that the page names in its text. For check 3, its headings list the page's sections,
separated by commas. A word in capitals stands for any value, and the rehearsal may append options.

Examples for real machines run on this one: db2.example.com becomes 127.0.0.1:3002, `--systemd` becomes
`--dir node2`, and a directory stands in for the bucket (see STAND_INS). Free ports stand in for 3001 to
3009, and the real cluster ID for CLUSTER_ID. --write replaces outputs that differ: review the diff, and
restore any `...` and host names.
"""

import json
import os
import random
import re
import shlex
import shutil
import signal
import socket
import ssl
import subprocess
import sys
import tempfile
import time
import tomllib
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parent.parent.parent
FOLDERS = ["", "docs", "docs/recipes", "deploy", "benches", "clients/go", "clients/python", "clients/typescript", "tests", "tests/difftest", "tests/e2e/etcd", "tests/docs/rehearsals"]
ALERTS = "deploy/prometheus/alerts.yml"
RUNBOOK = "docs/runbook.md"
REHEARSALS = {f"docs/{path.name}": str(path.relative_to(ROOT)) for path in sorted(ROOT.glob("tests/docs/rehearsals/*.md"))}
PROCEDURES = [RUNBOOK, "docs/recovery.md"]
COMMAND = re.compile(r"(mmapd|mmapctl|etcdctl|curl|openssl|kubectl|systemctl|runuser|sudo|cp|mv|rm) ")
# The first two name a kind of cluster. There is no systemd here.
NOT_REHEARSED = {"mmapd init", "mmapd join", "systemctl status mmapd"}
# Causing these incidents needs root, or more than a minute.
SAMPLES_NOT_REHEARSED = {"MmapdMemberStalled", "MmapdDiskFull", "MmapdBackupFailing"}
CLUSTER_ID = "5f0c2a9e7b1d4c38a6e2f91b0d73c845"
# Patterns in examples for real machines, and what runs in their place.
STAND_INS = [
    (r"--systemd --advertise db(\d)\.example\.com", r"--advertise 127.0.0.1:300\1 --dir node\1"),
    (r"--systemd --advertise HOST", "--advertise HOST"),
    (r"db(\d)\.example\.com:3001", r"127.0.0.1:300\1"),
    (r"s3://example-backups/mmapd --region \S+", '"$PWD/archive"'),
]
MARK = re.compile(r"<!-- docs_check: ([a-z]+)((?: [\w./-]+)*) -->$")
LINK = re.compile(r"!?\[[^\]]*\]\(<?([^)\s>]+)>?(?:\s+\"[^\"]*\")?\)")
DEFINITION = re.compile(r"^ {0,3}\[[^\]]+\]:\s*<?(\S+?)>?(?:\s|$)")
PATIENCE = 15.0
# With an empty cache, `go run` first compiles the standard library.
GO_PATIENCE = 300.0
PORTS = list(range(3001, 3010))
# Pages that run at the same time never get the same port.
UNUSED_PORTS = iter(random.sample(range(10_000, 30_000), 20_000))
# With one of these `mmapd --config FILE` prints something and ends.
PRINTS = {"--check-config", "--print-config", "--help", "-h", "--version", "-V"}


# --- links


def prose(text):
    """The lines outside of code, each with its number; code spans are blanked."""
    fence = None
    for number, line in enumerate(text.splitlines(), 1):
        mark = re.match(r" {0,3}(```+|~~~+)", line)
        if fence is None and mark:
            fence = mark[1]
        elif fence is not None:
            if line.strip().startswith(fence) and not line.strip().strip(fence[0]):
                fence = None
        else:
            yield number, re.sub(r"`+[^`]*`+", lambda span: "x" * len(span[0]), line), line


def slug(heading):
    """The anchor that GitHub gives to a heading."""
    text = re.sub(r"\[([^\]]*)\]\([^)]*\)", r"\1", heading).replace("`", "")
    text = re.sub(r"[^\w\- ]", "", text.strip().lower())
    return text.replace(" ", "-")


def anchors(text):
    found = {}
    for _, _, line in prose(text):
        heading = re.match(r" {0,3}#{1,6}\s+(.*?)\s*#*$", line)
        if heading:
            name = slug(heading[1])
            found[name] = found.get(name, -1) + 1
            if found[name]:
                found[f"{name}-{found[name]}"] = 0
        for explicit in re.findall(r"<a (?:id|name)=\"([^\"]+)\"", line):
            found.setdefault(explicit, 0)
    return set(found)


def links(complain):
    files = [path for folder in FOLDERS for path in sorted((ROOT / folder).glob("*.md"))]
    known = {}

    def resolves(target, place):
        path, _, anchor = target.partition("#")
        to = place.parent / path if path else place
        if not to.exists():
            return f"there is no {path}"
        if anchor and to.suffix == ".md":
            to = to.resolve()
            if to not in known:
                known[to] = anchors(to.read_text(encoding="utf-8"))
            if anchor not in known[to]:
                return f"{path or 'this file'} has no heading #{anchor}"
        return None

    count = 0
    for file in files:
        for number, line, _ in prose(file.read_text(encoding="utf-8")):
            targets = LINK.findall(line) + DEFINITION.findall(line)
            for target in targets:
                if re.match(r"[a-z][a-z0-9+.-]*:", target):
                    continue
                count += 1
                why = resolves(target, file)
                if why:
                    complain(f"{file.relative_to(ROOT)}:{number}: {target}: {why}")
    alerts(complain)
    return len(files), count


def alerts(complain):
    """Each alert has a chapter that says what to do about it, and each such chapter an alert."""
    named = set()
    for rule in (ROOT / ALERTS).read_text(encoding="utf-8").split("- alert: ")[1:]:
        name = rule.split()[0]
        named.add(name)
        if f"runbook: {RUNBOOK}#{slug(name)}\n" not in rule:
            complain(f"{ALERTS}: {name} does not link to its section of the runbook")
    runbook = (ROOT / RUNBOOK).read_text(encoding="utf-8")
    told = set(re.findall(r"^### (Mmapd\w+)$", runbook, re.MULTILINE))
    for name in sorted(named - told):
        complain(f"{RUNBOOK}: nothing about the alert {name}")
    for name in sorted(told - named):
        complain(f"{RUNBOOK}: there is no alert {name}")


# --- servers


class Node:
    """How a node is started, and its process while it runs."""

    def __init__(self, folder, arguments, url=None):
        self.folder, self.arguments, self.url = folder, arguments, url
        self.process = None

    def runs(self):
        return self.process is not None and self.process.poll() is None


class Nodes:
    """Nodes in a directory of their own. Ends only what it started."""

    def __init__(self, binary):
        self.binary = binary
        self.known = {}
        self.home = None
        self.playground = None
        self.exports = {}
        self.cluster = CLUSTER_ID
        self.is_managed = False
        self.succeeded = False

    def fresh(self, size):
        """Ends what runs, and starts so many new nodes in an empty directory."""
        self.close()
        self.home = Path(tempfile.mkdtemp(prefix="mmapd-docs-"))
        (self.home / "bin").mkdir()
        for name in ("mmapd", "mmapctl"):
            (self.home / "bin" / name).symlink_to(Path(self.binary).with_name(name))
        self.work = self.folder = self.home / "work"
        self.work.mkdir()
        self.ports = free_ports(len(PORTS))
        if size == 1:
            url = f"http://127.0.0.1:{self.ports[0]}"
            self.known[1] = Node(self.work, ["--port", str(self.ports[0])], url)
        else:
            for node in range(1, size + 1):
                self.settle(node, f"peers = [{', '.join(map(self.peer, range(1, size + 1)))}]")
                self.known[node] = Node(self.work, ["--config", f"node{node}.toml"])
        self.start(list(self.known))
        if size > 1:
            self.cluster = json.loads(fetch(f"{self.known[1].url}/v1/status"))["cluster_id"]
            for node in self.known:
                self.settle(node, f'id = "{self.cluster}"')
            fetch(f"{self.known[1].url}/v1/keys/greeting", b"hello")
            # A majority is enough for the write, but an example may take the files of any node.
            for node in self.known.values():
                fetch(f"{node.url}/v1/keys/greeting")

    def fresh_managed(self) -> None:
        """Starts over with the cluster of docs/production.md."""
        self.fresh(0)
        for command in [
            "mmapd init --advertise 127.0.0.1:3001 --dir node1",
            "mmapd join $JOIN1 --advertise 127.0.0.1:3002 --dir node2",
            "mmapd join $JOIN2 --advertise 127.0.0.1:3003 --dir node3",
            "mmapctl login --endpoint https://127.0.0.1:3001 --ca-pin $PIN --token $ADMIN",
            # A member fetches the CA's key once it votes.
            "until test -s node2/tls/ca.key -a -s node3/tls/ca.key; do sleep 0.02; done",
            # An example may take the files of any node.
            "mmapctl put greeting hello && mmapctl get greeting --endpoint 127.0.0.1:3002"
            " && mmapctl get greeting --endpoint 127.0.0.1:3003",
        ]:
            output = self.run(command)
            if not self.succeeded:
                sys.exit("\n".join([f"docs_check: {command} failed:", *output]))

    def peer(self, node):
        return f'{{id = {node}, url = "http://127.0.0.1:{self.ports[node - 1]}"}}'

    def settle(self, node, cluster):
        """Writes the settings of a node."""
        text = f'[node]\nid = {node}\nlisten = "127.0.0.1:{self.ports[node - 1]}"\n\n'
        text += f'[storage]\ndb = "node{node}/db.mmapd"\nlog = "node{node}/log"\n\n'
        (self.work / f"node{node}.toml").write_text(f"{text}[cluster]\n{cluster}\n")

    def environment(self):
        clean = {name: value for name, value in os.environ.items()
                 if not name.startswith("MMAPD_") and name.lower() not in ("port", "http_proxy")}
        path = f"{self.home / 'bin'}:{clean.get('PATH', '/usr/bin:/bin')}"
        node = f"http://127.0.0.1:{self.ports[0]}"
        return {**clean, "PATH": path, "LC_ALL": "C", "TZ": "UTC", "HOME": str(self.home),
                "XDG_CONFIG_HOME": "", "MMAPD_ENDPOINTS": node, **self.exports}

    def node(self, number):
        if number not in self.known:
            sys.exit(f"docs_check: node {number} was never started")
        return self.known[number]

    def log(self, number):
        return self.home / f"node{number}.err"

    def give_up(self, number, why):
        text = self.log(number).read_text(errors="replace") if self.log(number).exists() else ""
        sys.exit(f"docs_check: node {number} {why}:\n{text[-3000:]}")

    def launch(self, number):
        """Starts the process. The settings may have changed since the last time."""
        node = self.node(number)
        if node.runs():
            sys.exit(f"docs_check: node {number} runs already")
        if node.arguments[0] == "--config":
            node.url = address(node.folder / node.arguments[1])[1]
        with self.log(number).open("ab") as log:
            node.process = subprocess.Popen(
                [self.binary, *node.arguments], cwd=node.folder, env=self.environment(),
                stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def start(self, numbers):
        for number in numbers:
            self.launch(number)
        self.ready(numbers)

    def restart(self, numbers):
        for number in numbers:
            self.terminate([number])
            self.start([number])

    def reload(self, numbers: list[int]) -> None:
        for number in numbers:
            self.node(number).process.send_signal(signal.SIGHUP)

    def ready(self, numbers):
        for number in numbers:
            end = time.monotonic() + PATIENCE
            while True:
                try:
                    fetch(f"{self.node(number).url}/readyz")
                    break
                except (urllib.error.URLError, OSError):
                    if not self.node(number).runs() or time.monotonic() > end:
                        self.give_up(number, "does not serve")
                    time.sleep(0.01)

    def stop(self, numbers):
        for number in numbers:
            node = self.node(number)
            if node.runs():
                node.process.kill()
            if node.process:
                node.process.wait()

    def terminate(self, numbers):
        for number in numbers:
            node = self.node(number)
            if not node.runs():
                self.give_up(number, "does not run")
            node.process.terminate()
            try:
                node.process.wait(timeout=PATIENCE)
            except subprocess.TimeoutExpired:
                self.give_up(number, "does not end")

    def play(self):
        """Starts a playground, and answers what it printed until it had a leader."""
        self.playground = subprocess.Popen(
            [self.binary, "playground", "--port", "0"], cwd=self.folder, env=self.environment(),
            stdin=subprocess.PIPE, stdout=self.played().open("wb"), stderr=subprocess.STDOUT)
        text = self.said(0, "leads, term")
        self.ports[:3] = map(int, re.findall(r"^node \d+  http://127.0.0.1:(\d+)", text, re.MULTILINE))
        return self.shown(text)

    def played(self):
        return self.home / "playground.out"

    def said(self, before, part):
        """What the playground printed after so many letters, once that has this part."""
        end = time.monotonic() + PATIENCE
        while True:
            text = self.played().read_text(encoding="utf-8")[before:]
            if part in text:
                return text
            if self.playground.poll() is not None or time.monotonic() > end:
                sys.exit(f"docs_check: the playground does not say {part!r}:\n{text}")
            time.sleep(0.01)

    def type(self, lines):
        """Types into the playground, and waits for an answer to each line."""
        if not self.playground:
            sys.exit("docs_check: there is no playground")
        for line in lines:
            before = len(self.played().read_text(encoding="utf-8"))
            self.playground.stdin.write(f"{line}\n".encode())
            self.playground.stdin.flush()
            self.said(before, "\n")

    def close(self):
        if self.playground:
            self.playground.terminate()
            self.playground.wait()
            self.playground = None
        self.exports = {}
        self.is_managed = False
        self.stop(list(self.known))
        self.known = {}
        if self.home:
            shutil.rmtree(self.home, ignore_errors=True)
        self.home = None

    def enter(self, folder):
        """What follows runs in this folder."""
        self.folder = self.work / folder
        self.folder.mkdir(parents=True, exist_ok=True)

    def real(self, text):
        """With the ports that there are, in place of those that the document shows."""
        for port, real in zip(PORTS, self.ports, strict=True):
            text = re.sub(rf"(localhost|127\.0\.0\.1):{port}\b", rf"\1:{real}", text)
        return text.replace(CLUSTER_ID, self.cluster)

    def shown(self, text):
        """The other way round, as lines."""
        text = text.replace(self.cluster, CLUSTER_ID)
        for port, real in zip(PORTS, self.ports, strict=True):
            text = re.sub(rf"(localhost|127\.0\.0\.1):{real}\b", rf"\1:{port}", text)
        return [line.rstrip() for line in text.rstrip("\n").split("\n")] if text.strip() else []

    def write(self, file, lines):
        (self.folder / file).write_text(self.real("\n".join(lines) + "\n"))

    def serve(self, arguments):
        """Starts a node as the document does, and answers what it printed if it ended at once."""
        number, url = address(self.folder / arguments[1])
        if number in self.known and self.known[number].runs() and self.known[number].url != url:
            number = self.ports.index(int(url.rsplit(":", 1)[1])) + 1
        if number in self.known and self.known[number].runs():
            sys.exit(f"docs_check: node {number} runs already")
        self.known[number] = Node(self.folder, arguments, url)
        before = self.log(number).stat().st_size if self.log(number).exists() else 0
        self.launch(number)
        host, port = url.split("://")[1].rsplit(":", 1)
        end = time.monotonic() + PATIENCE
        while self.known[number].runs() and time.monotonic() < end:
            try:
                socket.create_connection((host, int(port)), timeout=1).close()
                self.succeeded = True
                return []
            except OSError:
                time.sleep(0.01)
        self.succeeded = False
        with self.log(number).open("rb") as log:
            log.seek(before)
            return self.shown(log.read().decode("utf-8", "backslashreplace"))

    def set_up(self, command: str) -> list[str]:
        """Runs `mmapd init`, `join` or `recover`, with the node in the background."""
        # Later commands use the context of `mmapctl login`.
        self.exports["MMAPD_ENDPOINTS"] = ""
        self.is_managed = True
        lines = self.run(f"{command} --no-start")
        values = re.findall(r"(?:mmapd join|--ca-pin|--token) (\S+)", "\n".join(lines))
        self.exports.update(zip(["JOIN1", "JOIN2", "PIN", "ADMIN"], values, strict=False))
        config = self.folder / command.split("--dir ")[1].split()[0] / "mmapd.toml"
        if self.succeeded:
            arguments = ["--config", str(config)]
            lines += self.serve(arguments)
            self.ready([number for number, node in self.known.items() if node.arguments is arguments])
        return lines

    def run(self, command):
        if re.match(r"mmapd (init |join |recover .*--(majority-is-lost|rehearse))", command) and "--no-start" not in command:
            return self.set_up(command)
        arguments = server(command)
        if arguments:
            return self.serve(arguments)
        if command == "mmapd playground":
            return self.play()
        export = re.fullmatch(r"export (\w+)=(\S+|\$\(.*\))", command)
        if export:
            self.exports[export[1]] = self.real("".join(self.run(f"echo {export[2]}")))
            return []
        process = subprocess.Popen(
            ["bash", "-c", self.real(command)], cwd=self.folder, env=self.environment(),
            stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
            start_new_session=True)
        try:
            out, _ = process.communicate(timeout=GO_PATIENCE if is_go(command) else PATIENCE)
        except subprocess.TimeoutExpired:
            # It and what it started, which have a process group of their own.
            os.killpg(process.pid, signal.SIGKILL)
            out, _ = process.communicate()
            out += b"\n(it did not end)"
        self.succeeded = process.returncode == 0
        if command == "mmapctl cluster id" and process.returncode == 0:
            self.cluster = out.decode().strip()
        return self.shown(out.decode("utf-8", "backslashreplace").replace("\r", ""))


def is_go(command):
    return command.startswith("go ")


def adapt_config(lines, shown, node):
    """Turns the config file of node `shown` into that of `node`."""
    for line in lines:
        if re.match(r'id = \d|listen = ', line):
            yield re.sub(r'\d+(?="?$)', lambda number: str(int(number[0]) + node - shown), line)
        else:
            yield line.replace(f"node{shown}", f"node{node}")


def free_ports(count):
    """Ports that nobody listens on, below those that the system gives to outgoing connections: a
    node that is stopped does not lose its own."""
    found = []
    for port in UNUSED_PORTS:
        with socket.socket() as hold:
            try:
                hold.bind(("127.0.0.1", port))
            except OSError:
                continue
        found.append(port)
        if len(found) == count:
            return found
    sys.exit("docs_check: there are no free ports")


def fetch(url, value=None):
    """What a node answers, to a write if there is a value. Certificates are checked by the commands of
    the document."""
    lenient = ssl.create_default_context()
    lenient.check_hostname, lenient.verify_mode = False, ssl.CERT_NONE
    opener = urllib.request.build_opener(
        urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=lenient))
    request = urllib.request.Request(url, value, method="GET" if value is None else "PUT")
    with opener.open(request, timeout=PATIENCE) as answer:
        return answer.read()


def address(file):
    """The id of the node with these settings, and the URL that it is reached at from here."""
    settings = tomllib.loads(file.read_text())
    node = settings.get("node", {})
    port = node.get("listen", "127.0.0.1:3001").rsplit(":", 1)[1]
    scheme = "https" if settings.get("tls", {}).get("cert") else "http"
    return node.get("id", 1), f"{scheme}://127.0.0.1:{port}"


def server(command):
    """The arguments of `mmapd --config FILE`, which goes on running; of nothing else."""
    words = command.split()
    if words[:2] != ["mmapd", "--config"] or len(words) < 3 or PRINTS & set(words):
        return None
    # With anything that only a shell understands it is a command like others.
    return shlex.split(command)[1:] if re.fullmatch(r"[\w ./=:@,-]+", command) else None


# --- examples


class Example:
    def __init__(self, number, command):
        self.number, self.command, self.output = number, command, []
        self.end = number


def blocks(lines):
    """What a document wants done, in its order: ("chapter", line), ("mark", line, word, arguments),
    ("block", line, examples), ("file", line, name, lines), ("type", line, lines)."""
    file, configs, typed = None, [], False
    at = 0
    while at < len(lines):
        line = lines[at]
        at += 1
        mark = MARK.match(line.strip())
        if line.startswith("## "):
            yield ("chapter", at)
        elif mark and mark[1] == "file" and len(mark[2].split()) == 1:
            file = mark[2].strip()
        elif mark and mark[1] == "configs" and mark[2]:
            configs = [int(node) for node in mark[2].split()]
        elif mark and mark[1] == "type" and not mark[2]:
            typed = True
        elif mark:
            yield ("mark", at, mark[1], mark[2].split())
        elif "docs_check:" in line and line.startswith("<!--"):
            yield ("mark", at, line.strip(), [])
        elif line.startswith("```"):
            begin, wanted = at, line.strip() == "```console"
            while at < len(lines) and not lines[at].startswith("```"):
                at += 1
            if file:
                yield ("file", begin, file, lines[begin:at])
                file = None
            elif configs:
                for node in configs:
                    yield ("file", begin, f"node{node}.toml", list(adapt_config(lines[begin:at], configs[0], node)))
                configs = []
            elif typed:
                yield ("type", begin, lines[begin:at])
                typed = False
            elif wanted:
                yield ("block", begin, examples(lines, begin, at))
            at += 1


def on_loopback(text: str) -> str:
    """Adapts a command for real machines, or its output, to this machine."""
    for pattern, replacement in STAND_INS:
        text = re.sub(pattern, replacement, text)
    return text


def examples(lines, begin, end):
    found = []
    for number in range(begin, end):
        line = on_loopback(lines[number])
        if line.startswith("$ "):
            found.append(Example(number + 1, line[2:]))
        elif not found:
            sys.exit(f"docs_check: line {number + 1}: a console block begins with a command")
        elif line.startswith("> ") and not found[-1].output:
            found[-1].command += "\n" + line[2:]
        else:
            found[-1].output.append(line.rstrip())
            continue
        found[-1].end = number + 1
    for example in found:
        while example.output and not example.output[-1]:
            example.output.pop()
    return found


def matches(wanted, got):
    pattern = ""
    for line in wanted:
        if line == "...":
            pattern += r"(?:[^\n]*\n)*"
        else:
            pattern += r"[^\n]*".join(re.escape(part) for part in line.split("...")) + r"\n"
    return re.fullmatch(pattern, "".join(line + "\n" for line in got)) is not None


def execute(document, nodes, complain, write, without_go):
    """Returns each example that ran, as a Run."""
    path = ROOT / document
    lines = path.read_text(encoding="utf-8").splitlines()
    eventually, ran, replaced = False, [], []
    wants = list(blocks(lines))
    for position, want in enumerate(wants):
        kind, number = want[0], want[1]
        if kind == "chapter":
            if nodes.home:
                nodes.enter(".")
            # Its mark may say otherwise; a chapter without examples needs no node.
            rest = wants[position + 1:]
            of_chapter = rest[:next((n for n, w in enumerate(rest) if w[0] == "chapter"), len(rest))]
            kinds = {w[0] for w in of_chapter}
            if "block" in kinds and "mark" not in kinds:
                nodes.fresh(1)
        elif kind == "file":
            nodes.write(want[2], want[3])
        elif kind == "type":
            nodes.type(want[2])
        elif kind == "mark":
            word, arguments = want[2], want[3]
            on_nodes = {"stop": nodes.stop, "terminate": nodes.terminate, "start": nodes.start,
                        "restart": nodes.restart, "reload": nodes.reload, "ready": nodes.ready}
            sizes = {"nothing": 0, "node": 1, "cluster": 3}
            if word in sizes and not arguments:
                nodes.fresh(sizes[word])
            elif word == "init" and not arguments:
                nodes.fresh_managed()
            elif word in on_nodes and arguments and all(map(str.isdecimal, arguments)):
                on_nodes[word](list(map(int, arguments)))
            elif word == "in" and len(arguments) == 1:
                nodes.enter(arguments[0])
            elif word == "eventually" and not arguments:
                eventually = True
            elif word != "continue" or arguments:
                complain(f"{document}:{number}: what is {' '.join([word, *arguments])}?")
        else:
            for example in want[2]:
                if without_go and is_go(example.command):
                    continue
                end = time.monotonic() + PATIENCE
                got = nodes.run(example.command)
                while eventually and not matches(example.output, got) and time.monotonic() < end:
                    time.sleep(0.05)
                    got = nodes.run(example.command)
                ran.append(Run(heading(lines, example.number), example.command, nodes.succeeded, nodes.is_managed, got))
                if not matches(example.output, got):
                    replaced.append((example, got))
                    text = "\n    ".join(["it says:", *example.output, "and there came:", *got])
                    complain(f"{document}:{example.number}: {example.command}\n    {text}")
            eventually = False
    if write and replaced:
        for example, got in reversed(replaced):
            lines[example.end:example.end + len(example.output)] = got
        path.write_text("\n".join(lines) + "\n", encoding="utf-8")
    return ran


# --- procedures


class Run(NamedTuple):
    heading: str
    command: str
    succeeded: bool
    is_managed: bool
    output: list[str]

    def covers(self, title: str) -> bool:
        return f", {title}, " in f", {self.heading}, "


def heading(lines: list[str], number: int) -> str:
    """The heading of the section or subsection that has this line."""
    titles = re.findall(r"(?m)^##+ (.*)$", "\n".join(lines[:number]))
    return titles[-1] if titles else "Introduction"


def named_commands(text: str) -> Iterator[tuple[int, str]]:
    """The commands in code spans and in ```sh blocks, each with its line number."""
    for found in re.finditer(r"(?ms)^ *```(\w*)\n(.*?)^ *```|`([^`]+)`", text):
        number = text.count("\n", 0, found.start()) + 1
        candidates = found[2].replace("\\\n", "").splitlines() if found[1] == "sh" else [found[3] or ""]
        for candidate in candidates:
            command = " ".join(candidate.split())
            if COMMAND.match(command) and command not in NOT_REHEARSED:
                yield number, command


def is_instance(named: str, executed: str) -> bool:
    pattern = r"\S+".join(map(re.escape, re.split(r"\b[A-Z]{2,}\b", named)))
    words = re.sub(r"\$\([^()]*\)", "VALUE", executed).replace("\\\n", "").split()
    # A further word would make it another command.
    return re.search(rf"(?<![\w-]){pattern}(?![\w-]| [a-z])", " ".join(words)) is not None


def procedures(document: str, shown: list[Run], rehearsed: list[Run], complain: Callable[[str], None]) -> None:
    """The page's commands work on the kind of cluster that the manual recommends."""
    for title in {run.heading for run in shown if not run.is_managed}:
        complain(f'{document}: the examples of "{title}" need the mark `init`')
    text = (ROOT / document).read_text(encoding="utf-8")
    passed = [run for run in shown + rehearsed if run.succeeded and run.is_managed]
    for number, command in named_commands(text):
        title = heading(text.splitlines(), number)
        if not any(run.covers(title) and is_instance(command, run.command) for run in passed):
            complain(f"{document}:{number}: `{command}` never succeeded on a cluster of `mmapd init`; "
                     f'run it under the heading "{title}" in {REHEARSALS[document]}')


def samples(rehearsed: list[Run], complain: Callable[[str], None]) -> None:
    """The runbook shows what the programs print."""

    def masked(line: str) -> str:
        return re.sub(r"[0-9a-f]{32}|\d+", "0", line)

    text = (ROOT / RUNBOOK).read_text(encoding="utf-8")
    for found in re.finditer(r"(?ms)^```text\n(.*?)^```", text):
        number = text.count("\n", 0, found.start()) + 1
        title = heading(text.splitlines(), number)
        wanted = ["...", *map(masked, found[1].splitlines()), "..."]
        outputs = (list(map(masked, run.output)) for run in rehearsed if run.covers(title))
        if title not in SAMPLES_NOT_REHEARSED and not any(matches(wanted, output) for output in outputs):
            complain(f'{RUNBOOK}:{number}: no command under the heading "{title}" in {REHEARSALS[RUNBOOK]} prints this')


def main():
    arguments = sys.argv[1:]
    write, without_go = "--write" in arguments, "--without-go" in arguments
    arguments = [argument for argument in arguments if argument not in ("--write", "--without-go")]
    if not arguments:
        sys.exit(__doc__)
    binary = Path(arguments[0]).resolve()
    if not os.access(binary, os.X_OK):
        sys.exit(f"docs_check: {binary} cannot be run")
    complaints = []
    start = time.monotonic()
    files, count = links(complaints.append)
    print(f"{count} links in {files} files")
    pages = [ROOT / "README.md", ROOT / "deploy/README.md", ROOT / "clients/go/README.md", *sorted((ROOT / "docs").rglob("*.md"))]
    # Its examples need the installed packages, so the stage `clients` of .ci/run names it.
    pages.remove(ROOT / "docs/clients.md")
    with_examples = [str(page.relative_to(ROOT)) for page in pages if "```console" in page.read_text(encoding="utf-8")]

    def check(document: str) -> str:
        nodes = Nodes(str(binary))
        began = time.monotonic()
        try:
            ran = execute(document, nodes, complaints.append, write, without_go)
            if document in REHEARSALS:
                rehearsed = execute(REHEARSALS[document], nodes, complaints.append, write, without_go)
                if document in PROCEDURES:
                    procedures(document, ran, rehearsed, complaints.append)
                if document == RUNBOOK:
                    samples(rehearsed, complaints.append)
                ran += rehearsed
        finally:
            nodes.close()
        if not ran and not (without_go and document.startswith("clients/go/")):
            complaints.append(f"{document}: no example was run")
        return f"{document}: ran {len(ran)} examples in {time.monotonic() - began:.1f} s"

    # Two pages at a time, because they mostly wait for elections. The slowest go first.
    pool = ThreadPoolExecutor(2)
    try:
        for summary in pool.map(check, arguments[1:] or dict.fromkeys([*PROCEDURES, *REHEARSALS, *with_examples])):
            print(summary)
    finally:
        pool.shutdown(cancel_futures=True)
        # An earlier complaint often explains why a node did not start.
        for complaint in complaints:
            print(complaint, file=sys.stderr)
    print(f"{len(complaints)} complaints after {time.monotonic() - start:.1f} s")
    return 1 if complaints else 0


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    sys.exit(main())
