"""Runs the recipes of docs/recipes/counters.md and queues.md, as printed, while workers and nodes fail.

    python -m tests.e2e.clients.applications MMAPD DIRECTORY [--workers N] [--jobs N]

Python must find mmapd, and DIRECTORY has the node_modules with mmapd. The files in recipe_drivers/ are appended to the
pages' blocks. The cluster has TLS, and the programs have only the permissions that the pages name.
"""

import argparse
import re
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import partial
from itertools import cycle
from pathlib import Path

import mmapd

from tests.support.checks import absolute
from tests.support.commands import ROOT
from tests.support.nodes import ManagedCluster, wait_for

LANGUAGES = {"python": (".py", sys.executable), "js": (".mjs", "node")}
PAGES = {"requests": "counters.md", "workers": "queues.md"}
SLOTS = 2


class Group:
    """Processes of one driver that append to one log, in alternating languages."""

    def __init__(self, site: "Site", name: str, driver: str, *arguments: str) -> None:
        self.site, self.driver, self.arguments = site, driver, arguments
        self.log = site.folder / f"{name}.log"
        self.log.touch()
        self.languages = cycle(LANGUAGES)
        self.running: list[subprocess.Popen[str]] = []

    def start(self) -> subprocess.Popen[str]:
        language = next(self.languages)
        suffix, program = LANGUAGES[language]
        blocks = re.findall(rf"(?s)```{language}\n(.*?)```", (ROOT / "docs/recipes" / PAGES[self.driver]).read_text())
        source = self.site.folder / f"{self.driver}_recipes{suffix}"
        if not source.exists():
            driver = Path(__file__).with_name("recipe_drivers") / f"{self.driver}{suffix}"
            source.write_text("\n".join([*blocks, driver.read_text()]))
        with self.log.open("a") as log:
            process = subprocess.Popen([program, source, *self.arguments], env=self.site.env, text=True,
                                       stdin=subprocess.PIPE, stdout=log)
        self.site.cleanup.enter_context(process)
        self.site.cleanup.callback(process.kill)
        self.running.append(process)
        return process

    def replace_oldest(self) -> None:
        process = self.running.pop(0)
        process.kill()
        process.wait()
        with self.log.open("a") as log:
            log.write(f"{process.pid} killed\n")
        self.start()

    def lines(self) -> list[list[str]]:
        assert all(process.poll() is None for process in self.running), f"a process of {self.log.stem} has ended"
        return [line.split() for line in self.log.read_text().splitlines(keepends=True) if line.endswith("\n")]

    def holders(self) -> Iterator[list[str]]:
        """What the processes are working on, after each line of the log."""
        current: dict[str, str] = {}
        for pid, event, *subject in self.lines():
            current.pop(pid, None)
            if event == "begin":
                current[pid] = subject[0]
            yield list(current.values())

    def all_have_begun_since(self, line: int) -> bool:
        begun = {int(pid) for pid, event, *_ in self.lines()[line:] if event == "begin"}
        return begun >= {process.pid for process in self.running}

    def has_lines(self, count: int) -> bool:
        return len(self.lines()) >= count


class Site:
    def __init__(self, cluster: ManagedCluster, folder: Path, cleanup: ExitStack) -> None:
        self.cluster, self.folder, self.cleanup = cluster, folder, cleanup
        rights = [{"verbs": ["read", "write", "lock"], "prefix": f"{prefix}/"} for prefix in ("jobs", "poison")]
        rights += [{"verbs": ["read", "write"], "prefix": f"{prefix}/"}
                   for prefix in ("limits", "sessions", "seats", "attempts", "dead")]
        rights += [{"verbs": ["read", "lock"], "prefix": "slots/"}, {"verbs": ["lease"]}]
        cluster.call("PUT", "/v1/auth/roles/app", {"rights": rights})
        self.env = cluster.env | cluster.login() | {"MMAPD_TOKEN": cluster.create_token("app")}
        self.db = cleanup.enter_context(mmapd.connect(cluster.urls, token=cluster.admin_token, cacert=cluster.ca))

    def kill_leader(self) -> None:
        leader = self.cluster.leader()
        self.cluster.kill(leader)
        self.cluster.leader()
        self.cluster.start(leader)

    def transfer(self) -> None:
        self.cluster.ctl("leader", "--transfer", (self.cluster.leader() + 1) % 3 + 1)

    def restart(self, node: int) -> None:
        self.cluster.processes[node].terminate()
        assert self.cluster.processes.pop(node).wait() == 0
        self.cluster.start(node)

    def faults(self) -> list[Callable[[], None]]:
        return [self.kill_leader, self.transfer, *(partial(self.restart, node) for node in range(3))]


