"""What people do with etcdctl, on three nodes. suites.py runs these scenarios in their order, on one cluster.

Revisions are only ever compared, since those of mmapd have gaps.
"""

import base64
import contextlib
import json
import re
import shlex
import shutil
import signal
import subprocess
import tempfile
import threading
import traceback
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tests.e2e.etcd import install
from tests.support.nodes import Etcd, Store, environment, free_port, wait_for

SECONDS = 30
COMPACTED = "required revision has been compacted"


@dataclass
class Running:
    process: subprocess.Popen[bytes]
    output: Path

    def words(self) -> list[str]:
        return self.output.read_text().split()

    def wait_for(self, text: str) -> None:
        wait_for(lambda: text in self.output.read_text(), f"etcdctl prints {text!r}", SECONDS)

    def interrupt(self) -> None:
        self.process.send_signal(signal.SIGINT)
        assert self.process.wait(SECONDS) == 0


@dataclass
class Client:
    """etcdctl. Commands and answers are printed, so the log shows why an assertion failed."""

    urls: list[str]

    def arguments(self, command: str) -> list[str]:
        print(f"$ etcdctl {command}")
        return [str(install.etcdctl()), f"--endpoints={','.join(self.urls)}", "--dial-timeout=10s",
                "--command-timeout=20s", *shlex.split(command)]

    def attempt(self, command: str, stdin: str = "", seconds: float = SECONDS) -> subprocess.CompletedProcess[str]:
        done = subprocess.run(self.arguments(command), input=stdin, env=environment(), capture_output=True,
                              text=True, timeout=seconds, check=False)
        print(done.stdout[-2000:] + done.stderr[-2000:], end="")
        return done

    def run(self, command: str, stdin: str = "") -> str:
        done = self.attempt(command, stdin)
        done.check_returncode()
        return done.stdout

    def json(self, command: str) -> Any:
        return json.loads(self.run(f"--write-out=json {command}"))

    def prints(self, command: str, words: str, stdin: str = "") -> None:
        assert self.run(command, stdin).split() == words.split()

    def refuses(self, command: str, why: str, stdin: str = "") -> None:
        done = self.attempt(command, stdin)
        assert done.returncode and why in done.stderr

    def put(self, *pairs: str) -> list[int]:
        """The revision of each write."""
        return [self.json(f"put {pair}")["header"]["revision"] for pair in pairs]

    def grant(self, seconds: int) -> str:
        return f"{self.json(f'lease grant {seconds}')['ID']:016x}"

    def wait_for_keys(self, prefix: str, number: int) -> None:
        wait_for(lambda: self.json(f"get --prefix {prefix}").get("count", 0) == number,
                 f"{number} keys begin with {prefix}", SECONDS)

    @contextlib.contextmanager
    def background(self, command: str, stdin: str = "") -> Iterator[Running]:
        with (tempfile.NamedTemporaryFile() as output,
              subprocess.Popen(self.arguments(command), env=environment(), stdin=subprocess.PIPE, stdout=output,
                               bufsize=0) as process):
            try:
                assert process.stdin
                process.stdin.write(stdin.encode())
                yield Running(process, Path(output.name))
            finally:
                process.kill()
                print(f"{command} printed:\n{Path(output.name).read_text()}")


Scenario = Callable[[Client, Store], None]
SCENARIOS: list[Scenario] = []


def scenario(function: Scenario) -> Scenario:
    SCENARIOS.append(function)
    return function


def passes(one: Scenario, store: Store) -> bool:
    print(f"\n=== {one.__name__}")
    try:
        ctl = Client(store.urls)
        ctl.run("del --prefix ''")
        one(ctl, store)
    except (AssertionError, LookupError, OSError, TypeError, ValueError, subprocess.SubprocessError):
        print(f"{traceback.format_exc()}=== {one.__name__} FAILED")
        return False
    return True


# Keys

@scenario
def put_and_get_at_every_node(ctl: Client, store: Store) -> None:
    first, second, third = (Client([url]).put(f"a {node}")[0] for node, url in enumerate(store.urls))
    assert first < second < third
    for url in store.urls:
        [kv] = Client([url]).json("get a")["kvs"]
        assert (kv["create_revision"], kv["mod_revision"], kv["version"]) == (first, third, 3)
        Client([url]).prints("get a --consistency=s", "a 2")
    ctl.prints("get missing", "")
    ctl.refuses("put '' 1", "key is not provided")


@scenario
def put_large_value(ctl: Client, _: Store) -> None:
    value = "ä\0\n" * 250_000
    ctl.run("put a", value)
    assert base64.b64decode(ctl.json("get a")["kvs"][0]["value"]).decode() == value


