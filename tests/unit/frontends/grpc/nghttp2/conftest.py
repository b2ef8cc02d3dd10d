"""The transports on which the frontend's tests run."""

import pytest

from tests.support.nodes.frontend_node import credentials


@pytest.fixture(scope="session")
def certificates(tmp_path_factory):
    return credentials(tmp_path_factory.mktemp("tls"))


@pytest.fixture(params=["plain", "tls"])
def tls(request, certificates):
    """Runs a test once without and once with TLS."""
    return certificates if request.param == "tls" else None
