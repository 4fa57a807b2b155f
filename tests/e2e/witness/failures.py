"""A pair survives each failure, or says how to recover:  python3 -m tests.e2e.witness.failures PATH_TO_MMAPD

The witness is in a shared directory. Needs root and iproute2. Logs are left in target/witness.
"""

import contextlib
import shutil
import time
from functools import partial

from tests.e2e.archive.memory import ENCRYPTED, PRIVATE_KEY
from tests.e2e.witness.pair import (
    BOTH,
    BOTH_BEHIND,
    DEADLINE,
    LEADERLESS,
    LOG_BEHIND,
    NO_BUCKET,
    NO_SEGMENTS,
    RESTARTED,
    SERVED_ALONE,
    SPARE,
    Pair,
    findings,
    main,
)
from tests.support.checks import named
from tests.support.commands import run
from tests.support.disks import Disk
from tests.support.nodes import wait_for

# Indexes into the result of `Pair.paired`: the leader, then the follower.
ROLES = 0, 1
# Keeps every entry needed at the next start.
NO_CHECKPOINTS = {"MMAPD_STORAGE__CHECKPOINT_INTERVAL": "1h"}


def corrupt_log(pair: Pair, node: int) -> None:
    """Overwrites an acknowledged value in the log of a stopped node. Intact entries follow it."""
    value = list(pair.acknowledged.values())[-3].encode()
    [segment] = [path for path in (pair.folder / f"{node}/log").iterdir() if path.is_file() and value in path.read_bytes()]
    with segment.open("r+b") as file:
        file.seek(segment.read_bytes().index(value))
        file.write(value.upper())


def take_images(pair: Pair, *nodes: int) -> None:
    with pair.frozen(*nodes):
        for node in nodes:
            pair.take_image(node)


def from_archive(pair: Pair, survivor: int) -> list[str]:
    """The options of a recovery on the spare machine."""
    return [f"--from={pair.archive}", f"--advertise={pair.urls[SPARE].removeprefix('https://')}", f"--ca-dir={survivor}/tls"]


def either_node_dies(pair: Pair) -> None:
    pair.enable()
    for role in ROLES:
        victim = pair.paired()[role]
        with pair.load():
            pair.kill(victim)
            pair.solo(1 - victim)
            pair.start(victim)
    pair.paired()


def either_node_hangs(pair: Pair) -> None:
    pair.enable()
    for role in ROLES:
        victim = pair.paired()[role]
        with pair.load():
            pair.freeze(victim)
            pair.solo(1 - victim)
            pair.thaw(victim)
            # A former leader must not serve its outdated state.
            pair.verify(victim)
    pair.paired()


def the_leader_of_an_idle_cluster_vanishes(pair: Pair) -> None:
    pair.enable()
    leader, follower = pair.paired()
    # Longer than two periods of the paired records.
    time.sleep(25)
    pair.unplug(leader)
    pair.kill(leader)
    wait_for(lambda: pair.leads(follower), "the follower takes over without any request for a key", DEADLINE, 0.2)
    pair.verify(follower)
    pair.solo(follower)
    pair.reconnect()
    pair.start(leader)
    pair.paired()


def either_disk_stalls(pair: Pair) -> None:
    pair.enable()
    disks = [Disk() for _ in BOTH]
    for node in BOTH:
        pair.terminate(node)
        disks[node].attach(partial(pair.start, node))
        pair.paired()
    for role in ROLES:
        victim = pair.paired()[role]
        disks[victim].stall()
        pair.solo(1 - victim, "member-not-serving", "member-lags", "slow-disk", "member-unreachable")
        disks[victim].resume()
    pair.paired()


def either_disk_fills(pair: Pair) -> None:
    pair.configure({"MMAPD_STORAGE__SEGMENT": "256KiB"})
    volumes = [pair.folder / str(node) for node in BOTH]

    def is_shut_out(victim: int) -> bool:
        # This also takes the reserve that the node releases.
        with contextlib.suppress(OSError), (volumes[victim] / "ballast").open("ab", buffering=0) as file:
            while True:
                file.write(bytes(1 << 20))
        pair.try_write(1 - victim, 100_000)
        return bool(pair.leads(1 - victim) and pair.witness(1 - victim)["state"] == "solo")

    with contextlib.ExitStack() as stack:
        for volume in volumes:
            volume.mkdir()
            run("mount", "-t", "tmpfs", "-o", "size=400m,mode=700", "tmpfs", volume)
            stack.callback(run, "umount", "--lazy", volume)
        pair.enable()
        for role in ROLES:
            victim = pair.paired()[role]
            wait_for(partial(is_shut_out, victim), "the node with free space is solo", DEADLINE)
            pair.solo(1 - victim, "no-space")
            (volumes[victim] / "ballast").unlink()
        pair.paired()


