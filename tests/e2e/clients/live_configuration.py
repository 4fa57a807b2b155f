"""Runs the applications of docs/recipes/live-configuration.md on a cluster with TLS and the page's role.

    python -m tests.e2e.clients.live_configuration MMAPD DIRECTORY

Python must find mmapd, FastAPI and uvicorn. DIRECTORY has the node_modules with mmapd and zod.
"""

import json
import re
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

from tests.support.commands import ROOT
from tests.support.nodes import ManagedCluster, free_port, get, wait_for

PAGE = (ROOT / "docs/recipes/live-configuration.md").read_text()
PROGRAMS = {"python": ("app.py", [sys.executable, "-m", "uvicorn", "app:app", "--no-access-log"]),
            "js": ("app.mjs", ["node", "app.mjs"])}


class Application:
    def __init__(self, language: str, directory: Path, env: dict[str, str]) -> None:
        name, self.command = PROGRAMS[language]
        directory.mkdir()
        (directory / name).write_text(re.findall(rf"(?s)```{language}\n(.*?)```", PAGE)[0])
        self.log = directory / "log"
        self.fallback = directory / "last-good.json"
        self.env = env
        self.start()

    def start(self, **env: str) -> None:
        self.port = str(free_port())
        env = self.env | env | {"PORT": self.port, "UVICORN_PORT": self.port}
        with self.log.open("w") as log:
            self.process = subprocess.Popen(self.command, cwd=self.log.parent, env=env, stdout=log, stderr=log)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def get(self, path: str) -> str:
        assert self.process.poll() is None, self.log.read_text()
        return get(f"http://127.0.0.1:{self.port}{path}").decode()


def wait_for_steady_error(applications: list[Application]) -> None:
    """The page's alert needs an error that persists, although the last node accepts each new watch."""
    since = time.monotonic()

    def is_steady() -> bool:
        nonlocal since
        if any(app.get("/metrics") != "app_config_error 1\n" for app in applications):
            since = time.monotonic()
        return time.monotonic() - since > 5

    wait_for(is_steady, "the error persists without a quorum")
    print("ok: report the lost quorum", flush=True)


def check(cluster: ManagedCluster, applications: list[Application]) -> None:
    def expect(what: str, port: int, checkout: str = "new", *, warning: str = "") -> None:
        def holds(app: Application) -> bool:
            return (json.loads(app.get("/")) == {"db": f"db1:{port}", "checkout": checkout}
                    and app.get("/metrics") == f"app_config_error {int(bool(warning))}\n"
                    and re.search(warning, app.log.read_text()) is not None
                    and f'"value":"{port}"' in app.fallback.read_text())

        try:
            wait_for(lambda: all(map(holds, applications)), what)
        except TimeoutError:
            print(*(app.log.read_text() for app in applications), sep="\n")
            raise
        assert not any("s3cret" in app.log.read_text() for app in applications)
        print("ok:", what, flush=True)

    def restart(**env: str) -> None:
        for app in applications:
            app.kill()
            app.start(**env)

    def has_exited(app: Application) -> bool:
        # On a slow machine, the requests may time out before they are rejected.
        if "starts from" in app.log.read_text():
            restart(MMAPD_TOKEN="unknown")
        return app.process.poll() is not None

    expect("start", 5432, "old")
    cluster.ctl("put", "app/flags/new_checkout", "true")
    expect("follow a change", 5432)
    cluster.ctl("put", "app/db/port", "s3cret")
    expect("keep serving after a bad put", 5432, warning="app/db/port")
    cluster.call("DELETE", "/v1/keys?prefix=app/")
    expect("keep serving after the prefix is deleted", 5432, warning="no keys")
    cluster.ctl("put", "app/db/host", "db1")
    cluster.ctl("put", "app/db/port", "5433")
    expect("follow the repair", 5433, "old")

    restart(MMAPD_TOKEN="unknown")
    wait_for(lambda: all(map(has_exited, applications)), "the applications exit")
    for app in applications:
        assert app.process.returncode and "unauthenticated" in app.log.read_text(), app.log.read_text()
    print("ok: a rejected token does not use the file")

    # A linearizable read brings the survivor up to date.
    cluster.ctl("get", "app/db/port", node=2)
    restart()
    expect("start again", 5433, "old")
    cluster.kill(0)
    cluster.kill(1)
    wait_for_steady_error(applications)
    for app in applications:
        app.fallback.unlink()
    restart()
    expect("start without a quorum", 5433, "old", warning="starts from a stale read.* because no quorum responded")

    cluster.kill(2)
    files = [app.fallback.read_bytes() for app in applications]
    for app in applications:
        app.fallback.write_bytes(files.pop())
    restart()
    expect("start without a node, from the other client's file", 5433, "old", warning="starts from the fallback file")

    for node in range(3):
        cluster.start(node)
    cluster.ctl("put", "app/db/port", "5434")
    expect("catch up after the outage", 5434, "old")


def main(binary: str, packages: str) -> None:
    with ManagedCluster(binary) as cluster, tempfile.TemporaryDirectory(dir=packages) as work, ExitStack() as stack:
        cluster.ctl("put", "app/db/host", "db1")
        cluster.ctl("put", "app/db/port", "5432")
        cluster.ctl(*re.findall(r"mmapctl (role set .*?) &&", PAGE)[0].split())
        env = cluster.env | cluster.login() | {"MMAPD_TOKEN": cluster.create_token("app")}
        applications = []
        for language in PROGRAMS:
            applications.append(Application(language, Path(work, language), env))
            stack.callback(applications[-1].kill)
        check(cluster, applications)


if __name__ == "__main__":
    main(*sys.argv[1:])
