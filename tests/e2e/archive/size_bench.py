"""Measures the size of backups and of the archive:  python3 -m tests.e2e.archive.size_bench PATH_TO_MMAPD

Fails if a backup's size depends on the history, if a full backup of random values exceeds twice their size, or if a day
of overwrites takes more space than the written values.
"""

import argparse
import contextlib
import http.client
import json
import random
import tempfile
import time
import uuid
from collections.abc import Iterable, Iterator
from pathlib import Path

from tests.e2e.archive.harness import archived
from tests.support.nodes import Mmapd, get

MIB = 1 << 20
# The size of the values in each store.
STORE_BYTES = 4 * MIB
WRITES_PER_SECOND = 195


def key(number: int) -> bytes:
    return f"orders/{number:08}".encode()


def write(cluster: Mmapd, values: Iterable[bytes]) -> None:
    puts = [{"request_put": {"key": key(number), "value": value}} for number, value in enumerate(values)]
    for first in range(0, len(puts), 100):
        cluster.post("/v3/kv/txn", {"success": puts[first:first + 100]})


def order(rng: random.Random, items: int) -> bytes:
    """A JSON document. Its IDs, times and numbers are random, and only its structure repeats."""
    return json.dumps({
        "id": str(uuid.UUID(int=rng.getrandbits(128))),
        "customer": f"customer-{rng.randrange(100_000)}",
        "status": rng.choice(["created", "paid", "packed", "shipped", "delivered"]),
        "updated_at": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(1_800_000_000 + rng.randrange(86_400))),
        "items": [{
            "sku": f"SKU-{rng.randrange(1_000_000):06}",
            "quantity": rng.randrange(1, 10),
            "price": {"amount": rng.randrange(100, 100_000), "currency": rng.choice(["EUR", "USD", "GBP"])},
            "warehouse": rng.choice(["eu-central-1", "eu-west-2", "us-east-1", "us-west-2"]),
            "gift": rng.random() < 0.1,
        } for _ in range(items)],
    }, separators=(",", ":")).encode()


def size(archive: Path, directory: str) -> int:
    return sum(path.stat().st_size for path in archive.glob(f"*/{directory}/*"))


@contextlib.contextmanager
def archiving(cluster: Mmapd) -> Iterator[Path]:
    """Restarts a node with a new archive, and waits for its first full backup."""
    with tempfile.TemporaryDirectory() as url:
        cluster.kill(0)
        cluster.settings = {**cluster.settings, "MMAPD_BACKUP__URL": url, "MMAPD_BACKUP__INTERVAL": "3s"}
        cluster.start(0)
        archived(cluster)
        yield Path(url)
        cluster.kill(0)


def file_sizes(binary: Path) -> tuple[int, int]:
    """The size of a backup file before and after each key is overwritten five times."""
    rng = random.Random(1)
    sizes = []
    with Mmapd(binary) as cluster:
        for rounds in (1, 5):
            for _ in range(rounds):
                write(cluster, (rng.randbytes(1100) for _ in range(STORE_BYTES // 1100)))
            sizes.append(len(get(f"{cluster.urls[0]}/v1/backup", 60)))
    return sizes[0], sizes[1]


def full_ratio(binary: Path, length: int) -> float:
    """The size of a full backup in the archive, relative to its random values."""
    rng = random.Random(1)
    keys = STORE_BYTES // length
    with Mmapd(binary) as cluster:
        write(cluster, (rng.randbytes(length) for _ in range(keys)))
        with archiving(cluster) as archive:
            return (size(archive, "full") + size(archive, "parts")) / (keys * length)


def day_bytes(binary: Path, items: int, seconds: int) -> float:
    """One full backup, and the log of some seconds of overwrites, extrapolated to a day."""
    rng = random.Random(1)
    keys = STORE_BYTES // len(order(rng, items))
    writes = seconds * WRITES_PER_SECOND
    with Mmapd(binary) as cluster:
        write(cluster, (order(rng, items) for _ in range(keys)))
        with (archiving(cluster) as archive,
              contextlib.closing(http.client.HTTPConnection("127.0.0.1", cluster.ports[0])) as connection):
            before = size(archive, "log")
            start = time.monotonic()
            for number in range(writes):
                time.sleep(max(0, start + number / WRITES_PER_SECOND - time.monotonic()))
                connection.request("PUT", f"/v1/keys/{key(rng.randrange(keys)).decode()}", order(rng, items),
                                   {"Content-Type": "application/json"})
                response = connection.getresponse()
                body = response.read()
                assert response.status == 200, body
            archived(cluster)
            per_write = (size(archive, "log") - before) / writes
            return size(archive, "full") + size(archive, "parts") + per_write * WRITES_PER_SECOND * 86_400


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=lambda text: Path(text).resolve())
    parser.add_argument("--seconds", type=int, default=15, help="duration of the overwrites")
    args = parser.parse_args()
    before, after = file_sizes(args.binary)
    print(f"backup file of {STORE_BYTES // MIB} MiB of values, before and after 5 overwrites of each key: "
          f"{before / MIB:.1f} and {after / MIB:.1f} MiB")
    assert before == after, "the size depends on the history"
    for length in (256, 1100):
        ratio = full_ratio(args.binary, length)
        print(f"full backup of random values of {length} bytes: {ratio:.2f} times their size")
        assert ratio <= 2
    for items in (1, 20):
        length = len(order(random.Random(1), items))
        day, written = day_bytes(args.binary, items, args.seconds), length * WRITES_PER_SECOND * 86_400
        print(f"a day of overwrites of JSON values of about {length} bytes: "
              f"{day / 2**30:.2f} GiB, or {day / written:.0%} of the values")
        assert day <= written


if __name__ == "__main__":
    main()
