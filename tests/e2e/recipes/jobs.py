"""Three runners with skewed clocks start a scheduled job, while they and the nodes are killed, paused and cut off.

    python3 -m tests.e2e.recipes.jobs MMAPD [PERIODS]

Each runner shares a node's network namespace. Its clock shows the period's first second when its "cron" fires. A round has two
periods, which are closer together than the skew, so one period's job waits for the lock while a fault hits the other's.
"""

import itertools
import random
import signal
import sys
import time
from collections import Counter
from datetime import UTC, datetime, timedelta

from tests.e2e.clients.cluster import NODES
from tests.e2e.recipes.network import Program, Site, isolate
from tests.support.commands import fake_clock
from tests.support.nodes import wait_for

# It ignores SIGTERM. The one that gets the file `slow` would outlast its lease.
WORKER = """trap '' TERM
echo "$MMAPD_PERIOD $RUNNER start" >>steps
count=2
if rm slow 2>/dev/null; then count=70; echo "$MMAPD_PERIOD $RUNNER" >holder; fi
for _ in $(seq $count); do sleep 0.1; echo "$MMAPD_PERIOD $RUNNER step" >>steps; done
"""
FAULTS = ["SIGTERM", "SIGKILL", "SIGSTOP", "cut off the runner", "kill the leader", "pause the leader", "cut off the leader"]


def start_round(site: Site, token: str, periods: list[datetime], options: str) -> dict[str, Program]:
    skews = [random.uniform(0, 0.3) for _ in NODES]
    ticks = sorted((skews[runner] + 0.15 * n, runner, period) for runner in NODES for n, period in enumerate(periods))
    started, began = {}, time.monotonic()
    for delay, runner, period in ticks:
        time.sleep(max(began + delay - time.monotonic(), 0))
        started[f"{period:%FT%TZ} {runner}"] = site.launch(
            f"ip netns exec n{runner} mmapctl lock run jobs/report --once-per 1m --wait 2m {options} "
            "-- env -u LD_PRELOAD sh -c 'sh worker; true'",
            token, RUNNER=str(runner), TZ="UTC", **fake_clock(f"@{period:%F %T}"))
    return started


def faulty_round(site: Site, token: str, periods: list[datetime], fault: str) -> None:
    holder = site.folder / "holder"
    holder.write_text("")
    (site.folder / "slow").touch()
    leader = site.leader()
    started = start_round(site, token, periods, f"--ttl 3s --grace {random.choice(['0', '1s'])}")
    name = wait_for(holder.read_text, "a job runs").strip()
    if fault.startswith("SIG"):
        started[name].send_signal(signal.Signals[fault])
    elif fault == "cut off the runner":
        site.partition(int(name[-1]))
    else:
        {"kill": site.kill, "pause": site.freeze, "cut": site.partition}[fault.split()[0]](leader)
    successors = [program for other, program in started.items() if other.split()[0] != name.split()[0]]
    wait_for(lambda: any(program.poll() is not None for program in successors), "the other period is decided", 180)
    site.heal()
    started[name].send_signal(signal.SIGCONT)
    for program in started.values():
        program.wait(180)


def main(binary: str, count: str = "200") -> None:
    random.seed(1)
    with Site(binary) as site:
        site.ctl("role", "set", "jobs", "--prefix=jobs/")
        token = site.create_token("jobs")
        (site.folder / "worker").write_text(WORKER)
        first = datetime.now(UTC).replace(second=0) + timedelta(minutes=1)
        faults = itertools.cycle(FAULTS)
        undisturbed: set[str] = set()
        for number in range(0, int(count), 2):
            periods = [first + timedelta(minutes=number + n) for n in range(2)]
            if number % 10 == 0:
                faulty_round(site, token, periods, next(faults))
                continue
            for name, program in start_round(site, token, periods, "--ttl 1m").items():
                assert (program.wait(180), program.output) == (0, ""), name
                undisturbed.add(name.split()[0])

        steps = [line.split() for line in (site.folder / "steps").read_text().splitlines()]
        starts = Counter(period for period, _, kind in steps if kind == "start")
        assert set(starts.values()) == {1}, f"started twice: {starts.most_common(3)}"
        assert undisturbed <= set(starts), f"missed: {undisturbed - set(starts)}"
        stretches = Counter(period for period, _ in itertools.groupby(step[0] for step in steps))
        assert set(stretches.values()) == {1}, f"overlapped: {stretches.most_common(3)}"
        print(f"{len(starts)} of {count} periods ran, once each and without overlap; {len(undisturbed)} had no fault")


if __name__ == "__main__":
    isolate("tests.e2e.recipes.jobs")
    main(*sys.argv[1:])
