"""The transports on which the frontend's tests run."""

from tests.support.nodes.frontend_node import certificates, tls  # noqa: F401 - fixtures
