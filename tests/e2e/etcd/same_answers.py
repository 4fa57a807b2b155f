"""Sends the same random requests to Debian's etcd and to three nodes of mmapd, and compares each answer.

    python3 -m tests.e2e.etcd.same_answers MMAPD [REQUESTS [SEED]]

Revisions of mmapd have gaps. So requests and answers count them as etcd does, and are translated for each store.
"""

import base64
import json
import random
import sys
import urllib.error
from typing import Any

from tests.e2e.etcd import install
from tests.support.nodes import DIRECT, Etcd, Mmapd, Store

Json = dict[str, Any]
# Six at most: beyond that, etcd's sort leaves equal items in no certain order.
KEYS = [b"a", b"a\0", b"ab", b"b", b"b/1", b"\xff"]
VALUES = [b"", b"1", b"2", b"\0\xfe", b"x" * 3000]
LEASES = [7, -7, 2**62]
OWN = ("cluster_id", "member_id", "raft_term")


def text(raw: bytes) -> str:
    return base64.b64encode(raw).decode()


class Side:
    """One store, and its revisions by their count."""

    def __init__(self, store: Store) -> None:
        self.store = store
        self.revisions = [0, 1]
        self.turn = 0

    def to_store(self, value: Any, name: str = "") -> Any:
        if isinstance(value, dict):
            return {key: self.to_store(item, key) for key, item in value.items()}
        if isinstance(value, list):
            return [self.to_store(item) for item in value]
        if name.endswith("revision") and value >= 0:
            return self.revisions[value] if value < len(self.revisions) else 2**40
        return value

    def from_store(self, value: Any, name: str = "") -> Any:
        if isinstance(value, dict):
            # Within a transaction, mmapd gives each step the revision of the whole.
            ignored = ("header",) if name.startswith("response_") and name != "response_put" else OWN
            return {key: self.from_store(item, key) for key, item in value.items() if key not in ignored}
        if isinstance(value, list):
            items = [self.from_store(item) for item in value]
            return sorted(items, key=str) if name in ("keys", "leases") else items
        return self.revisions.index(int(value)) if name.endswith("revision") else value

    def ask(self, path: str, request: Json) -> Any:
        self.turn += 1
        if path == "watch":
            return self.watch(request)
        try:
            answer = self.store.post(f"/v3/{path}", self.to_store(request), self.turn % len(self.store.urls))
        except urllib.error.HTTPError as error:
            # For FailedPrecondition, mmapd has the status of etcd 3.4.
            status = 400 if error.code == 412 else error.code
            # Debian builds etcd with a newer gateway, which does not repeat the message as "error".
            return status, {name: value for name, value in json.load(error).items() if name != "error"}
        if (revision := int(answer["header"]["revision"])) > self.revisions[-1]:
            self.revisions.append(revision)
        if path == "lease/timetolive":
            answer["TTL"] = int(answer["TTL"]) > 0
        return self.from_store(answer)

    def watch(self, request: Json) -> Any:
        """The events up to a last put, or the revision that the watch was refused for."""
        last = self.ask("kv/put", {"key": request["key"]})["header"]["revision"]
        body = json.dumps({"create_request": self.to_store(request)}).encode()
        events: list[Json] = []
        with DIRECT.open(self.store.urls[self.turn % len(self.store.urls)] + "/v3/watch", body, 30) as stream:
            while not events or events[-1]["kv"]["mod_revision"] < last:
                message = self.from_store(json.loads(stream.readline())["result"])
                if message.get("canceled"):
                    return message.get("compact_revision"), message.get("cancel_reason")
                events += message.get("events", [])
        return events


