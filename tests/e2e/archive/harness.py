"""An S3 server for the archive's tests, and helpers for clusters that back up to it."""

import json
import os
import subprocess
import sys
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any, Self

from tests.support.commands import ROOT, isolated, raise_loopback, run
from tests.support.nodes import DIRECT, Mmapd, get, wait_for

# Version 4.18 blocks uploads for its first 15 s, and has sockets in /tmp that concurrent runs would share.
VERSION = "4.09"
# The manual requires this version for a witness.
WITNESS_VERSION = "4.18"
# Runs the command that follows with the current directory as its /tmp. The program itself may be below the real /tmp.
PRIVATE_TMP = ["unshare", "--mount", "sh", "-ec", 'exec 3<"$0"; mount --bind . /tmp; cd /tmp; exec /proc/self/fd/3 "$@"']
ENDPOINT = "http://127.0.0.1:8333"
# The bucket in the server's file API, which needs no signature.
FILE_API = "http://127.0.0.1:8888/buckets/backups"
KEY_ID, SECRET = "test-id", "test-secret"
KEYS = {KEY_ID: SECRET, "next-id": "next-secret"}
READER_ID = "reader-id"
# Hosts below it name a bucket.
DOMAIN = "s3.test"


def weed(version: str) -> Path:
    return ROOT / f"target/tools/seaweedfs-{version}/bin/weed"


def install_seaweedfs(version: str = VERSION) -> None:
    if not weed(version).exists():
        run("micromamba", "create", "-y", "-p", weed(version).parents[1], "-c", "conda-forge", f"seaweedfs={version}")


def isolate(module: str, install: Callable[[], None] = install_seaweedfs) -> None:
    """Restarts the module in a network namespace that has only loopback, with the test server's keys."""
    if os.getpid() != 1:
        install()
        env = {name: value for name, value in os.environ.items() if name in ("PATH", "TMPDIR")}
        env |= {"AWS_ENDPOINT_URL": ENDPOINT, "AWS_ACCESS_KEY_ID": KEY_ID, "AWS_SECRET_ACCESS_KEY": SECRET}
        sys.exit(subprocess.run(isolated(module, *sys.argv[1:]), env=env, check=False).returncode)
    raise_loopback()


class SeaweedFs:
    """Serves the bucket `backups`. Its ports are fixed, so call `isolate` first."""

    def __init__(self, directory: Path, version: str = VERSION) -> None:
        self.directory, self.version = directory, version

    def __enter__(self) -> Self:
        keys = [{"accessKey": key_id, "secretKey": secret} for key_id, secret in KEYS.items()]
        identity = {"name": "test", "credentials": keys, "actions": ["Admin", "Read", "Write", "List"]}
        reader = {"name": "reader", "credentials": [{"accessKey": READER_ID, "secretKey": SECRET}], "actions": ["Read", "List"]}
        (self.directory / "s3.json").write_text(json.dumps({"identities": [identity, reader]}))
        program, launcher = weed(self.version), [] if self.version == VERSION else PRIVATE_TMP
        with (self.directory / "weed.log").open("ab") as log:
            self.process = subprocess.Popen(
                [*launcher, program, "server", "-dir=.", "-ip=127.0.0.1", "-master.telemetry=false", "-master.peers=none",
                 "-master.volumeSizeLimitMB=1024", "-volume.max=64", "-s3", "-s3.config=s3.json",
                 "-filer.localSocket=filer.sock", "-s3.localSocket=s3.sock", f"-s3.domainName={DOMAIN}"],
                cwd=self.directory, stdout=log, stderr=log)
        wait_for(lambda: get(f"{ENDPOINT}/healthz") is not None, "SeaweedFS is ready")
        run(program, "shell", "-master=127.0.0.1:9333", typed="s3.bucket.create -name backups\n", cwd=self.directory)
        if self.version != VERSION:
            # The first upload may pass before the server blocks.
            for _ in range(3):
                put_object("ready", b"x")
        return self

    def __exit__(self, *_: object) -> None:
        self.process.kill()
        self.process.wait()


def put_object(key: str, content: bytes) -> None:
    DIRECT.open(urllib.request.Request(f"{FILE_API}/{key}", content, method="PUT"), timeout=60).close()


def copy_object(key: str, to: str) -> None:
    put_object(to, get(f"{FILE_API}/{key}"))


def read(cluster: Mmapd, path: str) -> Any:
    return wait_for(lambda: json.loads(get(cluster.urls[min(cluster.processes)] + path, 30)), path)


def archived(cluster: Mmapd) -> Any:
    """Waits until all writes so far can be restored, and returns the archive's status."""
    revision = read(cluster, "/v1/keys?limit=1")["revision"]

    def current() -> Any:
        status = read(cluster, "/v1/backups")
        is_current = status["ranges"] and status["ranges"][-1]["to_revision"] >= revision
        return is_current and status["verified"] and not status["error"] and status

    return wait_for(current, f"revision {revision} is archived", 600)


def restore_command(cluster: Mmapd, node: int, url: str, *options: str) -> list[str]:
    """Restores a node of a cluster that has not started yet."""
    home = cluster.folder / str(node)
    return [str(cluster.binary), "restore", f"--from={url}", f"--id={node + 1}", f"--db={home}/db",
            f"--log={home}/log", *options]


def endpoints(cluster: Mmapd) -> str:
    return "--endpoint=" + ",".join(cluster.urls)
