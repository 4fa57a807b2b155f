"""Runs one set of scenarios against every client, on a cluster with TLS whose nodes are killed, frozen and cut off.

    python3 -m tests.e2e.clients.faults MMAPD NAME=DRIVER_COMMAND... [CHECK...]

A driver reads lines of `[COMMAND, NAME, TTL]`, and prints one line of JSON for each: the result, or `{"error": CODE}`.
It finds its credentials in MMAPD_CACERT and MMAPD_TOKEN. Times are seconds since 1970.

    connect URLS      replace the client
    increment KEY     add 1 by compare-and-swap
    register KEY TTL  keep the key registered
    cache PREFIX      start a cache
    snapshot          [the cache's revision, now minus its age, its values]
    lock NAME TTL     wait for the lock; [its token, now]
    write KEY         write the token, fenced; the revision
    lost, wait-lost   whether the lock may be lost; the time at which that was reported
    unlock
"""

import argparse
import json
import os
import shlex
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from itertools import count
from typing import Any

from tests.e2e.clients.cluster import NODES, Cluster
from tests.support.checks import absolute, parse, run_checks, select
from tests.support.commands import ROOT, isolated
from tests.support.nodes import wait_for

# A lease that must outlive a failover, and one that must expire.
LONG_TTL = 12
SHORT_TTL = 3
PATIENCE = 90
NUMBERS = count(1)
POOL = ThreadPoolExecutor(64)


class Driver:
    def __init__(self, name: str, command: str, cluster: Cluster, token: str) -> None:
        self.name = name
        env = {**cluster.env, "MMAPD_CACERT": str(cluster.ca), "MMAPD_TOKEN": token}
        self.process = subprocess.Popen(shlex.split(command), env=env, text=True,
                                        stdin=subprocess.PIPE, stdout=subprocess.PIPE)

    def send(self, command: str, name: str = "", ttl: int = 0) -> None:
        print(json.dumps([command, name, ttl]), file=self.process.stdin, flush=True)

    def receive(self) -> Any:
        assert self.process.stdout
        watchdog = threading.Timer(PATIENCE, self.process.kill)
        watchdog.start()
        line = self.process.stdout.readline()
        watchdog.cancel()
        assert line, f"{self.name} crashed, or did not respond within {PATIENCE} s"
        return json.loads(line)

    def ask(self, command: str, name: str = "", ttl: int = 0) -> Any:
        self.send(command, name, ttl)
        reply = self.receive()
        assert not isinstance(reply, dict), f"{self.name}: {command} failed: {reply}"
        return reply


class Team:
    """Three processes with the same client. The holder also has a cache and a registration."""

    def __init__(self, name: str, command: str, cluster: Cluster, token: str) -> None:
        self.name = name
        self.cluster = cluster
        self.holder, self.rival, self.counter = (Driver(name, command, cluster, token) for _ in range(3))

    def begin(self, first: int, ttl: int, *, only_first: bool = False, rival_ttl: int = LONG_TTL) -> None:
        """All three use this node first. The rival queues behind the holder."""
        self.key = f"app/{self.name}/{next(NUMBERS)}"
        self.observer = (first + 1) % 3
        self.acknowledged: list[tuple[int, float]] = []
        self.cached_revision = 0
        urls = self.cluster.urls[first:] + self.cluster.urls[:first]
        self.holder.ask("connect", ",".join(urls[:1] if only_first else urls))
        self.rival.ask("connect", ",".join(urls))
        self.counter.ask("connect", ",".join(urls))
        self.change()
        self.holder.ask("cache", f"{self.key}/config/")
        self.holder.ask("register", f"{self.key}/service", ttl)
        self.wait_until_registered()
        self.token = self.holder.ask("lock", self.key, ttl)[0]
        self.holder.ask("write", f"{self.key}/last")
        self.rival.send("lock", self.key, rival_ttl)
        wait_for(lambda: self.call("GET", f"locks/{self.key}")["queue"], f"{self.name} has queued")

    def call(self, method: str, path: str, body: object = None) -> Any:
        return self.cluster.call(method, f"/v1/{path}", body, self.observer)

    def read(self, name: str) -> Any:
        items = self.call("GET", f"keys?prefix={self.key}/{name}")["items"]
        return items[0] if items else None

    def change(self) -> None:
        """Atomically replaces all cached keys by two with a new number in their names and values."""
        number = str(next(NUMBERS))
        self.config = {f"{self.key}/config/{number}/{name}": number for name in "ab"}
        old = self.call("GET", f"keys?prefix={self.key}/config/")["items"]
        steps = [{"delete": {"key": item["key"]}} for item in old]
        steps += [{"put": {"key": key, "value": value}} for key, value in self.config.items()]
        self.acknowledged.append((self.call("POST", "txn", {"then": steps})["revision"], time.time()))

    def check_cache(self) -> tuple[float, dict[str, str]]:
        revision, current_at, values = self.holder.ask("snapshot")
        assert revision >= self.cached_revision, f"{self.name}: the cache went back"
        self.cached_revision = revision
        assert len(values) == 2 and len(set(values.values())) == 1, f"{self.name}: mixed revisions: {values}"
        missed = [at for written, at in self.acknowledged if written > revision and at < current_at]
        assert not missed, f"{self.name}: the cache is older than it says"
        return current_at, values

    def converge(self) -> None:
        since = time.time()
        wait_for(lambda: self.check_cache()[1] == self.config, f"the cache of {self.name} has converged")
        wait_for(lambda: self.check_cache()[0] > since, f"the cache of {self.name} knows that it is current")

    def hand_over(self) -> float:
        """Returns when the rival got the lock."""
        token, acquired_at = self.rival.receive()
        assert token > self.token
        assert not self.rival.ask("lost"), f"{self.name} acquired a lock that it does not renew"
        self.rival.ask("write", f"{self.key}/last")
        self.token = token
        return float(acquired_at)

    def check_fenced(self) -> None:
        assert self.holder.ask("lost"), f"{self.name} believes that it still holds the lock"
        self.holder.send("write", f"{self.key}/last")
        assert self.holder.receive() == {"error": "precondition-failed"}, f"{self.name}: two holders wrote"
        assert self.read("last")["value"] == str(self.token)

    def wait_until_registered(self) -> None:
        wait_for(lambda: self.read("service"), f"{self.name} is registered")

    def wait_until_deregistered(self) -> None:
        wait_for(lambda: not self.read("service"), f"the registration of {self.name} has expired")

    def wait_for_expiry(self, ttl: int, meanwhile: Callable[[], object]) -> None:
        """Waits for so much of the cluster's time."""
        self.call("PUT", f"keys/{self.key}/timer?ttl={ttl}s", 0)
        while self.read("timer"):
            meanwhile()
            time.sleep(0.1)