@scenario
def put_prev_kv(ctl: Client, _: Store) -> None:
    ctl.prints("put a 1 --prev-kv", "OK")
    ctl.prints("put a 2 --prev-kv", "OK a 1")


@scenario
def put_ignore_value(ctl: Client, _: Store) -> None:
    ctl.refuses("put a --ignore-value", "key not found")
    lease = ctl.grant(600)
    ctl.put("a 1", f"a --ignore-value --lease={lease}")
    ctl.prints("get a", "a 1")
    assert ctl.json("get a")["kvs"][0]["lease"] == int(lease, 16)


@scenario
def put_ignore_lease(ctl: Client, _: Store) -> None:
    ctl.refuses("put a 1 --ignore-lease", "key not found")
    lease = ctl.grant(600)
    ctl.put(f"a 1 --lease={lease}", "a 2 --ignore-lease")
    ctl.prints("get a", "a 2")
    assert ctl.json("get a")["kvs"][0]["lease"] == int(lease, 16)
    ctl.put("a 3")
    assert "lease" not in ctl.json("get a")["kvs"][0]


@scenario
def get_ranges(ctl: Client, _: Store) -> None:
    ctl.put("a 1", "b 2", "bb 3", "c 4")
    ctl.prints("get b --prefix", "b 2 bb 3")
    ctl.prints("get bb --from-key", "bb 3 c 4")
    ctl.prints("get a bb", "a 1 b 2")
    ctl.prints("get c a", "")
    ctl.prints("get '' --prefix --keys-only", "a b bb c")


@scenario
def get_limit(ctl: Client, _: Store) -> None:
    ctl.put("a 1", "b 2", "c 3")
    ctl.prints("get a z --limit=2", "a 1 b 2")
    for limit, more in ((2, True), (3, False)):
        page = ctl.json(f"get a z --limit={limit}")
        assert (page["count"], page.get("more", False)) == (3, more)


@scenario
def get_sorted(ctl: Client, _: Store) -> None:
    ctl.put("b 0", "c 0", "a 0", "a 0", "c 2", "a 1", "a 1", "b 0", "b 3")
    for target, keys in {"KEY": "a b c", "CREATE": "b c a", "MODIFY": "c a b", "VERSION": "c b a",
                         "VALUE": "a c b"}.items():
        get = f"get a z --keys-only --sort-by={target}"
        ctl.prints(get, keys)
        ctl.prints(f"{get} --order=DESCEND", keys[::-1])
        ctl.prints(f"{get} --order=ASCEND --limit=1", keys[0])
        ctl.prints(f"{get} --order=DESCEND --limit=1", keys[-1])


@scenario
def get_revision(ctl: Client, _: Store) -> None:
    first, second, third = ctl.put("a 1", "b 2", "a 3")
    ctl.run("del b")
    ctl.prints(f"get a z --rev={first}", "a 1")
    ctl.prints(f"get a z --rev={second}", "a 1 b 2")
    assert ctl.json(f"get a --rev={first}")["header"]["revision"] > third
    ctl.refuses(f"get a --rev={third + 10**9}", "required revision is a future revision")


@scenario
def delete(ctl: Client, _: Store) -> None:
    ctl.put("a 1", "b 2", "bb 3", "c 4", "d 5", "e 6", "f 7")
    ctl.prints("del a", "1")
    ctl.prints("del a", "0")
    ctl.prints("del b --prefix --prev-kv", "2 b 2 bb 3")
    ctl.prints("del c d", "1")
    ctl.prints("del e --from-key", "2")
    ctl.prints("get a z", "d 5")


@scenario
def txn(ctl: Client, _: Store) -> None:
    [revision] = ctl.put("a 1")
    text = (f'value("a") = "1"\nmod("a") = "{revision}"\nversion("a") < "2"\ncreate("b") = "0"\n\n'
            "put a 2\nput b 3\nget a\n\ndel b\nget a z\n\n")
    ctl.prints("txn", "SUCCESS OK OK a 2", text)
    a, b = ctl.json("get a z")["kvs"]
    assert a["mod_revision"] == b["mod_revision"] > revision
    ctl.prints("txn", "FAILURE 1 a 2", text)
    ctl.refuses("txn", "duplicate key given in txn request", "\nput a 1\nput a 2\n\n\n")


@scenario
def compaction(ctl: Client, _: Store) -> None:
    first, second, third = ctl.put("a 1", "a 2", "a 3")
    ctl.run(f"compaction --physical {second}")
    ctl.prints(f"get a --rev={second}", "a 2")
    ctl.refuses(f"get a --rev={first}", COMPACTED)
    ctl.refuses(f"watch a --rev={first}", COMPACTED)
    ctl.refuses(f"compaction {second}", COMPACTED)
    ctl.refuses(f"compaction {third + 10**9}", "required revision is a future revision")


