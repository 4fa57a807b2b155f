"""Three nodes with slow or stuck members, and with heavy work that must not be mistaken for such a fault."""

import contextlib
import math
import shutil
import statistics
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import Any, TypeVar

import degraded_alarms as alarms
import degraded_faults as faults
from degraded_clusters import Cluster, EtcdCluster, MmapdCluster, Model
from degraded_faults import Outcome, Trial
from degraded_health import CONSTANT_ADVICE, mmapctl
from stalls import DidNotHappen

SomeCluster = TypeVar("SomeCluster", bound=Cluster)


@dataclass(frozen=True)
class Fault:
    title: str
    model: Model
    measure: Callable[[Trial], Outcome]
    #: Long cases, and those that vary little, run once.
    is_repeated: bool = True
    unit: str = "{:.1f} s"
    #: Stands for an infinite result.
    never: str = f"over {faults.PATIENCE} s"

    def show(self, value: float) -> str:
        return self.never if value == math.inf else self.unit.format(value)


FAULTS = {
    "large-packets": Fault("the leader's links drop large packets: next write", Model.PACKETS, faults.large_packets),
    "slow-syncs": Fault("all syncs take 0.8 s, and the leader dies: next write", Model.DISKS, faults.slow_syncs),
    "round-trips": Fault("round trips take 300 ms, and the leader dies: next write", Model.LINKS, faults.long_round_trips),
    "kills": Fault("healthy hardware: slowest failover after `kill -9`", Model.NOTHING, faults.kills, is_repeated=False, unit="{:.2f} s"),
    "hung-database": Fault("the leader's database hangs, and its log does not: longest pause of writes",
                           Model.DATABASE_VOLUMES, faults.hung_database),
    "full-disk": Fault("a follower's disk is full: from its watch's last event to the watch's end",
                       Model.VOLUMES, faults.full_disk, is_repeated=False),
    "narrow-link": Fault("a follower fetches 40 MB over 20 Mbit/s: its first linearizable read",
                         Model.LINKS, faults.narrow_link, is_repeated=False, never=f"over {2 * faults.PATIENCE} s"),
    "slow-leader": Fault(f"the leader's syncs take 200 ms: median write after {faults.ADAPTATION} s",
                         Model.DISKS, faults.slow_leader, unit="{:.1f} ms", never="writes fail"),
    "distant-leader": Fault(f"the leader is a round trip of 150 ms from two near nodes: median write there after {faults.ADAPTATION} s",
                            Model.LINKS, faults.distant_leader, unit="{:.1f} ms", never="writes fail"),
    "random-stalls": Fault(f"each disk stalls for {faults.STALL_SECONDS} s at random times: elections per minute",
                           Model.DISKS, faults.random_stalls, is_repeated=False, unit="{:.1f}"),
    "shared-stall": Fault(f"all disks stall for {faults.HEALTH_AFTER} s: linearizable reads that succeed",
                          Model.DISKS, faults.shared_stall, is_repeated=False, unit="{:.1f}%"),
}
LOADS = {
    "saturated": ("a saturated cluster", alarms.saturated),
    "import": ("an import", alarms.bulk_import),
    "defrag": ("defragmentations of the leader", alarms.defragmentation),
    "one-cpu": ("all nodes share one CPU", alarms.one_cpu),
    "cold-compact": ("a Compact of uncached history", alarms.cold_compact),
}
CASES = [*FAULTS, *LOADS]


@contextlib.contextmanager
def new_cluster(setup: Any, kind: Callable[..., SomeCluster], model: Model, label: str, nodes: int = 3) -> Iterator[SomeCluster]:
    """A running cluster. Its logs are kept beside the data directory."""
    cluster = setup.start(partial(kind, model=model), nodes)
    try:
        yield cluster
    finally:
        logs = setup.folder.with_name(f"{setup.folder.name}-logs") / label
        shutil.rmtree(logs, ignore_errors=True)
        logs.mkdir(parents=True)
        for log in cluster.folder.glob("*.log"):
            shutil.copy(log, logs)
        setup.stop_all()


def cell(fault: Fault, outcomes: list[Outcome]) -> str:
    """The median with its details, and the range."""
    values = [outcome.value for outcome in outcomes]
    median = outcomes[values.index(statistics.median_high(values))]
    notes = [f"{fault.show(min(values))} to {fault.show(max(values))}" if min(values) < max(values) else "", median.detail]
    return fault.show(median.value) + (f" ({'; '.join(filter(None, notes))})" if any(notes) else "")


def fault_row(setup: Any, case: str, kinds: list[type[Cluster]]) -> str:
    fault, health = FAULTS[case], ""
    outcomes: dict[type[Cluster], list[Outcome]] = {kind: [] for kind in kinds}
    errors: dict[type[Cluster], str] = {}
    for repetition in range(1, (setup.repetitions if fault.is_repeated else 1) + 1):
        for kind in kinds:
            with new_cluster(setup, kind, fault.model, f"{case}-{kind.name}-{repetition}") as cluster:
                trial = Trial(setup, cluster, wants_health=kind is MmapdCluster and not health)
                try:
                    outcome = fault.measure(trial)
                except DidNotHappen as why:
                    errors[kind] = f"ERROR: {why}"
                    setup.complain(f"degraded, {case}, {kind.name}: {why}")
                    continue
            outcomes[kind].append(outcome)
            health = health or trial.health
            setup.say(f"{case}, {kind.name}: {cell(fault, [outcome])} {trial.health}")
    return f"| {fault.title} | {' | '.join(errors.get(kind) or cell(fault, outcomes[kind]) for kind in kinds)} | {health} |"


def load_row(setup: Any, case: str) -> str:
    title, prepare = LOADS[case]
    with new_cluster(setup, MmapdCluster, Model.NOTHING, case) as cluster:
        try:
            seen = alarms.observe(cluster, prepare(setup, cluster))
        except DidNotHappen as why:
            setup.complain(f"degraded, {case}: {why}")
            return f"| {title} | ERROR | | | | {why} | |"
    setup.say(f"{case}: {seen}")
    return (f"| {title} | {seen.leader_changes} | {seen.rejected_requests} | {seen.ended_watches} | {seen.failed_probes} "
            f"| {seen.work} | {seen.health} |")


def degraded(setup: Any) -> list[str]:
    if not mmapctl().exists():
        raise SystemExit(f"degraded needs {mmapctl()}")
    kinds: list[type[Cluster]] = [MmapdCluster, EtcdCluster] if setup.with_etcd else [MmapdCluster]
    lines = []
    if rows := [fault_row(setup, case, kinds) for case in FAULTS if case in setup.cases]:
        lines += ["", "### Slow and stuck members, 3 nodes", "",
                  (f"Default settings. A result with a range is the median of {setup.repetitions} runs. `mmapctl health` is checked "
                   f"during the fault; its advice {' and '.join(f'`{name}`' for name in CONSTANT_ADVICE)} is omitted."), "",
                  f"| fault: measure | {' | '.join(kind.name for kind in kinds)} | `mmapctl health` |",
                  "|---" * (len(kinds) + 2) + "|", *rows]
    if rows := [load_row(setup, case) for case in LOADS if case in setup.cases]:
        lines += ["", "### Heavy work on healthy hardware, 3 nodes of mmapd", "",
                  "Each node has a watch, and is probed with writes and linearizable reads. The 503s include those of the load.", "",
                  "| load | leader changes | 503s | ended watches | failed probes | work done | `mmapctl health` |",
                  "|---" * 7 + "|", *rows]
    return lines
