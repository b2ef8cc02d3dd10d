"""A pytest plugin that shows the nodes' logs when a test fails whose cluster is a fixture."""

from collections.abc import Generator

import pytest

from tests.harness.cluster import Cluster


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if report.failed:
        report.sections += [("Node logs", cluster.log_tails()) for cluster in Cluster.open]
    return report