# Watches, leases, locks

@scenario
def watch_past_and_present(ctl: Client, _: Store) -> None:
    revision = ctl.put("a1 old", "a1 new")[1]
    with ctl.background(f"watch a --prefix --prev-kv --rev={revision}") as watch:
        watch.wait_for("new")
        ctl.run("del a1")
        ctl.put("b other", "a2 last")
        watch.wait_for("last")
        assert " ".join(watch.words()) == "PUT a1 old a1 new DELETE a1 new a1 PUT a2 last"


@scenario
def watch_twice_with_progress(ctl: Client, _: Store) -> None:
    with ctl.background("watch --interactive", "watch a\nwatch b d\nprogress\n") as watch:
        watch.wait_for("progress notify")
        ctl.put("d outside", "a 1", "c 2")
        watch.wait_for("PUT\na\n1")
        watch.wait_for("PUT\nc\n2")
        assert watch.words().count("PUT") == 2


@scenario
def lease_revoke(ctl: Client, _: Store) -> None:
    lease = ctl.grant(600)
    ctl.put(f"a 1 --lease={lease}", "b 2")
    assert lease in ctl.run("lease list")
    told = ctl.json(f"lease timetolive {lease} --keys")
    assert 500 < told["ttl"] <= told["granted-ttl"] == 600
    assert [base64.b64decode(key) for key in told["keys"]] == [b"a"]
    assert "TTL(600)" in ctl.run(f"lease keep-alive --once {lease}")
    ctl.run(f"lease revoke {lease}")
    ctl.prints("get a z", "b 2")
    assert "already expired" in ctl.run(f"lease timetolive {lease}")
    for command in (f"lease revoke {lease}", f"lease keep-alive --once {lease}", f"put a 1 --lease={lease}"):
        ctl.refuses(command, "requested lease not found")


@scenario
def lease_keep_alive_and_expiry(ctl: Client, store: Store) -> None:
    follower = Client([store.urls[store.leader() - 1]])
    lease = ctl.grant(4)
    with follower.background(f"lease keep-alive {lease}"):
        ctl.put(f"kept 1 --lease={lease}", f"left 2 --lease={ctl.grant(6)}")
        ctl.wait_for_keys("left", 0)
        ctl.prints("get kept", "kept 1")
    ctl.wait_for_keys("kept", 0)


@scenario
def lock(ctl: Client, store: Store) -> None:
    with Client(store.urls[:1]).background("lock job") as holder:
        holder.wait_for("job/")
        with Client(store.urls[1:]).background("lock job echo done") as waiter:
            ctl.wait_for_keys("job/", 2)
            assert not waiter.words()
            holder.interrupt()
            assert waiter.process.wait(SECONDS) == 0 and waiter.words() == ["done"]
    ctl.prints("get --prefix job/", "")


@scenario
def lock_of_a_killed_holder(ctl: Client, _: Store) -> None:
    with ctl.background("lock --ttl=3 job") as holder:
        holder.wait_for("job/")
    ctl.prints("lock job echo done", "done")


@scenario
def elect(ctl: Client, _: Store) -> None:
    with ctl.background("elect --listen boss") as observer, ctl.background("elect boss first") as first:
        first.wait_for("first")
        observer.wait_for("first")
        with ctl.background("elect boss second") as second:
            ctl.wait_for_keys("boss/", 2)
            assert not second.words()
            first.interrupt()
            second.wait_for("second")
            observer.wait_for("second")
            assert observer.words() == first.words() + second.words()


# The cluster

def member_ids(ctl: Client) -> list[int]:
    """In the order of the nodes."""
    return [one["Status"]["header"]["member_id"] for one in ctl.json("endpoint status")]


@scenario
def member_list(ctl: Client, store: Store) -> None:
    members = ctl.json("member list")["members"]
    assert all(one["name"] and one["peerURLs"] for one in members)
    assert {one["ID"]: one["clientURLs"] for one in members} == {
        member: [url] for member, url in zip(member_ids(ctl), store.urls, strict=True)}


@scenario
def endpoint_status(ctl: Client, store: Store) -> None:
    told = [one["Status"] for one in ctl.json("endpoint status")]
    assert [one["leader"] for one in told] == 3 * [member_ids(ctl)[store.leader()]]
    assert len({one["header"]["cluster_id"] for one in told}) == 1
    for one in told:
        assert one["version"].startswith("3.") and one["dbSize"] and one["raftIndex"] and one["raftTerm"]


