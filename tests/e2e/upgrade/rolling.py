"""Upgrades a loaded cluster of `mmapd init` with continuous backups: directly, and with a hold and a rollback.

    python3 -m tests.e2e.upgrade.rolling PATH_TO_MMAPD PATH_TO_PREVIOUS_RELEASE [direct] [rolled_back]

UPGRADE_SEED repeats the keys and values of an earlier run. The nodes' logs are left in target/upgrade.
"""

import argparse
import json
import os
import random
import shutil
import signal
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from tests.e2e.upgrade.cluster import NODES, PATIENCE, Cluster
from tests.e2e.upgrade.load import PREFIX, Change, Load, events
from tests.support.checks import absolute, named, parse, run_checks, select
from tests.support.commands import ROOT
from tests.support.nodes import wait_for

# From 200,000 keys on, the database stores small overwrites as patches.
LARGE_STORE = 201_000
HOLD = {"MMAPD_CLUSTER__HOLD_UPGRADE": "true"}
# Both releases take full backups during the upgrade.
FULL_BACKUPS = {"MMAPD_BACKUP__FULL_INTERVAL": "20s"}
PASSWORD = "a password of the previous release"


def assert_equal(got: Mapping[str, object], wanted: Mapping[str, object], what: str) -> None:
    wrong = [key[:40] for key in got.keys() | wanted.keys() if got.get(key) != wanted.get(key)]
    assert not wrong, f"{what}: {len(wrong)} keys differ, such as {sorted(wrong)[:5]}"


