"""No text in the replicated state depends on the interpreter's Unicode tables."""

import ast
from pathlib import Path

import pytest

import kvraft.core
from kvraft.core.format.access_commands import AddUser, Caller, SetLeaseQuota
from kvraft.core.format.commands import LeaseGrant
from tests.harness.paths import DATA
from tests.support.core import text_log
from tests.support.core.access import ADA, by, with_users
from tests.support.core.random_log import first_difference

CORE = Path(kvraft.core.__file__).parent
UNSTORED = {
    "authorization.py",  # a denial is not stored
    "deduplication.py",  # shows bytes in an exception
}
USE_THE_TABLES = {"repr", "isprintable", "isalpha", "isalnum", "casefold", "normalize"}


@pytest.mark.parametrize(("version", "shown"), [(9, "'józef'"), (10, r"'j\xf3zef'")])
def test_the_error_of_a_lease_quota_escapes_the_name_from_version_10(version, shown):
    machine = with_users(version=version)
    by(machine, ADA, AddUser("józef", ("a",), ("j.example",)), SetLeaseQuota("józef", 0))
    assert shown in by(machine, Caller("józef", 8), LeaseGrant(5_000)).message


def test_a_log_of_python_3_11_comes_to_the_same_states():
    """Release 1.0.0 wrote the file with `tests/support/core/text_log.py`."""
    lines = (DATA / "stored/stored_log_python_3_11.txt").read_text().splitlines()
    assert len(lines) == len(list(text_log.batches()))
    assert first_difference(lines) is None


@pytest.mark.tier("slow")
def test_the_code_that_builds_results_does_not_consult_the_tables():
    found = [
        f"{path.name}:{node.lineno}"
        for path in (CORE / "machine.py", *CORE.glob("apply/*.py"), *CORE.glob("tables/*.py"))
        if path.name not in UNSTORED
        for node in ast.walk(ast.parse(path.read_text()))
        if getattr(node, "conversion", None) == ord("r")
        or getattr(node, "attr", getattr(node, "id", None)) in USE_THE_TABLES
    ]
    assert not found
