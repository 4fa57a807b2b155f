"""`mmapd etcd` among the tools around etcd: python3 -m tests.e2e.etcd.tools MMAPD [--previous MMAPD] [CHECK...]

The checks run in a network namespace of their own, because nodes listen on all addresses.
"""

import argparse
import contextlib
import json
import socket
import ssl
import subprocess
import sys
import tomllib
from pathlib import Path

from tests.e2e.etcd import install
from tests.e2e.etcd.deployment import SAVE, Deployment
from tests.e2e.etcd.replacement import rejects
from tests.support.checks import absolute, named, parse, run_checks, select
from tests.support.commands import ROOT, isolated, raise_loopback
from tests.support.nodes import free_port, get, wait_for

READY = "ready to serve client requests"
HELD = {"MMAPD_CLUSTER__HOLD_UPGRADE": "true"}
ETCDUTL = """etcdutl snapshot restore snapshot.db --data-dir "$ETCD_DATA_DIR" --name "$ETCD_NAME" \\
    --initial-cluster "$ETCD_INITIAL_CLUSTER" --initial-advertise-peer-urls "$ETCD_INITIAL_ADVERTISE_PEER_URLS" """


def refuses_to_start(store: Deployment, binary: str, message: str, node: int = 0) -> None:
    rejects(store, f"set -a; . ./{node}.env; timeout 60 {binary}", message)


def restart(store: Deployment, between: str = "") -> None:
    """Stops all members, runs a script with each one's variables, and starts them again."""
    nodes = range(len(store.urls))
    for node in list(store.processes):
        store.kill(node)
    for node in nodes:
        store.shell(f". ./{node}.env\n{between}")
    for node in nodes:
        store.start(node)


def etcd_put_back(mmapd: Path) -> None:
    with Deployment(mmapd, mmapd, 1) as store:
        store.ctl("put color blue")
        wait_for((store.folder / "0/member").is_file, "the file `member` exists")
        store.shell(SAVE)
        store.kill(0)
        refuses_to_start(store, "etcd", "member: not a directory")
        store.start(0)
        assert store.ctl("get color")["count"] == 1

        # The file alone is no data, and a restore creates it before the first start.
        store.kill(0)
        store.shell("mkdir a; cp 0/member a; mmapd restore snapshot.db --data-dir a; test -f a/member")
        store.shell(f"mkdir d; cp 0/member d; mmapd init --dir d --advertise 127.0.0.1:{free_port()} --no-start")
        store.shell("mv 0 old; mmapd restore snapshot.db --data-dir 0")
        refuses_to_start(store, "etcd", "member: not a directory")

        # etcd could start beside the data of earlier releases.
        store.shell("rm 0/member; etcdutl snapshot restore snapshot.db --data-dir other; mv other/member 0")
        refuses_to_start(store, "./etcd", "holds the data of both mmapd and etcd")
        store.shell("mv 0/member other")
        store.start(0)
        assert store.ctl("get color")["count"] == 1
        store.replace(install.etcd())
        assert store.ctl("get color")["count"] == 1


def held_upgrade(mmapd: Path, previous: Path | None = None) -> None:
    """Without a previous release, the current one with a held upgrade takes its place."""
    old_settings = {} if previous else HELD
    store = Deployment(mmapd, previous or mmapd, 1)
    store.settings = old_settings
    with store:
        store.ctl("put color blue")
        store.install(mmapd)
        store.settings = HELD
        restart(store)
        store.ctl("put size large")
        store.install(previous or mmapd)
        store.settings = old_settings
        restart(store)
        assert store.ctl("get --prefix ''")["count"] == 2
        store.install(mmapd)
        store.settings = HELD
        restart(store)
        store.shell(f"mmapctl --endpoint {store.urls[0]} cluster upgrade --finalize")
        wait_for((store.folder / "0/member").is_file, "the file `member` exists")


def restored_cluster(mmapd: Path) -> None:
    with Deployment(mmapd, install.etcd()) as store:
        store.shell(f"etcdctl put color blue; etcdctl user add root:secret; etcdctl auth enable; "
                    f"ETCDCTL_USER=root:secret {SAVE}")
        store.ctl_settings["ETCDCTL_USER"] = "root:secret"
        before = store.ctl("get color")["kvs"]
        store.install(mmapd)
        for node in range(3):
            store.kill(node)
        refuses_to_start(store, "./etcd", "holds etcd's data, and was not changed")
        for node in range(3):
            store.shell(f". ./{node}.env; rm -r {node}; {ETCDUTL} --bump-revision 1000 --mark-compacted")
        refuses_to_start(store, "env ETCD_NAME=other ./etcd", 'restored for the member "pg-c"')
        assert "[[cluster.peers]]" in store.shell("set -a; . ./0.env; ./etcd --print-config")
        assert store.shell("ls 0") == "member\n"
        # As with Talos, only the restored data names the members. One import was interrupted.
        store.shell("sed -i '/CLUSTER=/d; s/\"new\"/existing/' ?.env; mv 1/member 1/member.importing")
        store.start(0)
        wait_for(lambda: "not serving clients yet" in store.log(0).read_text(), "the node waits")
        assert READY not in store.log(0).read_text().split("mmapd: imported 1 key")[1]
        store.start(1)
        store.start(2)
        for node in range(3):
            assert store.ctl("get color", node)["kvs"] == before
            assert (store.folder / f"{node}/member").is_file()
        assert len(store.ctl("member list")["members"]) == 3
        rejects(store, "unset ETCDCTL_USER; etcdctl get color", "user name is empty")


