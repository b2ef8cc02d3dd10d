"""These tests need a real Docker engine or a real Kubernetes.

Each test is skipped if its counterpart is missing, so a run in which all were skipped must fail.
"""

import pytest

NOTHING_TESTED = (
    "Nothing was tested, because neither Docker nor Kubernetes is available. Start a Docker "
    "engine, or set KVRAFT_TEST_KUBE_CONTEXT and KVRAFT_TEST_IMAGE."
)


def pytest_sessionfinish(session, exitstatus):
    """Fail a run in which every test was skipped."""
    reporter = session.config.pluginmanager.get_plugin("terminalreporter")
    only_skipped = reporter.stats.get("skipped") and not reporter.stats.get("passed")
    if only_skipped and exitstatus == pytest.ExitCode.OK:
        reporter.write_line(f"\n{NOTHING_TESTED}", red=True)
        session.exitstatus = pytest.ExitCode.NO_TESTS_COLLECTED


@pytest.fixture(scope="session")
def show(pytestconfig):
    """Return a function that prints a line, even if the test passes."""

    def line(text):
        with pytestconfig.pluginmanager.get_plugin("capturemanager").global_and_fixture_disabled():
            print(f"\n    {text}", end=" ", flush=True)  # noqa: T201

    return line