def check_poison(site: Site) -> None:
    group = Group(site, "poison", "workers", "poison")
    for language in LANGUAGES:
        site.db.put(f"poison/{language}", "not JSON")
        assert group.start().wait() == 0
        assert not site.db.count("poison/") and (dead := site.db.get(f"dead/poison/{language}"))
        assert dead.text == "not JSON"
    assert group.log.read_text().split()[1::2] == ["true", "true", "true", "false"] * len(LANGUAGES)
    print("ok: a job is moved aside after three attempts", flush=True)


def run_faults(site: Site, workers: int, jobs: int) -> None:
    db = site.db
    for slot in range(SLOTS):
        db.put(f"slots/{slot}", "")
    requests, producers = Group(site, "requests", "requests"), Group(site, "producers", "workers", "produce")
    queue, slots = Group(site, "queue", "workers", "work"), Group(site, "slots", "workers", "slots")
    for group, count in [(requests, 2), (producers, 2), (queue, workers), (slots, 2 * SLOTS)]:
        for _ in range(count):
            group.start()
    watch = db.watch("jobs/")
    wait_for(lambda: slots.all_have_begun_since(0), "each process has had a slot")

    faults = site.faults()
    names: list[str] = []
    for phase, fault in enumerate(faults):
        for number in range(phase, jobs, len(faults)):
            if number % 21:
                names.append(f"job-{number}")
                print(names[-1], file=producers.running[number % 2].stdin, flush=True)
            else:
                # Its handler enqueues it again.
                names += [f"job-{number}", f"job-{number}-again"]
                db.put(f"jobs/0-{number}", {"name": names[-2], "key": f"jobs/0-{number}"})
        if phase < 2:
            queue.replace_oldest()
            slots.replace_oldest()
        fault()
        wait_for(partial(requests.has_lines, len(requests.lines()) + 4), "the requests go on")
        wait_for(partial(queue.has_lines, len(names)), "half of the jobs have run", 600)

    wait_for(partial(slots.all_have_begun_since, len(slots.lines())), "no waiter starves")
    assert max(map(len, slots.holders())) == SLOTS
    print(f"ok: {len(slots.lines()) // 2} turns in {SLOTS} slots", flush=True)

    def has_finished() -> bool:
        ended = {words[2] for words in queue.lines() if words[1] == "end"}
        # A worker can be killed after its handler's last write, which replaces the job, but before it logs the end.
        replaced = {name.removesuffix("-again") for name in ended}
        return ended | replaced == set(names) and not db.count("jobs/")

    wait_for(has_finished, "all jobs have run", 600, 0.5)
    assert all(len(set(running)) == len(running) for running in queue.holders()), "two workers had one job"
    db.put("jobs/end", {"name": "end"})
    acknowledged: Counter[str] = Counter()
    for change in (change for event in watch for change in event.changes):
        if change.key == "jobs/end":
            break
        acknowledged[change.key] += change.entry is None
    assert list(acknowledged.values()) == [1] * jobs, acknowledged.most_common(3)
    print(f"ok: {workers} workers have acknowledged each of {jobs} jobs once", flush=True)

    wait_for(lambda: requests.lines().count(["expired"]) == 2, "the unconfirmed reservations expire")
    assert db.count("sessions/") <= 2, "sessions that were logged out have returned"
    print(f"ok: {len(requests.lines())} rounds of rate limits, sessions and reservations", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("mmapd", type=absolute)
    parser.add_argument("packages", type=absolute)
    parser.add_argument("--workers", type=int, default=16)
    parser.add_argument("--jobs", type=int, default=5000)
    arguments = parser.parse_args()
    with (ManagedCluster(arguments.mmapd) as cluster, tempfile.TemporaryDirectory(dir=arguments.packages) as folder,
          ExitStack() as cleanup):
        site = Site(cluster, Path(folder), cleanup)
        check_poison(site)
        run_faults(site, arguments.workers, arguments.jobs)


if __name__ == "__main__":
    main()
