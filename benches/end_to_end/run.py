#!/usr/bin/env python3
"""mmapd beside etcd and Redis: one command, all in one run.

    MMAPD_COMMIT=$(git rev-parse --short HEAD) cargo build --release
    python3 benches/end_to_end/run.py target/release/mmapd              all parts, about 3 hours
    python3 benches/end_to_end/run.py target/release/mmapd --quick      all parts, shortened
    python3 benches/end_to_end/run.py target/release/mmapd --parts throughput,failover

Needs Debian's redis-server, redis-tools and wrk. Services take turns within each
repetition, so what else the machine does hits all of them: read the ratios. Prints Markdown, and
puts it into the section of its part in --out/end_to_end.md (benches/results).
Parts can be run at different times; each section says how it was made.
"""

import argparse
import itertools
import json
import os
import pathlib
import resource
import shutil
import signal
import subprocess
import sys
import tempfile
import tempfile
import time

# Some parts import from tests/.
sys.path.append(str(pathlib.Path(__file__).resolve().parents[2]))

import results
from cold import TASKS, cold
from counters import counters
from degraded import CASES as DEGRADED_CASES
from degraded import degraded
from eviction import eviction
from failover import failover
from figures import device_of, machine, processor_ticks, stolen_since
from fleet import EVENTS, FLEETS, TTL, fleet
from headline import headline, large, plaintext, shared
from idle import idle
from imports import imports
from leases import leases
from load import KEYS, SIZE
from neighbour import neighbour
from over_grpc import WORK, calls, objects
from space import CASES as SPACE_CASES
from space import space
from stalls import CASES, stalls
from steady import steady
from stores import restart, sizes, values
from systems import Bare, Mmapd, OtherEtcdGrpc
from throughput import throughput
from watch import watch
from witness import CASES as WITNESS_CASES
from witness import witness
from work_queue import work_queue
from writes import writes

HERE = pathlib.Path(__file__).resolve().parent
PARTS = {"headline": headline, "shared": shared, "plaintext": plaintext, "large": large, "imports": imports, "space": space,
         "steady": steady, "eviction": eviction,
         "throughput": throughput, "failover": failover, "stalls": stalls, "idle": idle, "leases": leases, "watch": watch,
         "restart": restart, "values": values, "sizes": sizes, "grpc": calls, "objects": objects,
         "writes": writes, "counters": counters, "queue": work_queue,
         "neighbour": neighbour, "fleet": fleet, "cold": cold, "degraded": degraded,
         "witness": witness}
# The parts whose cases --cases selects.
PART_CASES = {"stalls": [*CASES], "degraded": DEGRADED_CASES, "space": SPACE_CASES, "witness": WITNESS_CASES}
ALL_CASES = [case for cases in PART_CASES.values() for case in cases]


class Setup:
    """What was asked for, and where things are."""

    def __init__(self, arguments, folder):
        self.folder, self.out, self.device, self.running, self.complaints = folder, arguments.out, device_of(folder), [], []
        quick, self.seeds = arguments.quick, itertools.count(1)
        self.connections = [int(number) for number in arguments.connections.split(",")]
        self.repetitions = arguments.repetitions or (2 if quick else 3)
        self.seconds = arguments.seconds or (2 if quick else 10)
        self.steady_seconds = arguments.seconds or (5 if quick else 120)
        self.objects = arguments.keys or (10_000 if quick else 100_000)
        self.calls, self.separate = arguments.calls.split(","), arguments.separate
        self.baseline = arguments.baseline and arguments.baseline.resolve()
        self.space_keys = arguments.keys or (4000 if quick else 40_000)
        self.cases = arguments.cases.split(",")
        self.fleets, self.events = arguments.fleets.split(","), arguments.events.split(",")
        self.processes = [int(size) for size in (arguments.processes or ("300" if quick else "3000,4500")).split(",")]
        self.cpu_percent, self.lock_ttl = arguments.cpu_percent, arguments.lock_ttl
        self.gigabytes = arguments.gigabytes or (0.2 if quick else 2)
        self.memory, self.tasks, self.with_etcd = arguments.memory, arguments.tasks.split(","), not arguments.no_etcd
        self.kills = 3 if quick else 10
        self.many = 50_000 if quick else 1_000_000
        self.sizes = [10_000, 100_000] if quick else [100_000, 1_000_000, 10_000_000]
        # stalls: requests a second, seconds of each measure, keys, and checkpoints that each node has to make.
        self.pace, self.calm, self.stored, self.checkpoints = (1000, 4, 100_000, 2) if quick else (1000, 10, 1_000_000, 4)
        self.idle = 10 if quick else 60
        # watch: at most so many deliveries and changes in one measure.
        self.streams, self.deliveries, self.changes = [1, 100, 1000], *((100_000, 2000) if quick else (1_000_000, 20_000))

    def start(self, kind, nodes, **settings):
        """A service of its own folder; `settings` are variables of its environment."""
        self.folder.mkdir(exist_ok=True)
        service = kind(nodes, tempfile.mkdtemp(dir=self.folder), settings)
        self.running.append(service)
        service.start()
        return service

    def stop_all(self):
        """What a part that failed left running."""
        for service in self.running:
            # The data is discarded, and an orderly stop of a whole cluster takes seconds.
            for node in list(service.processes):
                service.kill(node)
            service.stop()
        self.running.clear()

    def say(self, text):
        print(f"  {text}", file=sys.stderr)

    def complain(self, text):
        """Something was not measured: the others are, and the end is not success."""
        self.complaints.append(text)
        self.say(f"ERROR: {text}")


