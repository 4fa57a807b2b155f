"""Runs docs/recipes/election.md against `etcdctl elect`, and docs/recipes/go-and-java.md.

    python3 -m tests.e2e.recipes.elections MMAPD CLIENTS    # the directory of `need_clients` in .ci/stages.sh
"""

import sys
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

from tests.e2e.etcd import install
from tests.e2e.recipes.network import Program, Site, isolate
from tests.support.commands import run
from tests.support.nodes import wait_for


def leads(candidate: Program) -> bool:
    assert candidate.poll() is None, candidate.output
    return "leading" in candidate.output


def handover(site: Site, first: Callable[[], Program], second: Callable[[], Program], meanwhile: Callable[[], None]) -> None:
    leader = first()
    wait_for(lambda: leads(leader), "the first candidate leads")
    standby = second()
    wait_for(lambda: len(site.keys("jobs/leader/")) == 2, "the second candidate is queued")
    meanwhile()
    assert leads(leader) and not leads(standby)
    leader.stop()
    wait_for(lambda: leads(standby), "the second candidate leads")
    standby.stop()
    for key in site.keys("jobs/leader/"):
        site.ctl("lease", "revoke", key["lease"])


def without_option(site: Site, etcdctl: Callable[[], Program], ours: Callable[[], Program]) -> None:
    leader = etcdctl()
    wait_for(lambda: leads(leader), "etcdctl leads")
    standby = ours()
    wait_for(lambda: len(site.call("GET", "/v1/leases")["leases"]) == 2, "our candidate has a lease")
    time.sleep(1)
    assert not leads(standby)
    leader.stop()
    wait_for(lambda: leads(standby), "our candidate leads")
    rejected = etcdctl()
    assert rejected.wait(60) != 0 and "an mmapd client holds the lock" in rejected.output, rejected.output
    standby.stop()
    for lease in site.call("GET", "/v1/leases")["leases"]:
        site.ctl("lease", "revoke", lease["id"])


def restart_nodes(site: Site) -> None:
    for node in list(site.processes):
        site.kill(node)
        site.heal()


def go_and_java(site: Site, token: str) -> None:
    site.unpack("go-and-java.md")
    site.administer("role.sh")
    settings = {"GOPATH": str(install.etcd_go_path()), "GO111MODULE": "off", "CGO_ENABLED": "0"}
    run("go", "build", "-o", "example", "main.go", cwd=site.folder, env=site.env | settings)
    go = site.launch("./example", token)
    wait_for(lambda: leads(go), "the Go program leads")
    assert site.ctl("get", "jobs/last") == "go"
    assert site.launch("mmapctl lock run jobs/leader --etcd --wait 0 -- true", token).wait(60) == 4
    restart_nodes(site)
    site.ctl("put", "jobs/workers", "8")
    wait_for(lambda: "workers: 8" in go.output, "the watch continues")
    go.stop()
    assert go.returncode == 0 and not site.keys("jobs/leader/")

    site.freeze(0)
    assert site.launch("java Example.java", token).wait(180) == 0
    site.heal()
    assert [(key["value"], key["version"]) for key in site.keys("jobs/imported")] == [("41", 1)]
    assert not site.call("GET", "/v1/locks")["locks"]
    print("the Go and Java programs work while nodes fail")


def add_etcd_option(site: Site) -> None:
    for name, old, new in [("leader.sh", " -- ", " --etcd -- "), ("leader.py", '80")', '80", etcd=True)'),
                           ("leader.mjs", '80")', '80", { etcd: true })')]:
        text = (site.folder / name).read_text()
        assert text.count(old) == 1, text
        (site.folder / name).write_text(text.replace(old, new))


def main(binary: str, clients: str) -> None:
    installed = Path(clients).resolve()
    with Site(binary) as site:
        site.unpack("election.md")
        site.administer("role.sh")
        token = site.create_token("jobs")
        (site.folder / "node_modules").symlink_to(installed / "node_modules")
        (site.folder / "scheduler").write_text("#!/bin/sh\necho leading; sleep 1000\n")
        (site.folder / "scheduler").chmod(0o755)
        etcdctl = partial(site.launch, f"{install.etcdctl()} elect jobs/leader leading",
                          ETCDCTL_ENDPOINTS=",".join(site.urls), ETCDCTL_CACERT=str(site.ca), ETCDCTL_USER=f"any:{token}")
        candidates = {command: partial(site.launch, command, token, PYTHONPATH=str(installed / "site"))
                      for command in ("sh leader.sh", "python3 leader.py", "node leader.mjs")}
        for command, ours in candidates.items():
            without_option(site, etcdctl, ours)
            print(f"{command} waits for etcdctl, and then excludes it")
        add_etcd_option(site)
        for command, ours in candidates.items():
            handover(site, etcdctl, ours, partial(restart_nodes, site))
            # This spans a renewal, which checks the leader's key.
            handover(site, ours, etcdctl, partial(time.sleep, 4))
            print(f"{command} and etcdctl wait for each other")
        go_and_java(site, token)


if __name__ == "__main__":
    isolate("tests.e2e.recipes.elections", lambda: (install.etcdctl(), install.etcd_go_path()))
    main(*sys.argv[1:])
