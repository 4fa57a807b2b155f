"""The faults of the part `degraded`. Each function measures one on a new cluster, and checks that the fault took effect."""

import itertools
import math
import os
import random
import statistics
import threading
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from degraded_clients import Requests, Watch, within
from degraded_clusters import Cluster, MmapdCluster, require, succeeded
from degraded_health import health
from failover import RETRY

from tests.support.disks import Disk
from tests.support.links import Link, background, sleep_until

# Seconds after which a cluster counts as not recovering.
PATIENCE = 30
# Seconds into a fault at which health is checked. A voter counts as stuck after 10 s.
HEALTH_AFTER = 12
# The median write is measured for WINDOW seconds: before a fault, and from ADAPTATION seconds into it.
ADAPTATION, WINDOW = 15, 3
# More than a node can apply without writing to its database, or store in its disk's reserve.
BULK_VALUES, BULK_VALUE_BYTES = 100, 900_000
MISSED_VALUES, MISSED_VALUE_BYTES, NARROW_BYTES_PER_SECOND = 160, 250_000, 20e6 / 8
STALL_SECONDS, MEAN_SECONDS_BETWEEN_STALLS, STALL_MINUTES = 1.5, 5, 2


@dataclass(frozen=True)
class Outcome:
    #: Infinite if the cluster did not recover.
    value: float
    detail: str = ""


@dataclass
class Trial:
    setup: Any
    cluster: Cluster
    wants_health: bool
    health: str = ""

    def check_health(self, since: float, via: int, culprit: int | None = None) -> None:
        """Records the health report of the node `via`, once the fault is old enough to be reported."""
        if self.wants_health:
            sleep_until(since + HEALTH_AFTER)
            self.health = (f"node {culprit} has the fault: " if culprit else "") + health(self.cluster, via)


def seconds_until_write(writes: Requests, since: float) -> float:
    return writes.success_times()[0] - since if within(PATIENCE, writes.success_times) else math.inf


def require_leader(cluster: Cluster, node: int) -> None:
    require(cluster.leader() == node, f"node {node} lost its leadership before the fault")


def set_round_trip(links: Sequence[Link], seconds: float) -> None:
    for link in links:
        link.delay = seconds / 2


def large_packets(trial: Trial) -> Outcome:
    cluster = trial.cluster
    leader, *followers = cluster.by_role()
    cluster.switch.drop_large_packets_from(leader)
    term, start = cluster.term(), time.monotonic()
    # etcd recovers once these writes have filled its send buffer.
    with Requests(lambda node: cluster.write(node, "large", os.urandom(3000)), [leader], 0.1):
        require(within(2, lambda: cluster.switch.dropped_packets(leader) >= len(followers)), "no large entry was dropped")
        with Requests(cluster.write, followers) as writes:
            seconds = seconds_until_write(writes, start)
            require(seconds == math.inf or cluster.term() > term, "the leader committed a write despite the dropped packets")
            trial.check_health(start, followers[0], leader)
    return Outcome(seconds)


def kill_slow_leader(trial: Trial, least_write_seconds: float) -> Outcome:
    """Kills the leader of a cluster whose disks or links have just been slowed."""
    cluster, since = trial.cluster, time.monotonic()
    with Requests(cluster.write, cluster.nodes, 0.2) as writes:
        require(within(PATIENCE, lambda: len(writes.success_times()) >= 10), "the slow cluster accepts no writes")
    fastest = min(response.end - response.start for response in writes.responses if succeeded(response.status))
    require(fastest >= least_write_seconds, f"a write took only {fastest:.3f} s")
    leader, *followers = cluster.by_role()
    term, start = cluster.term(), time.monotonic()
    cluster.kill(leader)
    with Requests(cluster.write, followers) as writes:
        seconds = seconds_until_write(writes, start)
        terms = cluster.term() - term
        trial.check_health(since, followers[0], leader)
    return Outcome(seconds, f"terms: {terms}")


def slow_syncs(trial: Trial) -> Outcome:
    for disk in trial.cluster.disks.values():
        disk.delay = 0.8
    return kill_slow_leader(trial, 0.8)


def long_round_trips(trial: Trial) -> Outcome:
    set_round_trip(list(trial.cluster.network.links.values()), 0.3)
    return kill_slow_leader(trial, 0.3)


