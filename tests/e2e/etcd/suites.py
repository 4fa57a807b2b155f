"""Other projects' tests, unchanged, against etcd and against mmapd: what passes on etcd must pass on mmapd.

Each suite meets each store in a network and a process namespace of their own. Several suites insist on
port 2379, and one signals processes that it finds by name: there they can reach only what was started
for them, nothing outlives them, and both stores can run at the same time.
"""

import argparse
import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path
from typing import Protocol
from xml.etree import ElementTree

from tests.e2e.etcd import etcdctl, install
from tests.support import commands
from tests.support.checks import parse, select
from tests.support.nodes import Etcd, Mmapd, Store, environment

PORT = 2379
URL = f"http://127.0.0.1:{PORT}"
TEST_SECONDS, SUITE_SECONDS = 90, 900
STORES = ("etcd", "mmapd")
OUTCOMES = ("passed", "failed", "skipped")
# One of OUTCOMES, by the name of the test.
Results = dict[str, str]

# What may pass on etcd alone, and why.
EXPECTED = {
    ("etcd-client", "test_auth_refresh_token_once_for_concurrent_calls"):
        "it reads etcd's metric `grpc_server_handled_total`, without credentials",
}


class Suite(Protocol):
    nodes: int

    def prepare(self) -> object:
        """Installs what it needs, which cannot be done later, without a network."""

    def run(self, store: Store) -> Results: ...


@dataclass
class Pytest:
    """The tests in a source package from PyPI."""

    package: str
    version: str
    tests: str
    requirements: list[str]
    variables: dict[str, str] = field(default_factory=dict)
    nodes: int = 1

    def prepare(self) -> tuple[Path, Path]:
        programs = install.venv(self.package, f"{self.package}=={self.version}", "pytest==8.4.2",
                                "pytest-timeout==2.4.0", *self.requirements)
        return programs / "python", install.pypi_source(self.package, self.version)

    def run(self, store: Store) -> Results:
        python, source = self.prepare()
        report = store.logs / "report.xml"
        # Tests leave files behind, which must not steer another run.
        copy = shutil.copytree(source, store.folder / "source")
        # A plain exit would wait for ever for the threads of a test that timed out.
        pytest = [str(python), "-u", "-c", "import os, pytest; os._exit(pytest.main())"]
        done = subprocess.run(
            [*pytest, self.tests, "-v", "--tb=short", "--override-ini=addopts=", f"--timeout={TEST_SECONDS}",
             f"--junitxml={report}"], cwd=copy, env={**os.environ, **self.variables}, check=False)
        if done.returncode not in (0, 1):
            raise RuntimeError(f"pytest did not run all tests: status {done.returncode}")
        results = {}
        for case in ElementTree.parse(report).iter("testcase"):
            name = f"{case.attrib['classname'].rpartition('.')[2]}.{case.attrib['name']}"
            tags = {child.tag for child in case}
            results[name] = "failed" if tags & {"failure", "error"} else "skipped" if "skipped" in tags else "passed"
        return results


@dataclass
class Crate:
    """The tests of the crate etcd-client."""

    version: str
    nodes: int = 1

    def prepare(self) -> list[Path]:
        def build(folder: Path) -> None:
            source = install.crate_source("etcd-client", self.version)
            usr = install.debian("protobuf-compiler", "libprotoc32", "libprotobuf32", "libprotobuf-dev") / "usr"
            [libraries] = usr.glob("lib/*-linux-*")
            messages = commands.run(
                "env", f"PROTOC={usr}/bin/protoc", f"PROTOC_INCLUDE={usr}/include", f"LD_LIBRARY_PATH={libraries}",
                "nice", "cargo", "test", "--no-run", "--test=client", "--test=namespace", "--target-dir=target",
                "--config=profile.dev.debug=false", "--config=profile.dev.incremental=false",
                "--message-format=json-render-diagnostics", cwd=source)
            for message in map(json.loads, messages.splitlines()):
                if message.get("executable"):
                    shutil.copy(message["executable"], folder / f"{message['target']['name']}.test")
            shutil.rmtree(source / "target")

        return sorted(install.cached(f"crates/etcd-client-{self.version}-tests", build).glob("*.test"))

    def run(self, store: Store) -> Results:
        # The tests of authentication take this user for granted.
        for command in ("user add root:rootpwd", "role add root", "user grant-role root root"):
            etcdctl.Client(store.urls).run(command)
        programs = {line.removesuffix(": test"): program for program in self.prepare()
                    for line in commands.run(program, "--list", "--format=terse").splitlines()}
        # Those come last, since one that fails leaves the store locked.
        names = sorted(programs, key=lambda name: name.startswith("test_auth"))
        return {name: self.run_one(programs[name], name) for name in names}

    @staticmethod
    def run_one(program: Path, name: str) -> str:
        """A process for each test, since Rust's harness has no time limit."""
        try:
            done = subprocess.run([program, "--exact", name], stdout=subprocess.PIPE, text=True,
                                  timeout=TEST_SECONDS, check=False)
        except subprocess.TimeoutExpired as error:
            print(error)
            return "failed"
        print(done.stdout)
        return "failed" if done.returncode else "passed" if " 1 passed;" in done.stdout else "skipped"


