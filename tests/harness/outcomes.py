"""A pytest plugin that reports each test's state to `scripts/run_tests.py`, as lines of JSON."""

import json
from pathlib import Path

import pytest


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--outcomes", type=Path, help="append each test's state to this file")


def pytest_configure(config: pytest.Config) -> None:
    config.pluginmanager.register(Reporter(config.option.outcomes))


class Reporter:
    def __init__(self, path: Path) -> None:
        self._file = path.open("a", buffering=1)

    def _write(self, test: str, state: str) -> None:
        self._file.write(json.dumps([test, state]) + "\n")

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        if not report.passed:
            self._write(report.nodeid, report.outcome)

    def pytest_collection_finish(self, session: pytest.Session) -> None:
        for item in session.items:
            self._write(item.nodeid, "waiting")

    def pytest_runtest_logstart(self, nodeid: str) -> None:
        self._write(nodeid, "running")

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.when == "call" or not report.passed:
            self._write(report.nodeid, report.outcome)

    def pytest_unconfigure(self) -> None:
        self._file.close()