def either_log_is_corrupt(pair: Pair) -> None:
    pair.configure(NO_CHECKPOINTS)
    pair.enable()
    for role in ROLES:
        victim = pair.paired()[role]
        pair.kill(victim)
        corrupt_log(pair, victim)
        pair.solo(1 - victim)
        pair.start(victim)
    # The repaired node has all writes without its partner.
    pair.paired()
    pair.kill(1 - victim)
    pair.solo(victim)


def the_link_fails(pair: Pair) -> None:
    pair.enable()
    pair.paired()
    with pair.load():
        pair.cut(*BOTH)

        def solo_nodes() -> list[int]:
            return [node for node in BOTH if pair.leads(node) and pair.witness(node)["state"] == "solo"]

        [winner] = wait_for(solo_nodes, "a node is solo", DEADLINE, 0.2)
        pair.solo(winner)
        # A recovery here would stop a working cluster, so the remedy must name the other node.
        pair.stays_down(SERVED_ALONE.format(winner + 1), 1 - winner)
        pair.reconnect()
    pair.paired()


def the_bucket_fails(pair: Pair) -> None:
    pair.enable()
    with pair.load(), pair.without_bucket():
        pair.both_serve_without_witness()
    pair.take_over()


def gets_a_new_witness(pair: Pair, old_id: str) -> None:
    with pair.load():
        wait_for(lambda: pair.witness(0)["id"] != old_id, "the witness has a new ID", DEADLINE, 0.5)
    pair.take_over()


def the_bucket_is_emptied(pair: Pair) -> None:
    pair.enable()
    old_id = pair.witness(0)["id"]
    with pair.frozen(*BOTH):
        run("find", pair.archive, "-type", "f", "-delete")
    gets_a_new_witness(pair, old_id)


def the_archive_directory_is_deleted(pair: Pair) -> None:
    pair.enable()
    old_id = pair.witness(0)["id"]
    with pair.frozen(*BOTH):
        [directory] = pair.archive.iterdir()
        shutil.rmtree(directory)
    # The nodes cannot tell this from an unmounted volume, so the operator decides.
    pair.both_serve_without_witness()
    pair.wait_for_health(0, "the remedy", lambda it: any("mmapctl backups now" in found["observed"] for found in it["findings"]))
    assert pair.witness(0)["id"] == old_id
    pair.mmapctl(0, "backups", "now")
    gets_a_new_witness(pair, old_id)


def the_bucket_is_rolled_back(pair: Pair) -> None:
    pair.enable()
    old_id = pair.witness(0)["id"]
    with pair.frozen(*BOTH):
        image = shutil.copytree(pair.archive, pair.folder / "old-archive")
    pair.start(pair.take_over()[1])
    pair.paired()
    with pair.frozen(*BOTH):
        shutil.rmtree(pair.archive)
        image.rename(pair.archive)
    gets_a_new_witness(pair, old_id)


def either_node_restarts_from_an_old_image(pair: Pair) -> None:
    pair.enable()
    for role in ROLES:
        take_images(pair, *BOTH)
        victim = pair.paired()[role]
        pair.kill(victim)
        pair.restore_image(victim)
        shutil.rmtree(pair.folder / f"image-{1 - victim}")
        pair.start(victim)
        pair.paired()
        pair.kill(1 - victim)
        pair.solo(victim)
        pair.start(1 - victim)
        pair.paired()


def the_solo_node_restarts(pair: Pair) -> None:
    pair.enable()
    solo, dead = pair.take_over()
    for stop in pair.kill, pair.terminate:
        stop(solo)
        pair.start(solo)
        pair.solo(solo)
    pair.kill(solo)
    with pair.without_bucket():
        pair.start(solo)
        pair.stays_down(NO_BUCKET, solo)
    pair.solo(solo)
    pair.start(dead)
    pair.paired()


