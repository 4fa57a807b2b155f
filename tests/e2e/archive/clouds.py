"""Backups to Azurite or a mock of Google Cloud Storage:  python3 -m tests.e2e.archive.clouds PATH_TO_MMAPD azure|google

With a final --write-once, the bucket has a retention policy and loses responses.
"""

import argparse
import json
import sys
import tempfile
from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path

from tests.e2e.archive.buckets import FAST, Site, put, put_and_archive
from tests.e2e.archive.cloud_services import (
    ACCOUNT,
    ACCOUNT_KEY,
    PROOF,
    Call,
    GoogleStorage,
    Reply,
    Service,
    WriteOnce,
    azurite,
    error,
    install_azurite,
    issue_token,
    sas,
    service_account,
)
from tests.e2e.archive.harness import archived, endpoints, isolate, read
from tests.e2e.archive.memory import ENCRYPTED, PRIVATE_KEY
from tests.support.checks import absolute, named, parse, select, timed
from tests.support.nodes import ManagedCluster, Mmapd, get, wait_for

INSTANCE = {"MMAPD_BACKUP__INSTANCE_CREDENTIALS": "true"}
APPLICATION = {"AZURE_CLIENT_ID": "client", "AZURE_TENANT_ID": "tenant"}
WRITE_ONCE = "--write-once" in sys.argv
Checks = dict[str, Callable[..., object]]


@dataclass(frozen=True)
class Cloud:
    site: Site
    bucket: str
    storage: Service
    endpoint: str
    tokens: Service
    #: The contents of two credentials files.
    files: list[str]
    keys: dict[str, str]

    @property
    def is_azure(self) -> bool:
        return self.bucket.startswith("az:")

    @property
    def addresses(self) -> dict[str, str]:
        """Every address that a command could use. AKS ends the authority with a slash."""
        return {"MMAPD_BACKUP__ENDPOINT": self.endpoint, "AZURE_AUTHORITY_HOST": f"{self.tokens.url}/",
                "IDENTITY_ENDPOINT": f"{self.tokens.url}/imds", "GCE_METADATA_HOST": self.tokens.host,
                "GCE_METADATA_IP": self.tokens.host}

    @property
    def env(self) -> dict[str, str]:
        return self.addresses | self.keys

    def file(self, name: str, text: str) -> str:
        path = self.site.directory / f"{self.bucket[:2]}-{name}"
        path.touch(0o600)
        path.write_text(text)
        return str(path)

    def mmapd(self, *arguments: str, env: dict[str, str], code: int = 0) -> str:
        return self.site.execute(self.site.binary, *arguments, env=self.addresses | env, code=code)

    def back_up(self, prefix: str, env: dict[str, str]) -> str:
        url = f"{self.bucket}/{prefix}"
        with Mmapd(self.site.binary, settings=self.addresses | env | FAST | {"MMAPD_BACKUP__URL": url}) as node:
            put(node, "color", "blue")
            archived(node)
        return url


def has(output: str, *parts: str) -> None:
    assert all(part in output for part in parts), f"{parts} are not all in:\n{output}"


def a_cluster_rotates_its_keys_and_every_command_reads_the_archive(cloud: Cloud) -> None:
    url = f"{cloud.bucket}/shop/main cluster"
    keys = {"MMAPD_BACKUP__CREDENTIALS": cloud.file("keys", "\ufeff" + cloud.files[0].replace("\n", "\r\n"))}
    with ManagedCluster(cloud.site.binary, settings=cloud.addresses | keys | FAST | INSTANCE) as cluster:
        env = cloud.keys | cluster.login()
        cluster.ctl("backups", "enable", f"{url}/", f"--storage-endpoint={cloud.endpoint}/")
        good = put_and_archive(cluster, "color", "blue")
        cloud.file("keys", "")
        put_and_archive(cluster, "color", "green")
        cloud.file("keys", cloud.files[1])
        old = cloud.storage.calls[0].secret.partition(":" if cloud.is_azure else ".")[0]
        cloud.storage.rule = lambda it: error(403, "AuthenticationFailed") if it.secret.startswith(old) else None
        put_and_archive(cluster, "color", "red")
        cloud.storage.rule = lambda _: None
        cloud.mmapd("revert", "color", f"--from={url}", f"--revision={good}", env=env)
        put_and_archive(cluster, "size", "large")
        cloud.mmapd("backups", "verify", env=env)
        # Without credentials, this could send nothing even if the check were broken.
        has(cloud.mmapd("backups", "verify", env=cluster.login() | {"MMAPD_BACKUP__ENDPOINT": ""}, code=2),
            "set MMAPD_BACKUP__ENDPOINT")
        other = "gs://backups" if cloud.is_azure else f"az://{ACCOUNT}/backups"
        has(cloud.mmapd("backups", "enable", other, env=env, code=2), "pass --storage-endpoint")
    assert cloud.site.restored(url, cloud.env) == {"color": "blue", "size": "large"}
    has(cloud.mmapd("backups", f"--from={url}", env=cloud.keys), "restorable")
    has(cloud.mmapd("recover", f"--from={url}", f"--dir={cloud.site.directory}/{url[:2]}", "--new-ca", "--no-start",
                    f"--advertise=127.0.0.1:{cluster.ports[0]}", "--majority-is-lost", env=cloud.keys), "Recovered 2 keys")
    assert not cloud.tokens.calls, "keys take precedence over the instance's identity"


