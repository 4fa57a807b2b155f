"""Runs the crontab line, the alert and the units of docs/recipes/scheduled-job.md:  python3 -m tests.e2e.recipes.cron MMAPD"""

import json
import os
import signal
import sys
import time
from datetime import UTC, datetime
from pathlib import Path
from typing import Any
from urllib.parse import quote

from tests.e2e.etcd import install
from tests.e2e.recipes.job_support import is_alive
from tests.e2e.recipes.network import Program, Site, isolate
from tests.support.commands import run
from tests.support.nodes import get, wait_for

TEXT_FILES = "/var/lib/prometheus/node-exporter"
OUTAGE_SECONDS = 120
REPORT = """#!/bin/sh
(until [ -s result ]; do sleep 0.1; done) &
echo $! >worker
echo $$ >>starts
wait
[ "$(cat result)" = 0 ] || exit "$(cat result)"
"""
PROMETHEUS = """global: {scrape_interval: 1s, evaluation_interval: 1s}
rule_files: [rules.yml]
scrape_configs: [{job_name: node, static_configs: [{targets: ["127.0.0.1:9100"]}]}]
"""


def programs() -> tuple[Path, Path]:
    return (install.debian("prometheus") / "usr/bin/prometheus",
            install.debian("prometheus-node-exporter") / "usr/bin/prometheus-node-exporter")


class Period:
    """One day's run of a job, on three machines that share a directory."""

    def __init__(self, site: Site, token: str, name: str) -> None:
        self.site, self.token, self.name, self.folder = site, token, name, site.folder / name
        self.folder.mkdir()
        last_step = (site.folder / "last-step").read_text().replace(TEXT_FILES, str(site.folder / "text"))
        (self.folder / "report").write_text(REPORT + last_step)
        (self.folder / "report").chmod(0o755)
        self.machines: list[Program] = []

    def start(self) -> "Period":
        line = (self.site.folder / "crontab").read_text().splitlines()[-1].split(maxsplit=5)[5]
        line = line.replace("jobs/report", f"jobs/{self.name}")
        # It is about noon in this zone.
        zone = f"NOON{datetime.now(UTC).hour - 12}"
        self.machines = [self.site.launch(line, self.token, self.name, TZ=zone) for _ in range(3)]
        return self

    def starts(self) -> list[int]:
        return [int(it) for it in wait_for((self.folder / "starts").read_text, "the job starts").split()]

    def finish(self, code: int) -> None:
        (self.folder / "result").write_text(str(code))

    def check(self, code: int) -> None:
        assert sorted(it.wait(120) for it in self.machines) == [0, 0, code], self.name
        [record] = self.site.keys(f"jobs/{self.name}.runs/")
        assert json.loads(record["value"])["exit_code"] == code and len(self.starts()) == 1, record


def outage(site: Site, token: str) -> None:
    running, finishing = (Period(site, token, name).start() for name in ("running", "finishing"))
    running.starts()
    finishing.starts()
    site.kill(0)
    site.kill(1)
    due = Period(site, token, "due").start()
    for period in due, finishing:
        period.finish(0)
    time.sleep(OUTAGE_SECONDS)
    assert not (due.folder / "starts").exists()
    site.heal()
    due.check(0)
    finishing.check(0)
    running.finish(0)
    running.check(0)
    print(f"jobs that ran, finished or were due in an outage of {OUTAGE_SECONDS} s succeeded once each")


def is_firing() -> bool:
    """The alert's state after the next scrape."""

    def api(path: str) -> Any:
        return json.loads(get(f"http://127.0.0.1:9090/api/v1/{path}"))["data"]

    scraped = quote(f"timestamp(up) > {time.time()} and up == 1")
    wait_for(lambda: api(f"query?query={scraped}")["result"], "Prometheus scrapes", interval=0.5)
    now = datetime.now(UTC)
    wait_for(lambda: datetime.fromisoformat(api("rules")["groups"][0]["lastEvaluation"]) > now, "Prometheus evaluates the rule")
    return [it["state"] for it in api("alerts")["alerts"]] == ["firing"]


def alert(site: Site, token: str) -> None:
    prometheus, exporter = programs()
    (site.folder / "prometheus.yml").write_text(PROMETHEUS)
    site.launch(f"{exporter} --collector.disable-defaults --collector.textfile --collector.textfile.directory text")
    site.launch(f"{prometheus} --config.file prometheus.yml --storage.tsdb.path tsdb")
    assert is_firing(), "the job has never started"
    run("touch", "-d", "27 hours ago", site.folder / "text/report.prom")
    assert is_firing(), "nobody has started the job today"
    failed = Period(site, token, "failed").start()
    failed.finish(9)
    failed.check(9)
    assert is_firing(), "the job has failed"
    killed = Period(site, token, "killed").start()
    os.kill(killed.starts()[0], signal.SIGKILL)
    killed.check(137)
    assert not is_alive(int((killed.folder / "worker").read_text())), "the worker has outlived the lock"
    assert is_firing(), "the job was killed"
    succeeded = Period(site, token, "succeeded").start()
    succeeded.finish(0)
    succeeded.check(0)
    assert not is_firing(), "the job has succeeded"
    print("the alert fires until the job succeeds")


def units(site: Site) -> None:
    site.unpack("discovery.md")
    assert "Persistent" not in (site.folder / "report.timer").read_text()
    # The binaries are where the tarball's instructions put them. Most mistakes are only warnings.
    verify = 'mount --bind "$0" /usr/local/bin && systemd-analyze verify ./report.service ./report.timer ./web.service 2>&1'
    said = run("unshare", "--mount", "sh", "-c", verify, site.binary.parent, cwd=site.folder)
    assert not said, said


def main(binary: str) -> None:
    with Site(binary) as site:
        site.unpack("scheduled-job.md")
        (site.folder / "text").mkdir()
        site.ctl("role", "set", "jobs", "--prefix=jobs/")
        token = site.create_token("jobs")
        units(site)
        alert(site, token)
        outage(site, token)


if __name__ == "__main__":
    isolate("tests.e2e.recipes.cron", programs)
    main(*sys.argv[1:])
