"""The torture test for two nodes whose witness is a real S3 server.

    python3 -m tests.e2e.witness.torture PATH_TO_MMAPD [--rounds N] [--seed N] [FAULT...]

One pair suffers all faults in random order, and must tolerate a failure again after each. `mmapctl torture` records and checks
each fault's history, and other clients increment a counter throughout. The faults avoid "What remains" of the witness's promise:
only one disk is rolled back at a time, and never while the bucket fails. Needs root and iproute2. Logs are left in target/witness/torture.
"""

import argparse
import http.client
import itertools
import json
import random
import re
import shutil
import signal
import subprocess
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

from tests.e2e.archive.harness import (
    WITNESS_VERSION,
    SeaweedFs,
    install_seaweedfs,
    isolate,
)
from tests.e2e.archive.proxy import DISCONNECT, LOSE_RESPONSE, SLOW_DOWN, Fault, Proxy
from tests.e2e.clients.cluster import CLIENTS, address, ip
from tests.e2e.witness.pair import BOTH, DEADLINE, Pair
from tests.support.checks import absolute, named, parse, select, timed
from tests.support.commands import ROOT
from tests.support.nodes import get

LOGS = ROOT / "target/witness/torture"
# The bucket has its own address, so that a node can lose it and keep its clients.
BUCKET = CLIENTS + 1
# Segments are rolled and checkpoints made all the time, and a node that was away for long needs a snapshot.
SMALL_FILES = {"MMAPD_STORAGE__SEGMENT": "64KiB", "MMAPD_STORAGE__LOG_RETAIN": "0B", "MMAPD_STORAGE__CHECKPOINT_INTERVAL": "2s"}
COUNTING_CLIENTS, RECORDING_CLIENTS = 4, 4
# The increments that show that the pair serves, and the rounds of failed requests that show that it does not.
PROGRESS, REJECTIONS = 20, 3
RANDOM_STEPS = 12
# How often a fault begins again because a record was appended at the wrong moment.
ATTEMPTS = 20


class S3Pair(Pair):
    """It has the default timeouts, so a busy machine adds takeovers of its own."""

    def __init__(self, binary: Path) -> None:
        shutil.rmtree(LOGS, ignore_errors=True)
        LOGS.mkdir(parents=True)
        super().__init__(binary, LOGS)
        ip(CLIENTS, f"addr add {address(BUCKET)}/24 dev eth0")
        self.bucket = Proxy(address=address(BUCKET))
        self.settings = SMALL_FILES | {"AWS_ENDPOINT_URL": self.bucket.endpoint}

    def is_solo(self, node: int) -> bool:
        return self.leads(node) and self.read_once(node, "/v1/cluster")["witness"]["state"] == "solo"

    def records_of(self, node: int) -> int:
        """How often the node has tried to append a record."""
        return sum(request.client == address(node) and request.appends_record for request in list(self.bucket.requests))

    def succeeds(self, node: int, method: str) -> bool:
        """Whether a write or a linearizable read succeeds."""
        path = "/v1/keys/probe" if method == "PUT" else "/v1/keys/counter"
        status, body = self.request(node, method, f"{path}?timeout=1s", b"x" if method == "PUT" else None, DEADLINE)
        assert status in (200, 201, 503, 504), f"{method} on node {node + 1}: {status} {body}"
        return status in (200, 201)

    def power_off(self, node: int) -> None:
        self.drop(node, BUCKET)
        self.unplug(node)
        self.kill(node)

    def cut_off(self, node: int) -> None:
        """Only its clients still reach the node."""
        self.drop(node, BUCKET)
        self.partition(node)


