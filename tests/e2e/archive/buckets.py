"""Backups to buckets as companies have them:  python3 -m tests.e2e.archive.buckets PATH_TO_MMAPD [--slow|--write-once]

--slow runs the checks that take longer than the timeout for a stalled request, instead of the others.
--write-once makes every proxy a write-once bucket that loses responses.
"""

import argparse
import base64
import contextlib
import json
import os
import shutil
import subprocess
import tempfile
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.error import HTTPError

from tests.e2e.archive.cloud_services import Call, Reply, Service
from tests.e2e.archive.harness import (
    DOMAIN,
    KEY_ID,
    KEYS,
    SeaweedFs,
    archived,
    copy_object,
    isolate,
    read,
    restore_command,
)
from tests.e2e.archive.proxy import (
    DISCONNECT,
    SLOW_DOWN,
    STALL,
    Fault,
    Proxy,
    Request,
    Tunnel,
    create_certificates,
)
from tests.support.checks import absolute, named, parse, run_checks, select
from tests.support.commands import run
from tests.support.nodes import ManagedCluster, Mmapd, free_port, wait_for

KMS_KEY = "arn:aws:kms:eu-west-1:111122223333:key/backups"
FAST = {"MMAPD_BACKUP__INTERVAL": "100ms"}
Variables = Mapping[str, str]


class Site:
    """The binary, and a directory with the proxy's certificates."""

    def __init__(self, binary: Path, directory: Path) -> None:
        self.binary = binary
        self.directory = directory
        self.ca = create_certificates(directory)

    def access(self, proxy: Proxy) -> dict[str, str]:
        return {"AWS_ENDPOINT_URL": proxy.endpoint, "AWS_CA_BUNDLE": str(self.ca)}

    def execute(self, *command: object, env: Variables, code: int = 0) -> str:
        """Returns all of the command's output."""
        done = subprocess.run([str(word) for word in command], env={**os.environ, "HOME": str(self.directory), **env},
                              stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=200, check=False)
        assert done.returncode == code, f"{command} exited with {done.returncode}:\n{done.stdout}"
        return done.stdout

    def restored(self, url: str, env: Variables, *options: str) -> dict[str, str]:
        cluster = Mmapd(self.binary)
        self.execute(*restore_command(cluster, 0, url, *options), env=env)
        with cluster:
            return {item["key"]: item["value"] for item in read(cluster, "/v1/keys")["items"]}

    def failed_restore(self, url: str, env: Variables, code: int) -> str:
        cluster = Mmapd(self.binary)
        try:
            return self.execute(*restore_command(cluster, 0, url), env=env, code=code)
        finally:
            shutil.rmtree(cluster.folder)


def put_and_archive(cluster: ManagedCluster, key: str, value: str) -> int:
    revision = int(json.loads(cluster.ctl("put", key, value, "-o=json"))["revision"])

    def is_archived() -> bool:
        status = cluster.call("GET", "/v1/backups")
        if status["error"]:
            raise OSError(status["error"])
        return any(span["to_revision"] >= revision for span in status["ranges"])

    wait_for(is_archived, f"revision {revision} is archived")
    return revision


def write_keys(file: Path, key_id: str) -> None:
    file.touch(0o600)
    file.write_text(f"AWS_ACCESS_KEY_ID={key_id}\nAWS_SECRET_ACCESS_KEY={KEYS[key_id]}\n")


def put(cluster: Mmapd, key: str, value: str) -> None:
    cluster.post("/v3/kv/put", {"key": key.encode(), "value": value.encode()})


def first(faults: list[Fault], matches: Callable[[Request], bool]) -> Callable[[Request], Fault | None]:
    """A rule that uses up `faults`."""
    return lambda request: faults.pop() if faults and matches(request) else None