@scenario
def endpoint_health(_: Client, store: Store) -> None:
    told = Client(store.urls[:1]).json("endpoint health --cluster")
    assert {one["endpoint"] for one in told if one["health"]} == set(store.urls)


@scenario
def endpoint_hashkv(ctl: Client, store: Store) -> None:
    hashes = []
    for pair in ("a 1", "a 2"):
        [revision] = ctl.put(pair)
        # A node hashes what it has, and a read makes it catch up.
        for url in store.urls:
            Client([url]).prints("get a", pair)
        hashes.append([one["HashKV"]["hash"] for one in ctl.json(f"endpoint hashkv --rev={revision}")])
    assert all(one == 3 * one[:1] for one in hashes) and hashes[0] != hashes[1]


@scenario
def move_leader(ctl: Client, store: Store) -> None:
    heir = (store.leader() + 1) % 3
    ctl.run(f"move-leader {member_ids(ctl)[heir]:x}")
    assert store.leader() == heir
    ctl.prints("put a 1", "OK")


@scenario
def alarm_list(ctl: Client, _: Store) -> None:
    ctl.prints("alarm list", "")


@scenario
def defrag(ctl: Client, _: Store) -> None:
    ctl.put("a 1")
    assert ctl.run("defrag").count("Finished defragmenting") == 3
    ctl.prints("get a", "a 1")


@scenario
def snapshot_save_status_restore(_: Client, store: Store) -> None:
    ctl, file = Client(store.urls[:1]), store.folder / "snapshot"
    # Enough pages for two levels of branches, and values of several pages.
    for batch in range(10):
        puts = [{"request_put": {"key": f"s/{n}/{batch}".encode(), "value": b"v" * 97 * n}} for n in range(100)]
        store.post("/v3/kv/txn", {"success": puts})
    lease = ctl.grant(600)
    ctl.put(f"s/1/1 leased --lease={lease}")
    ctl.run("del --prefix s/2")
    saved = ctl.json("get --prefix s/")
    ctl.run(f"snapshot save '{file}'")
    assert ctl.json(f"snapshot status '{file}'")["totalKey"] >= saved["count"]
    if not isinstance(store, Etcd):
        subprocess.run([store.binary, "verify", file], timeout=SECONDS, check=True)
    with Etcd(install.etcd()) as etcd:
        etcd.kill(0)
        shutil.rmtree(etcd.folder / "0")
        ctl.run(f"snapshot restore '{file}' --name=n0 --data-dir='{etcd.folder / '0'}' "
                f"--initial-cluster=n0={etcd.peers[0]} --initial-advertise-peer-urls={etcd.peers[0]}")
        etcd.start(0)
        restored = Client(etcd.urls)
        assert restored.json("get --prefix s/")["kvs"] == saved["kvs"]
        assert restored.put("a 1")[0] > saved["header"]["revision"]
        restored.run(f"lease revoke {lease}")
        deleted = restored.json("del --prefix s/")
        assert deleted["deleted"] == saved["count"] - 1
        restored.run(f"compact --physical {deleted['header']['revision']}")
        restored.prints("get a", "a 1")


def mirror(source: Store, target: Store) -> None:
    def contents(store: Store) -> dict[str, str]:
        kvs = store.post("/v3/kv/range", {"key": b"m/", "range_end": b"m0"}).get("kvs", [])
        return {kv["key"]: kv["value"] for kv in kvs}

    def write() -> None:
        n = 0
        while not stop.is_set():
            n += 1
            # No key is written again, so no later write can hide a lost one.
            source.post("/v3/kv/put", {"key": b"m/new/%d" % n, "value": b"%d" % n})
            if n % 3 == 0:
                source.post("/v3/kv/deleterange", {"key": b"m/old/%d" % n})
            # Slowly enough for the mirror to keep up.
            stop.wait(0.02)

    # More than the 1000 keys that make-mirror reads at once.
    for first in range(0, 1200, 100):
        puts = [{"request_put": {"key": b"m/old/%d" % n, "value": b"%d" % n}} for n in range(first, first + 100)]
        source.post("/v3/kv/txn", {"success": puts})
    Client(source.urls).put("outside 1")
    stop = threading.Event()
    with (ThreadPoolExecutor() as pool,
          Client(source.urls).background(f"make-mirror --prefix=m/ --dest-prefix=m/ {target.urls[0]}")):
        writer = pool.submit(write)
        try:
            wait_for(lambda: contents(target), "the copy has begun")
            Client(source.urls).put("m/later 1")
            wait_for(lambda: target.post("/v3/kv/range", {"key": b"m/later"}).get("kvs"), "changes are mirrored")
        finally:
            stop.set()
        writer.result()
        wanted = contents(source)
        assert len(wanted) > 1200
        wait_for(lambda: contents(target) == wanted, "both stores hold the same")
    Client(target.urls).prints("get outside", "")


