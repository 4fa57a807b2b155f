"""Stops a leader that has thousands of watches, under continuous writes: directly, and behind HAProxy.

    python3 -m tests.deploy.stopping target/release/mmapd

The node must exit with 0 within `http.drain_timeout`, no running write may be cut, and each watch must resume on
another node without a gap or a duplicate. Needs haproxy, and a hard limit of 20,000 open files.
"""

import asyncio
import itertools
import json
import os
import resource
import ssl
import struct
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import closing, contextmanager, suppress

from tests.e2e.recipes.network import isolate
from tests.support.commands import ROOT, raise_loopback
from tests.support.nodes import ManagedCluster, Mmapd, get, wait_for

DRAIN_TIMEOUT = 10
SETTINGS = {"MMAPD_HTTP__DRAIN_TIMEOUT": f"{DRAIN_TIMEOUT}s", "MMAPD_LIMITS__CONNECTIONS": "11000",
            "MMAPD_LIMITS__CONNECTIONS_PER_ADDRESS": "0"}
# Only ends a test that hangs.
DEADLINE = 600
BALANCER_PORT, KEYS, WRITERS = 3000, 200, 12
DATA, HEADERS, RST_STREAM, H2_SETTINGS, PING, GOAWAY, WINDOW_UPDATE = 0, 1, 3, 4, 6, 7, 8
ACK, END_STREAM, END_HEADERS, STREAM_MAX = 1, 1, 4, 2**31 - 1


class Http2:
    """Writes over HTTP/2, where a watch can share the connection and GOAWAY tells a refused write from a cut one."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, headers: dict[str, str]) -> None:
        self.reader, self.writer, self.headers = reader, writer, headers
        self.streams = itertools.count(1, 2)
        self.last_accepted: int | None = None
        writer.write(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
        self.send(H2_SETTINGS, 0, 0, b"")
        self.send(WINDOW_UPDATE, 0, 0, struct.pack(">I", 1 << 30))

    def send(self, kind: int, flags: int, stream: int, payload: bytes) -> None:
        self.writer.write(struct.pack(">IBI", len(payload) << 8 | kind, flags, stream) + payload)

    async def receive(self) -> tuple[int, int, int, bytes]:
        head, flags, stream = struct.unpack(">IBI", await self.reader.readexactly(9))
        kind, payload = head & 0xFF, await self.reader.readexactly(head >> 8)
        if kind in (H2_SETTINGS, PING) and not flags & ACK:
            self.send(kind, ACK, 0, payload if kind == PING else b"")
        elif kind == GOAWAY:
            self.last_accepted = int.from_bytes(payload[:4])
        return kind, flags, stream, payload

    def request(self, method: str, path: str, body: bytes = b"") -> int:
        fields = {":method": method, ":path": path, **self.headers}
        assert all(len(value) < 127 for value in fields.values()), "HPACK needs more bytes for such a length"
        block = "".join(f"\0{len(name):c}{name}{len(value):c}{value}" for name, value in fields.items())
        stream = next(self.streams)
        self.send(HEADERS, END_HEADERS, stream, block.encode())
        self.send(DATA, END_STREAM, stream, body)
        return stream

    async def put(self, key: int, value: bytes) -> int | None:
        """Returns the revision, or None if the node says that it did not apply the write."""
        ours, body = self.request("PUT", f"/v1/keys/{key}?timeout=1m", value), b""
        while ours <= (STREAM_MAX if self.last_accepted is None else self.last_accepted):
            try:
                kind, flags, stream, payload = await self.receive()
            except (OSError, EOFError) as error:
                raise AssertionError("a running write was cut") from error
            assert (kind, stream) != (RST_STREAM, ours), f"a running write was reset: {payload!r}"
            if (kind, stream) == (DATA, ours):
                body += payload
                if flags & END_STREAM:
                    answer = json.loads(body)
                    assert "outcome" not in answer or answer["outcome"] == "not_applied", answer
                    return None if "outcome" in answer else int(answer["revision"])
        return None


async def messages(reader: asyncio.StreamReader) -> AsyncIterator[dict[str, str]]:
    """The complete Server-Sent Events of a chunked body, until it ends or is cut."""
    rest = b""
    with suppress(OSError, EOFError):
        while size := int(await reader.readuntil(b"\r\n"), 16):
            *complete, rest = (rest + (await reader.readexactly(size + 2))[:-2]).split(b"\n\n")
            for message in complete:
                yield dict(line.partition(": ")[::2] for line in message.decode().splitlines())


class Clients:
    """Watches that start on the node that will stop, and writers. All reconnect to the next of `ports`."""

    def __init__(self, store: Mmapd, ports: Sequence[int]) -> None:
        self.store, self.node, self.ports = store, store.leader(), itertools.cycle(ports)
        self.is_balanced = list(ports) == [BALANCER_PORT]
        self.tls: dict[str, ssl.SSLContext] = {}
        self.login: dict[str, str] = {}
        if isinstance(store, ManagedCluster):
            self.login = {"authorization": f"Bearer {store.admin_token}"}
            for protocol in ("h2", "http/1.1"):
                self.tls[protocol] = ssl.create_default_context(cafile=store.ca)
                self.tls[protocol].set_alpn_protocols([protocol])
        # More could delay HAProxy's health checks on a slow machine.
        self.handshakes = asyncio.Semaphore(16)
        self.revisions: list[list[int]] = [[] for _ in range(KEYS)]
        self.has_exited = False
        self.cut_watches = 0

    async def open_watch(self, key: int, after: str, node: int | None = None):
        """Reconnects until that node, or any node, accepts the watch."""
        fields = "".join(f"{name}: {value}\r\n" for name, value in {**self.login, "last-event-id": after}.items())
        async with self.handshakes:
            while True:
                port = next(self.ports) if node is None or self.is_balanced else self.store.ports[node]
                with suppress(OSError, EOFError):
                    reader, writer = await asyncio.open_connection("127.0.0.1", port, ssl=self.tls.get("http/1.1"))
                    writer.write(f"GET /v1/watch?key={key} HTTP/1.1\r\nhost: 127.0.0.1\r\n{fields}\r\n".encode())
                    head = (await reader.readuntil(b"\r\n\r\n")).decode()
                    assert head.split()[1] in ("200", "503"), head
                    if head.split()[1] == "200" and (node is None or f"mmapd-node: {node + 1}\r\n" in head):
                        return reader, writer
                    writer.close()

    async def follow(self, key: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> list[int]:
        """Returns the revisions that a watch sees, up to its key's last value."""
        seen, last = [], "0"
        while True:
            with closing(writer):
                async for message in messages(reader):
                    last, event = message.get("id", last), message.get("event")
                    assert event in (None, "change", "progress", "draining"), message
                    if event == "draining":
                        break
                    if event == "change":
                        seen.append(int(last))
                        if '"value":"last"' in message["data"]:
                            return seen
                else:
                    self.cut_watches += 1
            reader, writer = await self.open_watch(key, last)

    async def write(self, number: int, started: asyncio.Event) -> None:
        """Writes its keys in turn until the node has exited, and then their last values."""
        keys = list(range(number, KEYS, WRITERS))
        while keys:
            try:
                reader, writer = await asyncio.open_connection("127.0.0.1", next(self.ports), ssl=self.tls.get("h2"))
                client = Http2(reader, writer, {":scheme": "https" if self.tls else "http", ":authority": "127.0.0.1", **self.login})
                await client.receive()
            except (OSError, EOFError):
                continue
            with closing(writer):
                # As the youngest with a watch, this connection is among the last that the node releases.
                if number % 2:
                    client.request("GET", "/v1/watch?key=silent")
                while keys and client.last_accepted is None:
                    is_last = self.has_exited
                    if revision := await client.put(keys[0], b"last" if is_last else b"more"):
                        self.revisions[keys[0]].append(revision)
                        keys = keys[1:] if is_last else [*keys[1:], keys[0]]
                        started.set()

    def stop_node(self) -> float:
        process, start = self.store.processes.pop(self.node), time.monotonic()
        process.terminate()
        code = process.wait(DRAIN_TIMEOUT)
        assert code == 0, f"exit code {code}:\n{self.store.log(self.node).read_text()[-2000:]}"
        return time.monotonic() - start


