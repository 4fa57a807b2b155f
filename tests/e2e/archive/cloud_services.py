"""Azurite, and mocks of Google Cloud Storage and of both clouds' token services. All listen on loopback."""

import base64
import contextlib
import functools
import hmac
import json
import ssl
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from email.utils import formatdate
from http.client import HTTPSConnection
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from urllib.parse import parse_qsl, unquote, urlencode, urlsplit
from xml.sax.saxutils import escape

from tests.e2e.archive.proxy import Server
from tests.support.commands import ROOT, run
from tests.support.nodes import wait_for

AZURITE_VERSION = "3.35.0"
AZURITE = ROOT / f"target/tools/azurite-{AZURITE_VERSION}/node_modules/.bin/azurite-blob"
ACCOUNT = "shop"
ACCOUNT_KEY = base64.b64encode(b"the key of the test's storage account").decode()
GOOGLE_TOKEN = "ya29.tokenOfTheMetadataMock"
#: The client secret, and the content of the federated token's file.
PROOF = "proofOfTheApplication~1"


@dataclass(frozen=True)
class Call:
    method: str
    target: str
    headers: dict[str, str] = field(default_factory=dict)
    body: bytes = b""

    @property
    def path(self) -> str:
        return unquote(self.target.partition("?")[0])

    @property
    def query(self) -> dict[str, str]:
        return dict(parse_qsl(urlsplit(self.target).query))

    @property
    def secret(self) -> str:
        return self.query.get("sig") or self.headers.get("authorization", "").rpartition(" ")[2]


@dataclass(frozen=True)
class Reply:
    status: int
    body: bytes = b""
    headers: dict[str, str] = field(default_factory=dict)


def error(status: int, code: str, message: str = "", details: str = "") -> Reply:
    """Azure's documents begin with a byte-order mark."""
    return Reply(status, f'\ufeff<?xml version="1.0" encoding="utf-8"?><Error><Code>{code}</Code><Message>'
                         f'{escape(message)}</Message><Details>{details}</Details></Error>'.encode())


class Service(Server):
    """Responds with the result of `rule`, or else with that of `serve`."""

    def __init__(self, serve: Callable[[Call], Reply]) -> None:
        super().__init__(Handler)
        self.serve = serve
        self.rule: Callable[[Call], Reply | None] = lambda _: None
        self.calls: list[Call] = []
        self.host = f"127.0.0.1:{self.server_port}"
        self.url = f"http://{self.host}"


class Handler(BaseHTTPRequestHandler):
    server: Service
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def log_message(self, *_: object) -> None:
        pass

    def handle(self) -> None:
        with contextlib.suppress(OSError):
            super().handle()

    def respond(self) -> None:
        headers = {name.lower(): value for name, value in self.headers.items()}
        body = self.rfile.read(length := int(headers.get("content-length", 0)))
        if len(body) < length:
            return
        # `self.path` would hide a doubled slash.
        call = Call(self.command, self.requestline.split()[1], headers, body)
        self.server.calls.append(call)
        is_upload = call.method == "PUT" and call.path != "/latest/api/token"
        lacks_length = "transfer-encoding" in headers or is_upload and "content-length" not in headers
        reply = Reply(411) if lacks_length else self.server.rule(call) or self.server.serve(call)
        self.send_response_only(reply.status)
        for name, value in (reply.headers | {"content-length": str(len(reply.body))}).items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(reply.body)

    do_GET = do_PUT = do_POST = do_DELETE = respond


class WriteOnce:
    """Adds a retention policy to a storage service, and loses the response to each upload that it stores."""

    def __init__(self, serve: Callable[[Call], Reply], *, is_azure: bool) -> None:
        self.serve = serve
        self.refusal = error(409, "BlobImmutableDueToPolicy") if is_azure else error(403, "RetentionPolicyNotMet")
        #: The paths of the objects, oldest first.
        self.stored: list[str] = []
        #: The objects whose retention period is over. They can be deleted, but not overwritten.
        self.released: set[str] = set()

    def __call__(self, call: Call) -> Reply:
        is_forbidden = call.method == "PUT" or call.method == "DELETE" and call.path not in self.released
        if is_forbidden and call.path in self.stored:
            return self.refusal
        reply = self.serve(call)
        if reply.status < 300 and call.method == "DELETE":
            self.stored.remove(call.path)
        if reply.status < 300 and call.method == "PUT":
            self.stored.append(call.path)
            return error(500, "OperationTimedOut")
        return reply


def install_azurite() -> None:
    if not AZURITE.exists():
        run("npm", "install", "--prefix", AZURITE.parents[2], "--ignore-scripts", "--no-audit", "--no-fund",
            f"azurite@{AZURITE_VERSION}")


def sas(permissions: str, days: int = 365) -> str:
    """A token for the container `backups`, as the portal shows it."""
    expiry = time.strftime("%FT%TZ", time.gmtime(time.time() + days * 86400))
    fields = {"sp": permissions, "se": expiry, "sv": "2019-12-12", "sr": "c"}
    signed = [permissions, "", fields["se"], f"/blob/{ACCOUNT}/backups", "", "", "", fields["sv"], "c", *[""] * 6]
    signature = hmac.digest(base64.b64decode(ACCOUNT_KEY), "\n".join(signed).encode(), "sha256")
    return urlencode(fields | {"sig": base64.b64encode(signature).decode()})


def entra_token() -> str:
    """Azurite checks the claims, but not the signature."""
    now = int(time.time())
    claims = {"iss": "https://sts.windows.net/tenant/", "aud": "https://storage.azure.com",
              "iat": now - 60, "nbf": now - 60, "exp": now + 3600}
    parts = [{"alg": "HS256", "typ": "JWT"}, claims, "signature"]
    return ".".join(base64.urlsafe_b64encode(json.dumps(it).encode()).decode().rstrip("=") for it in parts)