def restored_member(mmapd: Path) -> None:
    """With etcdutl's default name and URL, as kubeadm's users restore."""
    with Deployment(mmapd, install.etcd(), 1) as store:
        restore = 'rm -r 0; etcdutl snapshot restore snapshot.db --data-dir 0'
        store.shell(f"etcdctl put color blue; {SAVE}")
        restart(store, restore)
        store.ctl("put size large")
        store.kill(0)
        store.install(mmapd)
        refuses_to_start(store, "./etcd", "holds etcd's data, and was not changed")

        # The import was interrupted between the renames of the database and of the log.
        restart(store, f"""{restore}; mv 0/member 0/member.importing; mmapd restore snapshot.db --data-dir 0
                           mkdir 0/log/restoring; mv 0/log/*.seg 0/log/hard.state 0/log/restoring""")
        assert store.ctl("get --prefix ''")["count"] == 1

        store.shell("""sed -i 's|CLUSTER="|&z=http://127.0.0.1:1,|' 0.env; echo ETCD_WAL_DIR=wal >>0.env""")
        restart(store, f"{restore} --wal-dir wal")
        store.ctl("put shape round")
        restart(store)
        assert store.ctl("get --prefix ''")["count"] == 2
        assert [it["peerURLs"] for it in store.ctl("member list")["members"]] == [store.peers]
        store.shell(SAVE)
        restart(store, f"rm -r wal; {restore} --wal-dir wal")
        assert store.ctl("get --prefix ''")["count"] == 2

        store.shell(f"etcdctl user add root:secret; etcdctl auth enable; ETCDCTL_USER=root:secret {SAVE}")
        store.kill(0)
        store.shell(f"rm -r wal; {restore}")
        refuses_to_start(store, "./etcd", "etcdutl has dropped the accounts")
        assert store.shell("ls 0") == "member\n"


def oversized_role(mmapd: Path) -> None:
    with Deployment(mmapd, install.etcd(), 1) as store:
        store.ctl("role add wide")
        for key in range(257):
            store.post("/v3/auth/role/grant", {"name": "wide", "perm": {"key": b"%d" % key}})
        store.shell(f"{SAVE}\netcdutl snapshot restore snapshot.db --data-dir restored")
        for command in "mmapd restore snapshot.db --data-dir never", "mmapd etcd --data-dir restored":
            rejects(store, f"timeout 60 {command}", 'too many permissions for role "wide": 257')
        assert store.shell("ls restored; test ! -e never") == "member\n"