def enabling_tests_a_listing_with_an_offset(cloud: Cloud) -> None:
    empty = Reply(200, b"<Results><Blobs/></Results>")
    cloud.storage.rule = lambda it: empty if {"startFrom", "start-after"} & set(it.query) else None
    with Mmapd(cloud.site.binary, settings=cloud.env) as node:
        wait_for(lambda: (it := read(node, "/v1/status"))["rules"] == it["knows_rules"], "settings can be stored")
        enable = ["backups", "enable", endpoints(node)]
        has(cloud.mmapd(*enable, f"{cloud.bucket}/offset", env={}, code=1), "omits objects from a listing with an offset")
        uploads = ["PUT", "PUT"] if WRITE_ONCE else ["PUT"]
        assert [it.method for it in cloud.storage.calls if it.method != "GET"] == [*uploads, "DELETE"]
        output = cloud.mmapd(*enable, f"{cloud.bucket}?sv=1&sig=hunter2", env={}, code=1)
        assert "hunter2" not in output + node.log(0).read_text(), output
        assert not read(node, "/v1/backups")["url"]


def expired_objects_are_deleted_unless_a_policy_forbids_it(cloud: Cloud) -> None:
    url = f"{cloud.bucket}/pruned objects"
    expiry = {"MMAPD_BACKUP__URL": url, "MMAPD_BACKUP__FULL_INTERVAL": "300ms", "MMAPD_BACKUP__RETENTION": "300ms"}
    status, code = (409, "BlobImmutableDueToPolicy") if cloud.is_azure else (403, "RetentionPolicyNotMet")
    deleted: list[Call] = []

    def lose_first_response(call: Call) -> Reply | None:
        if call.method != "DELETE" or cloud.storage.serve(call).status >= 300:
            return None
        deleted.append(call)
        return error(503, "ServerBusy")

    cloud.storage.rule = lose_first_response
    keys = {"MMAPD_BACKUP__CREDENTIALS": cloud.file("keys", cloud.files[0])}
    with Mmapd(cloud.site.binary, settings=cloud.addresses | keys | FAST | expiry) as node:
        def status_after_write() -> str:
            put(node, "color", "blue")
            return json.dumps(read(node, "/v1/backups"))

        wait_for(lambda: status_after_write() and any("/parts/" in it.path for it in deleted), "a backup is pruned")
        if cloud.is_azure:
            cloud.file("keys", cloud.files[1])
            wait_for(lambda: status_after_write() and "sig" in deleted[-1].query, "a SAS token deletes too")
        cloud.storage.rule = lambda it: error(status, code) if it.method == "DELETE" else None
        wait_for(lambda: code in status_after_write(), "the failed deletion is reported")
        log = node.log(0).read_text()
        assert "404 Not Found" not in log, log
    assert cloud.site.restored(url, cloud.env) == {"color": "blue"}


