"""One real state machine, which the modules that make their own client find by the environment."""

from tests.support.nodes.shared_node import kv, node, nodes  # noqa: F401 - fixtures