def a_strict_bucket_works_for_the_cluster_and_every_command(site: Site) -> None:
    url = "s3://backups/strict"
    keys = site.directory / "keys.env"
    write_keys(keys, KEY_ID)
    with Proxy(site.directory) as proxy, Tunnel(proxy) as tunnel:
        proxy.latency = 0.01
        proxy.object_lock = True
        proxy.virtual_hosts = True
        proxy.kms_key = KMS_KEY
        host = f"{DOMAIN}:{proxy.server_port}"
        named = {"url": url, "endpoint": f"https://{host}", "region": "eu-west-1", "virtual_hosted": "true",
                 "ca_bundle": site.ca, "kms_key_id": KMS_KEY, "credentials": keys}
        settings = {f"MMAPD_BACKUP__{name.upper()}": str(value) for name, value in named.items()}
        settings |= FAST | {"HTTPS_PROXY": tunnel.url}
        with ManagedCluster(site.binary, settings=settings, logs=site.directory) as cluster:
            good = put_and_archive(cluster, "color", "blue")
            keys.write_text("AWS_ACCESS_KEY_ID=")
            put_and_archive(cluster, "color", "green")
            write_keys(keys, "next-id")
            proxy.rule = lambda it: None if it.key_id == "next-id" else Fault(403, "InvalidAccessKeyId")
            cluster.ctl("leader", "--transfer=2")
            put_and_archive(cluster, "color", "red")
            assert set(tunnel.hosts) == {f"backups.{host}"}, tunnel.hosts

            env = {"AWS_ENDPOINT_URL": f"https://{host}", "AWS_DEFAULT_REGION": "eu-west-1",
                   "AWS_VIRTUAL_HOSTED_STYLE_REQUEST": "true", "AWS_CA_BUNDLE": str(site.ca),
                   "AWS_SSE_KMS_KEY_ID": KMS_KEY, "MMAPD_BACKUP__CREDENTIALS": str(keys), "https_proxy": tunnel.url}
            site.execute(site.binary, "revert", "color", f"--from={url}", f"--revision={good}", env=env | cluster.login())
            assert cluster.ctl("get", "color").strip() == "blue"
            put_and_archive(cluster, "size", "large")
        assert site.restored(url, env) == {"color": "blue", "size": "large"}
        site.execute(site.binary, "backups", "verify", f"--from={url}", env=env)
        for no_proxy in ("", DOMAIN):
            tunnel.hosts.clear()
            assert "restorable" in site.execute(site.binary, "backups", f"--from={url}", env=env | {"NO_PROXY": no_proxy})
            assert bool(tunnel.hosts) != bool(no_proxy)
        tunnel.hosts.clear()
        wrong = site.failed_restore(url, env | {"https_proxy": tunnel.url.replace("user", "other")}, 74)
        assert "through the proxy http://127.0.0.1" in wrong and "authorization required" in wrong, wrong
        assert len(tunnel.hosts) == 1, "it was retried"
        assert "tunnel-password" not in wrong + "".join(cluster.log(node).read_text() for node in range(3))
        assert all("/eu-west-1/s3/" in it.headers["authorization"] for it in proxy.requests)


def errors_are_explained_and_only_transient_ones_are_retried(site: Site) -> None:
    url = "s3://backups/errors"
    token = "IQoJb3JpZ2luX2VjEXAMPLE/session+token=="
    with Proxy(site.directory) as proxy:
        env = site.access(proxy)
        faults = [SLOW_DOWN, DISCONNECT, Fault(400, "RequestTimeout")]
        proxy.rule = first(faults, lambda it: it.action == "PUT")
        with Mmapd(site.binary, settings=env | FAST | {"MMAPD_BACKUP__URL": url}) as cluster:
            put(cluster, "color", "blue")
            archived(cluster)
        faults += [SLOW_DOWN, DISCONNECT, Fault(429, "TooManyRequests")]
        proxy.rule = first(faults, lambda it: it.action == "GET")
        assert site.restored(url, env) == {"color": "blue"} and not faults

        def rejected(fault: Fault | None, location: str = url, **variables: str) -> str:
            proxy.rule = lambda _: fault
            proxy.requests.clear()
            output = site.failed_restore(location, env | variables, 74)
            assert len(proxy.requests) <= 1, f"it was retried: {output}"
            return output

        assert "NoSuchBucket" in rejected(None, "s3://missing/mmapd")
        assert "SignatureDoesNotMatch" in rejected(None, AWS_SECRET_ACCESS_KEY="mistyped")
        assert "UnknownIssuer; for a private CA, set AWS_CA_BUNDLE" in rejected(None, AWS_CA_BUNDLE="")
        assert "PermanentRedirect: Use <another> endpoint." in rejected(
            Fault(301, "PermanentRedirect", "Use <another>\nendpoint."))
        output = rejected(Fault(400, "ExpiredToken", f"The token {token} has expired." + " Sorry." * 9999),
                          AWS_SESSION_TOKEN=token)
        assert "ExpiredToken: The token *** has expired." in output and len(output) < 1000, output
        assert token not in output and "Signature" not in output, output

        proxy.rule = lambda it: Fault(403, "InvalidObjectState") if it.action == "GET" and "/parts/" in it.key else None
        assert "is in cold storage" in site.failed_restore(url, env, 65)


