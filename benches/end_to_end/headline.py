"""The main results: throughput at two store sizes, and what a large store costs a node."""

import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

from figures import middle, three
from load import Sample
from over_grpc import command, drive
from systems import EtcdGrpc, Mmapd, ask, await_that, its_turn

SUSTAINED_TIMES = 4
OBJECT_SIZES = {"size": 1024, "max-size": 4096}


def filled(setup: Any, nodes: int, **store: int) -> list[Any]:
    services = []
    for kind in (Mmapd, EtcdGrpc):
        services.append(setup.start(kind, nodes, ETCD_QUOTA_BACKEND_BYTES=str(8 << 30)))
        services[-1].fill = drive(setup, services[-1], "fill", clients=4, **store)
    return services


def network_bytes() -> int:
    return int(Path("/sys/class/net/lo/statistics/tx_bytes").read_text())


def compare(setup: Any, services: list[Any], title: str, work: str, **options: int) -> str:
    """A table row from interleaved runs."""
    ours: list[Sample] = []
    theirs: list[Sample] = []
    turns, network = list(zip(services, (ours, theirs), strict=True)), []
    for _ in range(setup.repetitions):
        seed = next(setup.seeds)
        for service, samples in turns:
            before = network_bytes()
            samples.append(drive(setup, service, work, seed=seed, **options))
            if samples is ours:
                network.append((network_bytes() - before) / ours[-1].operations)
        turns.reverse()
    pairs = [", ".join(middle([getattr(it, field) for it in samples], digits) for samples in (ours, theirs))
             for field, digits in (("rate", 1), ("p99", 1), ("leader_cpu", 0), ("follower_cpu", 0), ("device", 0))]
    ratio = three([own.rate / other.rate for own, other in zip(ours, theirs, strict=True)], 2)
    return f"| {title} | {ratio} | {' | '.join(pairs)} | {middle(network, 0)} |"


def clusters(setup: Any) -> list[str]:
    lines = ["", "### Three nodes", "", "Pairs are mmapd, etcd. Costs are per call; bytes are those of all nodes.", "",
             ("| workload | ratio: min / median / max | calls/s | p99 ms | leader CPU us | follower CPU us "
              "| disk bytes | mmapd's network bytes |"), "|---" * 8 + "|"]
    row = partial(compare, setup, filled(setup, 3), seconds=setup.seconds)
    for title, work, counts in (("Put", "put", (1, 64, 256)), ("linearizable Range", "get", (1, 64)),
                                ("serializable Range", "local", (64,)), ("LeaseKeepAlive", "keepalive", (64,))):
        lines += [row(f"{title}, {setup.objects} keys, {n} clients", work, clients=n) for n in counts]
    setup.stop_all()
    title = f"guarded Txn of 1 to 4 KiB, {setup.objects} keys, 64 clients"
    lines.append(compare(setup, filled(setup, 3, **OBJECT_SIZES), title, "txn", seconds=setup.seconds, **OBJECT_SIZES))
    setup.stop_all()
    services, seconds = filled(setup, 3, keys=setup.many), SUSTAINED_TIMES * setup.seconds
    row = partial(compare, setup, services, keys=setup.many)
    lines += [row(f"Put for {seconds} s, {setup.many} keys, 256 clients", "put", clients=256, seconds=seconds),
              row(f"linearizable Range beside 64 writers, {setup.many} keys, 64 clients", "get",
                  seconds=setup.seconds, writers=64),
              row(f"listing of about {setup.many // 4096} keys beside 64 writers, {setup.many} keys, 4 clients", "prefix",
                  seconds=setup.seconds, writers=64, clients=4)]
    took = ", ".join(f"{it.name} {it.fill.operations / it.fill.rate:.0f} s" for it in services)
    setup.stop_all()
    return [*lines, "", f"Creating the {setup.many} keys in random order, 100 in a Txn: {took}."]


def write_calls(service: Any) -> int:
    return int(Path(f"/proc/{service.processes[1].pid}/io").read_text().split("syscw: ")[1].split()[0])


def restart_under_load(setup: Any, service: Any) -> float:
    """Seconds from the start of a node that was killed while busy to its first linearizable read."""
    with its_turn(service):
        load = command(setup, service, "put", keys=setup.many, clients=256, seconds=2, seed=next(setup.seeds))
        subprocess.run(load, check=True, stdout=subprocess.DEVNULL)
        service.kill(1)
        start = time.monotonic()
        service.launch(1)
        url = f"{service.bases[1]}/v3/kv/range"
        await_that("a read succeeds", lambda: ask(url, "POST", b'{"key":"YQ=="}')[0] == 200, pause=0.005)
        return time.monotonic() - start


def single_node(setup: Any) -> list[str]:
    lines = ["", f"### One node overwrites its {setup.many} keys in random order, 100 in a Txn", "",
             ("| service | puts/s | disk bytes per put | write calls per put | peak anonymous MB | files MB "
              "| seconds to the first read after kill -9 under load: min / median / max |"), "|---" * 7 + "|"]
    for service in filled(setup, 1, keys=setup.many):
        calls, peak = write_calls(service), 0
        with ThreadPoolExecutor() as pool:
            running = pool.submit(drive, setup, service, "fill", clients=4, keys=setup.many)
            while not running.done():
                peak = max(peak, service.memory(1)["RssAnon"])
                time.sleep(0.05)
        sample: Any = running.result()
        calls, batch, files = write_calls(service) - calls, setup.many / sample.operations, service.bytes_on_disk()
        restarts = [restart_under_load(setup, service) for _ in range(setup.repetitions)]
        lines.append(f"| {service.name} | {sample.rate * batch:.0f} | {sample.device / batch:.0f} | "
                     f"{calls / setup.many:.2f} | {peak / 1e6:.0f} | {files / 1e6:.0f} | {three(restarts, 2)} |")
    setup.stop_all()
    return lines


def headline(setup: Any) -> list[str]:
    return [*single_node(setup), *clusters(setup)]
