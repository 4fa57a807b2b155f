"""Many services that keep their leases alive."""

import concurrent.futures
import json
import time
from typing import Any

from load import Paced
from systems import Mmapd, ask

LEASES, EVERY = 10_000, 10
# So that the ids have as many digits as the load makes, and none is 0.
FIRST = 100_000_000


def leases(setup: Any) -> list[str]:
    """10,000 leases, each renewed about every 10 s by a request of its own: what that writes to the log."""
    service = setup.start(Mmapd, 3)
    base = service.bases[service.leader()]

    def grant(number: int) -> int:
        body = json.dumps({"ttl": "1h", "id": FIRST + number}).encode()
        return int(ask(f"{base}/v1/leases", "POST", body)[0])

    with concurrent.futures.ThreadPoolExecutor(16) as pool:
        if set(pool.map(grant, range(LEASES))) != {201}:
            raise SystemExit("not all leases were granted")
    entries, processor, start = last_index(service), service.processor_seconds(), time.monotonic()
    with Paced(service, LEASES / EVERY, connections=400, keys=LEASES, count=LEASES * setup.idle // EVERY,
               what="renew") as load:
        answers = load.end()
    seconds = time.monotonic() - start
    entries, processor = last_index(service) - entries, service.processor_seconds() - processor
    service.stop()
    if answers.errors:
        raise SystemExit(f"{answers.errors} renewals failed")
    rate = entries / seconds
    return ["", f"### {LEASES} leases on 3 nodes, {LEASES // EVERY} renewals a second for {seconds:.0f} s", "",
            "| entries of the log a second | CPU us a renewal, all nodes | p50 / p99 / max ms |", "|---|---|---|",
            (f"| {rate:.1f} | {1e6 * processor / len(answers):.0f} | "
             f"{answers.milliseconds(0.5):.0f} / {answers.milliseconds(0.99):.0f} / {answers.milliseconds(1):.0f} |")]


def last_index(service: Any) -> int:
    return int(service.status(service.leader())["last_log_index"])
