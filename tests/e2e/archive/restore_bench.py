"""Restores a day of small log objects from a distant bucket:  python3 -m tests.e2e.archive.restore_bench PATH_TO_MMAPD

A node uploads at most ten objects per second, so this splits its log into one object per write, as described in
FORMATS.md. It prints the time, and fails if the restore does not read ahead of a delayed object.
"""

import argparse
import contextlib
import ctypes
import resource
import struct
import subprocess
import tempfile
import threading
import time
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPConnection
from pathlib import Path

from tests.e2e.archive.harness import (
    SeaweedFs,
    archived,
    isolate,
    read,
    restore_command,
)
from tests.e2e.archive.proxy import Proxy, Request
from tests.support.commands import run
from tests.support.nodes import Mmapd

READ_AHEAD_MIN = 32
# The delay must end before the restore gives up on the request.
DELAY_MAX_SECONDS = 20
FILER_PORT = 8888
THREADS = 16
FRAME_HEADER = struct.Struct("<4xIQ8xQ16x")
STAMP = struct.Struct("<xQ")

# Every Debian has both libraries, because apt needs them.
XXHASH = ctypes.CDLL("libxxhash.so.0")
ZSTD = ctypes.CDLL("libzstd.so.1")


class Hash(ctypes.Structure):
    _fields_ = (("low", ctypes.c_uint64), ("high", ctypes.c_uint64))


XXHASH.XXH3_128bits.restype = Hash


def zstd(function: str, content: bytes, capacity: int, *more: int) -> bytes:
    output = ctypes.create_string_buffer(capacity)
    size = ZSTD[function](output, ctypes.c_size_t(capacity), content, ctypes.c_size_t(len(content)), *more)
    assert size > 0, f"{function} failed"
    return ctypes.string_at(output, size)


def put_all(port: int, objects: Iterable[tuple[str, bytes]]) -> None:
    everything = list(objects)

    def put_share(first: int) -> None:
        with contextlib.closing(HTTPConnection("127.0.0.1", port)) as connection:
            for path, content in everything[first::THREADS]:
                connection.request("PUT", path, content)
                response = connection.getresponse()
                body = response.read()
                assert response.status in (200, 201), body

    with ThreadPoolExecutor(THREADS) as pool:
        list(pool.map(put_share, range(THREADS)))


def split(segment: Path, recipient: str) -> Iterator[tuple[str, bytes]]:
    """The name and content of one object for each entry."""
    frames = segment.read_bytes()
    if segment.suffix == ".zst":
        frames = zstd("ZSTD_decompress", frames, 32 << 20)
    at = 0
    while at < len(frames):
        length, index, chain = FRAME_HEADER.unpack_from(frames, at)
        content = frames[at:at + (FRAME_HEADER.size + length + 7) // 8 * 8]
        at += len(content)
        stamp = STAMP.unpack_from(content, FRAME_HEADER.size)[0] if b"key/" in content else 0
        if segment.suffix == ".zst":
            content = zstd("ZSTD_compress", content, len(content) + 1024, 3)
        if recipient:
            content = subprocess.run(["age", "-r", recipient], input=content, capture_output=True, check=True).stdout
        digest = XXHASH.XXH3_128bits(content, ctypes.c_size_t(len(content)))
        stem = f"{index:020}-{index:020}-{stamp}-{chain:016x}-{digest.high:016x}{digest.low:016x}"
        yield stem + segment.suffix + (".age" if recipient else ""), content


def create_archive(binary: Path, directory: Path, writes: int, recipient: str) -> Iterator[tuple[str, bytes]]:
    directory.mkdir()
    with Mmapd(binary, settings={"MMAPD_BACKUP__URL": str(directory)}) as cluster:
        archived(cluster)
        put_all(cluster.ports[0], ((f"/v1/keys/key/{n}", b"%0200d" % n) for n in range(writes)))
        assert len(archived(cluster)["full"]) == 1
    for path in directory.glob("*/*/*"):
        objects = split(path, recipient) if path.parent.name == "log" else [(path.name, path.read_bytes())]
        for name, content in objects:
            yield f"/buckets/backups/day/{path.parent.relative_to(directory)}/{name}", content


def timed_restore(binary: Path, writes: int, latency: float, options: list[str]) -> None:
    reads: list[tuple[float, str]] = []
    new_read = threading.Condition()
    reads_ahead = False

    def record_and_delay(request: Request) -> None:
        """Delays one object in the middle of the log until enough later ones have been requested."""
        nonlocal reads_ahead
        if request.action != "GET":
            return
        with new_read:
            reads.append((time.monotonic(), request.key))
            new_read.notify()
            if len(reads) == writes // 2:
                reads_ahead = new_read.wait_for(
                    lambda: sum(key > request.key for _, key in reads) >= READ_AHEAD_MIN, DELAY_MAX_SECONDS)

    cluster = Mmapd(binary)
    with Proxy() as proxy:
        proxy.latency = latency
        proxy.rule = record_and_delay
        cpu_before = sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
        start = time.monotonic()
        run("env", f"AWS_ENDPOINT_URL={proxy.endpoint}", *restore_command(cluster, 0, "s3://backups/day", *options))
        seconds = time.monotonic() - start
        cpu = sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]) - cpu_before
    with cluster:
        assert read(cluster, "/v1/keys?count_only")["count"] == writes
    assert len(reads) > writes
    print(f"{len(reads):,} objects at {latency * 1000:.0f} ms per request: {seconds:.1f} s, of which "
          f"{reads[0][0] - start:.1f} s for {len(proxy.requests) - len(reads)} listings; {cpu:.1f} s of CPU in mmapd")
    assert reads_ahead, f"the restore read fewer than {READ_AHEAD_MIN} objects ahead"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=lambda text: Path(text).resolve())
    parser.add_argument("--objects", type=int, default=28_800, help="the number of log objects")
    parser.add_argument("--latency", type=float, default=0.05, help="seconds added to each request")
    parser.add_argument("--encrypt", action="store_true", help="encrypt the log objects with the program age")
    args = parser.parse_args()
    isolate("tests.e2e.archive.restore_bench")
    with tempfile.TemporaryDirectory() as name, SeaweedFs(directory := Path(name)):
        recipient = ""
        options = []
        if args.encrypt:
            run("age-keygen", "-o", directory / "key")
            recipient = run("age-keygen", "-y", directory / "key").strip()
            options.append(f"--identity={directory}/key")
        put_all(FILER_PORT, create_archive(args.binary, directory / "archive", args.objects, recipient))
        timed_restore(args.binary, args.objects, args.latency, options)


if __name__ == "__main__":
    main()
