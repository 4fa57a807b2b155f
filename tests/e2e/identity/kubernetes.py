"""Service account tokens of a real kube-apiserver log in, while it rotates its signing key and stops.

    python3 -m tests.e2e.identity.kubernetes target/release/mmapd

Needs micromamba and openssl. Logs are left in target/etcd/logs/identity.
"""

import shutil
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

from tests.e2e.etcd import install, with_kubernetes
from tests.e2e.etcd.with_kubernetes import Cluster, named
from tests.e2e.identity.cluster import AUDIENCE, LOGS, Nodes
from tests.support.commands import run
from tests.support.nodes import Mmapd, wait_for


class ApiServer(Cluster):
    @property
    def url(self) -> str:
        return f"https://127.0.0.1:{self.port}"

    def create_keys(self) -> None:
        for command in (
            "genrsa -out sa.key 2048",
            "pkey -in sa.key -pubout -out sa.pub",
            "ecparam -genkey -name prime256v1 -noout -out next.key",
            "pkey -in next.key -pubout -out next.pub",
            # rustls does not accept a CA's own certificate from a server.
            ("req -x509 -key key -CA cert -CAkey key -subj /CN=apiserver -out serving.crt "
             "-addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE"),
        ):
            run("openssl", *command.split(), cwd=self.folder)

    def start(self, *keys: str) -> None:
        """Publishes all of the keys, and signs with the first."""
        self.spawn(
            "kube-apiserver", f"--etcd-servers={self.store.urls[0]}", "--bind-address=127.0.0.1",
            f"--secure-port={self.port}", "--tls-cert-file=serving.crt", "--tls-private-key-file=key",
            "--token-auth-file=tokens", "--authorization-mode=RBAC", f"--service-account-issuer={self.url}",
            f"--service-account-signing-key-file={keys[0]}.key",
            *(f"--service-account-key-file={key}.pub" for key in keys),
            "--service-cluster-ip-range=10.0.0.0/24", "--advertise-address=127.0.0.1", "--endpoint-reconciler-type=none")
        self.wait(lambda: self.get("/readyz"), "the API server is ready")

    def stop(self) -> None:
        process = self.processes.pop("kube-apiserver")
        process.kill()
        process.wait()

    def issue(self, namespace: str, audience: str = AUDIENCE) -> str:
        path = f"/api/v1/namespaces/{namespace}/serviceaccounts/default/token"
        return str(self.call("POST", path, {"spec": {"audiences": [audience]}})["status"]["token"])


def key_findings(nodes: Nodes) -> str:
    return "".join(str(one) for one in nodes.call("GET", "/v1/cluster/health")["findings"]
                   if "issuer-keys" in one.values())


def wait_for_finding(nodes: Nodes, text: str) -> None:
    wait_for(lambda: text in key_findings(nodes), f"`health` reports {text!r}")


def fetch_with_own_token(server: ApiServer, nodes: Nodes, credentials: Path) -> None:
    shutil.copy(server.folder / "cert", credentials / "ca.crt")
    nodes.set_issuer(server.url)
    nodes.bind("/kubernetes.io/namespace=shop")
    wait_for_finding(nodes, "token in auth.kubernetes_credentials")

    (credentials / "token").write_text(server.issue("store"))
    nodes.set_issuer(server.url)
    wait_for_finding(nodes, "status 401; the token in auth.kubernetes_credentials")

    # The node sends its token to one URL only.
    (credentials / "token").write_text(server.issue("store", audience=server.url))
    nodes.set_issuer(server.url, f"--keys={server.url}/openid/v1/jwks?other", f"--ca={credentials}/ca.crt")
    wait_for_finding(nodes, "status 403; a Kubernetes API server needs auth.kubernetes_url")

    nodes.set_issuer(server.url)
    wait_for(lambda: nodes.call("GET", "/v1/auth/issuers")["issuers"][0]["key_ids"], "the keys are stored")
    wait_for(lambda: not key_findings(nodes), "`health` reports no failed fetch")


def log_in_with_etcdctl(nodes: Nodes, token: str, unbound: str) -> None:
    def put(password: str, key: str) -> str:
        command = [str(install.etcdctl()), f"--endpoints={','.join(nodes.urls)}", f"--cacert={nodes.ca}",
                   "--dial-timeout=1m", "--command-timeout=1m", f"--user=app:{password}", "put", key, "blue"]
        done = subprocess.run(command, env={}, capture_output=True, text=True, check=False)
        return done.stdout + done.stderr

    for password, key, expected in ((token, "shop/color", "OK\n"), (token, "other/color", "permission denied"),
                                    (unbound, "shop/color", "match no binding")):
        output = put(password, key)
        assert expected in output, output


def check(server: ApiServer, nodes: Nodes, credentials: Path) -> None:
    fetch_with_own_token(server, nodes, credentials)
    old, unbound = server.issue("shop"), server.issue("other")
    nodes.expect(old)
    nodes.expect(unbound, 401, "match no binding")
    nodes.expect(server.issue("shop", audience=server.url), 401, "(aud)")
    log_in_with_etcdctl(nodes, old, unbound)
    print("only the bound namespace and audience log in")

    server.stop()
    server.start("next", "sa")
    new, unused = server.issue("shop"), server.issue("shop")

    def is_accepted() -> bool:
        statuses = nodes.statuses(new)
        assert statuses <= {200, 429}, statuses
        return statuses == {200}

    wait_for(is_accepted, "the new key is fetched", 120)
    nodes.expect(old)
    print("a new signing key is fetched")

    server.stop()
    nodes.expect(unused)
    for step in nodes.kill, nodes.start:
        for node in range(3):
            step(node)
    wait_for_finding(nodes, "Tokens with a known key still work")
    nodes.expect(old)
    nodes.expect(new)
    print("known keys work without the API server, also after a restart")

    nodes.set_issuer(server.url, f"--keys={server.folder}/sa.pub")
    nodes.expect(old)
    nodes.expect(new, 401)
    wait_for(lambda: not key_findings(nodes), "`health` reports no failed fetch")
    print("a fixed key replaces the fetched ones")
    nodes.check_logs(old, new, unbound, (credentials / "token").read_text())


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    binary = Path(sys.argv[1])
    programs = with_kubernetes.prepare()
    with ExitStack() as stack:
        server = ApiServer(stack.enter_context(Mmapd(binary, logs=LOGS / "api-server")), programs, stack)
        server.create_keys()
        server.start("sa")
        for namespace in "shop", "other", "store":
            server.call("POST", "/api/v1/namespaces", named(namespace))
            server.call("POST", f"/api/v1/namespaces/{namespace}/serviceaccounts", named("default"))
        credentials = server.folder / "serviceaccount"
        credentials.mkdir()
        check(server, stack.enter_context(Nodes(binary, server.url, credentials, LOGS / "kubernetes")), credentials)


if __name__ == "__main__":
    main()