def the_bucket_fails_while_a_node_is_down(pair: Pair) -> None:
    pair.enable()
    solo, dead = pair.take_over()
    ttl = 60
    lease = pair.call("POST", "/v1/leases", {"ttl": f"{ttl}s"})["id"]
    with pair.without_bucket():
        expiry = time.monotonic() + ttl

        def is_rejected() -> bool:
            status, body = pair.try_write(solo)
            assert status in (503, 504), f"{status}: {body}"
            # The first writes wait for their upload, so their outcome is unknown.
            return bool(status == 503 and body["outcome"] == "not_applied" and body["retryable"])

        wait_for(is_rejected, "a write is rejected", DEADLINE, 0.2)
        health = pair.wait_for_health(solo, "both failures",
                                      lambda it: findings(it, "witness-failing") and findings(it, "member-unreachable"))
        assert health["verdict"] == "unhealthy" and not health["tolerates"], health
        wait_for(lambda: pair.request(solo, "GET", "/v1/keys?prefix=w/")[0] in (503, 504), "reads fail", DEADLINE, 1)
        stale = pair.read(solo, "/v1/keys?prefix=w/&consistency=stale")["items"]
        assert {item["key"]: item["value"] for item in stale} == pair.acknowledged
        time.sleep(max(0, expiry + 5 - time.monotonic()))
        assert is_rejected()
        pair.stays_down(NO_BUCKET, solo)
    pair.write(solo)
    status, body = pair.request(solo, "GET", f"/v1/leases/{lease}")
    assert status == 200, f"the lease expired during the outage: {body}"
    pair.solo(solo)
    # The partner's return ends such an outage too.
    with pair.without_bucket():
        wait_for(is_rejected, "a write is rejected", DEADLINE, 0.2)
        pair.start(dead)
        pair.both_serve_without_witness()
    pair.paired()


def both_restart(pair: Pair) -> None:
    pair.enable()
    pair.kill_both()
    for node in BOTH:
        pair.start(node)
    pair.paired()
    pair.kill_both()
    with pair.without_bucket():
        for node in BOTH:
            pair.start(node)
        pair.both_serve_without_witness()
    pair.take_over()


def both_restart_and_only_one_returns(pair: Pair) -> None:
    pair.configure(NO_SEGMENTS)
    pair.enable()
    leader, follower = pair.paired()
    pair.kill_both()
    pair.start(leader)
    pair.stays_down(RESTARTED, leader)
    pair.start(follower)
    _, follower = pair.paired()
    pair.kill_both()
    pair.recover(follower, "--majority-is-lost")
    pair.serves(follower)


def the_solo_node_dies_and_returns(pair: Pair) -> None:
    pair.enable()
    solo, partner = pair.take_over()
    pair.kill(solo)
    pair.start(partner)
    pair.stays_down(SERVED_ALONE.format(solo + 1), partner)
    pair.start(solo)
    pair.paired()


def the_solo_node_dies_and_a_recovery_loses_nothing(pair: Pair) -> None:
    pair.configure(NO_SEGMENTS)
    pair.enable()
    solo, partner = pair.take_over()
    with pair.load():
        pair.kill(solo)
    shutil.rmtree(pair.folder / str(solo))
    pair.recover(partner, "--majority-is-lost")
    pair.serves(partner)
    # The successor becomes a pair again.
    pair.join(SPARE, partner)
    pair.mmapctl(partner, "witness", "enable")
    pair.wait_for_health(SPARE, "a tolerance of 1", lambda it: it["tolerates"] == 1)
    pair.kill(partner)
    pair.serves(SPARE)


def the_solo_node_is_corrupt(pair: Pair) -> None:
    pair.configure(NO_SEGMENTS | NO_CHECKPOINTS)
    pair.enable()
    solo, partner = pair.take_over()
    pair.kill(solo)
    corrupt_log(pair, solo)
    for node in BOTH:
        pair.start(node)
    pair.stays_down(BOTH_BEHIND, *BOTH)
    pair.kill_both()
    pair.recover(partner, "--majority-is-lost")


def the_solo_node_restarts_from_an_old_image(pair: Pair) -> None:
    pair.configure(NO_SEGMENTS)
    pair.enable()
    solo, _ = pair.take_over()
    take_images(pair, solo)
    pair.write(solo)
    pair.kill(solo)
    pair.restore_image(solo)
    pair.start(solo)
    pair.stays_down(LOG_BEHIND, solo)
    pair.terminate(solo)
    pair.recover(solo, "--majority-is-lost")


