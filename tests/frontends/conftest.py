"""A scripted node behind a gRPC server, and the transports on which tests reach it."""

from tests.support.nodes.frontend_node import certificates, tls  # noqa: F401 - fixtures
from tests.support.nodes.served_node import frontend, limits, node, wire  # noqa: F401 - fixtures