def kills(trial: Trial) -> Outcome:
    cluster, failovers = trial.cluster, list[float]()
    # Each failover of etcd takes seconds.
    count = trial.setup.kills * (8 if isinstance(cluster, MmapdCluster) else 1)
    while True:
        leader, *followers = cluster.by_role()
        term, start = cluster.term(), time.monotonic()
        cluster.kill(leader)
        with Requests(cluster.write, followers, RETRY / len(followers)) as writes:
            failovers.append(seconds_until_write(writes, start))
        require(failovers[-1] == math.inf or cluster.term() > term, "the killed node was not the leader")
        if len(failovers) == count:
            trial.check_health(start, followers[0], leader)
            return Outcome(max(failovers), f"median of {count}: {statistics.median(failovers):.2f} s")
        cluster.launch(leader)
        cluster.await_write(leader)
        time.sleep(0.2)


def write_bulk(cluster: Cluster, node: int) -> bool:
    """Writes large values and then the key `last`. Returns False if one of them keeps failing."""
    value = os.urandom(BULK_VALUE_BYTES)

    def write(key: str) -> bool:
        return within(PATIENCE, lambda: succeeded(cluster.write(node, key, value)))

    return all(map(write, [*(f"bulk/{number % 20}" for number in range(BULK_VALUES)), "last"]))


def waits_for_disk(pid: int) -> bool:
    """Whether a thread of the process is in uninterruptible sleep."""
    def state(thread: Path) -> str:
        try:
            return (thread / "stat").read_text().rpartition(")")[2].split()[0]
        except OSError:
            return ""

    return "D" in map(state, Path(f"/proc/{pid}/task").iterdir())


def hung_database(trial: Trial) -> Outcome:
    cluster = trial.cluster
    leader, *followers = cluster.by_role()
    with cluster.volumes[leader].frozen(), Requests(cluster.write, followers) as writes:
        require_leader(cluster, leader)
        start = time.monotonic()
        recovered = write_bulk(cluster, followers[0])
        times = [start, *writes.success_times(), time.monotonic()]
        require(waits_for_disk(cluster.processes[leader].pid), "no thread waits for the frozen volume")
        require(not cluster.has_applied(leader, "last"), "the node applied all writes on a frozen volume")
        pause, pause_start = max((after - before, before) for before, after in itertools.pairwise(times))
        trial.check_health(pause_start, followers[0], leader)
    return Outcome(pause if recovered else math.inf)


def full_disk(trial: Trial) -> Outcome:
    cluster = trial.cluster
    leader, _, follower = cluster.by_role()
    watch = Watch(cluster, follower)
    with Requests(cluster.write, [leader]):
        require(within(5, lambda: watch.last_change) and not watch.end, "the watch does not work before the fault")
        cluster.volumes[follower].fill()
        require(write_bulk(cluster, leader), "the two other nodes accept no writes")
        within(PATIENCE, lambda: watch.end)
        require(not cluster.has_applied(follower, "last"), "the follower stored all writes on a full disk")
        assert watch.last_change
        silence = (watch.end or math.inf) - watch.last_change
        start = time.monotonic()
        read = f"a read gets {cluster.read(follower) or 'no response'} after {time.monotonic() - start:.1f} s"
        trial.check_health(watch.last_change, leader, follower)
    return Outcome(silence, read if cluster.processes[follower].poll() is None else "the node exits")


def narrow_link(trial: Trial) -> Outcome:
    cluster = trial.cluster
    leader, other, follower = cluster.by_role()
    cluster.kill(follower)
    for number in range(MISSED_VALUES):
        require(succeeded(cluster.write(leader, f"missed/{number}", os.urandom(MISSED_VALUE_BYTES))), "a write failed before the fault")
    link = cluster.network.links[leader, follower] = cluster.network.links[other, follower] = Link()
    link.bytes_per_second = NARROW_BYTES_PER_SECOND
    start = time.monotonic()
    cluster.launch(follower)
    with Requests(cluster.write, [leader], 0.1), Requests(cluster.read, [leader], 0.1), Requests(cluster.read, [follower], 0.2) as reads:
        trial.check_health(start, other, follower)
        recovered = within(start + 2 * PATIENCE - time.monotonic(), reads.success_times)
    least = MISSED_VALUES * MISSED_VALUE_BYTES if recovered else MISSED_VALUE_BYTES
    require(link.carried_bytes >= least, f"the narrow link carried only {link.carried_bytes} bytes")
    return Outcome(reads.success_times()[0] - start if recovered else math.inf, f"{link.carried_bytes / 1e6:.0f} MB sent")