class Increments:
    """Clients that increment one counter with idempotency keys, and retry on either node until they have a result."""

    def __init__(self, pair: S3Pair) -> None:
        self.pair = pair
        self.values: list[int] = []
        self.retries = 0
        self.is_stopped, self.is_abandoned = threading.Event(), threading.Event()

    def attempt(self, node: int, name: str) -> int | None:
        # The short timeouts leave outcomes unknown, and the long one lets a slow machine make progress.
        seconds = random.choice([1, 1, 1, 10])
        with suppress(OSError, http.client.HTTPException):
            status, body = self.pair.request(node, "POST", f"/v1/increment/counter?timeout={seconds}s", b"", seconds + 1,
                                             {"Idempotency-Key": name})
            if status in (200, 201):
                return int(body["value"])
            assert status in (429, 503, 504), f"an increment got {status}: {body}"
        self.retries += 1
        return None

    def count(self, client: int) -> None:
        nodes, turn = itertools.cycle(BOTH), 0
        while not self.is_stopped.wait(0.05):
            turn += 1
            while (value := self.attempt(next(nodes), f"{client}-{turn}")) is None:
                if self.is_abandoned.wait(0.1):
                    return
            self.values.append(value)

    @contextmanager
    def running(self) -> Iterator[None]:
        """Afterwards, each increment must have counted exactly once."""
        with ThreadPoolExecutor(COUNTING_CLIENTS) as pool:
            self.clients = [pool.submit(self.count, client) for client in range(COUNTING_CLIENTS)]
            try:
                yield
                self.is_stopped.set()
                for client in self.clients:
                    client.result(DEADLINE)
            finally:
                self.is_stopped.set()
                self.is_abandoned.set()
        self.check()
        expected = len(self.values)
        assert sorted(self.values) == list(range(1, expected + 1)), "a value was skipped"
        for node in BOTH:
            stored = self.pair.call("GET", "/v1/keys/counter", node=node)
            assert stored == expected, f"node {node + 1} has {stored} after {expected} increments"
        assert self.retries, "no increment was retried"

    def check(self) -> None:
        for client in self.clients:
            if client.done():
                client.result()
        repeated = [value for value, times in Counter(list(self.values)).items() if times > 1]
        assert not repeated, f"acknowledged increments were lost: {repeated} were returned twice"