class Npm:
    """The user and role tests of npm's etcd3 0.2.13, whose package includes them, with the client of 1.1.2."""

    nodes = 1
    # The package lacks the tests' certificates, so the client connects without TLS.
    ADAPTER = """
        require("chai").use(require("chai-subset"));
        const real = require("etcd3");
        class Etcd3 extends real.Etcd3 { constructor({ credentials, ...options }) { super(options); } }
        module.exports = { ...real, Etcd3 };
    """

    def prepare(self) -> Path:
        def make(folder: Path) -> None:
            (folder / "package.json").write_text("{}")
            commands.run("npm", "install", "--ignore-scripts", "etcd3@1.1.2", "mocha@10", "chai@4", "chai-subset@1",
                         cwd=folder)
            (folder / "node_modules/grpc").symlink_to("@grpc/grpc-js")
            archive = commands.run("npm", "pack", "etcd3@0.2.13", cwd=folder).strip()
            commands.run("tar", "-xf", archive, "--strip-components=2", "package/lib/test", cwd=folder)
            (folder / "src.js").write_text(self.ADAPTER)
            for name in ("certs/ca.crt", "certs/etcd0.localhost.crt", "private/etcd0.localhost.key"):
                path = folder / "test/certs" / name
                path.parent.mkdir(parents=True, exist_ok=True)
                path.touch()

        return install.cached("npm/etcd3-1.1.2", make)

    def run(self, store: Store) -> Results:
        report = store.logs / "report.json"
        subprocess.run(["node_modules/.bin/mocha", "--exit", f"--timeout={TEST_SECONDS}s", "--reporter=json",
                        f"--reporter-option=output={report}", "test/roles.test.js"], cwd=self.prepare(), check=False)
        lists = json.loads(report.read_text())
        return {test["fullTitle"]: outcome
                for key, outcome in zip(("passes", "failures", "pending"), OUTCOMES, strict=True) for test in lists[key]}


class Scenarios:
    """Our own, with etcdctl."""

    nodes = 3

    def prepare(self) -> Path:
        return install.etcdctl()

    def run(self, store: Store) -> Results:
        return {one.__name__: "passed" if etcdctl.passes(one, store) else "failed" for one in etcdctl.SCENARIOS}


SUITES: dict[str, Suite] = {
    "etcd3gw": Pytest("etcd3gw", "2.8.0", "etcd3gw/tests", ["oslotest==5.0.1", "testtools==2.7.2"]),
    "tooz": Pytest("tooz", "9.2.0", "tooz/tests/test_coordination.py",
                   ["etcd3gw==2.8.0", "fixtures==4.2.5", "testtools==2.7.2",
                    # The tests import other drivers too.
                    "pymemcache==4.0.0", "redis==6.4.0", "sysv-ipc==1.1.0"],
                   {"TOOZ_TEST_URL": f"etcd3+{URL}"}),
    # It is from 2020, and needs the protobuf, tenacity and hypothesis of its time. Four tests fail on any
    # store: three want a cluster that pifpaf started, and one patches a module by a name that does not exist.
    "etcd3": Pytest("etcd3", "0.12.0", "tests",
                    ["grpcio==1.75.1", "protobuf==3.20.3", "tenacity==6.1.0", "hypothesis==4.56.3", "mock==5.2.0"],
                    {"PYTHON_ETCD_HTTP_URL": URL, "TEST_ETCD_VERSION": "v3.4", "PYTEST_ADDOPTS": "--hypothesis-seed=1"}),
    "aetcd": Pytest("aetcd", "1.0.0", "tests",
                    ["grpcio==1.75.1", "protobuf==6.33.0", "pytest-asyncio==1.3.0", "pytest-mock==3.15.1"]),
    "etcd-client": Crate("0.21.1"),
    "npm-etcd3": Npm(),
    "etcdctl": Scenarios(),
}


def revision(store: Store) -> int:
    return int(store.post("/v3/maintenance/status", {})["header"]["revision"])


