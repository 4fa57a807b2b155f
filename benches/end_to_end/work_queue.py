"""A work queue on mmapd's locks, compared with the queue recipe of etcd's Go client. Needs `go`."""

import os
import subprocess
import tempfile
from pathlib import Path
from typing import Any

from figures import three
from load import HERE
from systems import Etcd, Mmapd

from tests.e2e.etcd.install import etcd_go_path

# The number of workers, and the backlog.
LOADS = [(4, 100), (64, 100), (4, 100_000), (64, 100_000)]


def rate(setup: Any, program: Path, system: str, workers: int, backlog: int) -> float:
    """Each run gets a new cluster, because etcd would still be sorting for the previous one's workers."""
    service = setup.start(Mmapd if system == "mmapd" else Etcd, 3)
    arguments = [system, service.bases[service.leader()], "jobs", workers, backlog, setup.seconds]
    jobs = int(subprocess.check_output([program, *map(str, arguments)]))
    setup.stop_all()
    setup.say(f"{system}, {workers} workers, a backlog of {backlog}: {jobs} jobs")
    return float(jobs / setup.seconds)


def work_queue(setup: Any) -> list[str]:
    about = (f"Three nodes, in runs of {setup.seconds} s. Each worker enqueues a job for each that it takes, "
             "so the backlog stays.")
    header = ("| workers | backlog | mmapd's jobs/s: min / median / max | etcd's jobs/s: min / median / max "
              "| ratio: min / median / max |")
    lines = ["", about, "", header, "|---" * 5 + "|"]
    with tempfile.TemporaryDirectory() as folder:
        program = Path(folder, "queue")
        go = {"GOPATH": str(etcd_go_path()), "GO111MODULE": "off", "CGO_ENABLED": "0"}
        subprocess.run(["go", "build", "-o", program, HERE.parent / "queue/main.go"], env=os.environ | go, check=True)
        for load in LOADS:
            runs = [[rate(setup, program, it, *load) for it in ("mmapd", "etcd")] for _ in range(setup.repetitions)]
            ours, theirs = zip(*runs, strict=True)
            ratios = three([mine / other for mine, other in runs], 1) if all(theirs) else "etcd finished no job in a run"
            lines.append(f"| {load[0]} | {load[1]:,} | {three(ours)} | {three(theirs, 1)} | {ratios} |")
    return lines
