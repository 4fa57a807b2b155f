"""The tasks of cold.py that copy the store. Each copy is checked, and none is kept."""

import base64
import hashlib
import shutil
import subprocess
from collections.abc import Iterator
from typing import IO, Any

from cold_updates import encoded, post
from restarts import read_header
from systems import await_that, free_ports

# The number of the field `blob` in etcd's SnapshotResponse.
BLOB = 3
SHA256_LEN = 32


def varint(message: bytes, at: int) -> tuple[int, int]:
    """A number in Protocol Buffers' encoding, and the offset after it."""
    end = next(index for index in range(at, len(message)) if message[index] < 0x80) + 1
    return sum((byte & 0x7F) << 7 * place for place, byte in enumerate(message[at:end])), end


def blobs(stream: IO[bytes]) -> Iterator[bytes]:
    while prefix := stream.read(5):
        message, at = stream.read(int.from_bytes(prefix[1:], "big")), 0
        while at < len(message):
            field, is_delimited = message[at] >> 3, message[at] & 7 == 2
            number, at = varint(message, at + 1)
            if field == BLOB:
                yield message[at:at + number]
            at += number if is_delimited else 0


def snapshot(service: Any, least: int) -> None:
    """Checks the SHA-256 of etcd's Snapshot. etcdctl can only save it to a file, for which there may be no space."""
    request = service.folder / "empty-message"
    request.write_bytes(bytes(5))
    curl = ["curl", "-sS", "--noproxy", "*", "--http2-prior-knowledge", "-H", "content-type: application/grpc", "-H", "te: trailers",
            "--data-binary", f"@{request}", f"{service.bases[1]}/etcdserverpb.Maintenance/Snapshot"]
    checksum, size, last = hashlib.sha256(), 0, b""
    with subprocess.Popen(curl, stdout=subprocess.PIPE, pipesize=1 << 20) as client:
        assert client.stdout
        for blob in blobs(client.stdout):
            checksum.update(last)
            size, last = size + len(blob), blob
    checksum.update(last[:-SHA256_LEN])
    if size < least or checksum.digest() != last[-SHA256_LEN:]:
        raise RuntimeError(f"the Snapshot of {size} bytes is incomplete or corrupt")


def ctl(service: Any, *arguments: object) -> None:
    """Runs a client command, and discards its output."""
    subprocess.run([service.binary.with_name("mmapctl"), *map(str, arguments), "--endpoint", service.bases[1]], check=True,
                   stdout=subprocess.DEVNULL, env={})


def content_hash(service: Any, node: int, revision: str) -> int:
    read_header(service, node)
    return int(post(service, "/v3/maintenance/hashkv", {"revision": revision}, node)["hash"])


def second_node(service: Any) -> list[str]:
    """Gives node 2 an address, and returns its flags."""
    service.bases[2] = f"http://127.0.0.1:{free_ports(1)[0]}"
    folder = service.folder / "2"
    return ["--id=2", f"--db={folder}/db", f"--log={folder}/log", f"--advertise={service.bases[2]}"]


def start_second(service: Any, flags: list[str]) -> None:
    service.spawn(2, [service.binary, *flags, "--listen", *service.grpc_target(2)])


def pages(service: Any, node: int) -> Iterator[Any]:
    """All keys with their values and revisions."""
    page: Any = {"more": True, "kvs": [{"key": ""}]}
    while page.get("more"):
        after = base64.b64decode(page["kvs"][-1]["key"]) + b"\0"
        page = post(service, "/v3/kv/range", {"key": encoded(after), "range_end": encoded(b"\0"), "limit": 200}, node)
        yield page["kvs"]


def delete_second(service: Any) -> None:
    service.kill(2)
    shutil.rmtree(service.folder / "2")


def add_member(service: Any) -> None:
    """Returns when the new member has caught up. It must make progress within each deadline."""
    flags = second_node(service)
    ctl(service, "member", "add", 2, service.bases[2])
    start_second(service, [*flags, "--join", service.bases[1]])
    written = 0

    def has_progressed() -> bool:
        return bool(service.all_run() and service.written(2) > written)

    while not service.caught_up(2):
        written = service.written(2)
        await_that("the new member writes", has_progressed, pause=0.5)


def remove_member(service: Any) -> None:
    revision = read_header(service, 1)["revision"]
    if content_hash(service, 1, revision) != content_hash(service, 2, revision):
        raise RuntimeError("the new member differs from the leader")
    ctl(service, "member", "remove", 2)
    delete_second(service)


def enable_backups(service: Any) -> None:
    """Returns after the first full backup."""
    ctl(service, "backups", "enable", service.folder / "archive")


def restore(service: Any) -> None:
    """Starts node 2 as a new cluster, from the full backup and the log of the updates since."""
    # A stopping node uploads the rest of its log.
    service.processes[1].terminate()
    service.processes[1].wait()
    flags = second_node(service)
    subprocess.run([service.binary, "restore", "--from", service.folder / "archive", *flags], check=True,
                   stdout=subprocess.DEVNULL, env=service.settings)
    start_second(service, flags)
    read_header(service, 2)


def delete_restored(service: Any) -> None:
    service.launch(1)
    read_header(service, 1)
    # HashKV would include the revision, which a restore raises.
    if any(ours != theirs for ours, theirs in zip(pages(service, 1), pages(service, 2), strict=True)):
        raise RuntimeError("the restored store differs from its source")
    delete_second(service)
    ctl(service, "backups", "disable")
    shutil.rmtree(service.folder / "archive")
