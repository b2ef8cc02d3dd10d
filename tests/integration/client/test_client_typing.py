"""Types: the public names as a user writes them, and values that cannot be changed."""

import subprocess
import sys

from tests.harness.paths import ROOT


def test_mypy_accepts_the_api_and_refuses_the_mistakes():
    """Each `type: ignore` there that nothing needs is an error."""
    result = subprocess.run(
        [sys.executable, "-m", "mypy", "--warn-unused-ignores", "tests/typing"],
        cwd=ROOT,
        capture_output=True,
        text=True,
        check=False,
    )

    assert result.returncode == 0, result.stdout