def built(name, path, profile="bench"):
    """The program of benches/NAME.rs: what was given, or what cargo builds."""
    if path:
        return path.resolve()
    command = ["cargo", "bench", "--no-run", "--bench", name, "--profile", profile, "--message-format=json"]
    print(" ".join(command), "...", file=sys.stderr)
    out = subprocess.run(command, cwd=HERE.parent.parent, stdout=subprocess.PIPE, text=True)
    for line in out.stdout.splitlines():
        said = json.loads(line)
        if said.get("executable") and said["target"]["name"] == name:
            return pathlib.Path(said["executable"])
    sys.exit(f"cargo did not build benches/{name}.rs; name it with --{name}")


def command(part):
    """How to make one section again, without what is of this machine."""
    names, others, takes = ("--out", "--dir", "--bare", "--grpc", "--fleet", "--baseline", "--other-etcd", "--parts"), [], False
    for one in sys.argv[2:] if not sys.argv[1].startswith("-") else sys.argv[1:]:
        name, given, _ = one.partition("=")
        if not takes and name not in names:
            others.append(one)
        takes = name in names and not given and not takes
    return " ".join([f"python3 benches/end_to_end/run.py target/{Mmapd.binary.parent.name}/mmapd", *others, f"--parts {part}"])


def installed_etcd():
    """The etcd of Debian's next release, which is newer than that of the test suites."""
    from tests.e2e.etcd import install
    return install.etcd("forky")


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("binary", type=pathlib.Path)
    parser.add_argument("--quick", action="store_true")
    parser.add_argument("--parts", default=",".join(PARTS))
    parser.add_argument("--connections", default="1,16,64,256")
    parser.add_argument("--repetitions", type=int)
    parser.add_argument("--seconds", type=int, help="of one measure")
    parser.add_argument("--keys", type=int, help="stored keys of the gRPC parts except large, imports and eviction, and of writes")
    parser.add_argument("--baseline", type=pathlib.Path, help="a second mmapd that takes turns: see benches/README.md")
    parser.add_argument("--gigabytes", type=float, help="the size of the store of cold: 2")
    parser.add_argument("--memory", type=float, help="the gigabytes of memory that cold leaves free: all")
    parser.add_argument("--tasks", default=",".join(TASKS), help="those of cold: %(default)s")
    parser.add_argument("--no-etcd", action="store_true", help="cold and degraded without it")
    parser.add_argument("--calls", default=",".join(WORK), help="those of grpc: %(default)s")
    parser.add_argument("--cases", default=",".join(ALL_CASES), help="those of stalls, degraded, space and witness: %(default)s")
    parser.add_argument("--processes", help="the sizes of fleet: 3000,4500")
    parser.add_argument("--cpu-percent", type=int, default=100, help="the part of a core that the nodes of fleet get")
    parser.add_argument("--lock-ttl", type=int, default=TTL, help="seconds, for the processes of fleet that want a lock: %(default)s")
    parser.add_argument("--fleets", default=",".join(FLEETS), help="the services of fleet: %(default)s")
    parser.add_argument("--events", default=",".join(EVENTS), help="those of fleet: %(default)s")
    parser.add_argument("--separate", action="store_true", help="each client of grpc has its own connection")
    parser.add_argument("--other-etcd", type=pathlib.Path, help="a second etcd for grpc")
    parser.add_argument("--out", type=pathlib.Path, default=HERE.parent / "results")
    parser.add_argument("--dir", type=pathlib.Path, default=pathlib.Path("target/end_to_end"),
                        help="a directory on a real disk, in which the run creates and deletes its own")
    parser.add_argument("--bare", type=pathlib.Path, help="benches/bare.rs, built; otherwise cargo builds it")
    parser.add_argument("--grpc", type=pathlib.Path, help="benches/grpc, built; otherwise cargo builds it")
    parser.add_argument("--fleet", type=pathlib.Path, help="benches/fleet, built; otherwise cargo builds it")
    parser.add_argument("--no-bare", action="store_true", help="throughput without it")
    arguments = parser.parse_args()
    os.environ["PATH"] = f"{installed_etcd().parent}:{os.environ['PATH']}"
    # The load generator opens 1000 connections.
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    parts = arguments.parts.split(",")
    for program in ("wrk", *(("redis-server", "redis-benchmark") if "throughput" in parts else ())):
        if shutil.which(program) is None:
            sys.exit(f"{program} is missing: apt-get install redis-server redis-tools wrk")
    for kind, names, known in (("part", arguments.parts, PARTS), ("call", arguments.calls, WORK),
                               ("case", arguments.cases, ALL_CASES), ("fleet", arguments.fleets, FLEETS),
                               ("event", arguments.events, EVENTS), ("task", arguments.tasks, TASKS)):
        if unknown := set(names.split(",")) - set(known):
            parser.error(f"there is no {kind} {', '.join(sorted(unknown))}")
    for part, cases in PART_CASES.items():
        if part in parts and not set(cases) & set(arguments.cases.split(",")):
            parser.error(f"--cases names no case of {part}: {', '.join(cases)}")
    if arguments.other_etcd:
        OtherEtcdGrpc.binary = str(arguments.other_etcd.resolve())
    Mmapd.binary = arguments.binary.resolve()
    version = subprocess.check_output([Mmapd.binary, "--version"], text=True)
    if "commit unknown" in version and arguments.out.resolve() == parser.get_default("out"):
        parser.error("results in benches/results must name their commit: build mmapd with "
                     "MMAPD_COMMIT=$(git rev-parse --short HEAD), or pass another directory as --out")
    if "throughput" in parts and not arguments.no_bare:
        Bare.binary = built("bare", arguments.bare)
    arguments.dir.mkdir(parents=True, exist_ok=True)
    arguments.out.mkdir(parents=True, exist_ok=True)
    folder = pathlib.Path(tempfile.mkdtemp(prefix="run-", dir=arguments.dir)).resolve()
    setup = Setup(arguments, folder)
    over_grpc = {"headline", "shared", "plaintext", "large", "imports", "space", "steady", "eviction", "grpc", "objects",
                 "neighbour", "cold"}
    setup.grpc = built("grpc", arguments.grpc) if over_grpc & set(parts) else None
    setup.fleet = built("fleet", arguments.fleet) if "fleet" in parts else None
    # Also then nothing is left running.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("ended by SIGTERM"))
    try:
        for part in parts:
            print(f"{part} ...", file=sys.stderr)
            before, start = processor_ticks(), time.monotonic()
            measured = PARTS[part](setup)
            lines = [f"* `{command(part)}`", *machine(Mmapd.binary),
                     *([f"* The baseline is `{'/'.join(setup.baseline.parts[-2:])}`."] if setup.baseline else []),
                     f"* The part ran for {time.monotonic() - start:.0f} s. The host took {stolen_since(before):.0%} of the cores' time.",
                     f"* Values of {SIZE} bytes, {KEYS} keys where not said otherwise, all nodes on one disk.",
                     *measured]
            # What was measured is kept whatever becomes of the next part.
            results.replace(arguments.out / "end_to_end.md", part, lines, list(PARTS))
            print("\n".join(["", f"## {part}", "", *lines]), flush=True)
    finally:
        setup.stop_all()
        shutil.rmtree(folder, ignore_errors=True)
    if setup.complaints:
        sys.exit("\n".join(["not measured:", *setup.complaints]))


if __name__ == "__main__":
    main()
