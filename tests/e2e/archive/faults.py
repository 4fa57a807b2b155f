"""Continuous backups to a real S3 server, under faults:  python3 -m tests.e2e.archive.faults PATH_TO_MMAPD"""

import argparse
import random
import signal
import tempfile
import time
from pathlib import Path
from typing import Any

from tests.e2e.archive.harness import (
    ENDPOINT,
    SeaweedFs,
    archived,
    endpoints,
    isolate,
    read,
    restore_command,
)
from tests.support.checks import absolute, named, parse, select, timed
from tests.support.commands import Running, fake_clock, run
from tests.support.nodes import Mmapd, wait_for


class Skewed(Mmapd):
    """The nodes' wall clocks differ by seconds, so the stamps in the log go back and forth."""

    def start(self, node: int) -> None:
        self.settings = {**self.settings, **fake_clock(["+0", "+2", "-3"][node])}
        super().start(node)


def settings(url: str, **more: str) -> dict[str, str]:
    named = {"url": url, "endpoint": ENDPOINT, **more}
    return {f"MMAPD_BACKUP__{name.upper()}": value for name, value in named.items()}


def restored(binary: Path, url: str, *options: str, nodes: int = 1, query: str = "") -> Any:
    cluster = Mmapd(binary, nodes)
    for node in range(nodes):
        run(*restore_command(cluster, node, url, *options))
    with cluster:
        return read(cluster, f"/v1/keys{query}")["items"]


def kill_leader(cluster: Mmapd) -> None:
    leader = cluster.leader()
    cluster.kill(leader)
    cluster.leader()
    cluster.start(leader)


def random_points_equal_the_history(binary: Path, s3: SeaweedFs) -> None:
    url = "s3://backups/torture"
    storage = {"AUTO_COMPACTION": "false", "SEGMENT": "64KiB", "LOG_RETAIN": "64KiB", "CHECKPOINT_LOG": "256KiB"}
    tuning = {f"MMAPD_STORAGE__{name}": value for name, value in storage.items()}
    with Skewed(binary, 3, settings=settings(url, full_interval="20s") | tuning) as cluster:
        archived(cluster)
        torture = Running(binary, "torture", endpoints(cluster), "--duration=80s", "--keys=50")
        for _ in range(3):
            archived(cluster)
            kill_leader(cluster)
        s3.process.send_signal(signal.SIGSTOP)
        kill_leader(cluster)
        before = read(cluster, "/v1/status")["revision"]
        wait_for(lambda: read(cluster, "/v1/backups")["error"], "the outage is reported", 120)
        assert read(cluster, "/v1/status")["revision"] > before, "writes stopped during the outage"
        s3.process.send_signal(signal.SIGCONT)
        torture.wait_for_exit()
        status = archived(cluster)
        assert len(status["ranges"]) == 1, status
        span, last = status["ranges"][0], read(cluster, "/v1/keys")["revision"]
        times = 0
        for revision in random.sample(range(span["from_revision"] + 1, last), 20):
            expected = read(cluster, f"/v1/keys?revision={revision}")["items"]
            assert restored(binary, url, f"--revision={revision}") == expected, revision
            at = read(cluster, f"/v1/history?after={revision}&limit=1")["items"][0]["at"]
            if at >= span["from"]:
                assert restored(binary, url, f"--at={at}") == read(cluster, f"/v1/keys?at={at}")["items"], at
                times += 1
        assert times
        print(f"restores at 20 of {last} revisions and at {times} times equal the history")


def total_loss_costs_at_most_ten_seconds(binary: Path) -> None:
    url = "s3://backups/loss"
    with Mmapd(binary, 3, settings=settings(url)) as cluster:
        archived(cluster)
        load = Running(binary, "bench", endpoints(cluster), "--mix=put", "--connections=64", "--duration=60s")
        end = time.monotonic() + random.uniform(15, 18)
        while (now := time.monotonic()) < end:
            cluster.post("/v3/kv/put", {"key": b"clock", "value": str(now).encode()})
        assert load.process.poll() is None, "the load ended early"
    load.process.kill()
    lost = now - float(restored(binary, url, nodes=3, query="?prefix=clock")[0]["value"])
    print(f"destroying all nodes under load lost {lost:.1f} s")
    assert lost <= 10


def retention_deletes_and_wrong_keys_are_reported(binary: Path) -> None:
    url = "s3://backups/retention"
    with Mmapd(binary, settings=settings(url, interval="100ms", full_interval="1s", retention="2s")) as cluster:
        first = archived(cluster)["full"][0]

        def is_pruned() -> bool:
            cluster.post("/v3/kv/put", {"key": b"k", "value": b"v"})
            return first not in archived(cluster)["full"]

        wait_for(is_pruned, "the first backup is deleted")
        expected = read(cluster, "/v1/keys")["items"]
    assert restored(binary, url) == expected
    with Mmapd(binary, settings=settings(url) | {"AWS_SECRET_ACCESS_KEY": "mistyped"}) as cluster:
        error = wait_for(lambda: read(cluster, "/v1/backups")["error"], "the wrong key is reported")
        assert "SignatureDoesNotMatch" in error, error
        assert "mistyped" not in error + cluster.log(0).read_text()
    print("retention deletes old backups, and a wrong key is reported")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("mmapd", type=absolute)
    arguments = parse(parser)
    checks = select(named(retention_deletes_and_wrong_keys_are_reported, total_loss_costs_at_most_ten_seconds,
                          random_points_equal_the_history), arguments)
    isolate("tests.e2e.archive.faults")
    with tempfile.TemporaryDirectory() as directory, SeaweedFs(Path(directory)) as s3:
        for name, check in checks.items():
            with timed(name):
                if check is random_points_equal_the_history:
                    check(arguments.mmapd, s3)
                else:
                    check(arguments.mmapd)


if __name__ == "__main__":
    main()