def a_write_once_bucket_is_filled_repaired_and_pruned(cloud: Cloud) -> None:
    url = f"{cloud.bucket}/write-once"
    bucket = cloud.storage.serve = WriteOnce(cloud.storage.serve, is_azure=cloud.is_azure)
    expiry = {"MMAPD_BACKUP__RETENTION": "300ms", "MMAPD_BACKUP__VERIFY_INTERVAL": "300ms"}

    def stored(directory: str) -> list[str]:
        return [it for it in bucket.stored.copy() if f"/{directory}/" in it]

    with Mmapd(cloud.site.binary, settings=cloud.env | FAST | expiry) as node:
        wait_for(lambda: (it := read(node, "/v1/status"))["rules"] == it["knows_rules"], "settings can be stored")
        enable = ["backups", "enable", endpoints(node), url]
        # A rejected upload counts only if the bucket has its content.
        cloud.storage.rule = lambda it: bucket.refusal if it.method == "PUT" else None
        has(cloud.mmapd(*enable, env={}, code=1), "cannot write to")
        cloud.storage.rule = lambda it: replace(bucket(it), body=b"other") if it.method == "GET" else None
        has(cloud.mmapd(*enable, env={}, code=1), "cannot be replaced")
        cloud.storage.rule = lambda _: None
        cloud.mmapd(*enable, env={})
        archived(node)

        part, first_backup = stored("parts")[-1], {*stored("parts"), *stored("full")}
        cloud.storage.rule = lambda it: replace(bucket(it), body=b"rot") if (it.method, it.path) == ("GET", part) else None
        wait_for(lambda: set(stored("full")) - first_backup, "a new full backup replaces the corrupt one")
        archived(node)
        second_backup = {*stored("parts"), *stored("full")} - first_backup
        cloud.mmapd("backups", "now", endpoints(node), env={})

        def is_second_expired() -> bool:
            put(node, "color", "blue")
            return any(it.method == "DELETE" and it.path in second_backup for it in cloud.storage.calls)

        wait_for(is_second_expired, "the leader tries to delete both backups")
        bucket.released = first_backup
        wait_for(lambda: part not in bucket.stored, "the first backup is pruned, although the second is locked")
        archived(node)
    assert cloud.site.restored(url, cloud.env) == {"color": "blue"}


def an_encrypted_archive_can_be_restored(cloud: Cloud) -> None:
    url = cloud.back_up("encrypted", cloud.keys | ENCRYPTED)
    assert cloud.site.restored(url, cloud.env, "--identity", cloud.file("identity", PRIVATE_KEY)) == {"color": "blue"}


def a_rejected_token_is_replaced(cloud: Cloud) -> None:
    url, env = f"{cloud.bucket}/rejected", cloud.addresses | APPLICATION | INSTANCE
    rejection = error(401, "InvalidAuthenticationInfo")
    with Mmapd(cloud.site.binary, settings=env | FAST | {"MMAPD_BACKUP__URL": url}) as node:
        archived(node)
        issued = len(cloud.tokens.calls)
        cloud.storage.rule = lambda it: rejection if it.method == "PUT" and len(cloud.tokens.calls) == issued else None
        put(node, "color", "blue")
        archived(node)

    # A restore continues too, even if the metadata service is being updated.
    cloud.tokens.calls.clear()
    faults = [Reply(404), Reply(410)] if cloud.is_azure else [Reply(429), Reply(503)]
    cloud.tokens.rule = lambda _: faults.pop() if faults and len(cloud.tokens.calls) > 1 else None
    cloud.storage.rule = lambda it: rejection if faults and "/parts/" in it.path else None
    assert cloud.site.restored(url, env) == {"color": "blue"} and not faults
    cloud.storage.rule = lambda _: rejection
    output = cloud.site.failed_restore(url, env, 74)
    assert "401" in output and "retrying" not in output, f"an identity that never worked is not retried: {output}"


def an_expiring_sas_token_is_reported_until_it_is_replaced(cloud: Cloud) -> None:
    def write_token(days: int) -> str:
        return cloud.file("keys", f"AZURE_STORAGE_SAS_TOKEN={sas('rwdl', days)}")

    settings = {"MMAPD_BACKUP__URL": f"{cloud.bucket}/sas", "MMAPD_BACKUP__CREDENTIALS": write_token(3)}
    with Mmapd(cloud.site.binary, settings=cloud.addresses | FAST | settings) as node:
        def health() -> str:
            return json.dumps(read(node, "/v1/cluster/health"))

        wait_for(lambda: "SAS token expires in 2 days" in health(), "the expiry is announced")
        wait_for(lambda: b"mmapd_expiring_tokens 1" in get(f"{node.urls[0]}/metrics"), "the alert's metric counts it")
        write_token(-3)
        wait_for(lambda: "SAS token expired 3 days ago" in health(), "the expiry is reported")
        write_token(30)
        wait_for(lambda: "SAS token" not in health(), "the finding is gone")
        archived(node)


