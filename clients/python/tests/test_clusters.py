"""Another cluster responds at the same address."""

import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import httpx
import pytest
from support import Proxy, text, until

import mmapd
from mmapd.testing import Node


@pytest.fixture
def other() -> Iterator[Node]:
    with Node() as node:
        yield node


def test_numbers_are_not_used_in_an_unrelated_cluster(proxy: Proxy, other: Node) -> None:
    events: list[mmapd.Event] = []
    with mmapd.Client(proxy.url) as db, mmapd.Client(other.url) as stranger:
        held, theirs = db.lock("jobs", ttl=600), stranger.lock("jobs", ttl=600, strict=True)
        assert (held.token, held.lease.id) == (theirs.token, theirs.lease.id)
        lease = db.lease(600)
        stranger.lease(600)
        db.put("config/old", 1)
        db.register("web", "here", ttl=2)
        cache, watch = db.cache("config/", on_change=events.append), db.watch("config/")
        for number in range(10):
            stranger.put("config/new", number)
        proxy.restart(other)

        with theirs, pytest.raises(mmapd.LockLost), held:
            held.put("a", 1)
        with pytest.raises(mmapd.PreconditionFailed, match="other-cluster"):
            db.put("a", 1, lease=lease.id)
        with pytest.raises(mmapd.Compacted, match="other-cluster"):
            next(watch)
        until(lambda: events and stranger.get("web"))
        assert {change.key: text(change.entry) for change in events[0].changes} == {
            "config/old": None,
            "config/new": "9",
        }
        assert list(cache) == ["config/new"]


def test_an_update_reads_again_in_an_unrelated_cluster(proxy: Proxy, other: Node) -> None:
    def increment(number: int) -> int:
        proxy.restart(other)
        return number + 1

    with mmapd.Client(proxy.url) as db, mmapd.Client(other.url) as stranger:
        assert db.put("n", 1) == stranger.put("n", 100)
        assert db.update("n", increment) == 101


def test_one_wiped_node_ends_neither_lock_nor_watch(proxy: Proxy, mmapd_node: Node, other: Node) -> None:
    urls = [proxy.url, other.url, mmapd_node.url]
    with mmapd.Client(urls) as db, db.lock("jobs", strict=True) as held, db.watch() as watch:
        proxy.restart(other)
        assert held.put("a", 1) == next(watch).revision


def test_a_client_does_not_return_to_a_superseded_cluster(proxy: Proxy, mmapd_node: Node, tmp_path: Path) -> None:
    with mmapd.Client(proxy.url, deadline=0) as db:
        revision = db.put("a", "saved")
        (tmp_path / "backup").write_bytes(httpx.get(f"{mmapd_node.url}/v1/backup", trust_env=False).content)
        cache = db.cache("")
        assert cache.wait_for(db.put("b", "lost"), 30)
        env = {"MMAPD_STORAGE__DB": str(tmp_path / "db"), "MMAPD_STORAGE__LOG": str(tmp_path / "log")}
        subprocess.run(
            ["mmapd", "restore", "backup"], cwd=tmp_path, env={"PATH": os.environ["PATH"], **env}, check=True
        )
        with Node(env=env) as restored:
            proxy.restart(restored)
            assert cache.wait_for(db.put("a", "restored", if_revision=revision, timeout=30), 30)
            assert list(cache) == ["a"]
            proxy.restart(mmapd_node)
            with pytest.raises(mmapd.Unavailable, match="superseded-cluster"):
                db.get("a")