class Nemesis:
    """The steps that the faults share. Each waits for its effect."""

    def __init__(self, pair: S3Pair, seed: int) -> None:
        self.pair, self.random = pair, random.Random(seed)
        self.increments = Increments(pair)
        self.totals: Counter[str] = Counter()
        #: A committed entry that neither image has.
        self.after_images = 0

    def progress(self) -> None:
        goal = len(self.increments.values) + COUNTING_CLIENTS + PROGRESS
        self.pair.wait("increments succeed", lambda: len(self.increments.values) >= goal)
        self.increments.check()

    def tolerant_leader(self) -> int:
        pair = self.pair
        return int(pair.wait("the pair tolerates a failure", lambda: [
            node for node in BOTH if pair.leads(node) and pair.read_once(node, "/v1/cluster/health")["tolerates"] == 1])[0])

    def repair(self) -> None:
        pair = self.pair
        pair.bucket.rule = lambda _: None
        pair.reconnect()
        for node in BOTH:
            if node in pair.processes:
                pair.thaw(node)
            else:
                pair.start(node)
        self.tolerant_leader()

    def lose(self, role: str, harm: Callable[[int], None]) -> int:
        """Harms the leader or the follower, and returns it once its partner has taken over and served.

        On a slow machine the victim may take over just before, so that its partner must not. Then this begins again.
        """
        pair = self.pair
        for _ in range(ATTEMPTS):
            records, term = [pair.records_of(node) for node in BOTH], max(map(pair.term, BOTH))
            leader = self.tolerant_leader()
            victim = leader if role == "leader" else 1 - leader
            survivor = 1 - victim
            harm(victim)
            if self.takes_over(survivor, records[victim]):
                assert pair.term(survivor) > term
                self.serve_solo(survivor)
                return victim
            self.repair()
        raise AssertionError(f"the {role} appended a record in each attempt")

    def takes_over(self, survivor: int, records_of_victim: int) -> bool:
        """False if the victim has appended a record instead."""
        pair = self.pair
        pair.wait(f"node {survivor + 1} takes over", lambda: pair.records_of(1 - survivor) > records_of_victim or pair.is_solo(survivor))
        return pair.records_of(1 - survivor) == records_of_victim

    def serve_solo(self, node: int) -> None:
        records = self.pair.records_of(node)
        self.progress()
        assert self.pair.records_of(node) > records, "a solo leader acknowledged writes without an upload"
        self.totals["takeovers"] += 1

    def expect_no_service(self, node: int, *methods: str) -> None:
        self.pair.wait(f"node {node + 1} responds", lambda: self.pair.read_once(node, "/v1/status"))
        for method in methods * REJECTIONS:
            assert not self.pair.succeeds(node, method), f"node {node + 1} served a {method}"
            time.sleep(0.5)

    def start_without_service(self, node: int) -> None:
        """Starts a node that was rolled back, without its partner. The witness must not trust its disk."""
        pair = self.pair
        seen = len(pair.bucket.requests)
        pair.start(node)
        pair.wait("it asks the witness", lambda: any(
            request.client == address(node) and "/witness/" in request.key for request in pair.bucket.requests[seen:]))
        self.expect_no_service(node, "GET", "PUT")
        assert pair.read(node, "/v1/status")["last_log_index"] < self.after_images, "the image is not outdated"

    def fail_bucket(self, choose: Callable[[], Fault | None] | None = None) -> Counter[Fault]:
        """By default all requests fail. Returns the live count of the witness's failed requests."""
        failed: Counter[Fault] = Counter()
        outage = self.random.choice([SLOW_DOWN, DISCONNECT])

        def rule(request: Any) -> Fault | None:
            fault = choose() if choose else outage
            if fault and "/witness/" in request.key:
                failed[fault] += 1
            return fault

        self.pair.bucket.rule = rule
        return failed

    def take_images(self) -> None:
        """Saves both disks as they are after a crash, and then lets them become outdated."""
        self.pair.kill_both()
        for node in BOTH:
            shutil.rmtree(self.pair.folder / f"image-{node}", ignore_errors=True)
            self.pair.take_image(node)
        self.repair()
        self.progress()
        self.after_images = self.pair.read(self.pair.leader(), "/v1/status")["commit_index"]

    def roll_back(self, node: int) -> None:
        self.pair.restore_image(node)
        self.totals["rollbacks"] += 1

    def random_steps(self, *, with_bucket: bool) -> None:
        """Faults and repairs overlap, and nothing waits for their effects."""
        pair = self.pair

        def kill_or_start(node: int) -> None:
            (pair.kill if node in pair.processes else pair.start)(node)

        def send(number: int, node: int) -> None:
            if node in pair.processes:
                pair.processes[node].send_signal(number)

        steps: list[Callable[[int], object]] = [
            kill_or_start, kill_or_start, partial(send, signal.SIGSTOP), partial(send, signal.SIGCONT),
            pair.partition, lambda _: pair.reconnect()]
        if with_bucket:
            steps += [lambda node: pair.drop(node, BUCKET), lambda _: self.fail_bucket(), lambda _: self.fail_bucket(lambda: None)]
        for step in self.random.sample(steps * 2, RANDOM_STEPS):
            step(self.random.choice(BOTH))
            time.sleep(self.random.uniform(0, 2))
            pair.check_alive()

    @contextmanager
    def recorded(self, name: str) -> Iterator[None]:
        """The history of the block must be linearizable. The clients begin on both nodes."""
        pair, prefix, history = self.pair, f"torture/{name}/", LOGS / "history.jsonl"
        login = pair.login() | {"MMAPD_ENDPOINTS": ",".join(pair.urls[node] for node in BOTH)}
        clients = subprocess.Popen(
            [pair.binary, "torture", "--duration=1h", f"--clients={RECORDING_CLIENTS}", f"--prefix={prefix}", f"--history={history}",
             "--output=json", "--timeout=60s"], env=pair.env | login, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)

        def await_write() -> None:
            def has_written() -> bool:
                assert clients.poll() is None, clients.communicate()
                return any(item["mod_revision"] > revision for item in pair.read_once(0, f"/v1/keys?prefix={prefix}")["items"])

            revision = pair.call("GET", "/v1/keys?limit=1")["revision"]
            pair.wait("the recorded clients write", has_written)

        await_write()
        yield
        await_write()
        # Ends the clients, and begins the check.
        clients.send_signal(signal.SIGINT)
        output, errors = clients.communicate(timeout=DEADLINE)
        assert clients.returncode == 0, f"{output}{errors}The history is in {history}"
        report = json.loads(output)
        assert report["verdict"] == "linearizable", report
        self.totals["linearizable operations"] += report["operations"]


