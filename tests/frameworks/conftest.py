"""Real nodes for the integrations."""

import pytest

from tests.harness.cluster import Cluster


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """Three nodes, which the tests of a file share."""
    with Cluster(tmp_path_factory.mktemp("cluster")) as nodes:
        yield nodes.start()
