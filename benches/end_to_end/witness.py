"""Two nodes whose witness is a distant S3 bucket: the pause after each failure, and what writes cost."""

import contextlib
import itertools
import json
import signal
import subprocess
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from degraded import new_cluster
from degraded_clients import Requests, within
from degraded_clusters import MmapdCluster, Model, require, succeeded
from degraded_faults import PATIENCE
from degraded_health import mmapctl
from failover import RETRY
from figures import three
from load import wrk
from model_packets import OWN_ADDRESS, Switch
from stalls import DidNotHappen
from systems import DEADLINE, ask, await_that

from tests.e2e.archive.harness import (
    KEY_ID,
    SECRET,
    WITNESS_VERSION,
    SeaweedFs,
    install_seaweedfs,
)
from tests.e2e.archive.proxy import Proxy

NODES = [1, 2]
BUCKET_LATENCY = 0.05
MANY_CLIENTS = 64

#: The value of each row that a case measures.
Results = dict[str, float]


class Pair(MmapdCluster):
    """Two voters with default settings and continuous backups."""

    def __init__(self, nodes: int, folder: str, settings: dict[str, str], model: Model, switch: Switch, bucket: Proxy) -> None:
        keys = {"AWS_ACCESS_KEY_ID": KEY_ID, "AWS_SECRET_ACCESS_KEY": SECRET, "NO_PROXY": OWN_ADDRESS}
        super().__init__(nodes, folder, settings | keys, model, switch)
        self.bucket, self.prefix = bucket, Path(folder).name
        switch.reset(NODES)

    def start(self) -> None:
        super().start()
        self.ctl("backups", "enable", f"s3://backups/{self.prefix}", f"--s3-endpoint={self.bucket.endpoint}")

    def ctl(self, *arguments: str) -> None:
        done = subprocess.run([mmapctl(), f"--endpoint={self.bases[1]}", f"--timeout={DEADLINE}s", *arguments],
                              env={"HOME": str(self.folder)}, capture_output=True, text=True, check=False)
        if done.returncode:
            raise SystemExit(f"mmapctl {' '.join(arguments)} failed: {done.stdout}{done.stderr}")

    def document(self, node: int, path: str) -> Any:
        status, body = ask(self.bases[node] + path, timeout=1)
        return json.loads(body) if status == 200 else {}

    def is_solo(self, node: int) -> bool:
        state = self.document(node, "/v1/cluster").get("witness", {}).get("state")
        return bool(state == "solo" and self.status(node).get("role") == "leader")

    def tolerates_failure(self, node: int) -> bool:
        return bool(self.document(node, "/v1/cluster/health").get("tolerates") == 1)

    def records(self) -> int:
        return sum(request.appends_record for request in list(self.bucket.requests))


@dataclass(frozen=True)
class Site:
    """What all pairs share."""

    setup: Any
    switch: Switch
    bucket: Proxy

    @contextlib.contextmanager
    def pair(self, model: Model, label: str, *, has_witness: bool = True) -> Iterator[Pair]:
        """Each measurement needs new processes, because a solo leader waits longer for a partner that it has lost before."""
        self.bucket.requests.clear()
        with new_cluster(self.setup, partial(Pair, switch=self.switch, bucket=self.bucket), model, label, len(NODES)) as pair:
            if has_witness:
                pair.ctl("witness", "enable")
            yield pair


def stop(pair: Pair, node: int) -> None:
    pair.signal(node, signal.SIGTERM)
    require(pair.processes[node].wait(DEADLINE) == 0, "the node did not stop cleanly")


def vanish(pair: Pair, node: int) -> None:
    pair.switch.unplug(node)
    pair.kill(node)


def cut_link(pair: Pair, _: int) -> None:
    pair.switch.separate(NODES)


def stall(pair: Pair, node: int) -> None:
    pair.disks[node].stall()
    require(within(PATIENCE, lambda: pair.disks[node].delayed), "the disk held no sync")


@dataclass(frozen=True)
class Failure:
    title: str
    model: Model
    hits_leader: bool
    cause: Callable[[Pair, int], None]

    def __call__(self, site: Site, label: str, _: int) -> Results:
        """The longest time without an acknowledged write, for clients of the node that survives."""
        with site.pair(self.model, label) as pair:
            leader, follower = pair.by_role()
            victim, survivor = (leader, follower) if self.hits_leader else (follower, leader)
            term = pair.status(leader)["term"]
            with Requests(pair.write, [survivor], RETRY) as writes:
                require(within(PATIENCE, lambda: len(writes.success_times()) >= 50), "the pair accepts no writes")
                require(pair.tolerates_failure(leader) and pair.status(leader)["term"] == term, "an election preceded the fault")
                start = time.monotonic()
                self.cause(pair, victim)
                require(within(PATIENCE, lambda: pair.is_solo(survivor), pause=0.1), f"node {survivor} did not take over")
                # An upload follows the takeover, and a second pause would count too.
                solo = time.monotonic()
                require(within(PATIENCE, lambda: writes.success_times()[-1] > solo + 1), "the solo leader accepts no writes")
        pause = max(after - before for before, after in itertools.pairwise(writes.success_times()) if after > start)
        return {f"longest pause of writes, s: {self.title}": pause}


def write_load(site: Site, pair: Pair) -> tuple[float, float, float]:
    """The median write of one client in milliseconds, and the rate and the median write of many."""
    leader = pair.by_role()[0]
    term = pair.status(leader)["term"]
    one, many = (wrk(pair, "put", clients, site.setup.seconds, node=leader) for clients in (1, MANY_CLIENTS))
    require(one.operations and many.operations and not one.errors + many.errors, "writes failed under load")
    require(pair.status(leader)["term"] == term, "there was an election under load")
    return one.p50, many.rate, many.p50


