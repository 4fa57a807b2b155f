"""Enough of Kubernetes' API for the `lookup` function of Helm's templates."""

import json
import threading
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

KINDS = {"/api/v1": ["ConfigMap", "PersistentVolumeClaim", "Pod", "Secret"],
         "/apis/apps/v1": ["StatefulSet"], "/apis/batch/v1": ["Job"]}


@contextmanager
def serving(objects: list[Any], readable: Collection[str] | None = None) -> Iterator[str]:
    """Serves these objects in every namespace, and yields the URL.

    With `readable`, a client may get only these resources, and list none.
    """
    found = {(f"{one['kind'].lower()}s", one["metadata"]["name"]): one for one in objects}

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            path = self.path.partition("?")[0]
            *_, resource, name = path.split("/")
            body = found.get((resource, name))
            if name == "jobs":
                body = {"apiVersion": "batch/v1", "kind": "JobList", "items": [one for one in objects if one["kind"] == "Job"]}
            if readable is not None and "/namespaces/" in path and resource not in readable:
                self.send_error(403)
                return
            if path in KINDS:
                body = {"resources": [{"name": f"{kind.lower()}s", "kind": kind, "namespaced": True}
                                      for kind in KINDS[path]]}
            self.send_response(200 if body else 404)
            self.send_header("Content-Type", "application/json")
            self.end_headers()
            self.wfile.write(json.dumps(body or {}).encode())

        def log_message(self, *_: object, **__: object) -> None:
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()
