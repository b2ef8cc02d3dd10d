"""Released versions for tests, which are skipped in a clone without them."""

import subprocess
from pathlib import Path

import pytest

from benchmarks.releases import RELEASES, ROOT, is_in_clone, unpack


def _require(release: str) -> None:
    if not is_in_clone(release):
        pytest.skip(f"{RELEASES[release]} is not in this clone")


def text_of(release: str, path: str) -> str:
    """Return a file of a release."""
    _require(release)
    command = ["git", "show", f"{RELEASES[release]}:{path}"]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True).stdout


def environment_of(folder: Path, release: str = "0.1") -> dict[str, str]:
    """Unpack the release into a folder; return the environment in which its code runs."""
    _require(release)
    return unpack(folder, release)
