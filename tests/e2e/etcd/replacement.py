"""mmapd in etcd's place, with Debian's etcd and etcdctl: python3 -m tests.e2e.etcd.replacement MMAPD [CHECK...]"""

import argparse
import re
import signal
import subprocess
import tempfile
import tomllib
from pathlib import Path
from typing import Any
from urllib.error import HTTPError

from tests.e2e.etcd import install
from tests.e2e.etcd.deployment import NAMES, SAVE, Deployment
from tests.support.checks import absolute, named, parse, run_checks, select
from tests.support.commands import ROOT
from tests.support.nodes import environment, free_port, get, wait_for


def status(url: str) -> int:
    try:
        get(url)
    except HTTPError as error:
        return error.code
    return 200


def rejects(store: Deployment, script: str, message: str) -> None:
    output = store.shell(f"! {{ {script}; }} 2>&1")
    assert message in output, output


def configuration(mmapd: Path) -> None:
    with tempfile.TemporaryDirectory() as folder:
        def attempt(flags: str, **variables: str) -> subprocess.CompletedProcess[str]:
            return subprocess.run([mmapd, *flags.split(), "--print-config"], cwd=folder, env=environment() | variables,
                                  capture_output=True, text=True, check=False)

        def settings(flags: str, **variables: str) -> Any:
            done = attempt(flags, **variables)
            assert done.returncode == 0, done.stderr
            Path(folder, "printed.toml").write_text(done.stdout)
            return tomllib.loads(done.stdout)

        got = settings("etcd -name b --initial-cluster=b=http://127.0.0.1:2,a=http://127.0.0.1:1 --proxy=off "
                       "--heartbeat-interval 30 --experimental-watch-progress-notify-interval=5s --enable-pprof",
                       ETCD_AUTO_COMPACTION_MODE="revision", ETCD_AUTO_COMPACTION_RETENTION="1000",
                       ETCD_QUOTA_BACKEND_BYTES=str(100 << 30), ETCD_VERSION="3.5", MMAPD_LOG__LEVEL="warn")
        assert (got["node"]["id"], got["raft"]["tick"], got["watch"]["progress"]) == (2, "10ms", "5s"), got
        assert [got["storage"][key] for key in ("db", "history", "quota")] == ["b.etcd/db.mmapd", 1000, "100GiB"], got
        assert got["log"]["level"] == "warn"
        assert settings("--config printed.toml") == got
        Path(folder, "a.yml").write_text("name: 'file'\ndata-dir:\nlog-outputs: [stderr]\ncipher-suites: []\n"
                                         "watch-progress-notify-interval: 2000000000\n")
        got = settings("etcd --config-file a.yml --name flag", ETCD_DATA_DIR="variable")
        assert (got["storage"]["db"], got["watch"]["progress"]) == ("file.etcd/db.mmapd", "2s"), got
        Path(folder, "b.yml").write_text("peer-transport-security:\n  auto-tls: true\n")
        Path(folder, "old/member").mkdir(parents=True)
        for flags, message in [
                ("--auto-tls", "--cert-file"), ("--config-file b.yml", "--peer-auto-tls is not supported"),
                ("--nmae=a", "unknown flag"), ("--log-level=info", "ETCD_LOG_LEVEL: conflicts"),
                ("--data-dir old", "mmapd restore snapshot.db"), ("--election-timeout=1s", "integer"),
                ("--initial-cluster a=http://127.0.0.1:1", "no member is named"), ("--listen-peer-urls=,", "a URL"),
                ("--initial-cluster-state existing", "no other member"),
                ("--listen-peer-urls https://127.0.0.1:1", "--peer-cert-file")]:
            done = attempt(f"etcd {flags}", ETCD_LOG_LEVEL="info")
            assert done.returncode in (2, 78) and message in done.stderr, done
        assert [path.name for path in Path(folder, "old").iterdir()] == ["member"]
        assert "mmapd etcd" in attempt("", ETCD_NAME="a").stderr
        assert "--snapshot-count has no effect" in attempt("etcd --snapshot-count 5").stderr
        assert "no authentication" in attempt("", MMAPD_CLIENTS__LISTEN="http://192.0.2.1:1").stderr
        assert attempt("", MMAPD_NODE__ALSO_LISTEN="192.0.2.1:1").returncode == 78


