"""While a test node runs, `connect()` without an endpoint or context reaches it, and no real cluster."""

import gc
import os
import weakref
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Protocol

from ._errors import ConfigError
from ._process import mutex

# Tells the clients in child processes that MMAPD_ENDPOINTS is a test node's. The TypeScript client reads it too.
# The underscore keeps a server from reporting it as an unknown setting.
_MARKER = "_MMAPD_TEST_NODE"


class _Transport(Protocol):
    urls: list[str]
    _closed: bool


# The URLs of the running test nodes, oldest first.
_nodes: list[str] = []
# The variables from before the first of them.
_original: dict[str, str | None] = {}
# The clients that found their cluster in the environment while no test node ran.
_uncaptured: "weakref.WeakSet[_Transport]" = weakref.WeakSet()


def capturing_node() -> str | None:
    """The newest test node of this process, or else of its parent."""
    with mutex():
        return _nodes[-1] if _nodes else os.environ.get(_MARKER) or None


def note_uncaptured(transport: _Transport) -> None:
    with mutex():
        _uncaptured.add(transport)


def _open_endpoints() -> list[str]:
    with mutex():
        return sorted({transport.urls[0] for transport in _uncaptured if not transport._closed})


def _variables(url: str) -> dict[str, str | None]:
    # Unlike a missing variable, an empty one is not filled in from a `.env` file.
    return {"MMAPD_ENDPOINTS": url, "MMAPD_CONTEXT": "", _MARKER: url}


def _export() -> None:
    for name, value in (_variables(_nodes[-1]) if _nodes else _original).items():
        if value is None:
            os.environ.pop(name, None)
        else:
            os.environ[name] = value


@contextmanager
def capture(url: str) -> Iterator[None]:
    if _open_endpoints():
        # A client that was dropped without `close` is harmless.
        gc.collect()
    with mutex():
        if endpoints := _open_endpoints():
            raise ConfigError(
                f"a client of {', '.join(endpoints)} from an earlier `connect()` is still open, so the test could "
                "write there; connect after the test node has started, and not on import, or close that client first"
            )
        if not _nodes:
            _original.update({name: os.environ.get(name) for name in _variables(url)})
        _nodes.append(url)
        _export()
    try:
        yield
    finally:
        with mutex():
            _nodes.remove(url)
            _export()