def one_node_fails(role: str, harm: Callable[[S3Pair, int], None], nemesis: Nemesis) -> None:
    nemesis.lose(role, partial(harm, nemesis.pair))


def cut_off(role: str, nemesis: Nemesis) -> None:
    nemesis.expect_no_service(nemesis.lose(role, nemesis.pair.cut_off), "GET", "PUT")


def frozen(role: str, nemesis: Nemesis) -> None:
    """It resumes while its link is cut, so only the witness can tell it of the takeover."""
    pair = nemesis.pair
    victim = nemesis.lose(role, pair.freeze)
    pair.partition(victim)
    pair.thaw(victim)
    nemesis.expect_no_service(victim, "GET", "PUT")


def link_cut(nemesis: Nemesis) -> None:
    """Both nodes reach the witness, which must choose one."""
    pair = nemesis.pair
    pair.cut(*BOTH)
    solo = pair.wait("a node takes over", lambda: [node for node in BOTH if pair.is_solo(node)])[0]
    nemesis.serve_solo(solo)
    nemesis.expect_no_service(1 - solo, "GET", "PUT")


def both_killed(nemesis: Nemesis) -> None:
    nemesis.pair.kill_both()


def solo_node_restarts(nemesis: Nemesis) -> None:
    pair = nemesis.pair
    solo = 1 - nemesis.lose("leader", pair.kill)
    pair.kill(solo)
    pair.start(solo)
    pair.wait("it leads again", lambda: pair.is_solo(solo))
    nemesis.serve_solo(solo)


def outage_while_paired(nemesis: Nemesis) -> None:
    pair = nemesis.pair
    failed = nemesis.fail_bucket()
    pair.wait("the outage is reported", lambda: failed and pair.read_once(pair.leader(), "/v1/cluster")["witness"]["error"])
    nemesis.progress()
    pair.kill_both()
    for node in BOTH:
        pair.start(node)
    nemesis.progress()


def outage_while_solo(nemesis: Nemesis) -> None:
    pair = nemesis.pair
    solo = 1 - nemesis.lose("follower", pair.kill)
    failed = nemesis.fail_bucket()
    pair.wait("an upload fails", lambda: failed)
    nemesis.expect_no_service(solo, "PUT")
    nemesis.fail_bucket(lambda: None)
    nemesis.progress()


def outage_delays_takeover(nemesis: Nemesis) -> None:
    pair = nemesis.pair

    def harm(node: int) -> None:
        failed = nemesis.fail_bucket()
        pair.kill(node)
        pair.wait("the witness fails", lambda: failed)
        nemesis.expect_no_service(1 - node, "PUT")
        nemesis.fail_bucket(lambda: None)

    nemesis.lose("leader", harm)


def unreliable_bucket(nemesis: Nemesis) -> None:
    faults = [SLOW_DOWN, DISCONNECT, LOSE_RESPONSE]
    draw = random.Random(nemesis.random.random())
    failed: Counter[Fault] = Counter()

    def harm(node: int) -> None:
        nonlocal failed
        failed = nemesis.fail_bucket(lambda: draw.choice(faults) if draw.random() < 0.2 else None)
        nemesis.pair.kill(node)

    nemesis.lose("leader", harm)
    while len(failed) < len(faults):
        nemesis.progress()


def old_image(role: str, nemesis: Nemesis) -> None:
    """It returns while its link is cut, so at first only the witness can stop it."""
    pair = nemesis.pair
    nemesis.take_images()
    victim = nemesis.lose(role, pair.kill)
    nemesis.roll_back(victim)
    pair.partition(victim)
    nemesis.start_without_service(victim)
    nemesis.repair()
    # The node that was rolled back must now have every write.
    pair.wait("it leads", lambda: pair.leads(victim) or pair.execute(victim, "leader", "--transfer", victim + 1).returncode == 0)
    nemesis.lose("follower", pair.kill)


