"""A throwaway node for tests. With pytest, use the fixtures `mmapd_node` and `mmapd_client`."""

import os
import re
import shutil
import subprocess
import tempfile
import time
from collections.abc import Mapping
from contextlib import ExitStack
from importlib import metadata
from pathlib import Path
from typing import Self

from . import Client, ConfigError, Unavailable
from ._capture import capture

__all__ = ["Node"]


def _packaged(name: str) -> str | None:
    """The binary of the package `mmapd-server`, whose directory need not be in `PATH`."""
    try:
        package = metadata.distribution("mmapd-server")
    except metadata.PackageNotFoundError:
        return None
    recorded = [file.locate() for file in package.files or () if file.name == name]
    # `pip install --target` moves the binaries to `bin` without updating the record.
    candidates = [package.locate_file(f"bin/{name}"), *recorded]
    return next((found for path in candidates if (found := shutil.which(str(path)))), None)


class Node:
    """Starts a node on a free loopback port, with its data in a temporary directory.

    By default it runs the binary of `mmapd[server]`, or else `mmapd` in `PATH`.
    `env` holds settings, such as `{"MMAPD_WATCH__PROGRESS": "1s"}`. The caller's own `MMAPD_*` variables are ignored.

    Until it is closed, `connect()` without an endpoint or context reaches the newest node, also in child processes.
    Raises ConfigError if a client from an earlier such call is still open, because that one may reach a real cluster.
    """

    url: str

    def __init__(self, binary: str | os.PathLike[str] = "mmapd", *, env: Mapping[str, str] | None = None) -> None:
        found = (_packaged("mmapd") if binary == "mmapd" else None) or shutil.which(binary)
        if not found:
            raise ConfigError(f"cannot find the binary {binary}; install the wheel mmapd_server, or give its path")
        inherited = {name: value for name, value in os.environ.items() if not name.startswith("MMAPD_")}
        with ExitStack() as cleanup:
            log = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="mmapd-")), "stderr")
            with log.open("wb") as output:
                process = subprocess.Popen(
                    [os.path.abspath(found), "--listen=127.0.0.1:0", "--log-level=info"],
                    cwd=log.parent,
                    env={**inherited, **(env or {})},
                    stdin=subprocess.DEVNULL,
                    stdout=output,
                    stderr=output,
                )
            cleanup.callback(process.wait)
            cleanup.callback(process.kill)
            deadline = time.monotonic() + 30
            while not (address := re.search(r"listen\W+(127\.0\.0\.1:\d+)\D", log.read_text(errors="replace"))):
                if process.poll() is not None or time.monotonic() > deadline:
                    raise Unavailable(f"mmapd did not start:\n{log.read_text(errors='replace')}")
                time.sleep(0.01)
            self.url = f"http://{address[1]}"
            with Client(self.url) as client:
                client.txn()
            cleanup.enter_context(capture(self.url))
            self._cleanup = cleanup.pop_all()

    def close(self) -> None:
        """Stops the node and deletes its data."""
        self._cleanup.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
