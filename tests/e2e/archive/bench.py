"""Measures the cost of continuous backups, and restores:  python3 -m tests.e2e.archive.bench PATH_TO_MMAPD

Fails if the restore time per key grows with the store, or if a restore's memory exceeds a fixed bound.
"""

import argparse
import contextlib
import json
import re
import statistics
import subprocess
import tempfile
import time
from pathlib import Path

from tests.e2e.archive.harness import (
    SeaweedFs,
    archived,
    endpoints,
    isolate,
    read,
    restore_command,
)
from tests.support.commands import run
from tests.support.nodes import DIRECT, Mmapd

MEMORY_MAX_MIB = 512
BATCH = 5000
QUOTA = {"MMAPD_STORAGE__QUOTA": "16GiB"}


def write_rate(binary: Path, url: str, seconds: int) -> float:
    with Mmapd(binary, 3, settings={"MMAPD_BACKUP__URL": url} if url else {}) as cluster:
        if url:
            archived(cluster)
        output = run(binary, "bench", endpoints(cluster), "--mix=put", "--connections=64",
                     f"--duration={seconds}s", "-o=json")
        if url:
            assert len(archived(cluster)["ranges"]) == 1, "the uploads fell behind"
        return float(json.loads(output)["phases"][0]["per_second"])


def compare_write_rates(binary: Path, url: str, rounds: int, seconds: int) -> None:
    ratios = []
    for number in range(rounds):
        order = ["", url] if number % 2 else [url, ""]
        rates = {each: write_rate(binary, each, seconds) for each in order}
        ratios.append(rates[url] / rates[""])
        print(f"{rates['']:,.0f} writes/s without backups, {rates[url]:,.0f} with them")
    if ratios:
        print(f"backups cost {1 - statistics.median(ratios):.1%} of the write rate (median)")


def fill(cluster: Mmapd, keys: int) -> None:
    for first in range(0, keys, BATCH):
        numbers = range(first, min(keys, first + BATCH))
        lines = "\n".join(f'{{"put":{{"key":"key/{n:010}","value":"{n:064}"}}}}' for n in numbers)
        with DIRECT.open(f"{cluster.urls[0]}/v1/batch?timeout=1m", lines.encode()) as response:
            assert response.read().endswith(f'"applied":{len(numbers)}}}\n'.encode())


def timed_restore(binary: Path, url: str, keys: int, source: str) -> float:
    """Returns the seconds per key."""
    cluster, peak_mib, start = Mmapd(binary, settings=QUOTA), 0, time.monotonic()
    with subprocess.Popen(restore_command(cluster, 0, url), stderr=subprocess.PIPE, text=True) as process:
        while process.poll() is None:
            if found := re.search(r"RssAnon:\s+(\d+)", Path(f"/proc/{process.pid}/status").read_text()):
                peak_mib = max(peak_mib, int(found[1]) >> 10)
            time.sleep(0.01)
        assert process.returncode == 0, process.communicate()[1]
    seconds = time.monotonic() - start
    with cluster:
        assert read(cluster, "/v1/keys?count_only")["count"] == keys
    print(f"{keys:,} keys from {source}: {seconds:.1f} s, {peak_mib} MiB of anonymous memory")
    assert peak_mib <= MEMORY_MAX_MIB
    return seconds / keys


def measure_restores(binary: Path, url: str, keys: int) -> list[float]:
    with Mmapd(binary, settings=QUOTA | {"MMAPD_BACKUP__URL": f"{url}-log"}) as cluster:
        archived(cluster)
        fill(cluster, keys)
        assert len(archived(cluster)["full"]) == 1, "the uploads fell behind"
        cluster.kill(0)
        cluster.settings = QUOTA | {"MMAPD_BACKUP__URL": f"{url}-full"}
        cluster.start(0)
        archived(cluster)
    return [timed_restore(binary, f"{url}-full", keys, "a full backup"),
            timed_restore(binary, f"{url}-log", keys, "the log")]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=lambda text: Path(text).resolve())
    parser.add_argument("--s3", action="store_true", help="use SeaweedFS on this machine instead of a directory")
    parser.add_argument("--rounds", type=int, default=5, help="pairs of runs with and without backups")
    parser.add_argument("--seconds", type=int, default=9, help="duration of each run")
    parser.add_argument("--keys", type=int, nargs="*", default=[1_000_000], help="store sizes, smallest first")
    args = parser.parse_args()
    if args.s3:
        isolate("tests.e2e.archive.bench")
    with contextlib.ExitStack() as stack:
        url = stack.enter_context(tempfile.TemporaryDirectory())
        if args.s3:
            stack.enter_context(SeaweedFs(Path(url)))
            url = "s3://backups"
        compare_write_rates(args.binary, f"{url}/rate", args.rounds, args.seconds)
        results = [measure_restores(args.binary, f"{url}/{keys}", keys) for keys in args.keys]
    for per_key in zip(*results, strict=True):
        assert per_key[-1] <= 3 * per_key[0], f"seconds per key grow with the store: {per_key}"


if __name__ == "__main__":
    main()
