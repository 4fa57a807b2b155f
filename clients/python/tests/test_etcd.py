"""Locks and elections that are shared with etcd's clients."""

from base64 import b64decode, b64encode
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import httpx
import pytest
from support import until

import mmapd
from mmapd.testing import Node

NAME = b64encode(b"app/leader").decode()
RIVAL = 2**62 + 1


def etcd(node: Node, call: str, **body: object) -> Any:
    return httpx.post(f"{node.url}/v3/{call}", json=body, trust_env=False, timeout=60).raise_for_status().json()


def test_a_candidate_waits_for_etcds_leader(db: mmapd.Client, mmapd_node: Node) -> None:
    app = db.scoped("app/")
    etcd(mmapd_node, "lease/grant", ID=RIVAL, TTL=600)
    etcd(mmapd_node, "election/campaign", name=NAME, lease=RIVAL)
    with pytest.raises(mmapd.Conflict, match="an etcd client"):
        app.elect("leader", "unaware", timeout=0)
    with pytest.raises(mmapd.Conflict, match="an etcd client"):
        app.lock("leader", etcd=True, timeout=0)
    assert app.count("leader/") == 1

    with ThreadPoolExecutor() as pool:
        candidate = pool.submit(lambda: app.elect("leader", "ours", etcd=True, ttl=600, strict=True))
        until(lambda: app.count("leader/") == 2)
        was_early = candidate.done() or app.get("leader")
        etcd(mmapd_node, "lease/revoke", ID=RIVAL)
    assert not was_early
    with pytest.raises(mmapd.LockLost, match="etcd's queue"), candidate.result() as held:
        assert b64decode(etcd(mmapd_node, "election/leader", name=NAME)["kv"]["value"]) == b"ours"
        app.delete(f"leader/{held.lease.id:x}")


def test_data_below_the_name_is_an_error_only_with_etcd(db: mmapd.Client, caplog: pytest.LogCaptureFixture) -> None:
    db.put("jobs/last", 1)
    with pytest.raises(mmapd.Error, match="'jobs/last' has no lease"):
        db.lock("jobs", etcd=True)
    with db.elect("jobs", "ours", timeout=0):
        assert not caplog.text
