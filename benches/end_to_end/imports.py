"""The rate of an import in random order on three nodes, and the longest pause of another client meanwhile."""

import json
import subprocess
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor, wait
from typing import Any

from figures import quantile, three
from neighbour import quiet_latencies
from over_grpc import command, with_baseline
from systems import EtcdGrpc, Mmapd, its_turn

# Seconds between the quiet client's pairs of calls, so that it takes little CPU time from the import.
INTERVAL = 0.02


def measure(setup: Any, service: Any) -> tuple[float, float, float]:
    """Returns the keys per second, and the quiet client's p99 and maximum in milliseconds."""
    with its_turn(service), ThreadPoolExecutor() as pool:
        address = service.bases[service.leader()].removeprefix("http://")
        load = pool.submit(subprocess.check_output, command(setup, service, "fill", clients=4, keys=setup.many))
        times = quiet_latencies(address, lambda: bool(wait([load], INTERVAL).done))
    return setup.many / json.loads(load.result())["seconds"], quantile(times, 0.99), max(times)


def imports(setup: Any) -> list[str]:
    kinds = with_baseline(setup, Mmapd, EtcdGrpc)
    samples: dict[str, list[tuple[float, float, float]]] = defaultdict(list)
    for _ in range(setup.repetitions):
        for kind in kinds:
            service = setup.start(kind, 3, ETCD_QUOTA_BACKEND_BYTES=str(8 << 30))
            samples[service.name].append(measure(setup, service))
            setup.stop_all()
        kinds.reverse()
    rows = [f"| {name} | {' | '.join(map(three, zip(*runs, strict=True)))} |" for name, runs in samples.items()]
    return ["", f"{setup.many} keys in random order, without TLS or authentication. Cells show min / median / max.", "",
            "| service | keys/s | another client's p99, ms | its maximum, ms |", "|---|---|---|---|", *rows]
