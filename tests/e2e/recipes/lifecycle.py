"""One installation from its trial to a replaced machine:  python3 -m tests.e2e.recipes.lifecycle PATH_TO_MMAPD PYTHON_SITE

It uses the commands of docs/production.md, docs/members.md and the recipes, and never empties a directory.
"""

import json
import os
import re
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from tests.e2e.archive.harness import SeaweedFs, isolate
from tests.support.commands import fake_clock
from tests.support.nodes import wait_for

APPLICATION = """
import json, time, mmapd
config = mmapd.connect().config("app/", fallback="last-good.json")
last = None
while True:
    if config.value != last:
        last = config.value
        print(json.dumps(last), file=open("values", "a"), flush=True)
    time.sleep(0.01)
"""
JOB = "mmapctl lock run jobs/report --once-per 1d --ttl 10m --wait 1h -- sh -c 'echo $MMAPD_PERIOD >>reports'"
HOSTS = ["host1", "host2"]


def days_later(days: int, line: str) -> str:
    variables = " ".join(f"{name}={value}" for name, value in fake_clock(f"+{days}d").items())
    return f"env {variables} {line}"


class Installation:
    """The operator and each of HOSTS have their own saved contexts. The PID namespace ends all processes."""

    def __init__(self) -> None:
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        # Each configuration that the application must have had so far.
        self.values: list[dict[str, object]] = []
        self.days = 0

    def start(self, name: str, line: str, user: str = "operator") -> subprocess.Popen[bytes]:
        with open(f"{name}.log", "wb") as log:
            env = os.environ | {"HOME": str(Path(user).absolute())}
            self.processes[name] = subprocess.Popen(["sh", "-c", f"exec {line}"], env=env, stdout=log, stderr=log)
        return self.processes[name]

    def run(self, line: str, user: str = "operator") -> str:
        """Returns all output."""
        code = self.start("command", line, user).wait()
        assert code == 0, f"{line} exited with {code}:\n{log_of('command')}"
        return log_of("command")

    def start_node(self, name: str, line: str) -> str:
        process = self.start(name, line)
        wait_for(lambda: " serving " in log_of(name) or process.poll() is not None, f"{name} serves")
        assert process.poll() is None, log_of(name)
        return log_of(name)

    def stop(self, name: str) -> None:
        self.processes[name].terminate()
        self.processes[name].wait()

    def wait_for_voters(self, *ids: int) -> None:
        def voters() -> list[int]:
            return [it["id"] for it in json.loads(self.run("mmapctl cluster -o json"))["members"] if it["voter"]]

        wait_for(lambda: voters() == list(ids), f"{ids} vote")

    def registration(self) -> int | None:
        listed = self.run("mmapctl ls services/ -o json")
        return json.loads(listed)["create_revision"] if listed.startswith("{") else None

    def expect(self, **changes: object) -> None:
        """The application gets these changes together, and no other value."""
        last = self.values[-1] if self.values else {}
        self.values.append(last | changes)
        wait_for(lambda: Path("values").read_text().count("\n") >= len(self.values), f"the application has {changes}")
        assert [json.loads(line) for line in Path("values").read_text().splitlines()] == self.values

    def next_day(self) -> None:
        """Both hosts start the daily job at the same time."""
        self.days += 1
        line = days_later(self.days, JOB)
        for host, process in [(host, self.start(host, line, host)) for host in HOSTS]:
            assert process.wait() == 0, log_of(host)
        periods = Path("reports").read_text().split()
        assert len(periods) == len(set(periods)) == self.days, periods


def log_of(name: str) -> str:
    return Path(f"{name}.log").read_text()


def a_trial_becomes_a_cluster(site: Installation) -> None:
    site.start_node("trial", "mmapd")
    Path("app.yaml").write_text("debug: true\nworkers: 4\npassword: initial\nadmins: {former: rw}\n")
    site.run("mmapctl import app.yaml --prefix app/")
    site.stop("trial")
    printed = site.start_node("node1", "mmapd init --advertise 127.0.0.1:3001")
    assert "keeps the existing keys" in printed and "(4 in all)" in printed, printed
    site.stop("node1")
    assert "mmapd --config data/mmapd.toml" in site.start_node("node1", "mmapd")
    site.stop("node1")
    site.start_node("node1", re.findall("restart this node later, run: (.*)", printed)[0])
    for node, join in enumerate(re.findall("(mmapd join .*) HOST", printed), 2):
        site.start_node(f"node{node}", f"{join} 127.0.0.1:300{node} --dir node{node}")
    site.run(re.findall("mmapctl login .*", printed)[0])
    site.wait_for_voters(1, 2, 3)
    site.run("mmapctl backups enable s3://backups/production")