@contextlib.contextmanager
def azurite(certificates: Path) -> Iterator[Callable[[Call], Reply]]:
    """Serves the container `backups` on port 10000, so call `isolate` first. Yields a function that calls it."""
    tls = ssl.create_default_context(cafile=certificates / "ca.pem")
    tls.verify_flags &= ~ssl.VERIFY_X509_STRICT

    def forward(call: Call) -> Reply:
        with contextlib.closing(HTTPSConnection("127.0.0.1", 10000, context=tls)) as connection:
            connection.request(call.method, call.target, call.body or None, call.headers)
            response = connection.getresponse()
            headers = {name: value for name in ("etag", "last-modified") if (value := response.getheader(name))}
            return Reply(response.status, response.read(), headers)

    process = subprocess.Popen(
        ["env", f"AZURITE_ACCOUNTS={ACCOUNT}:{ACCOUNT_KEY}", AZURITE, "--blobHost", "127.0.0.1", "--blobPort", "10000",
         "--disableTelemetry", "--skipApiVersionCheck", "--inMemoryPersistence", "--silent",
         "--oauth", "basic", "--cert", "s3.pem", "--key", "s3.key"], cwd=certificates, stdout=subprocess.DEVNULL)
    try:
        create = Call("PUT", f"/{ACCOUNT}/backups?restype=container", {"authorization": f"Bearer {entra_token()}"})
        created = wait_for(lambda: forward(create), "Azurite is ready")
        assert created.status == 201, created
        yield forward
    finally:
        process.kill()
        process.wait()


def service_account(directory: Path, key_id: str) -> str:
    """Creates a JSON key that the mock with this directory accepts."""
    run("openssl", "genrsa", "-out", directory / f"{key_id}.key", "2048")
    return json.dumps({"type": "service_account", "private_key_id": key_id, "client_email": "mmapd@shop.test",
                       "private_key": (directory / f"{key_id}.key").read_text(), "token_uri": "http://127.0.0.1:1"}, indent=2)


@functools.cache
def is_signed(directory: Path, token: str) -> bool:
    header, _, signature = (base64.urlsafe_b64decode(it + "==") for it in token.split("."))
    with tempfile.NamedTemporaryFile() as file:
        Path(file.name).write_bytes(signature)
        key = directory / f"{json.loads(header)['kid']}.key"
        return subprocess.run(["openssl", "dgst", "-sha256", "-prverify", key, "-signature", file.name],
                              input=token.rpartition(".")[0].encode(), capture_output=True, check=False).returncode == 0


class GoogleStorage:
    """The XML API of the bucket `backups`, with short pages."""

    PAGE = 3

    def __init__(self, keys: Path) -> None:
        self.keys = keys
        self.objects: dict[str, tuple[bytes, float]] = {}

    def __call__(self, call: Call) -> Reply:
        if call.secret != GOOGLE_TOKEN and not is_signed(self.keys, call.secret):
            return error(401, "AuthenticationRequired")
        bucket, _, name = call.path[1:].partition("/")
        if bucket != "backups":
            return error(404, "NoSuchBucket")
        if not name:
            return self.listing(call.query) if call.method == "GET" else error(400, "NotImplemented")
        if call.method == "PUT":
            self.objects[name] = call.body, time.time()
            return Reply(200, headers={"etag": '"1"'})
        if call.method == "DELETE" and self.objects.pop(name, None) is not None:
            return Reply(204)
        if found := self.objects.get(name):
            return Reply(200, found[0], {"etag": '"1"', "last-modified": formatdate(found[1], usegmt=True)})
        return error(404, "NoSuchKey")

    def listing(self, query: dict[str, str]) -> Reply:
        prefix, after = query.get("prefix", ""), query.get("continuation-token") or query.get("start-after", "")
        entries = {}
        for name, (content, stored) in self.objects.copy().items():
            if "delimiter" in query and (end := name.find("/", len(prefix)) + 1):
                entries[name[:end]] = f"<CommonPrefixes><Prefix>{escape(name[:end])}</Prefix></CommonPrefixes>"
            else:
                entries[name] = (f"<Contents><Key>{escape(name)}</Key><Size>{len(content)}</Size><LastModified>"
                                 f"{time.strftime('%FT%TZ', time.gmtime(stored))}</LastModified></Contents>")
        page = sorted(it for it in entries if it.startswith(prefix) and it > after)[:self.PAGE]
        more = f"<NextContinuationToken>{escape(page[-1])}</NextContinuationToken>" if len(page) == self.PAGE else ""
        return Reply(200, f"<ListBucketResult>{more}{''.join(entries[it] for it in page)}</ListBucketResult>".encode())


def issue_token(call: Call) -> Reply:
    """Entra ID, and both metadata services."""
    form = dict(parse_qsl(call.body.decode()))
    token: dict[str, object]
    if call.path == "/tenant/oauth2/v2.0/token" and form["client_id"] == "client":
        if (proof := form.get("client_secret") or form["client_assertion"]) != PROOF:
            why = f"AADSTS7000215: {proof} is invalid. Trace ID: 1"
            return Reply(401, json.dumps({"error": "invalid_client", "error_description": why}).encode())
        token = {"access_token": entra_token(), "expires_in": 3600}
    elif call.path == "/imds" and call.headers["metadata"] == "true" and call.query["client_id"] == "client":
        token = {"access_token": entra_token(), "expires_on": str(int(time.time()) + 3600)}
    elif call.path.endswith("/service-accounts/default/token") and call.headers["metadata-flavor"] == "Google":
        token = {"access_token": GOOGLE_TOKEN, "expires_in": 3600}
    else:
        return Reply(404)
    return Reply(200, json.dumps(token).encode())
