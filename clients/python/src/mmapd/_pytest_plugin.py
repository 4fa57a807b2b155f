"""The fixtures that pytest finds once the package is installed."""

from collections.abc import Iterator

import pytest

from . import Client
from .testing import Node


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--mmapd", default="mmapd", metavar="BINARY", help="the mmapd binary for the fixture mmapd_node")


@pytest.fixture
def mmapd_node(pytestconfig: pytest.Config) -> Iterator[Node]:
    """An empty mmapd node for this test. `mmapd.connect()` reaches it, also in child processes."""
    with Node(pytestconfig.getoption("mmapd")) as node:
        yield node


@pytest.fixture
def mmapd_client(mmapd_node: Node) -> Iterator[Client]:
    """A blocking client of `mmapd_node`."""
    with Client(mmapd_node.url) as client:
        yield client
