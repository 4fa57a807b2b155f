"""A witness in real object stores:  python3 -m tests.e2e.witness.stores PATH_TO_MMAPD

Needs root, iproute2, micromamba, npm and openssl. Logs are left in target/witness.
"""

import contextlib
import socket
import subprocess
import urllib.request
from pathlib import Path
from urllib.parse import urlsplit

from tests.e2e.archive.cloud_services import (
    ACCOUNT,
    ACCOUNT_KEY,
    Service,
    azurite,
    install_azurite,
)
from tests.e2e.archive.harness import (
    ENDPOINT,
    KEY_ID,
    READER_ID,
    SECRET,
    WITNESS_VERSION,
    SeaweedFs,
    install_seaweedfs,
)
from tests.e2e.archive.proxy import create_certificates
from tests.e2e.clients.cluster import CLIENTS, address
from tests.e2e.etcd.install import conda
from tests.e2e.witness.pair import BOTH, NO_SEGMENTS, Pair, findings, main
from tests.support.checks import named
from tests.support.commands import run
from tests.support.links import Link, background, forward
from tests.support.nodes import DIRECT, get, wait_for

BUCKET = "s3://backups/pair"


def rclone() -> Path:
    return conda("rclone", "1.73.3")


def install() -> None:
    install_seaweedfs(WITNESS_VERSION)
    rclone()
    install_azurite()


def publish(url: str) -> str:
    """Relays a server on loopback to the machines' network. Returns its URL there."""
    port = urlsplit(url).port
    listener = socket.create_server((address(CLIENTS), 0))

    def relay(caller: socket.socket) -> None:
        with caller, contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port)) as server:
            responses = background(forward, server, caller, Link())
            forward(caller, server, Link())
            responses.join()

    def accept() -> None:
        while True:
            background(relay, listener.accept()[0])

    background(accept)
    return f"http://{address(CLIENTS)}:{listener.getsockname()[1]}"


def set_secret(pair: Pair, node: int, secret: str, key_id: str = KEY_ID) -> None:
    new = pair.folder / "new-keys"
    new.touch(0o600)
    new.write_text(f"AWS_ACCESS_KEY_ID={key_id}\nAWS_SECRET_ACCESS_KEY={secret}\n")
    pair.node_settings[node] = {"MMAPD_BACKUP__CREDENTIALS": str(new.replace(pair.folder / f"keys-{node}"))}


def s3_options(pair: Pair) -> list[str]:
    """Gives both nodes the keys. Returns the arguments of `backups enable`."""
    for node in BOTH:
        set_secret(pair, node, SECRET)
    return [BUCKET, f"--storage-endpoint={publish(ENDPOINT)}"]


def loses_each_node_and_then_both(pair: Pair) -> None:
    with pair.load():
        pair.start(pair.take_over()[1])
        solo, partner = pair.take_over()
        pair.kill(solo)
    pair.recover(partner, "--majority-is-lost")


def takeovers_with_seaweedfs(pair: Pair) -> None:
    pair.configure(NO_SEGMENTS)
    with SeaweedFs(pair.archive, WITNESS_VERSION):
        pair.enable(*s3_options(pair))
        loses_each_node_and_then_both(pair)


def takeovers_with_azurite(pair: Pair) -> None:
    pair.configure(NO_SEGMENTS | {"AZURE_STORAGE_KEY": ACCOUNT_KEY})
    create_certificates(pair.archive)
    with azurite(pair.archive) as serve, Service(serve) as storage:
        pair.enable(f"az://{ACCOUNT}/backups/pair", f"--storage-endpoint={publish(storage.url)}/{ACCOUNT}")
        loses_each_node_and_then_both(pair)


def seaweedfs_rejects_the_credentials(pair: Pair) -> None:
    with SeaweedFs(pair.archive, WITNESS_VERSION):
        pair.enable(*s3_options(pair))
        witness = pair.witness(0)
        rejected = pair.mmapctl(0, "backups", "enable", BUCKET, f"--storage-endpoint={publish(ENDPOINT)}", fails=True)
        assert "witness" in rejected, rejected
        leader, follower = pair.paired()
        # The follower could not take over, although the leader still reaches the witness.
        set_secret(pair, follower, "wrong")
        health = pair.wait_for_health(leader, "a failing witness", lambda it: findings(it, "witness-failing"))
        assert health["tolerates"] == 0, health
        assert [it["member"] for it in findings(health, "witness-failing")] == [follower + 1], health
        set_secret(pair, leader, "wrong")
        pair.both_serve_without_witness()
        for node in BOTH:
            set_secret(pair, node, SECRET)
        solo, _ = pair.take_over()
        assert pair.witness(solo)["id"] == witness["id"]


def a_follower_may_only_read(pair: Pair) -> None:
    with SeaweedFs(pair.archive, WITNESS_VERSION):
        pair.enable(*s3_options(pair))
        leader, follower = pair.paired()
        set_secret(pair, follower, SECRET, READER_ID)
        health = pair.wait_for_health(leader, "a failing witness", lambda it: findings(it, "witness-failing"))
        [found] = findings(health, "witness-failing")
        assert (health["tolerates"], found["member"]) == (0, follower + 1) and "cannot write" in found["observed"], health
        set_secret(pair, follower, SECRET)
        pair.take_over()


def rclone_is_rejected(pair: Pair) -> None:
    (pair.archive / "backups").mkdir()
    with (pair.logs / "rclone.log").open("wb") as log:
        # The end of the check's PID namespace stops it.
        subprocess.Popen([rclone(), "serve", "s3", pair.archive, f"--addr={urlsplit(ENDPOINT).netloc}", "--config=",
                          f"--cache-dir={pair.folder}/cache"], stdout=log, stderr=log)
    wait_for(lambda: get(ENDPOINT), "rclone is ready")
    for content in b"first", b"second":
        create = urllib.request.Request(f"{ENDPOINT}/backups/twice", content, {"If-None-Match": "*"}, method="PUT")
        DIRECT.open(create, timeout=60).close()
    assert get(f"{ENDPOINT}/backups/twice") == b"second", "this version of rclone enforces conditional creates"
    pair.bootstrap(*s3_options(pair))
    pair.cannot_enable("conditional")
    assert not run("find", pair.archive, "-type", "f", "-path", "*/witness/*")
    pair.mmapctl(0, "backups", "now")


if __name__ == "__main__":
    main("tests.e2e.witness.stores", named(
        takeovers_with_seaweedfs, takeovers_with_azurite, seaweedfs_rejects_the_credentials, a_follower_may_only_read,
        rclone_is_rejected), install)