class Upgrade:
    """Changes the nodes' binaries, and checks the cluster against its application's records in each phase."""

    def __init__(self, cluster: Cluster, load: Load, unchanged: dict[str, str]) -> None:
        self.cluster = cluster
        self.load = load
        self.unchanged = unchanged
        self.rng = random.Random(load.seed)
        self.admin = cluster.client(cluster.admin_token)
        self.previous_rules = cluster.status(0)["rules"]
        self.tokens: list[str] = []
        self.phases: dict[str, int] = {}
        self.started = time.monotonic()

    def install(self, node: int, binary: Path, settings: Mapping[str, str] | None = None, *,
                how: signal.Signals = signal.SIGTERM) -> None:
        """Restarts a node with this binary, which must find the files intact."""
        self.cluster.stop(node, how)
        # Writes during a slow check would make the node replace these files with a snapshot.
        with self.load.paused():
            self.cluster.command(binary, "check", *self.cluster.arguments(node))
        self.cluster.start_binary(node, binary, settings or {})

    def check(self, phase: str, *, is_final: bool = False) -> None:
        cluster, load = self.cluster, self.load
        # Both binaries may have the same feature version. A node reports its own only once it holds no upgrade.
        if is_final:
            load.until(lambda: not cluster.status(0)["upgrade_held"], "the upgrade is not held")
        rules = cluster.status(0)["knows_rules"] if is_final else self.previous_rules
        assert rules >= self.previous_rules, f"the new binary has the older feature version {rules}"
        load.until(lambda: all(cluster.status(node)["rules"] == rules for node in NODES), f"feature version {rules}")
        self.admin.write("PUT", "/v1/keys/expiring?ttl=1s", phase)
        self.check_accounts()
        load.advance(400)
        load.until(lambda: self.admin.request("GET", "/v1/keys/expiring")[0] == 404, "a key expires")
        with load.paused():
            changes = load.changes()
            self.phases[phase] = changes[-1].revision
            load.until(lambda: load.watched[-1].revision >= changes[-1].revision, "the watch has caught up")
            assert load.watched == changes, "the watch did not deliver each acknowledged change once and in order"
            load.until(lambda: len({cluster.digest(node) for node in NODES}) == 1, "the members' digests agree")
            for node in NODES:
                cluster.check_intact(node)
                self.check_keys(node, changes)
        self.report(f"{phase}: {len(changes)} changes are intact")

    def check_accounts(self) -> None:
        """Tokens from all phases so far, and the previous release's password, are valid on every node."""

        # A retry after an unknown outcome would find the name taken.
        def create() -> str | None:
            name = f"token-{time.monotonic_ns()}"
            status, content = self.admin.request("POST", "/v1/auth/tokens", {"name": name, "roles": ["app"]})
            assert status in (200, 201, 409), content
            return None if status == 409 else str(json.loads(content)["token"])

        self.tokens.append(wait_for(create, "a token is created"))
        for node in NODES:
            anonymous = self.cluster.at(node, "")
            assert anonymous.request("GET", "/v1/keys/app/absent")[0] == 401
            login = anonymous.call("POST", "/v1/auth/login", {"name": "user", "password": PASSWORD})["token"]
            for token in [login, *self.tokens]:
                client = self.cluster.at(node, token)
                assert [client.request("GET", f"/v1/keys/{key}")[0] for key in ("app/absent", "other")] == [404, 403]

    def check_keys(self, node: int, changes: list[Change]) -> None:
        """The node's keys now and at an earlier revision, and the entire history of a few."""
        client = self.cluster.at(node)
        for revision in [None, self.rng.choice(changes).revision]:
            path = f"/v1/keys?prefix={PREFIX}" + (f"&revision={revision}" if revision else "")
            pages = [client.get(path)]
            while pages[-1]["more"]:
                pages.append(client.get(f"{path}&cursor={pages[-1]['next']}"))
            listed = {item["key"]: item["value"] for page in pages for item in page["items"]}
            assert_equal(listed, self.load.state(revision or changes[-1].revision), f"{path} on node {node}")
        for key in {change.key for change in self.rng.sample(changes, 10)}:
            pages = [client.get(f"/v1/history/{key}")]
            while pages[-1]["more"]:
                pages.append(client.get(f"/v1/history/{key}?before={pages[-1]['next_before']}"))
            history = [Change(item["revision"], key, item.get("value")) for page in pages for item in page["items"]]
            wanted = [change for change in reversed(changes) if change.key == key]
            assert history == wanted, f"the history of {key} on node {node}"

    def check_history(self, node: int) -> None:
        """A new watch replays every change, with the value that it replaced."""
        with self.load.paused():
            changes = self.load.changes()
        path = f"/v1/watch?prefix={PREFIX}&prev=true&from_revision={changes[0].revision}"
        replayed: list[Change] = []
        values: dict[str, str | None] = {}
        with self.cluster.at(node).open("GET", path, headers={"Accept": "text/event-stream"}) as response:
            for revision, changed in events(response):
                for event in sorted(changed, key=lambda event: event["key"]):
                    assert (event.get("prev") or {}).get("value") == values.get(event["key"]), (revision, event["key"])
                    values[event["key"]] = event.get("value")
                    replayed.append(Change(revision, event["key"], event.get("value")))
                if revision >= changes[-1].revision:
                    break
        assert replayed == changes, f"the history of node {node} differs from the acknowledged changes"

    def wait_for_full_backup(self, after: str) -> None:
        def exists() -> bool:
            return any(full["revision"] > self.phases[after] for full in self.admin.get("/v1/backups")["full"])

        self.load.until(exists, f"a full backup follows the phase '{after}'")

    def check_restores(self, binary: Path, *phases: str) -> None:
        """The archive has no gap since before the upgrade, and this binary restores the end of each phase."""

        def is_archived() -> bool:
            status = self.admin.get("/v1/backups")
            return not status["error"] and any(
                span["from_revision"] <= min(self.phases.values()) and span["to_revision"] >= max(self.phases.values())
                for span in status["ranges"])

        self.load.until(is_archived, "the archive has all phases in one range")
        with self.load.paused():
            for phase in phases:
                wanted = self.unchanged | self.load.state(self.phases[phase])
                assert_equal(self.restore(binary, self.phases[phase]), wanted, f"the restore of '{phase}' by {binary}")
        self.report(f"{binary} restores: {'; '.join(phases)}")

    def restore(self, binary: Path, revision: int) -> dict[str, str]:
        files = ["--db=restored/db", "--log=restored/log"]
        self.cluster.command(binary, "restore", f"--from={self.cluster.archive}", f"--revision={revision}", *files)
        self.cluster.command(binary, "check", *files)
        exported = json.loads(self.cluster.command(binary, "export", *files))
        shutil.rmtree(self.cluster.folder / "restored")
        # The model does not know the revision at which this key expired.
        exported.pop("expiring", None)
        # A key with a lease is exported with its TTL.
        return {key: value["value"] if isinstance(value, dict) else value for key, value in exported.items()}

    def report(self, text: str) -> None:
        print(f"{time.monotonic() - self.started:4.0f} s  {text}", flush=True)


