"""A pytest plugin that fails a skipped test in CI, where every tool must be present."""

import os
from collections.abc import Generator
from fnmatch import fnmatchcase

import pytest

from tests.harness.dependencies import has_test_extra

ALLOWED_SKIPS = {
    "*/test_compose.py::test_compose_reads_the_file_*": "CI does not require Docker.",
    "*/test_tcp.py::test_a_lost_packet_is_sent_*": "Linux has the socket option only since 6.15.",
    "*/test_memory.py::test_huge_pages_*": "The result depends on the kernel and its settings.",
    "*/test_jepsen_verdicts.py::*": "The public histories are not part of the repository.",
}
"""Patterns of the IDs of the tests that CI may skip, each with the reason."""


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    return _fail_unlisted_skip((yield))


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_make_collect_report() -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    return _fail_unlisted_skip((yield))


def _fail_unlisted_skip[Report: (pytest.TestReport, pytest.CollectReport)](
    report: Report,
) -> Report:
    if not (report.skipped and os.environ.get("CI")) or hasattr(report, "wasxfail"):
        return report
    if not has_test_extra():  # a user's CI runs chaos/ with what `make partition` has installed
        return report
    if not any(fnmatchcase(report.nodeid, pattern) for pattern in ALLOWED_SKIPS):
        assert isinstance(report.longrepr, tuple)
        _path, _line, reason = report.longrepr
        report.outcome = "failed"
        report.longrepr = (
            f"{reason}\nA skipped test fails when the variable CI is set. Provide what the test "
            "needs, or list the test in ALLOWED_SKIPS in tests/harness/skips.py."
        )
    return report