class Draw(random.Random):
    newest = 1
    compacted = 0

    def some(self, **fields: Any) -> Json:
        return {name: value for name, value in fields.items() if self.random() < 0.25}

    def revision(self) -> int:
        return max(1, self.newest + self.randint(-12, 1))

    def span(self, is_open: bool = True) -> Json:
        end = self.choice([b"", b"", self.choice(KEYS), b"\xff\xff", b"\0" if is_open else b""])
        return {"key": text(self.choice(KEYS)), "range_end": text(end)}

    def range(self) -> Json:
        # Without an order, etcd 3.4 applies the limit before it sorts.
        order = {"sort_order": self.randint(1, 2), "sort_target": self.randint(0, 4)} if self.random() < 0.5 else {}
        bound = self.choice(["min_mod", "max_mod", "min_create", "max_create"]) + "_revision"
        return self.span() | order | self.some(
            limit=self.randint(-1, 3), keys_only=True, count_only=True, **{bound: min(self.newest, self.revision())})

    def put(self) -> Json:
        # If key and lease are both missing, etcd names one in a transaction and the other outside.
        kind = self.random()
        value: Json = {"ignore_value": True} if kind < 0.1 else {"value": text(self.choice(VALUES))}
        lease = self.some(ignore_lease=True) if kind < 0.5 else self.some(lease=self.choice(LEASES))
        return {"key": text(self.choice(KEYS))} | value | lease | self.some(prev_kv=True)

    def compare(self) -> Json:
        targets: list[tuple[str, Json]] = [
            ("VERSION", {"version": self.randint(-1, 3)}), ("CREATE", {"create_revision": self.revision()}),
            ("MOD", {"mod_revision": self.revision()}), ("VALUE", {"value": text(self.choice(VALUES))}),
            ("LEASE", {"lease": self.choice([0, *LEASES])})]
        target, field = self.choice(targets)
        return {**self.span(), "target": target, "result": self.randint(0, 3), **field}

    def steps(self, depth: int) -> list[Json]:
        # etcd overlooks a key that is also in a deletion without an end, or in that of a later inner transaction.
        past = self.some(revision=self.randint(max(1, self.compacted), self.newest))
        steps = [{"request_range": self.range()}, {"request_range": self.range() | past}, {"request_put": self.put()},
                 {"request_put": self.put()}, {"request_delete_range": self.span(False) | self.some(prev_kv=True)},
                 {"request_delete_range": self.span(False)}, *([{"request_txn": self.txn(depth + 1)}] if depth < 2 else [])]
        return self.sample(steps, self.randint(0, 3))

    def txn(self, depth: int = 0) -> Json:
        compares = [self.compare() for _ in range(self.randint(0, 2))]
        return {"compare": compares, "success": self.steps(depth), "failure": self.steps(depth)}

    def watch(self) -> Json:
        # At the compacted revision itself, etcd 3.4 has lost deletions and previous values.
        start = min(self.newest, self.revision())
        return self.span() | {"start_revision": start + (start == self.compacted)} | self.some(prev_kv=True, filters=[1])

    def request(self) -> tuple[str, Json]:
        lease = {"ID": self.choice(LEASES)}
        weighted: list[tuple[int, str, Json]] = [
            (25, "kv/put", self.put()), (25, "kv/range", self.range() | self.some(revision=self.revision())),
            (30, "kv/txn", self.txn()), (3, "kv/deleterange", self.span() | self.some(prev_kv=True)),
            (2, "kv/compaction", {"revision": self.revision(), "physical": True}), (3, "watch", self.watch()),
            (3, "lease/grant", lease | {"TTL": 3600}), (1, "lease/revoke", lease), (1, "lease/leases", {}),
            (2, "lease/timetolive", lease | {"keys": True})]
        return self.choices(weighted, [weight for weight, *_ in weighted])[0][1:]


def main(binary: str, count: str = "4000", seed: str = "1") -> None:
    draw, refused = Draw(int(seed)), 0
    with Etcd(install.etcd()) as etcd, Mmapd(binary, nodes=3) as mmapd:
        sides = [Side(etcd), Side(mmapd)]
        for number in range(int(count)):
            path, request = draw.request()
            wanted, got = (side.ask(path, request) for side in sides)
            if wanted != got:
                sys.exit(f"request {number}: {path} {json.dumps(request)}\netcd:  {wanted}\nmmapd: {got}")
            draw.newest = len(sides[0].revisions) - 1
            refused += isinstance(wanted, tuple)
            if path == "kv/compaction" and isinstance(wanted, dict):
                draw.compacted = request["revision"]
    print(f"{count} answers are the same, {refused} of them refusals, over {draw.newest} revisions")


if __name__ == "__main__":
    main(*sys.argv[1:])