def run_inside(name: str, kind: str, mmapd: Path) -> None:
    commands.raise_loopback()
    suite, logs = SUITES[name], install.LOGS / name / kind
    store: Store
    if kind == "etcd":
        # The crate's tests wait for tokens to expire.
        store = Etcd(install.etcd(), suite.nodes, first_port=PORT, logs=logs, settings={"ETCD_AUTH_TOKEN_TTL": "2"})
    else:
        # Several members can enable authentication only if they authenticate each other.
        secret = logs / "peer-secret"
        secret.write_text(commands.run(mmapd, "token", "--peer"))
        store = Mmapd(mmapd, suite.nodes, first_port=PORT, logs=logs,
                      settings={"MMAPD_AUTH__LOGIN_TTL": "2s", "MMAPD_AUTH__PEER_SECRET": str(secret)})
    with store:
        before = revision(store)
        results = suite.run(store)
        store.check_alive()
        # Some suites skip what needs a server when they find none, and pass the rest.
        if revision(store) == before:
            raise RuntimeError("the tests wrote nothing to the store")
    (logs / "results.json").write_text(json.dumps(results, indent=1))


def run_apart(name: str, kind: str, mmapd: Path) -> Results:
    """Nothing, if the suite did not come to its end."""
    logs = install.LOGS / name / kind
    shutil.rmtree(logs, ignore_errors=True)
    logs.mkdir(parents=True)
    path = f"{install.etcdctl().parent}:{os.environ['PATH']}"
    with tempfile.TemporaryDirectory() as scratch, (logs / "tests.log").open("a") as log:
        try:
            subprocess.run(commands.isolated("tests.e2e.etcd.suites", mmapd, name, "--only", kind, "--inside"),
                           cwd=commands.ROOT,
                           env={**environment(), "PATH": path, "TMPDIR": scratch}, stdin=subprocess.DEVNULL,
                           stdout=log, stderr=log, timeout=SUITE_SECONDS, check=True)
        except subprocess.SubprocessError as error:
            print(f"{(logs / 'tests.log').read_text()[-2000:]}\n{error}", file=sys.stderr)
            return {}
    return dict(json.loads((logs / "results.json").read_text()))


def compare(name: str, results: Mapping[str, Results]) -> bool:
    """Prints the differences. True if all are expected."""
    idle = [kind for kind, tests in results.items() if "passed" not in tests.values()]
    for kind in idle:
        print(f"- **{name}: no test ran and passed on {kind}**")
    if idle or len(results) == 1:
        return not idle
    good = True
    for test, on_etcd in results["etcd"].items():
        on_mmapd = results["mmapd"].get(test, "did not run")
        if on_etcd == "passed" and on_mmapd != "passed":
            reason = EXPECTED.get((name, test))
            print(f"- {name}: `{test}` {on_mmapd} on mmapd alone: {reason or '**not expected**'}")
            good = good and reason is not None
        elif "failed" in (on_etcd, on_mmapd):
            print(f"- {name}: `{test}` {on_etcd} on etcd and {on_mmapd} on mmapd")
    return good


def print_table(kinds: list[str], results: Mapping[str, Mapping[str, Results]]) -> None:
    print("| suite |", *(f"{kind}: {' / '.join(OUTCOMES)} |" for kind in kinds))
    print("|---|" + "---|" * len(kinds))
    for name, by_kind in results.items():
        columns = [list(by_kind[kind].values()) for kind in kinds]
        print(f"| {name} |", *(" / ".join(str(column.count(one)) for one in OUTCOMES) + " |" for column in columns))
    print()


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("mmapd", type=Path, metavar="MMAPD", help="the program")
    parser.add_argument("--only", choices=STORES, help="run one store, and compare nothing")
    parser.add_argument("--inside", action="store_true", help=argparse.SUPPRESS)
    args = parse(parser)
    suites = list(select(SUITES, args))
    if args.inside:
        run_inside(suites[0], args.only, args.mmapd)
        return 0

    kinds = [args.only] if args.only else list(STORES)
    install.etcd()
    results = {}
    for name in suites:
        SUITES[name].prepare()
        began = time.monotonic()
        # `etcdctl check perf` must not compete with the other store.
        with ThreadPoolExecutor(1 if name == "etcdctl" else len(kinds)) as pool:
            runs = {kind: pool.submit(run_apart, name, kind, args.mmapd) for kind in kinds}
        results[name] = {kind: run.result() for kind, run in runs.items()}
        print(f"{name}: {time.monotonic() - began:.0f} s, logs in {install.LOGS / name}", file=sys.stderr)
    print_table(kinds, results)
    bad = [name for name in results if not compare(name, results[name])]
    return 1 if bad else 0


if __name__ == "__main__":
    sys.exit(main())
