"""Runs docs/recipes/discovery.md with Traefik, Prometheus and CoreDNS:  python3 -m tests.e2e.recipes.discovery MMAPD"""

import json
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

from tests.e2e.clients.cluster import CLIENTS, ip
from tests.e2e.etcd import install
from tests.e2e.recipes.network import Program, Site, isolate
from tests.support.nodes import get, wait_for

BACKENDS = {"10.0.0.7", "10.0.0.8", "10.0.0.9"}


def programs() -> tuple[Path, Path, Path]:
    return install.conda("traefik", "3.7.1"), install.debian("prometheus") / "usr/bin/prometheus", install.conda("coredns", "1.8.4")


def request() -> str:
    return get("http://127.0.0.1:8080/address", 30).decode()


def routed() -> set[str]:
    return {request() for _ in range(12)}


def scraped() -> set[str]:
    targets = json.loads(get("http://127.0.0.1:9090/api/v1/targets"))["data"]["activeTargets"]
    return {target["labels"]["instance"].removesuffix(":8000") for target in targets}


def resolved(kind: str = "A", port: int = 1053) -> set[str]:
    dig = ["dig", "@127.0.0.1", "-p", str(port), "+short", "+tries=1", "web.internal", kind]
    return set(subprocess.run(dig, capture_output=True, text=True, check=False).stdout.split())


def wait_for_followers(backends: set[str]) -> None:
    wait_for(lambda: routed() == scraped() == resolved() == backends, f"all followers have {backends}", interval=0.5)


@contextmanager
def traffic(what: str) -> Iterator[None]:
    """Sends requests through Traefik, and raises the error of any that fails."""
    done = threading.Event()

    def send() -> int:
        count = 0
        while not done.wait(0.02):
            assert request() in BACKENDS
            count += 1
        return count

    with ThreadPoolExecutor() as pool:
        sent = pool.submit(send)
        try:
            yield
        finally:
            done.set()
        print(f"{what}: {sent.result()} requests, none lost")


def failing_check(site: Site) -> None:
    sick = min(BACKENDS)
    (site.folder / sick / "health").unlink()
    began = time.monotonic()
    wait_for(lambda: sick not in routed(), "the unhealthy backend leaves Traefik", seconds=10, interval=0.2)
    print(f"an unhealthy backend left Traefik after {time.monotonic() - began:.1f} s")
    wait_for_followers(BACKENDS - {sick})
    (site.folder / sick / "health").touch()
    wait_for_followers(BACKENDS)


def outage(site: Site, restarted: list[Program]) -> None:
    before = site.keys("hosts/")
    with traffic("no quorum for twice the TTL"):
        site.kill(0)
        site.kill(1)
        for _ in range(20):
            time.sleep(1)
            assert routed() == scraped() == resolved() == BACKENDS
        assert "8000" not in resolved("SRV", 1054)
        for program in restarted:
            program.stop()
            site.launch(str(program.args).removeprefix("exec "))
        wait_for_followers(BACKENDS)
        site.heal()
        failing_check(site)
    assert site.keys("hosts/")[1:] == before[1:], "a healthy backend's key was written again"


def start_traefik(site: Site, traefik: Path) -> str:
    """Also creates the recipe's roles. Returns the token of the role `follower`."""
    site.administer("roles.sh")
    site.administer("router.sh")
    token, config = site.administer("credentials.sh").strip(), site.folder / "traefik.yml"
    config.write_text(config.read_text().replace("TOKEN", token) + "global:\n  checkNewVersion: false\n")
    site.launch(f"{traefik} --configfile traefik.yml")
    return token


def main(binary: str) -> None:
    traefik, prometheus, coredns = programs()
    with Site(binary) as site:
        site.unpack("discovery.md")
        follower, web = start_traefik(site, traefik), site.create_token("web")
        site.administer("srv-roles.sh")
        corefile = site.folder / "Corefile.srv"
        corefile.write_text(corefile.read_text().replace("TOKEN", follower))
        for address in BACKENDS:
            ip(CLIENTS, f"addr add {address}/24 dev eth0")
            (site.folder / address).mkdir()
            (site.folder / address / "address").write_text(address)
            (site.folder / address / "health").touch()

        def start(address: str) -> Program:
            return site.launch("sh ../web.sh", web, address, IP=address)

        backends = {address: start(address) for address in BACKENDS}
        site.launch("sh srv.sh", web)
        site.launch("sh targets.sh", follower)
        site.launch("sh hosts.sh", follower)
        wait_for((site.folder / "targets").exists, "Prometheus has a directory to watch")
        site.launch(f"{coredns} -conf Corefile.srv")
        readers = [site.launch(f"{prometheus} --config.file prometheus.yml --storage.tsdb.path tsdb"), site.launch(str(coredns))]
        wait_for_followers(BACKENDS)
        wait_for(lambda: "8000" in resolved("SRV", 1054), "CoreDNS has the SRV record", interval=0.5)

        with traffic("rolling restart"):
            for address, backend in backends.items():
                backend.stop()
                start(address)
                wait_for(lambda: routed() == BACKENDS, "the backend is back", interval=0.2)
        wait_for_followers(BACKENDS)
        failing_check(site)
        outage(site, readers)


if __name__ == "__main__":
    isolate("tests.e2e.recipes.discovery", programs)
    main(*sys.argv[1:])
