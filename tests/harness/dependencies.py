"""Tells the user of pytest how to install the dependencies that the environment lacks."""

import sys
from importlib.util import find_spec
from types import ModuleType

import pytest

OF_TEST_EXTRA = ("hypothesis", "trustme", "yaml")
"""The modules that tests/ needs beyond the extra `chaos`, which is enough for chaos/."""
INSTALL = "scripts/bootstrap.sh dev"


def require_modules(*names: str) -> None:
    """Exit unless all modules are installed. pytest would print a traceback for an exception."""
    if missing := [name for name in names if find_spec(name) is None]:
        sys.exit(
            f"This Python lacks {missing[0]}, which the tests need: run `make test`, which "
            "installs the test dependencies into .venv, and from then on `.venv/bin/pytest`."
        )


def has_test_extra() -> bool:
    return all(map(find_spec, OF_TEST_EXTRA))


def import_or_skip(name: str) -> ModuleType:
    """Import a module that the extra `chaos` lacks, or skip the calling test or test module."""
    __tracebackhide__ = True
    return pytest.importorskip(name, reason=f"{name} is missing; to install it, run: {INSTALL}")