@contextmanager
def counting(teams: list[Team]) -> Iterator[Callable[[], None]]:
    """All teams increment one counter. Yields a function that waits until each has made progress."""
    key = f"app/counter/{next(NUMBERS)}/n"
    results: dict[Team, list[int]] = {team: [] for team in teams}
    stop = threading.Event()

    def work(team: Team) -> None:
        while not stop.wait(0.01):
            results[team].append(team.counter.ask("increment", key))

    def progress() -> None:
        goals = {team: len(results[team]) + 5 for team in teams}

        def has_advanced() -> bool:
            for worker in workers:
                if worker.done():
                    worker.result()
            return all(len(results[team]) >= goals[team] for team in teams)

        wait_for(has_advanced, "every client increments")

    workers = [POOL.submit(work, team) for team in teams]
    try:
        progress()
        yield progress
    finally:
        stop.set()
    for worker in workers:
        worker.result()
    stored = int(teams[0].call("GET", f"keys?prefix={key}")["items"][0]["value"])
    assert sorted(number for numbers in results.values() for number in numbers) == list(range(1, stored + 1))
    print(f"    the counter is exact after {stored} increments")


def each(teams: list[Team], *steps: Callable[[Team], object]) -> None:
    """The teams run these steps concurrently."""
    list(POOL.map(lambda team: [step(team) for step in steps], teams))


def failover(cluster: Cluster, teams: list[Team], fault: Callable[[Cluster, int], None]) -> None:
    """The node that all clients use fails. They carry on without it, and lose neither lock nor registration."""
    victim = cluster.leader()
    each(teams, lambda team: team.begin(victim, LONG_TTL))
    registered = {team: team.read("service") for team in teams}

    def carry_on(team: Team) -> None:
        def work() -> None:
            team.change()
            team.check_cache()
            team.holder.ask("write", f"{team.key}/last")

        team.change()
        team.converge()
        team.wait_for_expiry(LONG_TTL, work)
        team.converge()
        assert not team.holder.ask("lost"), f"{team.name} lost its lock"
        assert team.read("service")["lease"] == registered[team]["lease"], f"{team.name} lost its registration"
        team.holder.ask("unlock")
        team.hand_over()

    with counting(teams) as progress:
        fault(cluster, victim)
        each(teams, carry_on)
        progress()
        cluster.heal()
        progress()


def churn(cluster: Cluster, teams: list[Team]) -> None:
    """Leaders fail in the middle of writes, whose responses are lost."""
    each(teams, lambda team: team.begin(0, LONG_TTL))
    with counting(teams) as progress:
        for fault in [cluster.kill, cluster.freeze, cluster.kill, cluster.unplug] * 3:
            fault(cluster.leader())
            progress()
            cluster.heal()
    each(teams, lambda team: team.holder.ask("unlock"), Team.hand_over, Team.change, Team.converge)


