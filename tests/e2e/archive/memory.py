"""Checks that restores stay within the lowest `limits.memory`:  python3 -m tests.e2e.archive.memory PATH_TO_MMAPD

The archives are encrypted, and their random values take more space than the limit.
"""

import argparse
import base64
import random
import re
import subprocess
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from tests.e2e.archive.harness import archived, read, restore_command
from tests.support.nodes import DIRECT, Mmapd, get

LIMIT_MIB = 160
BATCH_BYTES = 1 << 20
# The number of keys and the size of their values.
STORES = ((1_000_000, 100), (100_000, 3000), (400, 1_000_000))
# The published test key of the `age` crate.
PRIVATE_KEY = "AGE-SECRET-KEY-1GQ9778VQXMMJVE8SK7J6VT8UJ4HDQAJUVSFCWCM02D8GEWQ72PVQ2Y5J33"
ENCRYPTED = {"MMAPD_BACKUP__ENCRYPT_TO": "age1t7rxyev2z3rw82stdlrrepyc39nvn86l5078zqkf5uasdy86jp6svpy7pa"}
LIMITED = {"MMAPD_LIMITS__MEMORY": f"{LIMIT_MIB}MiB"}


class RestoringNode(Mmapd):
    def wait_until_ready(self) -> None:
        self.peak = peak_mib(self.processes[0], self.has_restored)

    def has_restored(self) -> bool:
        try:
            get(self.urls[0] + self.ready_path)
        except OSError:
            return False
        return True


def create_archives(binary: Path, directory: Path, keys: int, size: int) -> None:
    """The archive `replayed` has the keys in its log, and `unpacked` in a full backup."""
    rng = random.Random(1)

    def put() -> bytes:
        value = base64.b64encode(rng.randbytes(size * 3 // 4))
        return b'{"put":{"key":"%016x","value":"%s"}}' % (rng.getrandbits(64), value)

    with Mmapd(binary, settings=ENCRYPTED | {"MMAPD_BACKUP__URL": f"{directory}/replayed"}) as cluster:
        archived(cluster)
        batch = BATCH_BYTES // size
        for first in range(0, keys, batch):
            lines = b"\n".join(put() for _ in range(min(batch, keys - first)))
            with DIRECT.open(f"{cluster.urls[0]}/v1/batch?timeout=1m", lines) as response:
                response.read()
        assert len(archived(cluster)["full"]) == 1, "the uploads fell behind"
        cluster.kill(0)
        cluster.settings = ENCRYPTED | {"MMAPD_BACKUP__URL": f"{directory}/unpacked"}
        cluster.start(0)
        archived(cluster)
    (directory / "identity").write_text(PRIVATE_KEY)


def peak_mib(process: subprocess.Popen[bytes], is_done: Callable[[], bool]) -> int:
    peak = 0
    deadline = time.monotonic() + 600
    while process.poll() is None and not is_done():
        assert time.monotonic() < deadline, "the restore does not finish"
        if found := re.search(r"RssAnon:\s+(\d+)", Path(f"/proc/{process.pid}/status").read_text()):
            peak = max(peak, int(found[1]) >> 10)
        time.sleep(0.02)
    return peak


def restore_by_command(binary: Path, archive: Path, keys: int) -> int:
    cluster = Mmapd(binary)
    command = restore_command(cluster, 0, str(archive), f"--identity={archive.with_name('identity')}")
    with subprocess.Popen(command, env=LIMITED, stderr=subprocess.PIPE) as process:
        peak = peak_mib(process, lambda: False)
        assert process.returncode == 0, process.communicate()[1]
    with cluster:
        assert read(cluster, "/v1/keys?count_only")["count"] == keys
    return peak


def restore_automatically(binary: Path, archive: Path, keys: int) -> int:
    cluster = RestoringNode(binary)
    cluster.settings = LIMITED | {
        "MMAPD_CLUSTER__AUTOMATIC": "true",
        "MMAPD_PEERS": f"1={cluster.urls[0]}",
        "MMAPD_BACKUP__RESTORE_FROM": str(archive),
        "MMAPD_BACKUP__IDENTITY": str(archive.with_name("identity")),
    }
    with cluster:
        assert read(cluster, "/v1/keys?count_only")["count"] == keys
    return cluster.peak


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=lambda text: Path(text).resolve())
    binary = parser.parse_args().binary
    for keys, size in STORES:
        with tempfile.TemporaryDirectory() as name:
            create_archives(binary, Path(name), keys, size)
            for source in ("unpacked", "replayed"):
                for restore in (restore_by_command, restore_automatically):
                    peak = restore(binary, Path(name, source), keys)
                    print(f"{keys:,} values of {size:,} bytes, {source}, {restore.__name__}: {peak} MiB")
                    assert peak <= LIMIT_MIB


if __name__ == "__main__":
    main()
