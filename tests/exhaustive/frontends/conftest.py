"""The fixtures of the gRPC frontend's unit tests."""

from tests.support.nodes.frontend_node import certificates, tls  # noqa: F401 - fixtures
from tests.support.nodes.served_node import frontend, limits, node, wire  # noqa: F401 - fixtures
