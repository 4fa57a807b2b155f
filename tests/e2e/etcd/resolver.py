"""etcd's gRPC resolver follows a quiet service after a trim and a rolling restart, and its client's writes succeed.

    python -m tests.e2e.etcd.resolver MMAPD

Needs `go`.
"""

import json
import os
import sys
from pathlib import Path

from tests.e2e.etcd import install
from tests.support.commands import Running, run
from tests.support.nodes import Mmapd, environment, get, wait_for

SHORT_HISTORY = {"MMAPD_STORAGE__HISTORY": "100", "MMAPD_STORAGE__HISTORY_AGE": "0s"}


def register(store: Mmapd, address: str) -> int:
    endpoint = {"key": f"web/{address}".encode(), "value": json.dumps({"Op": 0, "Addr": address}).encode()}
    return int(store.post("/v3/kv/put", endpoint)["header"]["revision"])


def wait_for_trim(store: Mmapd, revision: int) -> None:
    def is_trimmed() -> bool:
        return all(json.loads(get(f"{url}/v1/history/web/a:1"))["oldest_revision"] > revision for url in store.urls)

    wait_for(is_trimmed, "the history is trimmed")


def main(binary: str) -> None:
    with Mmapd(binary, 3, settings=SHORT_HISTORY) as store:
        program = store.folder / "resolver"
        go = {"GOPATH": str(install.etcd_go_path()), "GO111MODULE": "off", "CGO_ENABLED": "0"}
        run("go", "build", "-o", program, Path(__file__).with_suffix(".go"), env=os.environ | go)
        revision = register(store, "a:1")
        client = Running(program, *store.urls, env=environment())
        try:
            client.wait_for(r"addresses: \[(a:1)\]")
            for addresses in ["a:1 b:1", "a:1 b:1 c:1", "a:1 b:1 c:1 d:1"]:
                wait_for_trim(store, revision + 100)
                for node in range(3):
                    store.processes[node].terminate()
                    assert store.processes.pop(node).wait() == 0
                    store.start(node)
                revision = register(store, addresses.split()[-1])
                client.wait_for(rf"addresses: \[({addresses})\]")
        finally:
            client.process.kill()
            client.process.wait()
        assert "failed:" not in client.output, client.output
    print("ok: the resolver has followed its service through three rolling restarts, and no write has failed")


if __name__ == "__main__":
    main(*sys.argv[1:])