def an_application_starts(site: Installation) -> None:
    site.run("mmapctl role set shop --prefix jobs/ --prefix services/")
    site.run("mmapctl role grant shop --verbs read --prefix app/")
    site.run("mmapctl token create shop --role shop >token")
    site.run("mmapctl ca cert >mmapd-ca.pem")
    login = f"mmapctl login --endpoint https://127.0.0.1:3001 --cacert mmapd-ca.pem --token-command 'cat {os.getcwd()}/token'"
    for host in HOSTS:
        assert "warning" not in site.run(login, host)
    Path("app.py").write_text(APPLICATION)
    site.start("app", f"mmapctl register services/shop up --ttl 1m -- {sys.executable} app.py", HOSTS[0])
    site.expect(debug=True, workers=4, password="initial", admins={"former": "rw"})


def settings_are_edited(site: Installation) -> None:
    assert "warning" not in site.run("mmapctl put app/debug false")
    site.expect(debug=False)
    assert "warning" not in site.run("mmapctl put app/password 918273645 --content-type text/plain")
    site.expect(password="918273645")


def the_file_is_imported_again(site: Installation) -> None:
    Path("app.yaml").write_text("debug: false\nworkers: 8\npassword: rotated\nadmins: {}\n")
    planned = site.run("mmapctl import app.yaml --prefix app/ --dry-run")
    assert re.search("warning.*admins/former.*--prune", planned) and not re.search("918273645|rotated", planned), planned
    site.run("mmapctl import app.yaml --prefix app/ --prune")
    site.expect(workers=8, password="rotated", admins={})


def the_node_of_the_login_dies(site: Installation) -> None:
    site.processes["node1"].kill()
    site.run("mmapctl put app/workers 16")
    site.expect(workers=16)


def that_node_is_replaced(site: Installation) -> None:
    site.start_node("node4", "mmapd join $(mmapctl join-token create) --replace 1 --advertise 127.0.0.1:3004 --dir node4")
    site.wait_for_voters(2, 3, 4)
    site.run("mmapctl put app/workers 32")
    site.expect(workers=32)


def hosts_and_backups_have_followed(site: Installation) -> None:
    def endpoints(host: str) -> list[str]:
        # A day later, the context is due to be refreshed.
        assert site.run(days_later(1, "mmapctl get app/workers"), host) == "32"
        return re.findall(r":(300\d)\b", site.run("mmapctl context list", host).split()[-1])

    wait_for(lambda: all(endpoints(host) == ["3002", "3003", "3004"] for host in HOSTS), "the hosts know node 4")
    assert site.run("mmapctl run --prefix app/ -- printenv WORKERS PASSWORD", HOSTS[1]).endswith("32\nrotated\n")
    revision = json.loads(site.run("mmapctl get app/workers -o json"))["mod_revision"]
    wait_for(lambda: int(re.findall(r"verified: revision (\d+)", site.run("mmapctl backups verify"))[0]) >= revision,
             "the last edit can be restored")


def main() -> None:
    isolate("tests.e2e.recipes.lifecycle")
    binary, python_site = (Path(path).resolve() for path in sys.argv[1:])
    # It is noon in this time zone, so no day ends during the test.
    os.environ.update(PATH=f"{binary.parent}:{os.environ['PATH']}", PYTHONPATH=str(python_site),
                      TZ=f"NOON{time.gmtime().tm_hour - 12:+}", NO_FAKE_STAT="1")
    with tempfile.TemporaryDirectory() as bucket, SeaweedFs(Path(bucket)), tempfile.TemporaryDirectory() as directory:
        os.chdir(directory)
        site = Installation()
        try:
            a_trial_becomes_a_cluster(site)
            an_application_starts(site)
            registered = wait_for(site.registration, "the application is registered")
            for step in (settings_are_edited, the_file_is_imported_again, the_node_of_the_login_dies, that_node_is_replaced,
                         hosts_and_backups_have_followed):
                step(site)
                site.next_day()
                assert site.registration() == registered, log_of("app")
                print(step.__name__.replace("_", " "))
        except Exception:
            for name in site.processes:
                print(f"--- {name}:\n{log_of(name)[-1500:]}")
            raise
        finally:
            for process in site.processes.values():
                process.kill()
                process.wait()


if __name__ == "__main__":
    main()
