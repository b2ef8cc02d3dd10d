"""A fixture: a real state machine behind `KVRAFT_ENDPOINTS`, for modules that make their client."""

import pytest

from kvraft_client import Client, shared
from tests.support.nodes.named_node import NamedNodes


@pytest.fixture(scope="module")
def nodes():
    """The nodes' event loop."""
    every = NamedNodes()
    yield every
    every.stop()


@pytest.fixture
def node(nodes, monkeypatch):
    """A new and empty one, which all that is shared in this process uses."""
    found = nodes.start("")
    monkeypatch.setenv("KVRAFT_ENDPOINTS", found.endpoint)
    yield found
    shared.close()


@pytest.fixture
def kv(node):
    """A client of its own."""
    with Client(node.endpoint) as client:
        yield client
