"""Makes the test's S3 server behave like a company's bucket: distant, unreliable and strict.

    with SeaweedFs(directory), Proxy() as proxy:    # clients use proxy.endpoint
        proxy.latency = 0.05
        proxy.rule = lambda request: SLOW_DOWN if request.action == "GET" else None

All attributes can be changed while it runs.
"""

import base64
import contextlib
import hashlib
import hmac
import re
import socket
import ssl
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Self
from urllib.parse import parse_qsl, quote, unquote, urlsplit
from xml.sax.saxutils import escape

from tests.e2e.archive.harness import DOMAIN, ENDPOINT, KEYS
from tests.support.commands import run

ENCRYPTION = "x-amz-server-side-encryption"
STEP = 16384


@dataclass(frozen=True)
class Request:
    #: LIST, GET, PUT or DELETE.
    action: str
    #: The object, or the prefix of a listing.
    key: str
    #: The names are in lower case.
    headers: dict[str, str]
    #: The sender's IP address.
    client: str

    @property
    def key_id(self) -> str:
        return self.headers.get("authorization", "").partition("Credential=")[2].partition("/")[0]

    @property
    def appends_record(self) -> bool:
        """Whether it creates one of a witness's records."""
        return self.action == "PUT" and bool(re.search(r"/witness/\w+/\d{20}$", self.key))


@dataclass(frozen=True)
class Fault:
    """An error response. With status 200 it is the error of each object in a bulk delete."""

    status: int
    code: str
    message: str = ""
    #: The header `x-amz-bucket-region`.
    region: str = ""


SLOW_DOWN = Fault(503, "SlowDown", "Please reduce your request rate.")
#: Closes the connection without a response.
DISCONNECT = Fault(0, "disconnect")
#: Sends half of the response, and then nothing.
STALL = Fault(0, "stall")
#: Performs the request, and then closes the connection without a response.
LOSE_RESPONSE = Fault(0, "lose response")


