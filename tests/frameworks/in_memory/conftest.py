"""One real state machine, which the modules that make their own client find by the environment."""

from tests.support.client.few_tries import few_tries  # noqa: F401 - a fixture
from tests.support.client.fixtures import store  # noqa: F401 - a fixture
from tests.support.client.thread_starts import locked_thread_starts  # noqa: F401 - a fixture
from tests.support.nodes.shared_node import kv, node, nodes  # noqa: F401 - fixtures