def backups_continue_with_keys_that_may_not_delete(site: Site) -> None:
    url = "s3://backups/undeletable"
    expiry = {"MMAPD_BACKUP__URL": url, "MMAPD_BACKUP__FULL_INTERVAL": "300ms", "MMAPD_BACKUP__RETENTION": "300ms"}
    with Proxy(site.directory) as proxy:
        proxy.object_lock = True
        proxy.rule = lambda it: Fault(200, "AccessDenied", "No s3:DeleteObject.") if it.action == "DELETE" else None
        with Mmapd(site.binary, settings=site.access(proxy) | FAST | expiry) as cluster:
            def is_reported() -> bool:
                put(cluster, "color", "blue")
                return "AccessDenied: No s3:DeleteObject." in json.dumps(read(cluster, "/v1/backups"))

            wait_for(is_reported, "the failed deletion is reported")
            put(cluster, "color", "red")
            revision = read(cluster, "/v1/keys")["revision"]
            wait_for(lambda: read(cluster, "/v1/backups")["ranges"][-1]["to_revision"] >= revision, "it is archived")
        assert site.restored(url, site.access(proxy)) == {"color": "red"}


def lost_responses_do_not_stop_backups_to_a_write_once_bucket(site: Site) -> None:
    url = "s3://backups/write-once"
    with Proxy(site.directory) as proxy:
        proxy.write_once = True
        with Mmapd(site.binary, settings=site.access(proxy) | FAST | {"MMAPD_BACKUP__URL": url}) as cluster:
            for color in ("blue", "red"):
                put(cluster, "color", color)
                archived(cluster)
        assert {key.split("/")[-2] for key in proxy.stored} >= {"claims", "full", "log", "parts"}
        assert site.restored(url, site.access(proxy)) == {"color": "red"}


def a_restore_replaces_rejected_instance_credentials(site: Site) -> None:
    url = "s3://backups/instance"
    key_ids = ["next-id", KEY_ID]

    def serve_metadata(call: Call) -> Reply:
        if not call.path.endswith("/role"):
            return Reply(200, b"session" if call.method == "PUT" else b"role")
        key_id = key_ids.pop() if len(key_ids) > 1 else key_ids[0]
        keys = {"AccessKeyId": key_id, "SecretAccessKey": KEYS[key_id], "Token": "", "Expiration": "2099-01-01T00:00:00Z"}
        return Reply(200, json.dumps(keys).encode())

    with Proxy(site.directory) as proxy, Service(serve_metadata) as metadata:
        with Mmapd(site.binary, settings=site.access(proxy) | FAST | {"MMAPD_BACKUP__URL": url}) as cluster:
            put(cluster, "color", "blue")
            archived(cluster)
        faults = [Reply(401)]
        metadata.rule = lambda it: faults.pop() if faults and it.method == "GET" else None
        proxy.rule = lambda it: Fault(400, "ExpiredToken") if it.key_id == KEY_ID and "/parts/" in it.key else None
        env = site.access(proxy) | {"MMAPD_BACKUP__INSTANCE_CREDENTIALS": "true", "AWS_METADATA_ENDPOINT": metadata.url}
        site.execute("env", "-u", "AWS_ACCESS_KEY_ID", "-u", "AWS_SECRET_ACCESS_KEY",
                     site.binary, "backups", "verify", f"--from={url}", env=env)
        assert proxy.requests[-1].key_id == "next-id" and not faults


def plain_http_needs_no_ca_and_loopback_no_proxy(site: Site) -> None:
    url = "s3://backups/plain"
    without_cas = {"SSL_CERT_FILE": "/dev/null", "SSL_CERT_DIR": str(site.directory / "none")}
    with Proxy() as proxy:
        env = without_cas | {"HTTP_PROXY": proxy.endpoint}
        with Mmapd(site.binary, settings=env | FAST | {"MMAPD_BACKUP__URL": url}) as cluster:
            put(cluster, "color", "blue")
            archived(cluster)
        assert not proxy.requests
        assert site.restored(url, env | {"AWS_ENDPOINT_URL": f"http://{DOMAIN}:{free_port()}"}) == {"color": "blue"}
        output = site.failed_restore(url, without_cas | {"AWS_ENDPOINT_URL": f"https://127.0.0.1:{free_port()}"}, 78)
        assert "install the package ca-certificates" in output, output