@scenario
def make_mirror_from_etcd(_: Client, store: Store) -> None:
    with Etcd(install.etcd()) as other:
        mirror(other, store)


@scenario
def make_mirror_to_etcd(_: Client, store: Store) -> None:
    with Etcd(install.etcd()) as other:
        mirror(store, other)


@scenario
def check_perf(ctl: Client, _: Store) -> None:
    """Its verdicts on speed stay in the log: they judge the machine and the build as much as the store."""
    told = ctl.attempt("check perf --load=s", seconds=120).stdout
    assert re.search(r"Throughput.* [1-9]\d* writes/s", told) and "too many errors" not in told
    ctl.prints("get --prefix '' --keys-only", "")


ACCOUNT_COMMANDS = """
    auth enable; auth disable; user add root:pw; user add root:pw; user add bob:pw; user add cert --no-password
    user list; user get nobody; user delete nobody; role add app; role add app; role add ''; role get nothing
    role grant-permission app readwrite app/ --prefix; role grant-permission app write motd
    role grant-permission app read motd; role grant-permission app read c e; role grant-permission app read e g
    role grant-permission app write x --from-key; role grant-permission app read z a
    role grant-permission nothing read a; role get app; role revoke-permission app app/
    role add all; role grant-permission all read '' --prefix; role get all; role revoke-permission all '' --prefix
    user grant-role bob app; user grant-role bob app; user grant-role bob nothing; user revoke-role bob all
    user get bob --detail; auth enable; get motd; user list; --user=bob:wrong get motd; --user=nobody:pw get motd
    BOB put app/a 1; BOB get app/ --prefix; BOB put motd 1; BOB get d f; BOB get d h; BOB put y 1; BOB get y
    BOB user get bob; BOB role get app; BOB user get root; BOB role get all; BOB user list; BOB role list
    BOB user grant-role bob root; BOB user passwd bob --interactive=false; BOB auth disable
    ROOT auth enable; ROOT role list; ROOT role get root; ROOT user delete root; ROOT role delete root
    ROOT user revoke-role root root; ROOT role revoke-permission app app/ --prefix; BOB get app/a
    ROOT role delete app; ROOT user get bob; ROOT user passwd bob --interactive=false; BOB user get bob
    --user=bob:new user get bob
"""


@scenario
def users_roles_and_auth(ctl: Client, _: Store) -> None:
    """Each command prints what it prints on etcd."""

    def outcome(client: Client, command: str) -> tuple[int, str, list[str]]:
        done = client.attempt(command.replace("BOB", "--user=bob:pw").replace("ROOT", "--user=root:pw"), "new\n")
        # etcd's tokens expire. The client logs that and retries.
        log = re.sub(r'^\{"level":"warn".*invalid auth token.*', "", done.stderr, flags=re.MULTILINE)
        return done.returncode, done.stdout, re.findall(r"^Error: .*|code = \w+", log, re.MULTILINE)

    try:
        with Etcd(install.etcd(), settings={"ETCD_BCRYPT_COST": "4"}) as other:
            different = [command for command in re.split("[;\n]", ACCOUNT_COMMANDS.strip())
                         if outcome(ctl, command) != outcome(Client(other.urls), command)]
        assert not different, different
        for command in ("member list", "endpoint health", "endpoint status", "lease grant 5"):
            ctl.run(f"--user=bob:new {command}")
        assert "Authentication Status: true" in ctl.run("--user=root:pw auth status")
    finally:
        ctl.run("--user=root:pw auth disable")


# Last, since a failure leaves another cluster behind.
@scenario
def member_add_and_remove(_: Client, store: Store) -> None:
    ctl, url = Client([store.urls[store.leader()]]), f"http://127.0.0.1:{free_port()}"
    before = ctl.json("member list")["members"]
    added = ctl.json(f"member add fourth --learner --peer-urls={url}")["member"]["ID"]
    [learner] = [one for one in ctl.json("member list")["members"] if one.get("isLearner")]
    assert (learner["ID"], learner["peerURLs"]) == (added, [url])
    ctl.refuses(f"member promote {added:x}", "can only promote a learner member which is in sync with leader")
    ctl.run(f"member remove {added:x}")
    assert ctl.json("member list")["members"] == before
    ctl.refuses(f"member remove {added:x}", "member not found")
