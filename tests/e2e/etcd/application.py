"""The command line of a script that runs an application on three nodes of etcd, and then of mmapd."""

import argparse
import shutil
import signal
import traceback
from collections.abc import Callable
from pathlib import Path

from tests.e2e.etcd import install
from tests.support.nodes import Etcd, Mmapd, Store


def main(title: str, version: str, description: str | None, prepare: Callable[[], Path],
         run: Callable[[Store, Path], None]) -> int:
    """`prepare` installs the application, and `run` gets its folder."""
    parser = argparse.ArgumentParser(description=description)
    parser.add_argument("mmapd", type=Path)
    parser.add_argument("--only", choices=["etcd", "mmapd"])
    arguments = parser.parse_args()
    # So that the servers are ended too.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    installed = prepare()
    failed = False
    for name in [arguments.only] if arguments.only else ["etcd", "mmapd"]:
        logs = install.LOGS / title.lower() / name
        shutil.rmtree(logs, ignore_errors=True)
        store = Etcd(install.etcd(), 3, logs=logs) if name == "etcd" else Mmapd(arguments.mmapd, 3, logs=logs)
        print(f"{title} {version} on {name}", end=": ", flush=True)
        try:
            with store:
                run(store, installed)
        except (AssertionError, OSError, RuntimeError):
            print(f"FAILED, see {logs}\n{traceback.format_exc()}")
            failed = True
    return int(failed)
