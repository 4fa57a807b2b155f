"""Builds target/dist/mmapd with profile-guided optimisation.

    python3 benches/end_to_end/train.py

A first build counts which branches it takes under the usual kinds of work. The counts go to target/mmapd.profdata,
and the second build is optimised by them. Code that this work never runs is made small instead of fast.

Needs wrk, and the llvm-profdata of the compiler's LLVM: `rustup component add llvm-tools`, or Debian's llvm-22.
"""

import argparse
import json
import re
import shutil
import signal
import subprocess
import sys
import tempfile
from itertools import product
from pathlib import Path
from typing import Any

from load import put_many, wrk
from run import built
from secured import SecuredMmapd
from systems import DEADLINE, Mmapd, ask, await_that
from watch import Burst
from writes import batches

sys.path.append(str(Path(__file__).resolve().parents[2]))
from deploy.packages.build import compile_static

ROOT = Path(__file__).resolve().parent.parent.parent
PROFILE = ROOT / "target/mmapd.profdata"
KEYS = 50_000
# Enough for overwrites to be stored as patches.
LARGE_KEYS = 400_000
MANY = "/v1/keys/many"
TEAM_KEYS = 100


class TrainingMmapd(SecuredMmapd):
    prefixes = (*SecuredMmapd.prefixes, "many/")


def build(flag: str, target: Path) -> Path:
    compile_static("mmapd", "dist", flag, target)
    return target / "dist/mmapd"


def find_profdata() -> str:
    about = subprocess.check_output(["rustc", "--version", "--verbose"], cwd=ROOT, text=True)
    [version] = re.findall(r"LLVM version: (\d+)", about)
    libraries = Path(subprocess.check_output(["rustc", "--print", "target-libdir"], cwd=ROOT, text=True).strip())
    found = shutil.which(libraries.parent / "bin/llvm-profdata") or shutil.which(f"llvm-profdata-{version}")
    return found or sys.exit(f"llvm-profdata is missing: rustup component add llvm-tools, or install llvm-{version}")


def call(service: Any, method: str, path: str, body: object = None) -> Any:
    """The answer of a request that has to succeed."""
    sent = None if body is None else json.dumps(body).encode()
    status, answer = ask(service.bases[service.leader()] + path, method, sent, timeout=DEADLINE)
    if not 200 <= status < 300:
        sys.exit(f"{method} {path} was answered {status}: {answer[:300]}")
    return answer


def run_wrk(service: Any, what: str, connections: int, keys: int, node: int) -> None:
    if wrk(service, what, connections, 1, keys=keys, node=node, below=MANY).errors:
        sys.exit(f"{what} with {connections} connections among {keys} keys had errors")


def over_rest(service: Any, node: int, keys: int) -> None:
    for connections in (1, 64):
        for what in ("put", "get", "local"):
            run_wrk(service, what, connections, keys, node)


def over_grpc(service: Any, node: int, grpc: Path) -> None:
    def drive(work: str, *options: str) -> None:
        command = [grpc, *service.grpc_target(node), work, f"--keys={KEYS}", *options]
        subprocess.run(command, stdout=subprocess.DEVNULL, check=True)

    drive("fill", "--clients=4")
    for clients in (["--clients=1"], ["--clients=64"], ["--clients=64", "--connections=64"]):
        for work in ("put", "txn", "get", "local"):
            drive(work, "--seconds=0.5", *clients)
    drive("txn", "--operations=2000", "--watchers=20", "--size=1024")
    drive("list", "--operations=2", "--clients=1")
    drive("keepalive", "--seconds=1", "--leases=1000")


def other_requests(service: Any) -> None:
    for size in (8 << 10, 256 << 10):
        for what in ("put", "get"):
            wrk(service, what, 4, 1, size=size, keys=16)
    for n in range(200):
        key = f"many/{n:08}"
        call(service, "POST", "/v1/txn", {"then": [{"get": {"key": key}}, {"put": {"key": key, "value": "1"}}]})
        call(service, "GET", f"/v1/keys?start={key}")
        call(service, "GET", f"/v1/history/{key}")
        call(service, "DELETE", f"/v1/keys/{key}")
        lease = json.loads(call(service, "POST", "/v1/leases", {"ttl": "1m"}))["id"]
        call(service, "PUT", f"/v1/keys/{key}?lease={lease}", n)
        call(service, "DELETE", f"/v1/leases/{lease}")
        token = json.loads(call(service, "POST", "/v1/locks/a", {"ttl": "1m"}))["token"]
        call(service, "DELETE", f"/v1/locks/a?token={token}")
    call(service, "GET", "/v1/backup")
    call(service, "POST", "/v1/admin/compact")
    call(service, "POST", "/v1/admin/scrub")
    call(service, "DELETE", "/v1/keys?prefix=many/")


def catch_up(service: Any) -> None:
    node = service.follower()
    stopped = service.processes.pop(node)
    stopped.terminate()
    stopped.wait()
    batches(service, KEYS, 2)
    service.launch(node)
    await_that("the follower has caught up", lambda: service.caught_up(node))


def large_store(service: Any) -> None:
    put_many(service, LARGE_KEYS, service.leader())
    batches(service, LARGE_KEYS, 5)
    run_wrk(service, "get", 64, LARGE_KEYS, service.leader())


def common_requests(service: Any, grpc: Path, keys: int) -> None:
    for node in {service.leader(), *([service.follower()] if service.count > 1 else [])}:
        over_rest(service, node, keys)
        over_grpc(service, node, grpc)


def secured_work(service: Any, grpc: Path) -> None:
    """A team's requests to a cluster of `mmapd init`, which has TLS and checks tokens."""
    for number in range(TEAM_KEYS):
        service.cluster.call("PUT", f"{MANY}/{number:08}", number)
    common_requests(service, grpc, TEAM_KEYS)


def plain_work(service: Any, grpc: Path) -> None:
    put_many(service, KEYS, service.leader())
    batches(service, KEYS, 2)
    common_requests(service, grpc, KEYS)
    Burst(service, 20, 2000)
    if service.count > 1:
        catch_up(service)
    other_requests(service)
    large_store(service)


def train(program: Path, grpc: Path, profdata: str) -> None:
    Mmapd.binary = program
    with tempfile.TemporaryDirectory(dir=PROFILE.parent) as folder:
        for (kind, work), nodes in product([(TrainingMmapd, secured_work), (Mmapd, plain_work)], (1, 3)):
            # A process writes its counts when it ends in order.
            service = kind(nodes, folder, {"LLVM_PROFILE_FILE": f"{folder}/%p.profraw"})
            try:
                service.start()
                work(service, grpc)
            finally:
                service.stop()
        counts = list(Path(folder).glob("*.profraw"))
        subprocess.run([profdata, "merge", "--failure-mode=any", "--output", PROFILE, *counts], check=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--grpc", type=Path, help="benches/grpc, built; otherwise cargo builds it")
    given = parser.parse_args().grpc
    if shutil.which("wrk") is None:
        sys.exit("wrk is missing: apt-get install wrk")
    profdata, grpc, counting = find_profdata(), built("grpc", given, "release"), ROOT / "target/counting"
    # Also then no node is left running.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("ended by SIGTERM"))
    # The folder is for the counts of build scripts, which nobody reads.
    train(build(f"-Cprofile-generate={counting}/unused", counting), grpc, profdata)
    print(build(f"-Cprofile-use={PROFILE.resolve()}", ROOT / "target"))


if __name__ == "__main__":
    main()
