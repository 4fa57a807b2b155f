"""Random overwrites over REST on three nodes: single PUTs beside etcd, and batches beside them."""

import random
import time
from collections import defaultdict
from collections.abc import Callable
from functools import partial
from itertools import cycle, takewhile
from typing import Any

from load import Sample, line, measured, post_batches, put_many, wrk
from systems import Etcd, Mmapd, its_turn
from throughput import table

CONNECTIONS = 64
# Lines of a batch, and different batches. They are made before the clock starts.
LINES, BODIES = 1000, 300


def batches(service: Any, keys: int, seconds: int) -> Sample:
    bodies = [[line(n) for n in random.sample(range(keys), LINES)] for _ in range(BODIES)]
    start = time.monotonic()
    in_time = takewhile(lambda _: time.monotonic() < start + seconds, cycle(bodies))
    written = post_batches(service, in_time, service.leader())
    return Sample(written / (time.monotonic() - start), None, None, 0, written)


def writes(setup: Any) -> list[str]:
    ours, etcd = setup.start(Mmapd, 3), setup.start(Etcd, 3)
    puts = partial(wrk, what="put", connections=CONNECTIONS, seconds=setup.seconds, keys=setup.objects)
    loads: list[tuple[str, Any, Callable[[], Sample]]] = [
        (ours.name, ours, partial(puts, ours, below="/v1/keys/many")),
        (etcd.name, etcd, partial(puts, etcd, below="/v2/keys/many")),
        ("mmapd-batch", ours, partial(batches, ours, setup.objects, setup.seconds)),
    ]
    with its_turn(ours):
        put_many(ours, setup.objects, ours.leader())
    # etcd's v2 has no batches. So many random writes leave out one key in twenty.
    filled = 0
    while filled < 3 * setup.objects:
        filled += puts(etcd, below="/v2/keys/many").operations
    samples = defaultdict(list)
    for _ in range(setup.repetitions):
        for name, service, load in loads:
            with its_turn(service):
                sample = measured(service, setup.device, load)
            setup.say(f"{name}: {sample.rate:.0f}/s")
            samples[CONNECTIONS, name].append(sample)
        loads.reverse()
    setup.stop_all()
    about = f"{setup.objects} stored keys. `mmapd-batch` has {LINES} puts in a request, on four connections."
    return ["", about, *table("Puts of random keys, 3 nodes", [CONNECTIONS], samples)]