def old_image_needs_snapshot(nemesis: Nemesis) -> None:
    pair = nemesis.pair
    nemesis.take_images()
    victim = nemesis.lose("leader", pair.kill)
    nemesis.roll_back(victim)

    def is_compacted() -> bool:
        pair.try_write(1 - victim, 20_000)
        return bool(pair.read_once(1 - victim, "/v1/status")["first_log_index"] > nemesis.after_images)

    pair.wait("the solo leader compacts its log", is_compacted)
    nemesis.repair()
    metrics = get(f"{pair.urls[victim]}/metrics", DEADLINE, pair.opener).decode()
    assert re.search(r"(?m)^mmapd_raft_snapshots_received_total [1-9]", metrics), "the node caught up without a snapshot"
    pair.verify(victim)


def old_image_after_power_cut(nemesis: Nemesis) -> None:
    """The newest record is paired, and may be older than the image."""
    pair = nemesis.pair
    nemesis.take_images()
    for _ in range(ATTEMPTS):
        records = sum(map(pair.records_of, BOTH))
        nemesis.tolerant_leader()
        pair.kill_both()
        # After a takeover on a slow machine, the other disk could lack writes too.
        if sum(map(pair.records_of, BOTH)) == records:
            break
        nemesis.repair()
    else:
        raise AssertionError("a record was appended in each attempt")
    victim = nemesis.random.choice(BOTH)
    nemesis.roll_back(victim)
    nemesis.start_without_service(victim)


def old_image_of_solo_node(nemesis: Nemesis) -> None:
    """Only the bucket has the last writes, until the node's real disk returns."""
    pair = nemesis.pair
    nemesis.take_images()
    solo = 1 - nemesis.lose("leader", pair.kill)
    pair.kill(solo)
    pair.take_image(solo, "current")
    nemesis.roll_back(solo)
    nemesis.start_without_service(solo)
    pair.kill(solo)
    (pair.folder / f"current-{solo}").rename(pair.folder / f"image-{solo}")
    pair.restore_image(solo)


def random_faults_with_outages(nemesis: Nemesis) -> None:
    nemesis.random_steps(with_bucket=True)


def random_faults_with_old_image(nemesis: Nemesis) -> None:
    nemesis.take_images()
    victim = nemesis.lose(nemesis.random.choice(ROLES), nemesis.pair.kill)
    nemesis.roll_back(victim)
    nemesis.pair.start(victim)
    nemesis.random_steps(with_bucket=False)


ROLES = ("leader", "follower")
HARMS = {"killed": S3Pair.kill, "stopped": S3Pair.terminate, "without_power": S3Pair.power_off}
FAULTS: dict[str, Callable[..., object]] = {
    **{f"{role}_{name}": partial(one_node_fails, role, harm) for role in ROLES for name, harm in HARMS.items()},
    **{f"{role}_{fault.__name__}": partial(fault, role) for role in ROLES for fault in (frozen, cut_off, old_image)},
    **named(link_cut, both_killed, solo_node_restarts, outage_while_paired, outage_while_solo, outage_delays_takeover, unreliable_bucket,
            old_image_needs_snapshot, old_image_after_power_cut, old_image_of_solo_node,
            random_faults_with_outages, random_faults_with_old_image),
}


def torture(pair: S3Pair, faults: list[str], rounds: int, seed: int) -> None:
    nemesis = Nemesis(pair, seed)
    with nemesis.increments.running():
        nemesis.progress()
        for _ in range(rounds):
            for name in nemesis.random.sample(faults, len(faults)):
                with timed(name), nemesis.recorded(name):
                    FAULTS[name](nemesis)
                    nemesis.repair()
                    nemesis.progress()
    totals = nemesis.totals + Counter({"exact increments": len(nemesis.increments.values), "retries": nemesis.increments.retries})
    print(", ".join(f"{count} {name}" for name, count in totals.items()))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("mmapd", type=absolute)
    parser.add_argument("--rounds", type=int, default=1, help="how often each fault occurs")
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32), help="of the order and the random faults; new by default")
    arguments = parse(parser)
    faults = list(select(FAULTS, arguments))
    isolate("tests.e2e.witness.torture", partial(install_seaweedfs, WITNESS_VERSION))
    print(f"--seed={arguments.seed}")
    pair = S3Pair(arguments.mmapd)
    with tempfile.TemporaryDirectory() as directory, SeaweedFs(Path(directory), WITNESS_VERSION), pair.bucket, pair:
        pair.enable("s3://backups/pair")
        torture(pair, faults, arguments.rounds, arguments.seed)


if __name__ == "__main__":
    main()
