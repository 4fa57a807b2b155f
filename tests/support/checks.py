"""Lists, selects and times the named checks of a script.

    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("mmapd", type=absolute)
    arguments = parse(parser)
    run_checks(select(named(first_check, second_check), arguments), arguments.mmapd)
"""

import argparse
import sys
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import TypeVar

T = TypeVar("T")


def absolute(path: str) -> Path:
    return Path(path).resolve()


def named(*checks: Callable[..., object]) -> dict[str, Callable[..., object]]:
    return {check.__name__: check for check in checks}


def parse(parser: argparse.ArgumentParser) -> argparse.Namespace:
    """Parses the script's own arguments, and those that `select` reads."""
    parser.add_argument("checks", nargs="*", metavar="CHECK", help="a check's name, or a part of several names; all by default")
    parser.add_argument("--list", action="store_true", help="list the checks instead of running them")
    parser.formatter_class = argparse.RawDescriptionHelpFormatter
    return parser.parse_intermixed_args()


def select(checks: Mapping[str, T], arguments: argparse.Namespace) -> dict[str, T]:
    """The checks that the command line names. Exits after `--list`, or if a name matches no check."""
    selected: dict[str, T] = {}
    for word in arguments.checks or checks:
        names = [word] if word in checks else [name for name in checks if word in name]
        if not names:
            sys.exit(f"no check matches {word!r}; --list shows their names")
        selected |= {name: checks[name] for name in names}
    if arguments.list:
        print(*selected, sep="\n")
        sys.exit(0)
    return selected


@contextmanager
def timed(name: str) -> Iterator[None]:
    began, result = time.monotonic(), "FAILED"
    try:
        yield
        result = "ok"
    finally:
        # One write, because checks may run in several threads.
        print(f"{name}: {result}, {time.monotonic() - began:.1f} s\n", end="", flush=True)


def run_checks(checks: Mapping[str, Callable[..., object]], *arguments: object) -> None:
    """Calls each check with the arguments, and stops at the first failure."""
    for name, check in checks.items():
        with timed(name):
            check(*arguments)