def options_of_distributions(mmapd: Path) -> None:
    """RKE2's config file, with a cipher list and wildcard addresses as charts have them."""
    allowed = "ECDHE-ECDSA-AES256-GCM-SHA384"
    with Deployment(mmapd, mmapd, 1) as store:
        store.shell("openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=a -keyout a.key "
                    "-out a.pem -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1,IP:::1")
        secure = free_port()
        metrics = free_port()
        peer = int(store.peers[0].rsplit(":", 1)[1])
        config = {
            "name": "a", "data-dir": "rke2", "enable-v2": True,
            "listen-client-urls": f"http://0.0.0.0:{store.ports[0]}", "advertise-client-urls": store.urls[0],
            "listen-client-http-urls": f"https://0.0.0.0:{secure}", "listen-metrics-urls": f"http://0.0.0.0:{metrics}",
            "listen-peer-urls": f"http://0.0.0.0:{peer}", "initial-advertise-peer-urls": f"http://[::1]:{peer}",
            "client-transport-security": {"cert-file": "a.pem", "key-file": "a.key"},
            "socket-options": {"reuse-address": True, "reuse-port": True},
            "cipher-suites": ["TLS_RSA_WITH_AES_128_CBC_SHA", "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384"]}
        (store.folder / "config").write_text(json.dumps(config))
        rejects(store, "./etcd --config-file config --print-config", "v2 clients will fail")
        rejects(store, "./etcd --cipher-suites TLS_RSA_WITH_AES_128_CBC_SHA --print-config", "no listed suite")
        rejects(store, "MMAPD_TLS__CIPHER_SUITES=RC4 mmapd --print-config", "a cipher suite is not supported")
        assert 'log = "a/log"' in store.shell("./etcd --data-dir a --wal-dir a/member/wal --print-config")
        # Talos, with tracing enabled.
        store.shell("./etcd --print-config --auto-tls=false --tls-min-version=TLS1.3 --cert-file=a.pem --key-file=a.key "
                    "--feature-gates=InitialCorruptCheck=true --listen-client-http-urls=https://[::]:2383 "
                    "--experimental-compact-hash-check-enabled=true --distributed-tracing-address=localhost:4317 "
                    "--listen-client-urls=https://[::]:2379 --advertise-client-urls=https://127.0.0.1:2379")
        store.kill(0)
        store.log(0).unlink()
        store.settings = {"ETCD_CONFIG_FILE": '"config"\r'}
        store.start(0)
        wait_for(lambda: READY in store.log(0).read_text(), "the node logs that it is ready")
        assert "v2 clients will fail" in store.log(0).read_text()
        for host in "127.0.0.1", "[::1]":
            for port in store.ports[0], peer, metrics:
                assert get(f"http://{host}:{port}/livez")

        def negotiates(cipher: str) -> bool:
            context = ssl.create_default_context(cafile=store.folder / "a.pem")
            context.maximum_version = ssl.TLSVersion.TLSv1_2
            context.set_ciphers(cipher)
            try:
                with context.wrap_socket(socket.create_connection(("::1", secure)), server_hostname="::1"):
                    return True
            except ssl.SSLError:
                return False

        assert negotiates(allowed)
        assert not negotiates("ECDHE-ECDSA-AES128-GCM-SHA256")
        assert "true" in store.shell(f"curl -sf --tlsv1.3 --cacert a.pem https://127.0.0.1:{secure}/health")

        # `docker --env-file` passes everything after the equals sign.
        plain = {"NAME": "a", "DATA_DIR": "data", "WAL_DIR": "", "CLIENT_CERT_AUTH": "false", "ELECTION_TIMEOUT": "2000",
                 "INITIAL_CLUSTER": "a=http://127.0.0.1:1,b=http://127.0.0.1:2", "INITIAL_CLUSTER_STATE": "new"}

        def printed(form: str) -> dict[str, dict[str, object]]:
            store.ctl_settings = {f"ETCD_{name}": form.format(value) for name, value in plain.items()}
            return tomllib.loads(store.shell("./etcd --print-config"))

        for form in "{}\r", "{}  ", '"{}"', "'{}' \r":
            assert printed(form) == printed("{}"), form
        # Version 0.3.0 stored data under the names with their quotes.
        store.shell(f"""mkdir '"data"' '""'; {SAVE}""")
        assert printed('"{}"')["storage"] == {**printed("{}")["storage"], "db": '"data"/db.mmapd', "log": '""'}
        store.shell("""mmapd restore snapshot.db --data-dir '"data"'; test -f '"data"/db.mmapd' """)


def implied_ipv6(mmapd: Path) -> None:
    with Deployment(mmapd, mmapd, 1) as store, contextlib.ExitStack() as sockets:
        ports = {"CLIENT": store.ports[0], "PEER": int(store.peers[0].rsplit(":", 1)[1]), "METRICS": free_port()}
        for kind, port in ports.items():
            store.shell(f"echo ETCD_LISTEN_{kind}_URLS=http://0.0.0.0:{port} >>0.env")

        def starts_with(warning: str) -> None:
            store.log(0).unlink()
            store.start(0)
            wait_for(lambda: READY in store.log(0).read_text(), "the node logs that it is ready")
            lines = [line for line in store.log(0).read_text().splitlines() if "WARN" in line and warning in line]
            for port in ports.values():
                assert sum(f"[::]:{port}" in line for line in lines) == 1, lines
                assert get(f"http://127.0.0.1:{port}/livez")
            store.kill(0)

        store.kill(0)
        starts_with("also opens IPv6")
        store.shell("set -a; . ./0.env; ./etcd --print-config 2>warnings; grep 'also opens IPv6' warnings")
        for port in ports.values():
            sockets.enter_context(socket.create_server(("::1", port), family=socket.AF_INET6))
        starts_with("using only IPv4")
        explicit = f"http://0.0.0.0:{store.ports[0]},http://[::]:{store.ports[0]}"
        for variable in "ETCD_LISTEN_CLIENT_URLS", "MMAPD_CLIENTS__LISTEN":
            refuses_to_start(store, f"env '{variable}={explicit}' ./etcd", f"cannot listen on [::]:{store.ports[0]}")


def piped_help(mmapd: Path) -> None:
    page = subprocess.check_output([mmapd, "etcd", "--help"])
    assert b"--data-dir" in page and page == subprocess.check_output([mmapd, "help", "etcd"])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("mmapd", type=absolute)
    parser.add_argument("--previous", type=absolute, help="the previous release's binary")
    parser.add_argument("--isolated", action="store_true", help=argparse.SUPPRESS)
    args = parse(parser)
    checks = named(etcd_put_back, restored_cluster, restored_member, oversized_role, options_of_distributions,
                   implied_ipv6, piped_help)
    checks["held_upgrade"] = lambda mmapd: held_upgrade(mmapd, args.previous)
    checks = select(checks, args)
    if not args.isolated:
        install.etcd()
        sys.exit(subprocess.run(isolated("tests.e2e.etcd.tools", *sys.argv[1:], "--isolated"), cwd=ROOT, check=False).returncode)
    raise_loopback()
    run_checks(checks, args.mmapd)


if __name__ == "__main__":
    main()
