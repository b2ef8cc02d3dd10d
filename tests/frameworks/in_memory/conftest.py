"""One real state machine, which the modules that make their own client find by the environment."""

import socket

import pytest

from tests.support.client.few_tries import few_tries  # noqa: F401 - a fixture
from tests.support.nodes.shared_node import kv, node, nodes  # noqa: F401 - fixtures


@pytest.fixture
def closed_endpoint():
    """An endpoint where nobody listens."""
    with socket.socket() as bound:
        bound.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{bound.getsockname()[1]}"