@contextmanager
def loaded(name: str, previous: Path, seed: int, keys: int) -> Iterator[Upgrade]:
    """A cluster of the previous release with this many keys, beside those that the application keeps changing."""
    with Cluster(previous, ROOT / "target/upgrade" / name) as cluster:
        admin = cluster.client(cluster.admin_token)
        cluster.ctl("role", "set", "app", "--prefix=app/")
        admin.call("POST", "/v1/auth/users", {"name": "user", "password": PASSWORD, "roles": ["app"]})
        token = cluster.create_token("app")
        puts = [{"key": f"app/bulk/{nth:06}", "value": str(nth)} for nth in range(keys)]
        for start in range(0, keys, 1000):
            admin.write("POST", "/v1/txn", {"then": [{"put": put} for put in puts[start:start + 1000]]})
        wait_for(lambda: admin.get("/v1/backups")["ranges"], "the first full backup is complete", PATIENCE)
        with Load(cluster, token, seed) as load:
            upgrade = Upgrade(cluster, load, {put["key"]: put["value"] for put in puts})
            load.advance(600)
            upgrade.check("before")
            yield upgrade


def direct(current: Path, previous: Path, seed: int) -> None:
    """The steps of the manual: one node at a time, the leader last."""
    with loaded("direct", previous, seed, 1000) as upgrade:
        cluster = upgrade.cluster
        cluster.make_leader(2)
        upgrade.install(0, current)
        cluster.catch_up_by_snapshot(0)
        upgrade.check("one node upgraded")
        upgrade.install(1, current)
        upgrade.check("two nodes upgraded")
        upgrade.install(2, current)
        upgrade.check("upgraded", is_final=True)
        assert "the upgrade is complete" in cluster.ctl("cluster", "upgrade", binary=current)
        cluster.catch_up_by_snapshot(1)
        upgrade.check("after a snapshot", is_final=True)
        upgrade.check_history(1)
        upgrade.check_restores(current, *upgrade.phases)


def rolled_back(current: Path, previous: Path, seed: int) -> None:
    """The previous release must read the databases, logs, snapshots and backups of a held upgrade."""
    with loaded("rolled_back", previous, seed, LARGE_STORE) as upgrade:
        cluster = upgrade.cluster
        upgrade.install(0, current, HOLD | FULL_BACKUPS)
        upgrade.install(1, current, HOLD | FULL_BACKUPS)
        cluster.make_leader(0)
        cluster.catch_up_by_snapshot(2)
        upgrade.check("mixed")

        upgrade.install(2, current, HOLD | FULL_BACKUPS)
        cluster.catch_up_by_snapshot(1)
        cluster.compact(0)
        upgrade.wait_for_full_backup(after="mixed")
        upgrade.check("held")

        upgrade.install(0, previous, how=signal.SIGKILL)
        upgrade.install(1, previous)
        upgrade.install(2, previous)
        upgrade.check("rolled back")
        upgrade.check_history(1)
        upgrade.check_restores(previous, "mixed", "held", "rolled back")

        for node in NODES:
            upgrade.install(node, current, HOLD)
        upgrade.check("held again")
        cluster.ctl("cluster", "upgrade", "--finalize", binary=current)
        upgrade.check("finalized", is_final=True)
        cluster.catch_up_by_snapshot(2)
        cluster.compact(1)
        upgrade.install(0, current)
        upgrade.install(1, current, how=signal.SIGKILL)
        upgrade.check("after a snapshot", is_final=True)
        upgrade.check_history(2)
        upgrade.check_restores(current, *upgrade.phases)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("mmapd", type=absolute)
    parser.add_argument("previous", type=absolute)
    arguments = parse(parser)
    checks = select(named(direct, rolled_back), arguments)
    seed = int(os.environ.get("UPGRADE_SEED", random.randrange(1 << 32)))
    print(f"UPGRADE_SEED={seed}", flush=True)
    run_checks(checks, arguments.mmapd, arguments.previous, seed)


if __name__ == "__main__":
    main()
