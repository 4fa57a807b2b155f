import threading
from collections.abc import Iterator

import pytest
from support import Proxy

import mmapd
from mmapd.testing import Node


@pytest.fixture
def db(mmapd_client: mmapd.Client) -> Iterator[mmapd.Client]:
    yield mmapd_client
    mmapd_client.close()
    assert not [thread for thread in threading.enumerate() if thread.name.startswith("mmapd")]


@pytest.fixture
def proxy(mmapd_node: Node) -> Iterator[Proxy]:
    with Proxy(mmapd_node) as proxy:
        yield proxy