def errors_are_explained_and_only_transient_ones_are_retried(cloud: Cloud) -> None:
    faults = [error(429, "SlowDown"), error(500, "OperationTimedOut")]
    cloud.storage.rule = lambda it: faults.pop() if faults and it.method == "PUT" else None
    url = cloud.back_up("errors", cloud.keys)
    env = cloud.addresses | {"MMAPD_BACKUP__CREDENTIALS": cloud.file("keys", cloud.files[1])}

    def rejected(location: str, variables: dict[str, str]) -> str:
        cloud.storage.calls.clear()
        output = cloud.site.failed_restore(location, variables, 74)
        assert len(cloud.storage.calls) == 1 and cloud.storage.calls[0].secret not in output, output
        return output

    has(rejected(url.replace("backups", "missing"), cloud.env), "ContainerNotFound" if cloud.is_azure else "NoSuchBucket")
    cloud.storage.rule = lambda it: error(403, "Denied", f"Not for {it.secret} here.\nRequestId:1", "No objects.list.")
    has(rejected(url, env), f"{url} at {cloud.endpoint}: 403 Forbidden: Denied: Not for *** here. No objects.list.")
    cloud.storage.rule = lambda it: cloud.storage.serve(replace(it, target=it.target.replace("parts", "lost")))
    has(cloud.site.failed_restore(url, env, 65), "is missing")
    if cloud.is_azure:
        cloud.storage.rule = lambda it: error(409, "BlobArchived") if "/parts/" in it.path else None
        has(cloud.site.failed_restore(url, env, 65), "is in cold storage")
        has(rejected(url, cloud.addresses | {"AZURE_STORAGE_SAS_TOKEN": sas("r")}), "AuthorizationPermissionMismatch")
        has(rejected(url, cloud.addresses | {"AZURE_STORAGE_KEY": "AAAA"}), "Authorization header")
        direct = cloud.env | {"MMAPD_BACKUP__ENDPOINT": f"https://127.0.0.1:10000/{ACCOUNT}"}
        has(cloud.site.failed_restore(url, direct, 74), "backup.ca_bundle")
        cloud.mmapd("backups", "verify", f"--from={url}", env=direct | {"MMAPD_BACKUP__CA_BUNDLE": str(cloud.site.ca)})


def an_identity_is_used_only_on_request(cloud: Cloud) -> None:
    workload = APPLICATION | {"AZURE_FEDERATED_TOKEN_FILE": cloud.file("token", PROOF)}
    has(cloud.site.failed_restore(cloud.bucket, cloud.addresses | workload, 78), "backup.instance_credentials")
    assert not cloud.tokens.calls and not cloud.storage.calls
    url = cloud.back_up("identity", workload | INSTANCE)
    assert {it.method for it in cloud.tokens.calls} == {"POST" if cloud.is_azure else "GET"}
    assert len(cloud.tokens.calls) <= 2, "the archiver and its forecast of a restore each cache a token"

    # A new pod's metadata service may not be ready yet.
    faults = [Reply(503)]
    cloud.tokens.rule = lambda _: faults.pop() if faults else None
    automatic = {"MMAPD_CLUSTER__AUTOMATIC": "true", "MMAPD_BACKUP__RESTORE": "true", "MMAPD_BACKUP__URL": url}
    node = Mmapd(cloud.site.binary, settings=cloud.addresses | APPLICATION | INSTANCE | automatic)
    node.node_settings[0] = {"MMAPD_PEERS": f"1={node.urls[0]}"}
    with node:
        assert read(node, "/v1/keys")["items"][0]["value"] == "blue" and not faults
    if cloud.is_azure:
        cloud.mmapd("backups", f"--from={url}", env=APPLICATION | {"AZURE_CLIENT_SECRET": PROOF})
        has(cloud.site.failed_restore(url, cloud.addresses | APPLICATION | {"AZURE_CLIENT_SECRET": "hunter2~"}, 74),
            "invalid_client: AADSTS7000215: *** is invalid.")
    else:
        cloud.mmapd("backups", f"--from={url}", env={"GOOGLE_APPLICATION_CREDENTIALS": cloud.file("keys", cloud.files[0])})
    cloud.tokens.rule = lambda _: Reply(400 if cloud.is_azure else 404)
    has(cloud.site.failed_restore(url, cloud.addresses | INSTANCE, 74), "cannot get the instance's credentials")


