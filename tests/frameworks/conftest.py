"""Real nodes for the integrations, and the releases that run beside this code."""

import pytest

from tests.harness.cluster import Cluster
from tests.harness.releases import LAST_RELEASE
from tests.harness.tiers import long_cases


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """Three nodes, which the tests of a file share."""
    with Cluster(tmp_path_factory.mktemp("cluster")) as nodes:
        yield nodes.start()


@pytest.fixture(scope="module", params=["0.3", *long_cases(["0.5", "0.6"]), LAST_RELEASE])
def release(request):
    """The last release, and earlier ones, whose records stores still contain."""
    return request.param