async def check(store: Mmapd, ports: Sequence[int], count: int) -> None:
    clients = Clients(store, ports)
    async with asyncio.timeout(DEADLINE), asyncio.TaskGroup() as tasks:
        streams = await asyncio.gather(*(clients.open_watch(at % KEYS, "0", clients.node) for at in range(count)))
        watches = [tasks.create_task(clients.follow(at % KEYS, *stream)) for at, stream in enumerate(streams)]
        # One at a time, so that each node gets writers with and without a watch.
        for number in range(WRITERS):
            started = asyncio.Event()
            tasks.create_task(clients.write(number, started))
            await started.wait()
        seconds = await asyncio.to_thread(clients.stop_node)
        clients.has_exited = True
    for at, watch in enumerate(watches):
        assert watch.result() == clients.revisions[at % KEYS], f"saw {watch.result()} of {clients.revisions[at % KEYS]}"
    assert clients.is_balanced or not clients.cut_watches, f"{clients.cut_watches} watches got no `draining` event"
    print(f"{count} watches{' behind HAProxy' * clients.is_balanced}: exit after {seconds:.1f} s; {clients.cut_watches} watches "
          f"were cut, and none of {sum(map(len, clients.revisions))} writes; no gap or duplicate")


@contextmanager
def haproxy(cluster: ManagedCluster) -> Iterator[None]:
    config = (ROOT / "deploy/haproxy/tls.cfg").read_text()
    for node, port in enumerate(cluster.ports, 1):
        config = config.replace(f":{BALANCER_PORT + node}\n", f":{port}\n")
    (cluster.folder / "tls.cfg").write_text(config)
    (cluster.folder / "ca.pem").write_text(cluster.ctl("ca", "cert"))
    with (cluster.logs / "haproxy.log").open("wb") as log, \
            subprocess.Popen(["haproxy", "-f", "tls.cfg"], cwd=cluster.folder, stdout=log) as process:
        try:
            wait_for(lambda: get(f"https://127.0.0.1:{BALANCER_PORT}/readyz", opener=cluster.opener), "HAProxy reaches a node")
            yield
        finally:
            process.kill()


def main(binary: str) -> None:
    raise_loopback()
    os.environ["PATH"] += ":/usr/sbin"
    resource.setrlimit(resource.RLIMIT_NOFILE, (20_000, 20_000))
    with Mmapd(binary, nodes=3, settings=SETTINGS) as store:
        asyncio.run(check(store, store.ports, 10_000))
    with ManagedCluster(binary, settings=SETTINGS) as cluster, haproxy(cluster):
        asyncio.run(check(cluster, [BALANCER_PORT], 2_000))


if __name__ == "__main__":
    if len(sys.argv) < 2:
        sys.exit("usage: python3 -m tests.deploy.stopping MMAPD")
    isolate("tests.deploy.stopping")
    main(sys.argv[1])