def mistakes_are_rejected_without_being_quoted(cloud: Cloud) -> None:
    url, key = "MMAPD_BACKUP__URL", "GOOGLE_SERVICE_ACCOUNT_KEY"
    connection = "DefaultEndpointsProtocol=https;AccountName=shop;AccountKey=hunter2/A=="
    azure = [({url: "az://backups"}, "az://ACCOUNT/CONTAINER/PREFIX"),
             ({url: "az://shop.blob.test/backups"}, "lowercase letters"),
             ({url: f"{cloud.bucket}/sv=1&sig=hunter2"}, "without credentials"),
             ({url: connection}, "connection string"),
             ({"AZURE_STORAGE_KEY": connection}, "value of AccountKey"),
             ({"AZURE_STORAGE_SAS_TOKEN": f"{cloud.endpoint}?sv=1&sig=hunter2"}, "a URL's query"),
             ({"AZURE_STORAGE_SAS_TOKEN": "sv=hunter2"}, "a URL's query"),
             (cloud.keys | {"AZURE_STORAGE_SAS_TOKEN": "sig=hunter2"}, "not both"),
             ({"AZURE_CLIENT_SECRET": "hunter2"}, "needs AZURE_CLIENT_ID"),
             ({"AZURE_FEDERATED_TOKEN_FILE": "hunter2"}, "needs AZURE_CLIENT_ID")]
    google = [({url: "gcs://backups"}, "gs://BUCKET/PREFIX"),
              ({key: '"hunter2"'}, "not a service account's JSON key"),
              ({key: '{"type": "external_account"}'}, f"unset {key}, which"),
              ({"GOOGLE_APPLICATION_CREDENTIALS": cloud.file("user", '{"type": "hunter2"}')},
               "unset GOOGLE_APPLICATION_CREDENTIALS, which"),
              ({key: '{"private_key": "hunter2", "private_key_id": "", "client_email": ""}'}, "no valid RSA key"),
              ({"GOOGLE_APPLICATION_CREDENTIALS": '{"private_key": "hunter2"}'}, "cannot read the file")]
    both = [({"MMAPD_BACKUP__ENDPOINT": f"{cloud.endpoint}?sig=hunter2"}, "must not contain credentials"),
            ({"MMAPD_BACKUP__KMS_KEY_ID": "key"}, "only to S3"),
            ({"MMAPD_BACKUP__CREDENTIALS": cloud.file("keys", "AWS_SECRET_ACCESS_KEY=hunter2")}, "backup.credentials")]
    for env, expected in both + (azure if cloud.is_azure else google):
        output = cloud.mmapd("--check-config", env=INSTANCE | {url: cloud.bucket} | env, code=78)
        assert expected in output and "hunter2" not in output, output
    assert not cloud.tokens.calls and not cloud.storage.calls


def checks_for(cloud: str) -> Checks:
    checks = named(mistakes_are_rejected_without_being_quoted, enabling_tests_a_listing_with_an_offset,
                   errors_are_explained_and_only_transient_ones_are_retried, an_identity_is_used_only_on_request,
                   a_rejected_token_is_replaced, a_cluster_rotates_its_keys_and_every_command_reads_the_archive)
    if WRITE_ONCE:
        checks |= named(an_encrypted_archive_can_be_restored)
    else:
        checks |= named(expired_objects_are_deleted_unless_a_policy_forbids_it, a_write_once_bucket_is_filled_repaired_and_pruned)
    if cloud == "azure":
        checks |= named(an_expiring_sas_token_is_reported_until_it_is_replaced)
    return checks


def check_all(checks: Checks, site: Site, bucket: str, serve: Callable[[Call], Reply], files: list[str], keys: dict[str, str]) -> None:
    is_azure = bucket.startswith("az:")
    if WRITE_ONCE:
        serve = WriteOnce(serve, is_azure=is_azure)
    for name, check in checks.items():
        with timed(name), Service(serve) as storage, Service(issue_token) as tokens:
            endpoint = f"{storage.url}/{ACCOUNT}" if is_azure else storage.url
            check(Cloud(site, bucket, storage, endpoint, tokens, files, keys))


def check_azure(checks: Checks, site: Site) -> None:
    files = [f"AZURE_STORAGE_ACCOUNT_KEY={ACCOUNT_KEY}\n", f"export AZURE_STORAGE_SAS_TOKEN='?{sas('rwdl')}'\n"]
    with azurite(site.directory) as forward:
        check_all(checks, site, f"az://{ACCOUNT}/backups", forward, files, {"AZURE_STORAGE_KEY": ACCOUNT_KEY})


def check_google(checks: Checks, site: Site) -> None:
    files = [service_account(site.directory, name) for name in ("first", "next")]
    check_all(checks, site, "gs://backups", GoogleStorage(site.directory), files, {"GOOGLE_SERVICE_ACCOUNT_KEY": files[0]})


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, allow_abbrev=False)
    parser.add_argument("mmapd", type=absolute)
    parser.add_argument("cloud", choices=["azure", "google"])
    parser.add_argument("--write-once", action="store_true")
    arguments = parse(parser)
    checks = select(checks_for(arguments.cloud), arguments)
    is_azure = arguments.cloud == "azure"
    isolate("tests.e2e.archive.clouds", install_azurite if is_azure else lambda: None)
    check_cloud = check_azure if is_azure else check_google
    with tempfile.TemporaryDirectory() as directory:
        check_cloud(checks, Site(arguments.mmapd, Path(directory)))


if __name__ == "__main__":
    main()
