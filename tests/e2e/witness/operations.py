"""Planned changes to a pair, and copies of it:  python3 -m tests.e2e.witness.operations PATH_TO_MMAPD

The witness is in a shared directory. Needs root, iproute2 and openssl. Logs are left in target/witness.
"""

import contextlib
import re
import secrets
import shutil
import subprocess
from collections.abc import Iterator
from signal import SIGKILL, SIGSTOP

from tests.e2e.clients.cluster import address
from tests.e2e.upgrade.rolling import HOLD
from tests.e2e.witness.pair import (
    BOTH,
    BOTH_BEHIND,
    DEADLINE,
    SPARE,
    Pair,
    findings,
    main,
)
from tests.support.checks import named
from tests.support.commands import run
from tests.support.nodes import tls_opener, wait_for

# The feature version that added the witness. A hold keeps a cluster below it only while it is the newest.
WITNESS_FEATURE = 12
HAND_CONFIGURED = """
node = {{id = {id}, listen = "{listen}"}}
storage = {{db = "{folder}/db", log = "{folder}/log"}}
auth = {{admin_token = "{folder}/admin-token"}}
tls = {{cert = "{folder}/tls/node.pem", key = "{folder}/tls/node.key", ca = "{folder}/tls/ca.pem", names = "node"}}
cluster = {{peers = {peers}}}
"""


def enabling_needs_working_backups_and_two_running_nodes(pair: Pair) -> None:
    pair.bootstrap()
    pair.cannot_enable("backups enable")
    pair.mmapctl(0, "backups", "enable", pair.archive)
    pair.kill(1)
    pair.cannot_enable("ode 2")
    pair.start(1)
    pair.serves(*BOTH)
    pair.wait_for_health(0, "both nodes", lambda it: it["verdict"] == "healthy")
    with pair.without_bucket():
        pair.cannot_enable(str(pair.archive))
    assert not pair.records()
    pair.wait_for_health(0, "working backups", lambda it: it["verdict"] == "healthy")
    # Through the member that still waits for a third.
    pair.mmapctl(1, "witness", "enable")
    pair.take_over()