def load_rows(situation: str, values: tuple[float, ...]) -> Results:
    measures = ("median write of 1 client, ms", f"writes/s of {MANY_CLIENTS} clients", f"median write of {MANY_CLIENTS} clients, ms")
    return {f"{situation}: {measure}": value for measure, value in zip(measures, values, strict=True)}


def lose_follower(pair: Pair) -> list[int]:
    leader, follower = pair.by_role()
    pair.kill(follower)
    require(within(PATIENCE, lambda: pair.is_solo(leader) and succeeded(pair.write(leader))), f"node {leader} did not take over")
    return [leader, follower]


def one_down(site: Site, label: str, _: int) -> Results:
    with site.pair(Model.NOTHING, label) as pair:
        lose_follower(pair)
        records, values = pair.records(), write_load(site, pair)
        require(pair.records() > records and values[0] >= 1000 * BUCKET_LATENCY, "writes did not wait for the bucket")
    return load_rows("one node is down", values)


def node_returns(site: Site, label: str, _: int) -> Results:
    with site.pair(Model.NOTHING, label) as pair:
        leader, follower = lose_follower(pair)
        with Requests(pair.write, [leader]) as writes:
            require(within(PATIENCE, lambda: len(writes.success_times()) >= 50), "the solo leader accepts no writes")
            require(not pair.tolerates_failure(leader), "a solo leader reports that it tolerates a failure")
            missed = pair.status(leader)["commit_index"]
            pair.launch(follower)
            await_that("the node has caught up", lambda: pair.status(follower).get("applied_index", 0) >= missed, RETRY)
            start = time.monotonic()
            require(within(PATIENCE, lambda: pair.tolerates_failure(leader), pause=0.05), "the pair did not tolerate a failure again")
            return {"from when a restarted node has caught up until `tolerates` is 1, s": time.monotonic() - start}


def both_run(site: Site, label: str, repetition: int) -> Results:
    values = {}
    for has_witness in (True, False) if repetition % 2 else (False, True):
        with site.pair(Model.NOTHING, f"{label}-{'with' if has_witness else 'without'}", has_witness=has_witness) as pair:
            values[has_witness] = write_load(site, pair)
            require(pair.tolerates_failure(pair.by_role()[0]) == has_witness, "the pair's tolerance has changed under load")
    ratios = tuple(ours / theirs for ours, theirs in zip(values[True], values[False], strict=True))
    relative = {row.removesuffix(", ms"): value for row, value in load_rows("both run, relative to no witness", ratios).items()}
    return load_rows("both run", values[True]) | relative


MEASURES: dict[str, Callable[[Site, str, int], Results]] = {
    "leader-killed": Failure("the leader is killed", Model.NOTHING, True, Pair.kill),
    "follower-killed": Failure("the follower is killed", Model.NOTHING, False, Pair.kill),
    "leader-stopped": Failure("the leader is stopped", Model.NOTHING, True, stop),
    "follower-stopped": Failure("the follower is stopped", Model.NOTHING, False, stop),
    "leader-vanishes": Failure("the leader's machine vanishes", Model.PACKETS, True, vanish),
    "follower-vanishes": Failure("the follower's machine vanishes", Model.PACKETS, False, vanish),
    "link-fails": Failure("the link between the nodes fails", Model.PACKETS, False, cut_link),
    "leader-disk": Failure("the leader's disk stalls", Model.DISKS, True, stall),
    "follower-disk": Failure("the follower's disk stalls", Model.DISKS, False, stall),
    "one-down": one_down,
    "node-returns": node_returns,
    "both-run": both_run,
}
CASES = [*MEASURES]


def rows(site: Site, case: str) -> list[str]:
    samples: dict[str, list[float]] = defaultdict(list)
    for repetition in range(1, site.setup.repetitions + 1):
        try:
            results = MEASURES[case](site, f"{case}-{repetition}", repetition)
        except DidNotHappen as why:
            site.setup.complain(f"witness, {case}: {why}")
            return [f"| {case} | ERROR: {why} |"]
        for row, value in results.items():
            samples[row].append(value)
            site.setup.say(f"{row}: {value:.2f}")
    return [f"| {row} | {three(values, 0 if min(values) >= 100 else 2)} |" for row, values in samples.items()]


def witness(setup: Any) -> list[str]:
    if not mmapctl().exists():
        raise SystemExit(f"witness needs {mmapctl()}")
    install_seaweedfs(WITNESS_VERSION)
    # SeaweedFS has fixed ports, so it starts in the switch's network namespace.
    switch = Switch(NODES)
    with SeaweedFs(Path(tempfile.mkdtemp(dir=setup.folder)), WITNESS_VERSION), Proxy(address=OWN_ADDRESS) as bucket:
        bucket.latency = BUCKET_LATENCY
        table = [row for case in CASES if case in setup.cases for row in rows(Site(setup, switch, bucket), case)]
    return ["", "### Two nodes and a witness", "",
            (f"Default settings. The bucket is SeaweedFS {WITNESS_VERSION}, and each request to it takes {1000 * BUCKET_LATENCY:.0f} ms longer. "
             "The pair without a witness has two voters and the same backups."), "",
            f"| measure | min / median / max of {setup.repetitions} |", "|---|---|", *table]
