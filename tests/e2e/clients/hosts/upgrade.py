"""Keeps applications running through a held upgrade, its rollback, and a complete upgrade."""

import signal
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path

from tests.e2e.clients.hosts.harness import PATIENCE, Host, Trial, create_token
from tests.e2e.upgrade.cluster import NODES, Cluster
from tests.e2e.upgrade.rolling import HOLD
from tests.support.commands import ROOT
from tests.support.nodes import wait_for


def check_upgrade(current: Path, previous: Path, hosts: Sequence[Host]) -> None:
    with Cluster(previous, ROOT / "target/upgrade/clients") as cluster, ExitStack() as stack:
        token = create_token(cluster)
        trials = [Trial(cluster, token, host) for host in hosts]
        running = [(trial, stack.enter_context(trial.application(0))) for trial in trials]

        def phase(name: str) -> None:
            for trial, process in running:
                trial.phase(name, process)

        phase("start")
        for step, binary, settings in [("held", current, HOLD), ("rolled back", previous, {}), ("upgraded", current, {})]:
            for node in NODES:
                cluster.stop(node, signal.SIGTERM)
                cluster.start_binary(node, binary, settings)
                phase(f"{step} {node}")
        # While the upgrade is held, `knows_rules` is the previous feature version.
        wait_for(lambda: not cluster.status(0)["upgrade_held"], "the upgrade is not held", PATIENCE)
        rules = cluster.status(0)["knows_rules"]
        wait_for(lambda: cluster.status(0)["rules"] == rules, f"feature version {rules} is active", PATIENCE)
        phase("final")
        for trial, process in running:
            print(f"{trial.host.name}, through an upgrade\n    {trial.finish(process)}", flush=True)
