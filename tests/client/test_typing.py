"""Types: the public names as a user writes them, and values that cannot be changed."""

import pytest

from tests.harness.commands import run_python
from tests.harness.paths import ROOT

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]


def test_mypy_accepts_the_api_and_refuses_the_mistakes():
    """Each `type: ignore` there that nothing needs is an error."""
    result = run_python(
        "-m", "mypy", "--warn-unused-ignores", "tests/data/typing", "docs/examples", cwd=ROOT
    )

    assert result.returncode == 0, result.stdout