def median_write_ms(cluster: Cluster, nodes: Sequence[int]) -> float:
    with Requests(cluster.write, nodes, 0.03) as writes:
        time.sleep(WINDOW)
    return 1000 * statistics.median(response.end - response.start if succeeded(response.status) else math.inf
                                    for response in writes.finished())


def adapt_to_slow_leader(trial: Trial, roles: Sequence[int], slow_down: Callable[[], None]) -> Outcome:
    """Compares the median write before and after `slow_down` has slowed the leader."""
    cluster, (leader, *followers) = trial.cluster, roles
    # After a handover, the writes also go to a leader and a follower.
    before = median_write_ms(cluster, roles[:2])
    require_leader(cluster, leader)
    slow_down()
    start = time.monotonic()
    with Requests(cluster.write, followers) as writes:
        moved = within(ADAPTATION, lambda: cluster.leader() in followers, pause=0.2)
        handover = f"new leader after {time.monotonic() - start:.0f} s" if moved else "same leader"
        sleep_until(start + ADAPTATION)
    slowest = max(response.end - response.start for response in writes.finished())
    require(slowest >= 0.15, f"the slowest write took only {slowest:.3f} s")
    after = median_write_ms(cluster, followers)
    with Requests(cluster.write, followers):
        trial.check_health(start, followers[0], leader)
    return Outcome(after, f"{before:.1f} ms before, {handover}")


def slow_leader(trial: Trial) -> Outcome:
    roles = trial.cluster.by_role()
    disk = trial.cluster.disks[roles[0]]

    def slow_down() -> None:
        disk.delay = 0.2

    outcome = adapt_to_slow_leader(trial, roles, slow_down)
    require(disk.delayed, "no sync was delayed")
    return outcome


def distant_leader(trial: Trial) -> Outcome:
    network, roles = trial.cluster.network, trial.cluster.by_role()
    leader, near, distant = roles

    def slow_down() -> None:
        set_round_trip(network.links_of(distant), 0)
        set_round_trip(network.links_of(leader), 0.15)

    set_round_trip(network.links_of(distant), 0.15)
    outcome = adapt_to_slow_leader(trial, roles, slow_down)
    require(network.links[leader, near].delayed_chunks, "no packet was delayed")
    return outcome


def random_stalls(trial: Trial) -> Outcome:
    cluster, is_done = trial.cluster, threading.Event()

    def stall_repeatedly(disk: Disk, schedule: random.Random) -> None:
        while not is_done.wait(schedule.expovariate(1 / MEAN_SECONDS_BETWEEN_STALLS)):
            disk.stall()
            time.sleep(STALL_SECONDS)
            disk.resume()

    terms, start = [cluster.term()], time.monotonic()
    # The seeds give every cluster the same stalls.
    for seed, node in enumerate(cluster.by_role()):
        background(stall_repeatedly, cluster.disks[node], random.Random(seed))
    try:
        with Requests(cluster.write, cluster.nodes) as writes:
            for minute in range(1, STALL_MINUTES + 1):
                sleep_until(start + 60 * minute)
                terms.append(cluster.term())
            trial.check_health(start, cluster.nodes[0])
    finally:
        is_done.set()
    require(all(disk.delayed for disk in cluster.disks.values()), "a disk delayed no sync")
    elections = ", then ".join(str(after - before) for before, after in itertools.pairwise(terms))
    failed = sum(not succeeded(response.status) for response in writes.finished())
    return Outcome((terms[-1] - terms[0]) / STALL_MINUTES, f"{elections}; {failed} of {len(writes.responses)} writes failed")


def shared_stall(trial: Trial) -> Outcome:
    cluster = trial.cluster
    leader = cluster.by_role()[0]
    for disk in cluster.disks.values():
        disk.stall()
    start = time.monotonic()
    with Requests(lambda node: cluster.write(node, "stalled"), [leader], 1) as writes:
        require(within(2, lambda: all(disk.delayed for disk in cluster.disks.values())), "a disk held no sync")
        with Requests(cluster.read, cluster.nodes) as reads:
            sleep_until(start + HEALTH_AFTER)
        trial.check_health(start, leader)
        failures = [response.start - start for response in reads.finished() if not succeeded(response.status)]
    require(not writes.success_times(), "a write succeeded during the stall")
    return Outcome(100 * (1 - len(failures) / len(reads.responses)), f"first failure after {min(failures):.1f} s" if failures else "")
