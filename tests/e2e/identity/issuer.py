"""An OIDC issuer on loopback, and a token file like the kubelet's."""

import base64
import json
import math
import shutil
import subprocess
import tempfile
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from tests.e2e.identity.cluster import AUDIENCE
from tests.support.commands import run

# A node accepts a JWT for this many seconds after `exp`.
SKEW = 60


def base64url(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


class Handler(BaseHTTPRequestHandler):
    server: "Issuer"

    def do_GET(self) -> None:
        self.send_response(200)
        self.end_headers()
        self.wfile.write(json.dumps(self.server.documents[self.path]).encode())

    def log_message(self, *_: object, **__: object) -> None:
        pass


class Issuer(ThreadingHTTPServer):
    def __init__(self, directory: Path) -> None:
        self.key = directory / "issuer.key"
        run("openssl", "genrsa", "-out", self.key, 2048)
        modulus = bytes.fromhex(run("openssl", "rsa", "-in", self.key, "-noout", "-modulus").partition("=")[2])
        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.documents = {
            "/.well-known/openid-configuration": {"issuer": self.url, "jwks_uri": f"{self.url}/keys"},
            "/keys": {"keys": [{"kty": "RSA", "kid": "1", "n": base64url(modulus), "e": "AQAB"}]},
        }
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.server_close()

    def issue(self, accepted_until: float, **more: str) -> str:
        claims = {"iss": self.url, "aud": AUDIENCE, "sub": "shop", "exp": math.ceil(accepted_until) - SKEW, **more}
        signed = ".".join(base64url(json.dumps(part).encode()) for part in ({"alg": "RS256", "kid": "1"}, claims))
        signature = subprocess.check_output(["openssl", "dgst", "-sha256", "-sign", self.key], input=signed.encode())
        return f"{signed}.{base64url(signature)}"


class TokenFile:
    """A symlink into the directory `..data`, which is itself a symlink and is swapped atomically."""

    def __init__(self, directory: Path, token: str) -> None:
        self.path = directory / "token"
        self.path.symlink_to("..data/token")
        self.replace(token)

    def replace(self, token: str) -> None:
        data, link = self.path.with_name("..data"), self.path.with_name("..data_tmp")
        old = data.resolve() if data.exists() else None
        link.symlink_to(tempfile.mkdtemp(prefix="..", dir=self.path.parent))
        (link / "token").write_text(token)
        link.replace(data)
        if old:
            shutil.rmtree(old)