def configure_by_hand(pair: Pair) -> None:
    """Prepares both nodes without `init`, whose managed certificates rule out automatic membership."""
    new = ["openssl", "req", "-x509", "-nodes", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256"]
    run(*new, "-subj", "/CN=ca", "-addext", "keyUsage=keyCertSign", "-keyout", "ca.key", "-out", "ca.pem", cwd=pair.folder)
    pair.admin_token = secrets.token_hex()
    pair.opener = tls_opener(pair.folder / "ca.pem")
    pair.opener.addheaders = [("Authorization", f"Bearer {pair.admin_token}")]
    peers = [f"{node + 1}={pair.urls[node]}" for node in BOTH]
    for node in BOTH:
        folder = pair.folder / str(node)
        (folder / "tls").mkdir(parents=True)
        shutil.copy(pair.folder / "ca.pem", folder / "tls")
        run(*new, "-subj", "/CN=node", "-CA", "ca.pem", "-CAkey", pair.folder / "ca.key", "-keyout", "node.key", "-out", "node.pem",
            "-addext", "basicConstraints=CA:FALSE", "-addext", f"subjectAltName=IP:{address(node)}", cwd=folder / "tls")
        (folder / "admin-token").touch(0o600)
        (folder / "admin-token").write_text(pair.admin_token)
        listen = pair.urls[node].removeprefix("https://")
        (folder / "mmapd.toml").write_text(HAND_CONFIGURED.format(id=node + 1, folder=folder, listen=listen, peers=peers))


def automatic_membership_rules_out_a_witness(pair: Pair) -> None:
    def restart_without_the_setting(node: int) -> None:
        pair.terminate(node)
        pair.node_settings[node] = {"MMAPD_CLUSTER__AUTOMATIC": "false"}
        pair.start(node)
        pair.serves(*BOTH)

    def is_rejected() -> None:
        pair.wait("node 1 leads", lambda: pair.leads(0) or pair.execute(0, "leader", "--transfer", 1).returncode == 0)
        pair.wait("backups work", lambda: pair.read_once(0, "/v1/backups")["ranges"])
        settings = pair.mmapctl(0, "settings", "list")
        pair.cannot_enable("cluster.automatic")
        assert not pair.records() and pair.mmapctl(0, "settings", "list") == settings

    configure_by_hand(pair)
    pair.configure({"MMAPD_CLUSTER__AUTOMATIC": "true", "MMAPD_BACKUP__URL": str(pair.archive)})
    for node in BOTH:
        pair.start(node)
    pair.serves(*BOTH)
    is_rejected()
    # One node with the setting is enough, even if it follows.
    restart_without_the_setting(0)
    is_rejected()
    # Nothing else stood in the way.
    restart_without_the_setting(1)
    pair.wait_for_health(0, "working backups", lambda it: it["verdict"] == "healthy")
    pair.mmapctl(0, "witness", "enable")
    pair.take_over()


def the_witness_is_enabled_and_disabled(pair: Pair) -> None:
    pair.enable()
    assert "healthy: tolerates 1 voter failure" in pair.mmapctl(0, "health")
    first = pair.witness(0)
    assert re.fullmatch("[0-9a-f]{16}", first["id"]), first
    for node in BOTH:
        status, cluster = pair.request(node, "PUT", "/v1/cluster/witness", b"", DEADLINE)
        assert (status, cluster["witness"]["id"]) == (200, first["id"]), cluster
    for change in ["enable", pair.folder / "elsewhere"], ["disable"]:
        (pair.folder / "elsewhere").mkdir(exist_ok=True)
        assert "witness" in pair.mmapctl(0, "backups", *change, fails=True)
    _, follower = pair.paired()
    for _ in range(2):
        pair.mmapctl(follower, "witness", "disable")
        assert pair.witness(follower) is None
    health = pair.wait_for_health(0, "two voters", lambda it: findings(it, "two-voters"))
    assert health["tolerates"] == 0, health
    pair.mmapctl(0, "witness", "enable")
    solo, _ = pair.take_over()
    assert pair.witness(solo)["id"] != first["id"]


def a_rolling_restart(pair: Pair) -> None:
    pair.enable()
    with pair.load():
        for role in 0, 1, 0:
            node = pair.paired()[role]
            pair.terminate(node)
            pair.solo(1 - node)
            pair.start(node)
        pair.paired()
        # Without waiting for a tolerance of 1 in between. A solo leader must not strand its partner.
        for node in BOTH:
            pair.terminate(node)
            pair.serves(1 - node)
            pair.start(node)
            pair.serves(node)
    pair.paired()


def hold_the_upgrade(pair: Pair) -> None:
    """Starts two nodes at the previous release's feature version, which has no witness."""
    pair.configure(HOLD)
    # `init` chooses the first feature version.
    pair.env |= HOLD
    pair.bootstrap(pair.archive)
    pair.wait_for_health(0, "working backups", lambda it: it["verdict"] == "healthy")
    assert feature_versions(pair) == {WITNESS_FEATURE - 1}


def feature_versions(pair: Pair) -> set[int]:
    return {pair.read(node, "/v1/status")["rules"] for node in BOTH}


def enable_after_the_upgrade(pair: Pair) -> None:
    pair.wait("the upgrade is complete", lambda: feature_versions(pair) == {WITNESS_FEATURE})
    pair.mmapctl(0, "witness", "enable")
    pair.start(pair.take_over()[1])
    pair.paired()


def enabling_waits_for_a_rolling_upgrade(pair: Pair) -> None:
    """A node that holds the upgrade stands in for one of the previous release."""
    hold_the_upgrade(pair)
    with pair.load():
        # The leader is last, as in the manual.
        for node in reversed(BOTH):
            pair.cannot_enable(f"needs feature version {WITNESS_FEATURE}")
            assert feature_versions(pair) == {WITNESS_FEATURE - 1} and not pair.records()
            pair.terminate(node)
            pair.node_settings[node] = dict.fromkeys(HOLD, "false")
            pair.start(node)
            pair.serves(*BOTH)
        enable_after_the_upgrade(pair)
    pair.serves(*BOTH)


def enabling_waits_until_a_held_upgrade_is_finalized(pair: Pair) -> None:
    """The setting stays, and must not affect the node that restarts after the takeover."""
    hold_the_upgrade(pair)
    with pair.load():
        pair.cannot_enable(f"needs feature version {WITNESS_FEATURE}")
        pair.mmapctl(0, "cluster", "upgrade", "--finalize")
        enable_after_the_upgrade(pair)
    pair.serves(*BOTH)


def a_ca_rotation(pair: Pair) -> None:
    pair.enable()
    old = pair.mmapctl(0, "ca", "cert")
    with pair.load():
        pair.mmapctl(0, "ca", "rotate")
        assert old not in pair.mmapctl(0, "ca", "cert")
        pair.start(pair.take_over()[1])
    pair.paired()


def a_dead_machine_is_replaced(pair: Pair) -> None:
    pair.enable()
    with pair.load():
        solo, dead = pair.take_over()
        pair.join(SPARE, solo, f"--replace={dead + 1}")
        pair.paired()
        assert pair.voters(solo) == [solo + 1, SPARE + 1]
        pair.kill(solo)
        pair.solo(SPARE)
    pair.verify(SPARE)


def a_solo_leader_chooses_one_copy(pair: Pair) -> None:
    pair.enable()
    with pair.load():
        solo, dead = pair.take_over()
        assert "demote" in pair.mmapctl(solo, "witness", "disable", fails=True)
        pair.mmapctl(solo, "member", "demote", dead + 1)
        pair.serves(solo)
        pair.mmapctl(solo, "witness", "disable")
    assert pair.witness(solo) is None and pair.voters(solo) == [solo + 1]
    assert pair.health(solo)["tolerates"] == 0
    with pair.without_bucket():
        pair.serves(solo)
        pair.kill(solo)
        pair.start(solo)
        pair.serves(solo)
    pair.start(dead)
    pair.serves(dead)


@contextlib.contextmanager
def a_paired_copy(pair: Pair) -> Iterator[None]:
    """Runs copies of both disks in a separate network with the same addresses. The originals must be frozen or stopped."""
    run("ip", "netns", "add", "copy")
    run("ip", "-n", "copy", "link", "set", "lo", "up")
    # The config files have absolute paths. `ip netns exec` keeps these mounts private.
    with_disks = 'mount --bind copy/0 0; mount --bind copy/1 1; exec "$0" "$@"'
    launcher = ["ip", "netns", "exec", "copy", "sh", "-ec", with_disks, str(pair.binary)]
    (pair.folder / "copy").mkdir()
    for node in BOTH:
        run("ip", "-n", "copy", "addr", "add", f"{address(node)}/32", "dev", "lo")
        run("cp", "-a", "--sparse=always", node, "copy", cwd=pair.folder)
    before, copies = pair.records(), []
    for node in BOTH:
        with (pair.logs / f"copy-{node}.log").open("wb") as log:
            copies.append(subprocess.Popen([*launcher, *pair.arguments(node)], cwd=pair.folder,
                                           env={**pair.env, **pair.settings}, stdout=log, stderr=log))

    def has_paired() -> bool:
        return '"paired"' in subprocess.run([*launcher, "cluster", "--output=json"], env=pair.env | pair.login(0),
                                            cwd=pair.folder, capture_output=True, text=True, check=False).stdout

    wait_for(lambda: has_paired() and pair.records() != before, "the copy has appended a record", DEADLINE, 1)
    yield
    for signal in SIGSTOP, SIGKILL:
        for copy in copies:
            copy.send_signal(signal)
    for copy in copies:
        copy.wait()


def a_copy_of_both_machines_does_not_stop_a_paired_original(pair: Pair) -> None:
    pair.enable()
    old_id = pair.witness(0)["id"]
    # Otherwise the original could append a record that the copy's log lacks, and the copy would never lead.
    with contextlib.ExitStack() as stack:
        with pair.frozen(*BOTH):
            stack.enter_context(a_paired_copy(pair))
        with pair.load():
            wait_for(lambda: pair.witness(0)["id"] != old_id, "the original has a new witness", DEADLINE, 0.5)
            pair.take_over()


def a_copy_pairs_while_the_original_is_stopped(pair: Pair) -> None:
    pair.enable()
    pair.kill_both()
    with a_paired_copy(pair):
        pass
    for node in BOTH:
        pair.start(node)
    pair.stays_down(BOTH_BEHIND, *BOTH)
    pair.kill_both()
    pair.recover(0, "--majority-is-lost")


if __name__ == "__main__":
    main("tests.e2e.witness.operations", named(
        enabling_needs_working_backups_and_two_running_nodes, automatic_membership_rules_out_a_witness,
        the_witness_is_enabled_and_disabled, a_rolling_restart,
        enabling_waits_for_a_rolling_upgrade, enabling_waits_until_a_held_upgrade_is_finalized,
        a_ca_rotation, a_dead_machine_is_replaced, a_solo_leader_chooses_one_copy,
        a_copy_of_both_machines_does_not_stop_a_paired_original, a_copy_pairs_while_the_original_is_stopped))