def members(mmapd: Path) -> None:
    with Deployment(mmapd, mmapd) as store:
        def expect(ids: dict[int, int]) -> None:
            wanted = [{"ID": id_, "name": NAMES[node], "peerURLs": [store.peers[node]], "clientURLs": [store.urls[node]]}
                      for id_, node in ids.items()]
            wait_for(lambda: store.ctl("member list")["members"] == wanted, f"the members are {wanted}")

        expect({1: 1, 2: 2, 3: 0})
        store.ctl("put color blue")
        assert get(f"http://127.0.0.2:{store.ports[1]}/v1/keys/color") == b"blue"
        for url, peer in zip(store.urls, store.peers, strict=True):
            assert get(f"{url}/v1/keys/color?redirect=true") == b"blue"
            assert [status(f"{it}/v1/raft/founder") for it in (url, peer)] == [404, 200]
            assert status(f"{peer}/v1/keys/color") == 404
        metrics(store)
        store.add()
        expect({1: 1, 2: 2, 3: 0, 4: 3})
        store.eventually("etcdctl member remove 2")
        store.kill(2)
        store.kill(3)
        store.start(3)
        store.wait_until_ready()
        expect({1: 1, 3: 0, 4: 3})
        assert store.ctl("get color", 3)["count"] == 1
        store.kill(3)
        rejects(store, "rm -r 3; set -a; . ./3.env; timeout 60 ./etcd", "member 4 has started before")


def metrics(store: Deployment) -> None:
    leader = store.leader()
    store.shell("etcdctl del none; etcdctl del none; ! etcdctl get color --rev 99999", leader)

    def total(name: str, label: str = "", node: int = leader) -> float:
        lines = re.findall(rf"^{name}(?:_count)?(\{{.*\}})? (\S+)$", get(f"{store.urls[node]}/metrics").decode(), re.MULTILINE)
        assert lines, f"{name} is missing"
        return sum(float(value) for labels, value in lines if label in labels)

    page = (ROOT / "docs/replace-etcd.md").read_text()
    for start, choices, end in re.findall(r"`((?:etcd|grpc)_\w+)\{(.*?)\}(\w*)`", page):
        for choice in choices.split(","):
            assert total(start + choice + end) > 0 or re.search("pending|fail|backend_commit", choice), choice
    wait_for(lambda: total("grpc_server_handled_total", '"OK",grpc_method="DeleteRange"') == 2, "two deletions")
    wait_for(lambda: total("grpc_server_handled_total", "OutOfRange") == 1, "one failed call")
    wait_for(lambda: sum(total("etcd_server_is_leader", node=node) for node in range(3)) == 1, "one leader")
    assert total("etcd_server_quota_backend_bytes") == 2 << 30


def learner_with_authentication(mmapd: Path) -> None:
    with Deployment(mmapd, mmapd, 1) as store:
        store.add("--learner")
        store.shell("etcdctl user add root:secret; etcdctl user grant-role root root; etcdctl auth enable")
        store.ctl_settings["ETCDCTL_USER"] = "root:secret"
        store.ctl("put color blue", 1)
        assert status(f"{store.urls[1]}/v1/keys/color") == 401
        assert store.ctl("member list")["members"][1]["isLearner"]
        store.eventually("etcdctl member promote 2")
        assert "isLearner" not in store.ctl("member list")["members"][1]


def migration_from_the_distribution(mmapd: Path) -> None:
    """Debian 12 has etcd 3.4."""
    migration(mmapd, install.debian("etcd-server") / "usr/bin/etcd")


def migration(mmapd: Path, etcd: Path | None = None) -> None:
    with Deployment(mmapd, etcd or install.etcd()) as store:
        for batch in range(20):
            puts = [{"request_put": {"key": b"app/%d\xff" % (batch * 50 + n), "value": bytes([batch]) * 10 * n}} for n in range(100)]
            store.post("/v3/kv/txn", {"success": puts})
        store.post("/v3/kv/put", {"key": b"large", "value": b"x" * 500_000})
        lease = store.ctl("lease grant 600")["ID"]
        store.shell(f"""etcdctl compact 10; etcdctl del --prefix app/1; etcdctl put leased 1; etcdctl del leased
            etcdctl put leased 2 --lease {lease:x}; etcdctl role add app
            etcdctl role grant-permission app --prefix read app/; etcdctl user add app:word
            etcdctl user grant-role app app; etcdctl user add root:secret; etcdctl user grant-role root root""")
        store.shell("etcdctl auth enable")
        store.ctl_settings["ETCDCTL_USER"] = "root:secret"
        before = store.ctl("get --prefix ''")

        store.replace(mmapd)
        for node in range(3):
            assert store.ctl("get --prefix ''", node)["kvs"] == before["kvs"]
        assert status(f"{store.urls[0]}/v1/keys/large") == 401
        assert "app/2" in store.shell("ETCDCTL_USER=app:word etcdctl get --prefix app/20 -w fields")
        rejects(store, "ETCDCTL_USER=app:word etcdctl put app/2 x", "permission denied")
        rejects(store, f"etcdctl get large --rev {before['header']['revision']}", "compacted")
        assert store.ctl(f"lease timetolive {lease:x}")["granted-ttl"] == 600
        assert store.ctl("put large small")["header"]["revision"] > before["header"]["revision"] + 10**9
        store.ctl(f"lease revoke {lease:x}")
        after = store.ctl("get --prefix ''")
        assert after["count"] == before["count"] - 1
        digests = set()
        for copy in "abc":
            store.shell(f"mmapd restore snapshot.db --data-dir {copy}")
            report = store.shell(f"mmapd check {copy}/db.mmapd {copy}/log")
            digests.add(re.findall(r"digest of the keys: (\w{32})", report)[0])
        assert len(digests) == 1

        store.replace(install.etcd())
        store.ctl_settings.clear()
        assert store.ctl("get --prefix ''")["kvs"] == after["kvs"]
        unusable_snapshots(store)