def paused_holder(cluster: Cluster, teams: list[Team]) -> None:
    """A client sleeps through the end of its leases and a compaction."""
    each(teams, lambda team: team.begin(0, SHORT_TTL), lambda team: team.holder.process.send_signal(signal.SIGSTOP))
    cluster.kill(0)
    each(teams, Team.hand_over, Team.change, Team.change, Team.wait_until_deregistered)
    revision = cluster.call("POST", "/v1/txn", {})["revision"]
    cluster.call("DELETE", f"/v1/history?before={revision}")
    cluster.heal()
    each(teams, lambda team: team.holder.process.send_signal(signal.SIGCONT), Team.check_fenced, Team.converge)
    each(teams, Team.wait_until_registered)


def stranded_holder(cluster: Cluster, teams: list[Team], fault: Callable[[Cluster, int], None]) -> None:
    """The holder's only node fails. The holder reports the loss before anybody else has the lock."""
    # A follower, because an election would extend the leases.
    victim = (cluster.leader() + 1) % 3
    each(teams, lambda team: team.begin(victim, SHORT_TTL, only_first=True), lambda team: team.holder.send("wait-lost"))
    fault(cluster, victim)

    def lose(team: Team) -> None:
        team.change()
        assert team.holder.receive() < team.hand_over(), f"{team.name} reported the loss too late"
        team.wait_until_deregistered()
        team.wait_for_expiry(SHORT_TTL, team.check_cache)

    each(teams, lose)
    cluster.heal()
    each(teams, Team.check_fenced, Team.converge)
    each(teams, Team.wait_until_registered)


def outage(cluster: Cluster, teams: list[Team]) -> None:
    """All nodes are down for longer than the clients can rely on their leases."""
    each(teams, lambda team: team.begin(0, SHORT_TTL, rival_ttl=SHORT_TTL))
    with counting(teams) as progress:
        for node in NODES:
            cluster.kill(node)
        down_at = time.time()
        each(teams, lambda team: team.holder.ask("wait-lost"))
        assert all(team.check_cache()[0] < down_at for team in teams)
        cluster.heal()
        progress()
    each(teams, Team.hand_over, Team.check_fenced, Team.change, Team.converge)
    each(teams, lambda team: team.wait_for_expiry(SHORT_TTL, team.check_cache))
    each(teams, Team.wait_until_registered)


def lone_cache(cluster: Cluster, teams: list[Team], fault: Callable[[Cluster, int], None]) -> None:
    """No other request makes the client switch nodes, so its watch has to notice the fault."""
    victim = (cluster.leader() + 1) % 3

    def begin(team: Team) -> None:
        team.begin(victim, LONG_TTL)
        team.holder.ask("unlock")
        team.hand_over()
        team.holder.ask("connect", ",".join(cluster.urls[victim:] + cluster.urls[:victim]))
        team.holder.ask("cache", f"{team.key}/config/")
        team.converge()

    each(teams, begin)
    fault(cluster, victim)
    each(teams, Team.change, Team.converge)
    cluster.heal()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("mmapd", type=absolute)
    parser.add_argument("--isolated", action="store_true", help=argparse.SUPPRESS)
    arguments = parse(parser)
    commands = dict(word.split("=", 1) for word in arguments.checks if "=" in word)
    arguments.checks = [word for word in arguments.checks if "=" not in word]
    scenarios: dict[str, Callable[[Cluster, list[Team]], None]] = {}
    for fault in [Cluster.kill, Cluster.freeze, Cluster.partition, Cluster.unplug]:
        scenarios[f"failover: {fault.__name__} the leader"] = partial(failover, fault=fault)
        scenarios[f"lone cache: {fault.__name__}"] = partial(lone_cache, fault=fault)
    for fault in [Cluster.freeze, Cluster.partition]:
        scenarios[f"stranded holder: {fault.__name__}"] = partial(stranded_holder, fault=fault)
    scenarios |= {"paused holder": paused_holder, "outage": outage, "churn": churn}
    scenarios = select(scenarios, arguments)
    if not commands:
        parser.error("name at least one driver")
    # Only the first process of the new namespaces has this ID. No other process outlives it.
    if os.getpid() != 1 or not arguments.isolated:
        sys.exit(subprocess.call(isolated("tests.e2e.clients.faults", "--isolated", *sys.argv[1:]), cwd=ROOT))
    with Cluster(arguments.mmapd) as cluster:
        cluster.ctl("role", "set", "app", "--prefix=app/")
        token = cluster.create_token("app")
        teams = [Team(name, command, cluster, token) for name, command in commands.items()]
        run_checks(scenarios, cluster, teams)
        print(f"{len(scenarios)} scenarios passed for {', '.join(team.name for team in teams)}")


if __name__ == "__main__":
    main()
