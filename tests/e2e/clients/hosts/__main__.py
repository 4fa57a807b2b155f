"""Runs the installed client packages inside real hosts while a node is killed, and across releases.

The variable HOST selects hosts by a part of their name.
"""

import argparse
import importlib
import os
from dataclasses import replace
from functools import partial
from pathlib import Path

from tests.e2e.clients.hosts.harness import Host, check
from tests.e2e.clients.hosts.upgrade import check_upgrade
from tests.support.checks import absolute

# Each language has a module here, with the functions `hosts` and `plain`.
PACKAGES = {"python": "mmapd-*.whl", "javascript": "mmapd-*.tgz"}


def main() -> None:
    parser = argparse.ArgumentParser(prog="python3 -m tests.e2e.clients.hosts", description=__doc__)
    parser.add_argument("mmapd", type=absolute)
    parser.add_argument("packages", type=absolute, help="the directory with the wheel and the npm tarball")
    parser.add_argument("work", type=absolute, help="the directory in which the hosts are installed")
    parser.add_argument("--language", choices=PACKAGES)
    parser.add_argument("--released-server", type=absolute, help="also run the packages against this binary, and upgrade it")
    parser.add_argument("--released-packages", type=absolute, help="also run the packages in this directory")
    options = parser.parse_args()

    def paths(language: str, packages: Path, name: str) -> tuple[Path, Path]:
        [package] = packages.glob(PACKAGES[language])
        work = options.work / f"{language}-{name}"
        work.mkdir(parents=True, exist_ok=True)
        return package, work

    on_current: list[Host] = []
    on_released: list[Host] = []
    old_clients: list[Host] = []
    for language in [options.language] if options.language else PACKAGES:
        module = importlib.import_module(f"tests.e2e.clients.hosts.{language}")
        on_current += module.hosts(*paths(language, options.packages, "hosts"))
        if options.released_server:
            on_released.append(module.plain(*paths(language, options.packages, "plain")))
        if options.released_packages:
            host = module.plain(*paths(language, options.released_packages, "released"))
            old_clients.append(replace(host, name=f"{host.name} with the released package"))

    runs = [(partial(check, "on this server", options.mmapd), on_current + old_clients)]
    if options.released_server:
        runs += [(partial(check, "on the released server", options.released_server), on_released),
                 (partial(check_upgrade, options.mmapd, options.released_server), on_released + old_clients)]
    passed = 0
    for run, hosts in runs:
        if chosen := [host for host in hosts if os.environ.get("HOST", "") in host.name]:
            run(chosen)
            passed += len(chosen)
    assert passed, f"HOST matches none of {[host.name for host in on_current + on_released + old_clients]}"
    print(f"{passed} hosts passed")


main()