def unusable_snapshots(store: Deployment) -> None:
    store.shell(f"etcdctl put long{'g' * 5000} 1; {SAVE}")
    intact = (store.folder / "snapshot.db").read_bytes()
    for contents, flags, message in [
            (intact, "", 'too large: "longg'), (intact[:-32], "--skip-hash-check", 'too large: "longg'),
            (intact[:-100], "", "bad.db: the snapshot is truncated"),
            (intact[:20_000], "--skip-hash-check", "bad.db: the file is truncated"),
            (intact[:20_000] + b"flip" + intact[20_004:], "", "bad.db: the snapshot does not match")]:
        (store.folder / "bad.db").write_bytes(contents)
        rejects(store, f"mmapd restore bad.db --data-dir never {flags}", message)
        assert not (store.folder / "never").exists()


def certificates(mmapd: Path) -> None:
    """One CA signs the certificates of members and clients, as with kubeadm."""
    store = Deployment(mmapd, mmapd, 1)
    new = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=$n -keyout $n.key -out $n.pem"
    with store:
        store.shell(f"""n=ca; {new}
            for n in member root app; do {new} -CA ca.pem -CAkey ca.key -addext basicConstraints=CA:FALSE \\
                -addext subjectAltName=IP:127.0.0.1,IP:127.0.0.2; done
            sed -i '/PEER_URLS\\|CLUSTER=/s/http:/https:/; s|http://127.0.0.2|https://127.0.0.2|' 0.env""")
        store.kill(0)
        probes = [f"http://127.0.0.1:{free_port()}" for _ in range(2)]
        files = {"CERT": "member.pem", "KEY": "member.key", "TRUSTED_CA": "ca.pem"}
        store.settings = {f"ETCD_{side}{name}_FILE": file for name, file in files.items() for side in ("", "PEER_")} | {
            "ETCD_CLIENT_CERT_AUTH": "true", "ETCD_TLS_MIN_VERSION": "TLS1.3",
            "ETCD_LISTEN_METRICS_URLS": ",".join(probes)}
        store.start(0)
        client, peer = f"https://127.0.0.2:{store.ports[0]}", store.peers[0].replace("http:", "https:")

        def code(name: str, target: str) -> int:
            identity = f"--cert {name}.pem --key {name}.key" if name else ""
            return int(store.shell(f"curl -so /dev/null -w '%{{http_code}}' --cacert ca.pem {identity} {target} || true"))

        store.shell("""etcdctl put a 1; etcdctl put b 2; etcdctl role add app; etcdctl role grant-permission app read a
            for n in root app; do etcdctl user add $n --no-password; etcdctl user grant-role $n $n; done""")
        assert [code(name, f"{client}/v1/keys/b") for name in ("", "app", "member")] == [0, 200, 200]
        assert code("app", f"--tls-max 1.2 {client}/livez") == 0
        store.shell("etcdctl auth enable")
        assert [code(name, f"{client}/v1/keys/b") for name in ("root", "app", "member")] == [200, 403, 401]
        assert code("app", f"{client}/v1/keys/a") == 200
        assert [code(name, f"{peer}/v1/status") for name in ("", "member")] == [0, 200]
        assert [status(url + path) for url in probes for path in ("/metrics", "/v1/keys/a")] == [200, 404] * 2


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("mmapd", type=absolute)
    arguments = parse(parser)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    checks = named(configuration, members, learner_with_authentication, migration, migration_from_the_distribution, certificates)
    run_checks(select(checks, arguments), arguments.mmapd)


if __name__ == "__main__":
    main()