class Server(ThreadingHTTPServer):
    """Serves on a free port, by default of loopback, while it is entered."""

    request_queue_size = 256

    def __init__(self, handler: type[BaseHTTPRequestHandler], address: str = "127.0.0.1") -> None:
        super().__init__((address, 0), handler)

    def __enter__(self) -> Self:
        threading.Thread(target=self.serve_forever, args=[0.02], daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.server_close()


class Proxy(Server):
    """With `certificates`, a directory from `create_certificates`, it serves HTTPS."""

    #: Rejects overwrites and deletions, and loses the response to each upload that it stores.
    write_once = False

    def __init__(self, certificates: Path | None = None, address: str = "127.0.0.1") -> None:
        super().__init__(Forwarder, address)
        #: Seconds that each request waits.
        self.latency = 0.0
        #: Bytes per second for each body, or 0 for no limit.
        self.rate = 0.0
        #: Sees each request that the bucket's policy allows.
        self.rule: Callable[[Request], Fault | None] = lambda _: None
        #: Uploads need a checksum, as with a default retention period.
        self.object_lock = False
        #: Uploads must ask for encryption with this key.
        self.kms_key = ""
        #: The bucket must be in the host name.
        self.virtual_hosts = False
        self.requests: list[Request] = []
        self.stored: set[str] = set()
        self.tls = None
        if certificates:
            self.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            self.tls.load_cert_chain(certificates / "s3.pem", certificates / "s3.key")
        self.endpoint = f"{'https' if self.tls else 'http'}://{address}:{self.server_port}"

    def policy(self, request: Request) -> Fault | None:
        headers = request.headers
        if self.virtual_hosts and f".{DOMAIN}" not in headers["host"]:
            return Fault(403, "PathStyleDomainForbidden", "Use the bucket's host name.")
        has_checksum = any(name.startswith(("content-md5", "x-amz-checksum-")) for name in headers)
        if not has_checksum and (request.action == "DELETE" or self.object_lock and request.action == "PUT"):
            return Fault(400, "InvalidRequest", "Content-MD5 OR x-amz-checksum- HTTP header is required")
        encryption = headers.get(ENCRYPTION), headers.get(f"{ENCRYPTION}-aws-kms-key-id")
        if request.action != "PUT" and any(encryption):
            return Fault(400, "InvalidArgument", f"{ENCRYPTION} header is not supported for this operation.")
        if request.action == "PUT" and self.kms_key and encryption != ("aws:kms", self.kms_key):
            return Fault(403, "AccessDenied", "s3:PutObject has an explicit deny in a resource-based policy")
        return None


class Forwarder(BaseHTTPRequestHandler):
    server: Proxy
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def setup(self) -> None:
        if self.server.tls:
            self.request = self.server.tls.wrap_socket(self.request, server_side=True, do_handshake_on_connect=False)
        super().setup()

    def handle(self) -> None:
        with contextlib.closing(HTTPConnection(urlsplit(ENDPOINT).netloc)) as self.upstream, \
                contextlib.suppress(OSError):
            super().handle()

    def finish(self) -> None:
        super().finish()
        self.request.close()

    def log_message(self, *_: object) -> None:
        pass

    def forward(self) -> None:
        headers = {name.lower(): value for name, value in self.headers.items()}
        # A client that takes this server for its HTTP proxy sends the whole URL.
        self.path = re.sub("^http://[^/]*", "", self.path)
        url = urlsplit(self.path)
        query = dict(parse_qsl(url.query))
        action = "LIST" if "list-type" in query else "DELETE" if self.command == "POST" else self.command
        key = unquote(url.path).split("/", 1 if f".{DOMAIN}" in headers["host"] else 2)[-1]
        request = Request(action, query.get("prefix", key), headers, self.client_address[0])
        self.server.requests.append(request)
        length = int(headers.get("content-length", 0))
        body = b"".join(self.paced(self.rfile.read(min(STEP, length - at))) for at in range(0, length, STEP))
        time.sleep(self.server.latency)
        fault = self.server.policy(request) or self.server.rule(request)
        if self.server.write_once and (action == "DELETE" or action == "PUT" and key in self.server.stored):
            fault = fault or Fault(200 if action == "DELETE" else 403, "AccessDenied", "The object is immutable.")
        if fault == DISCONNECT:
            self.close_connection = True
        elif fault and fault not in (STALL, LOSE_RESPONSE):
            named = [("x-amz-bucket-region", fault.region)] if fault.region else []
            self.respond(fault.status, named, error_document(fault, headers, body))
        else:
            self.upstream.request(self.command, self.path, body, self.without_encryption(headers))
            response = self.upstream.getresponse()
            if self.server.write_once and action == "PUT" and response.status == 200:
                self.server.stored.add(key)
                fault = LOSE_RESPONSE
            if fault == LOSE_RESPONSE:
                self.close_connection = True
                return
            self.respond(response.status, response.getheaders(), response.read(), stalls=fault == STALL)

    do_GET = do_PUT = do_POST = do_DELETE = forward

    def paced(self, chunk: bytes) -> bytes:
        if rate := self.server.rate:
            time.sleep(len(chunk) / rate)
        return chunk

    def respond(self, status: int, headers: list[tuple[str, str]], body: bytes, *, stalls: bool = False) -> None:
        self.send_response_only(status)
        for name, value in headers:
            if name.lower() not in ("content-length", "transfer-encoding", "connection"):
                self.send_header(name, value)
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        body = body[:len(body) // 2] if stalls else body
        for at in range(0, len(body), STEP):
            self.wfile.write(self.paced(body[at:at + STEP]))

    def without_encryption(self, headers: dict[str, str]) -> dict[str, str]:
        """The server has no KMS, so a correctly signed request is signed again without those headers."""
        if ENCRYPTION not in headers:
            return headers
        found = re.search("Credential=([^,]+), *SignedHeaders=([^,]+), *Signature=(.+)", headers["authorization"])
        assert found
        credential, signed = found[1], found[2].split(";")
        if ENCRYPTION not in signed or self.signature(credential, signed, headers) != found[3]:
            return headers
        signed = [name for name in signed if not name.startswith(ENCRYPTION)]
        authorization = (f"AWS4-HMAC-SHA256 Credential={credential}, SignedHeaders={';'.join(signed)}, "
                         f"Signature={self.signature(credential, signed, headers)}")
        kept = {name: value for name, value in headers.items() if not name.startswith(ENCRYPTION)}
        return kept | {"authorization": authorization}

    def signature(self, credential: str, signed: list[str], headers: dict[str, str]) -> str:
        """AWS Signature Version 4, for a request without a query."""
        key_id, _, scope = credential.partition("/")
        canonical = [self.command, quote(unquote(self.path)), "", *(f"{name}:{headers[name]}" for name in signed), "",
                     ";".join(signed), headers["x-amz-content-sha256"]]
        digest = hashlib.sha256("\n".join(canonical).encode()).hexdigest()
        key = f"AWS4{KEYS[key_id]}".encode()
        for part in [*scope.split("/"), f"AWS4-HMAC-SHA256\n{headers['x-amz-date']}\n{scope}\n{digest}"]:
            key = hmac.digest(key, part.encode(), "sha256")
        return key.hex()


def error_document(fault: Fault, headers: dict[str, str], body: bytes) -> bytes:
    reason = f"<Code>{fault.code}</Code><Message>{escape(fault.message)}</Message>"
    if fault.status == 200:
        errors = (f"<Error>{key}{reason}</Error>" for key in re.findall("<Key>.*?</Key>", body.decode()))
        return f"<DeleteResult>{''.join(errors)}</DeleteResult>".encode()
    # Amazon S3 quotes the request when it rejects a signature or a token.
    return f"<Error>{reason}<CanonicalRequest>{escape(str(headers))}</CanonicalRequest></Error>".encode()


class Tunnel(Server):
    """A proxy for HTTPS_PROXY. It needs a password, and connects to `target` whatever the client names."""

    LOGIN = "user:tunnel-password"

    def __init__(self, target: Proxy) -> None:
        super().__init__(Connector)
        self.target = target
        self.url = f"http://{self.LOGIN}@127.0.0.1:{self.server_port}"
        #: The hosts that clients have named.
        self.hosts: list[str] = []


class Connector(BaseHTTPRequestHandler):
    server: Tunnel

    def log_message(self, *_: object) -> None:
        pass

    def do_CONNECT(self) -> None:
        self.server.hosts.append(self.path)
        is_known = self.headers["proxy-authorization"] == f"Basic {base64.b64encode(Tunnel.LOGIN.encode()).decode()}"
        self.send_response_only(200 if is_known else 407)
        self.end_headers()
        if is_known:
            with socket.create_connection(("127.0.0.1", self.server.target.server_port)) as target:
                threading.Thread(target=copy, args=[target, self.connection], daemon=True).start()
                copy(self.connection, target)


def copy(source: socket.socket, target: socket.socket) -> None:
    with contextlib.suppress(OSError):
        while chunk := source.recv(STEP):
            target.sendall(chunk)
        target.shutdown(socket.SHUT_WR)


def create_certificates(directory: Path) -> Path:
    """Writes a CA and the proxy's certificate. Returns the CA's file, for AWS_CA_BUNDLE."""
    new = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", "2"]
    run(*new, "-subj", "/CN=S3 test CA", "-keyout", "ca.key", "-out", "ca.pem", cwd=directory)
    run(*new, "-subj", "/CN=S3", "-keyout", "s3.key", "-out", "s3.pem", "-CA", "ca.pem", "-CAkey", "ca.key",
        "-addext", "basicConstraints=CA:FALSE", "-addext", f"subjectAltName=IP:127.0.0.1,DNS:{DOMAIN},DNS:*.{DOMAIN}",
        cwd=directory)
    return directory / "ca.pem"
