"""`etcdctl lock`, Go's `concurrency` package and our three clients contend for one lock while nodes are killed.

    python3 -m tests.e2e.recipes.one_holder MMAPD CLIENTS    # the directory of `need_clients` in .ci/stages.sh
"""

import shlex
import sys
from collections import Counter
from pathlib import Path

from tests.e2e.etcd import install
from tests.e2e.recipes.network import Site, isolate
from tests.support.commands import run
from tests.support.nodes import wait_for

# Each holder runs this. Only one process at a time can create the directory.
SECTION = """\
mkdir held || { echo "$1" >>overlaps; exit; }
sleep 0.05
echo "$1" >>turns
rmdir held
"""

GO = """\
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"log"
	"os"
	"os/exec"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func main() {
	ca, err := os.ReadFile(os.Getenv("MMAPD_CACERT"))
	check(err)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	client, err := clientv3.New(clientv3.Config{
		Endpoints: strings.Split(os.Getenv("MMAPD_ENDPOINTS"), ","), TLS: &tls.Config{RootCAs: roots},
		Username: "any", Password: os.Getenv("MMAPD_TOKEN"), DialTimeout: 30 * time.Second,
	})
	check(err)
	session, err := concurrency.NewSession(client, concurrency.WithTTL(15))
	check(err)
	defer session.Close()
	if err := concurrency.NewMutex(session, "jobs/lock").Lock(context.Background()); err != nil {
		log.Print(err)
		return
	}
	check(exec.Command("sh", "section.sh", "go").Run())
}
"""

PYTHON = """\
import subprocess, sys, mmapd
with mmapd.connect() as db, db.lock("jobs/lock", ttl=15, etcd="--etcd" in sys.argv):
    subprocess.run(["sh", "section.sh", "python"], check=True)
"""

NODE = """\
import { execFileSync } from "node:child_process";
import { connect } from "mmapd";
const db = connect();
await db.lock("jobs/lock", { ttl: 15_000, etcd: process.argv.includes("--etcd") });
execFileSync("sh", ["section.sh", "node"]);
await db.close();
"""

TURNS = 3


def contend(site: Site, token: str, installed: Path, option: str) -> None:
    commands = {
        "etcdctl": f"{install.etcdctl()} lock --ttl 15 jobs/lock sh section.sh etcdctl",
        "go": "./contender",
        "rust": f"mmapctl lock run jobs/lock --ttl 15s --wait forever {option} -- sh section.sh rust",
        "python": f"python3 contender.py {option}",
        "node": f"node contender.mjs {option}",
    }
    turns, stop = site.folder / "turns", site.folder / "stop"
    turns.write_text("")
    stop.unlink(missing_ok=True)
    variables = {"PYTHONPATH": str(installed / "site"), "ETCDCTL_ENDPOINTS": ",".join(site.urls),
                 "ETCDCTL_CACERT": str(site.ca), "ETCDCTL_USER": f"any:{token}"}
    loops = [site.launch("sh -c " + shlex.quote(f"until [ -e stop ]; do {command}; sleep 0.2; done"), token, ".", **variables)
             for command in commands.values()]

    def take_turns() -> None:
        before = len(turns.read_text().split())
        wait_for(lambda: all(turns.read_text().split()[before:].count(name) >= TURNS for name in commands),
                 "each client has its turns")

    take_turns()
    # One of the three is the leader.
    for node in list(site.processes):
        site.kill(node)
        take_turns()
        site.heal()
    stop.touch()
    for loop in loops:
        loop.wait(120)
    overlaps = site.folder / "overlaps"
    assert not overlaps.exists(), overlaps.read_text()
    rejections = sum(loop.output.count("an mmapd client holds the lock") for loop in loops)
    assert (rejections == 0) == bool(option), f"{rejections} rejections"
    print(f"{option or 'no option'}: no overlap in {dict(Counter(turns.read_text().split()))}; {rejections} rejections")


def main(binary: str, clients: str) -> None:
    installed = Path(clients).resolve()
    with Site(binary) as site:
        site.unpack("election.md")
        site.administer("role.sh")
        token = site.create_token("jobs")
        (site.folder / "node_modules").symlink_to(installed / "node_modules")
        for name, text in {"section.sh": SECTION, "main.go": GO, "contender.py": PYTHON, "contender.mjs": NODE}.items():
            (site.folder / name).write_text(text)
        settings = {"GOPATH": str(install.etcd_go_path()), "GO111MODULE": "off", "CGO_ENABLED": "0"}
        run("go", "build", "-o", "contender", "main.go", cwd=site.folder, env=site.env | settings)
        for option in "", "--etcd":
            contend(site, token, installed, option)


if __name__ == "__main__":
    isolate("tests.e2e.recipes.one_holder", lambda: (install.etcdctl(), install.etcd_go_path()))
    main(*sys.argv[1:])