def an_object_may_take_longer_than_the_timeout(site: Site) -> None:
    url = "s3://backups/slow"
    value = base64.b64encode(os.urandom(750_000)).decode()
    with Proxy(site.directory) as proxy:
        with Mmapd(site.binary, settings=site.access(proxy) | FAST | {"MMAPD_BACKUP__URL": url}) as cluster:
            archived(cluster)
            # Even compressed, the value takes 37 s.
            proxy.rate = 20_000
            put(cluster, "large", value)
            archived(cluster)
        assert site.restored(url, site.access(proxy)) == {"large": value}
        large = [it.key for it in proxy.requests if int(it.headers.get("content-length", 0)) > 700_000]
        assert [it.action for it in proxy.requests if it.key == large[0]].count("PUT") == 1


def a_stalled_download_is_abandoned(site: Site) -> None:
    with Proxy(site.directory) as proxy:
        proxy.rule = first([STALL], lambda it: it.action == "GET" and "/parts/" in it.key)
        settings = site.access(proxy) | FAST | {"MMAPD_BACKUP__URL": "s3://backups/stalled"}
        with Mmapd(site.binary, settings=settings) as cluster:
            wait_for(lambda: "did not respond in 30s" in cluster.log(0).read_text(), "the stall is logged")
            archived(cluster)


def a_successor_lists_the_original_bucket_in_its_own_region(site: Site) -> None:
    def in_its_region(request: Request) -> Fault | None:
        region = "eu-west-1" if request.key.startswith("original") else "eu-north-1"
        is_right = f"/{region}/s3/" in request.headers["authorization"]
        return None if is_right else Fault(301, "PermanentRedirect", region=region)

    with Proxy(site.directory) as proxy:
        proxy.rule = in_its_region
        access = site.access(proxy) | FAST
        with ManagedCluster(site.binary, 1, settings=access) as old:
            old.ctl("backups", "enable", "s3://backups/original", "--region=eu-west-1")
            put_and_archive(old, "color", "blue")
            old.kill(0)
            for key in {it.key for it in proxy.requests if it.action == "PUT"}:
                with contextlib.suppress(HTTPError):
                    copy_object(key, key.replace("original", "replica"))

            proxy.rule = lambda it: Fault(403, "AccessDenied") if it.key.startswith("original") else in_its_region(it)
            new = ManagedCluster(site.binary, 1, settings=access | {"MMAPD_BACKUP__REGION": "eu-north-1"})
            site.execute(site.binary, "recover", f"--dir={new.folder}/0", "--no-start", "--majority-is-lost", f"--ca-dir={old.folder}/0/tls",
                         f"--advertise={new.urls[0]}", "--from=s3://backups/replica", env=new.settings)
            new.admin_token, new.opener = old.admin_token, old.opener
            with new:
                wait_for(lambda: "AccessDenied" in new.ctl("backups"), "the refusal is shown")
                proxy.rule = in_its_region
                wait_for(lambda: "unnoticed" not in new.ctl("backups"), "the listing succeeds")
                old.start(0)
                old.wait_until_ready()
                put_and_archive(old, "color", "red")
                wait_for(lambda: "second-cluster" in new.ctl("events"), "the old site is noticed")
                assert new.log(0).read_text().count("would go unnoticed") == 1


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("mmapd", type=absolute)
    parser.add_argument("--slow", action="store_true")
    parser.add_argument("--write-once", action="store_true")
    arguments = parse(parser)
    checks = named(a_strict_bucket_works_for_the_cluster_and_every_command,
                   errors_are_explained_and_only_transient_ones_are_retried,
                   backups_continue_with_keys_that_may_not_delete, plain_http_needs_no_ca_and_loopback_no_proxy,
                   lost_responses_do_not_stop_backups_to_a_write_once_bucket, a_restore_replaces_rejected_instance_credentials,
                   a_successor_lists_the_original_bucket_in_its_own_region)
    if arguments.slow:
        checks = named(an_object_may_take_longer_than_the_timeout, a_stalled_download_is_abandoned)
    checks = select(checks, arguments)
    isolate("tests.e2e.archive.buckets")
    Proxy.write_once = arguments.write_once
    with tempfile.TemporaryDirectory() as directory, SeaweedFs(Path(directory)), ThreadPoolExecutor() as pool:
        # Only this test's mount namespace sees it.
        hosts = Path(directory, "hosts")
        hosts.write_text(f"127.0.0.1 localhost {DOMAIN} backups.{DOMAIN}\n")
        run("mount", "--bind", hosts, "/etc/hosts")
        site = Site(arguments.mmapd, Path(directory))
        for outcome in [pool.submit(run_checks, {name: check}, site) for name, check in checks.items()]:
            outcome.result()


if __name__ == "__main__":
    main()
