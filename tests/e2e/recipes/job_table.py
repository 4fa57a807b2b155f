"""Runs each kind of job through each event that ends it:  python3 -m tests.e2e.recipes.job_table MMAPD [--deadlines]

The workers share a file lock, which the next holder must get at once. `--deadlines` selects the events that take a TTL.
"""

import argparse
import os
import resource
import signal
import subprocess
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from tests.e2e.recipes.job_support import Case, await_listing, is_alive, run_cases, stat
from tests.e2e.recipes.network import isolate
from tests.support.checks import absolute, parse, select
from tests.support.commands import raise_loopback
from tests.support.nodes import Mmapd, wait_for

# It needs a moment to clean up, or ignores SIGTERM.
WORKER = """exec 9>>running; flock -s 9
step() { echo step >>steps; sleep 0.2; }
if [ -e stubborn ]; then trap '' TERM; else trap 'step; step; step; exit 3' TERM; fi
echo $$ >>workers
until [ -e finished ]; do step; done
"""
LAUNCHER = """echo $$ $PPID >ids; (setsid sh -c 'echo $$ >daemon; exec sleep 1000' &); exec "$@" """
NEXT_HOLDER = "echo next >>steps; flock -n running true"
# The command, and the number of its workers.
KINDS = {
    "plain": (["sh", "worker"], 1),
    "sh -c": (["sh", "-c", "sh worker; true"], 1),
    "timeout": (["sh", "-c", "timeout 1h sh worker; true"], 1),
    # It starts a session only for another user than root.
    "su -c": (["su", "nobody", "-s", "/bin/sh", "-c", "sh worker; true"], 1),
    "set -m": (["bash", "-c", "set -m; sh worker & wait"], 1),
    "background child": (["sh", "-c", "sh worker & exec sh worker"], 2),
    "pool": (["sh", "-c", "seq 3 | xargs -n1 -P3 sh worker"], 3),
}


@dataclass
class Job:
    case: Case
    mmapctl: "subprocess.Popen[bytes]"
    command: int
    supervisor: int


@dataclass
class Event:
    happen: Callable[[Job], object]
    options: str = "--ttl=1h"
    is_stubborn: bool = False
    # The exit code, unless it is the command's.
    code: int | None = None
    # Whether the lock is taken away before the job can know, or workers may stay.
    may_overlap: bool = False


def to_mmapctl(number: int) -> Callable[[Job], None]:
    return lambda job: job.mmapctl.send_signal(number)


def to_command(number: int) -> Callable[[Job], None]:
    return lambda job: os.kill(job.command, number)


def suspend_and_terminate(job: Job) -> None:
    os.killpg(job.command, signal.SIGSTOP)
    job.mmapctl.terminate()


EVENTS = {
    **{f"{it.name} to mmapctl": Event(to_mmapctl(it)) for it in (signal.SIGTERM, signal.SIGINT, signal.SIGQUIT, signal.SIGHUP)},
    "SIGTERM with a grace": Event(to_mmapctl(signal.SIGTERM), "--ttl=1h --grace=500ms", is_stubborn=True),
    "SIGTERM to a suspended job": Event(suspend_and_terminate),
    "SIGTERM to the parent": Event(lambda job: os.kill(job.supervisor, signal.SIGTERM)),
    "the command is killed": Event(to_command(signal.SIGKILL), code=137),
    "the command is killed, with a grace": Event(to_command(signal.SIGKILL), "--ttl=1h --grace=500ms", is_stubborn=True, code=137),
    "the supervisor is killed": Event(lambda job: os.kill(job.supervisor, signal.SIGKILL), is_stubborn=True, code=1),
    "the command exits": Event(lambda job: job.case.write("finished", ""), code=0, may_overlap=True),
}
# These commands ignore the signal, or defer it until their child exits. SIGTERM follows.
SURVIVED = [("timeout", "SIGINT to mmapctl"), ("set -m", "SIGQUIT to mmapctl"), ("su -c", "SIGHUP to mmapctl")]
DEADLINES = {
    "mmapctl is killed": Event(to_mmapctl(signal.SIGKILL), "--ttl=8s", is_stubborn=True, code=-signal.SIGKILL),
    "mmapctl is paused": Event(to_mmapctl(signal.SIGSTOP), "--ttl=8s", is_stubborn=True, code=5),
    "mmapctl is paused, with a grace": Event(to_mmapctl(signal.SIGSTOP), "--ttl=8s --grace=3s", code=5),
    "the command is killed, and workers stay": Event(to_command(signal.SIGKILL), "--ttl=8s", is_stubborn=True, code=137),
    "the lock is released by force": Event(lambda job: job.case.evict(), "--ttl=8s", is_stubborn=True, code=5, may_overlap=True),
}


def check(kind: str, event: Event, case: Case) -> None:
    command, count = KINDS[kind]
    case.write("worker", WORKER)
    if event.is_stubborn:
        case.write("stubborn", "")
    mmapctl = case.start(*event.options.split(), "--", "sh", "-c", LAUNCHER, "sh", *command)
    workers = [int(it) for it in case.await_lines("workers", count)]
    job = Job(case, mmapctl, *map(int, case.lines("ids")[0].split()))
    daemon = int(case.await_lines("daemon")[0])
    following = case.start("--wait=1h", "--ttl=1h", "--", "sh", "-c", NEXT_HOLDER)
    wait_for(lambda: int(stat(daemon)[1]) == job.supervisor, "the daemon is adopted")
    await_listing(job.supervisor)

    event.happen(job)
    if any(kind == survivor and event is EVENTS[name] for survivor, name in SURVIVED):
        mmapctl.terminate()
    is_alone = following.wait(60) == 0
    assert event.may_overlap or (is_alone and case.lines("steps")[-1] == "next"), "the job ran beside the next holder"
    mmapctl.send_signal(signal.SIGCONT)
    code = mmapctl.wait(60)
    assert event.code in (None, code), code
    wait_for(lambda: not any(map(is_alive, workers)), "the workers exit")
    assert is_alive(daemon), "the daemon was stopped"
    os.kill(daemon, signal.SIGKILL)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("mmapd", type=absolute)
    parser.add_argument("--deadlines", action="store_true")
    arguments = parse(parser)
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    events = DEADLINES if arguments.deadlines else EVENTS
    cases = {f"{kind}: {name}": partial(check, kind, event) for name, event in events.items() for kind in KINDS}
    cases = select(cases, arguments)
    with Mmapd(arguments.mmapd) as node:
        run_cases(node, arguments.mmapd, cases, at_once=16)


if __name__ == "__main__":
    isolate("tests.e2e.recipes.job_table")
    raise_loopback()
    main()
