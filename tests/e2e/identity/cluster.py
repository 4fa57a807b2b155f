"""What the identity tests share."""

import json
import urllib.request
from pathlib import Path
from urllib.error import HTTPError

from tests.e2e.etcd import install
from tests.support.nodes import ManagedCluster

LOGS = install.LOGS / "identity"
AUDIENCE = "mmapd"


class Nodes(ManagedCluster):
    """Three nodes that know no other API server or service account than the test's."""

    def __init__(self, binary: Path, api_server: str, credentials: Path, logs: Path) -> None:
        super().__init__(binary, logs=logs, settings={"MMAPD_AUTH__KUBERNETES_URL": api_server,
                                                      "MMAPD_AUTH__KUBERNETES_CREDENTIALS": str(credentials)})

    def try_token(self, token: str, node: int) -> tuple[int, str]:
        """Lists `shop/`, and returns the status and the reason for a rejection."""
        request = urllib.request.Request(f"{self.urls[node]}/v1/keys?prefix=shop/",
                                         headers={"Authorization": f"Bearer {token}"})
        try:
            with self.opener.open(request, timeout=30):
                return 200, ""
        except HTTPError as error:
            return error.code, json.load(error)["detail"]

    def statuses(self, token: str) -> set[int]:
        return {self.try_token(token, node)[0] for node in self.processes}

    def expect(self, token: str, status: int = 200, reason: str = "") -> None:
        """Checks the first response of each node."""
        for node in self.processes:
            response = self.try_token(token, node)
            assert response[0] == status and reason in response[1], (node, response)

    def set_issuer(self, iss: str, *options: object) -> None:
        self.ctl("auth", "issuer", "set", "test", f"--iss={iss}", f"--audience={AUDIENCE}", *options)

    def bind(self, claim: str) -> None:
        self.ctl("role", "set", "shop", "--prefix=shop/")
        self.ctl("auth", "binding", "set", "app", "--issuer=test", f"--claim={claim}", "--role=shop")

    def check_logs(self, *tokens: str) -> None:
        for node in self.processes:
            log = self.log(node).read_text()
            assert not any(token.rpartition(".")[2] in log for token in tokens), f"node {node} has logged a token"