def both_restart_from_old_images(pair: Pair) -> None:
    pair.enable()
    take_images(pair, *BOTH)
    solo, _ = pair.take_over()
    # Any writes between the images and the takeover need the archive.
    pair.mmapctl(solo, "backups", "now")
    pair.write(solo)
    pair.kill(solo)
    for node in BOTH:
        pair.restore_image(node)
        pair.start(node)
    pair.stays_down(BOTH_BEHIND, *BOTH)
    pair.kill_both()
    pair.recover(0, "--majority-is-lost")


def an_encrypted_archive_needs_its_key_only_for_a_recovery(pair: Pair) -> None:
    pair.configure(NO_SEGMENTS)
    pair.enable(pair.archive, "--encrypt-to", *ENCRYPTED.values())
    solo, partner = pair.take_over()
    pair.kill(solo)
    pair.start(solo)
    pair.solo(solo)
    pair.kill(solo)
    records = pair.records()
    assert any(b"age-encryption.org" in path.read_bytes() for path in records)
    assert not any(b"value of" in path.read_bytes() for path in records)
    done = pair.execute(partner, "recover", f"--dir={partner}", "--no-start", "--majority-is-lost")
    assert done.returncode and "--identity" in done.stdout, done.stdout
    assert pair.records() == records
    (pair.folder / "backup.key").touch(0o600)
    (pair.folder / "backup.key").write_text(PRIVATE_KEY)
    pair.recover(partner, "--majority-is-lost", "--identity=backup.key")


def solo_with_a_complete_archive(pair: Pair) -> int:
    """Returns a solo leader. A full backup and the witness's records together have all writes."""
    pair.configure(NO_SEGMENTS)
    pair.enable()
    solo, _ = pair.take_over()
    pair.mmapctl(solo, "backups", "now")
    pair.write(solo)
    return solo


def a_rehearsal_does_not_stop_a_solo_leader(pair: Pair) -> None:
    solo = solo_with_a_complete_archive(pair)
    term = pair.term(solo)
    pair.recover(SPARE, "--rehearse", *from_archive(pair, solo))
    pair.solo(solo)
    assert pair.term(solo) == term


def a_recovery_with_a_new_ca_leaves_the_witness_alone(pair: Pair) -> None:
    solo = solo_with_a_complete_archive(pair)
    term = pair.term(solo)
    pair.cut(solo, SPARE)
    pair.recover(SPARE, "--majority-is-lost", "--new-ca", *from_archive(pair, solo)[:2])
    pair.solo(solo)
    assert pair.term(solo) == term


def a_recovery_stops_a_solo_leader_that_it_cannot_reach(pair: Pair) -> None:
    pair.configure(NO_SEGMENTS)
    pair.enable()
    solo, partner = pair.take_over()
    pair.cut(solo, partner)
    printed = pair.recover(partner, "--majority-is-lost")
    assert "witness is revoked" in printed, printed
    for status, body in pair.request(solo, "GET", "/v1/keys?prefix=w/"), pair.try_write(solo):
        assert status in (503, 504), f"the old leader responded with {status}: {body}"
    pair.wait_for_health(solo, "no leader", lambda it: findings(it, *LEADERLESS))
    pair.serves(partner)


if __name__ == "__main__":
    main("tests.e2e.witness.failures", named(
        either_node_dies, either_node_hangs, the_leader_of_an_idle_cluster_vanishes, either_disk_stalls, either_disk_fills,
        either_log_is_corrupt, the_link_fails, the_bucket_fails, the_bucket_is_emptied, the_archive_directory_is_deleted,
        the_bucket_is_rolled_back, either_node_restarts_from_an_old_image, the_solo_node_restarts, the_bucket_fails_while_a_node_is_down, both_restart,
        both_restart_and_only_one_returns, the_solo_node_dies_and_returns, the_solo_node_dies_and_a_recovery_loses_nothing,
        the_solo_node_is_corrupt, the_solo_node_restarts_from_an_old_image, both_restart_from_old_images,
        an_encrypted_archive_needs_its_key_only_for_a_recovery, a_rehearsal_does_not_stop_a_solo_leader,
        a_recovery_with_a_new_ca_leaves_the_witness_alone, a_recovery_stops_a_solo_leader_that_it_cannot_reach))
