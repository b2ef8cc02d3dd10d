"""Unpacks released versions from git history, so that they can run beside the current code."""

import os
import shutil
import subprocess
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
RELEASES = {"0.1": "2904a27", "0.2": "a96bc7b", "0.3": "b4288447", "0.4": "55b39a3e"}
"""The commit of each release, oldest first."""
LAST_RELEASE = list(RELEASES)[-1]


def is_in_clone(release: str) -> bool:
    """Return whether this git clone contains the release; a shallow clone or an archive does
    not.
    """
    if shutil.which("git") is None:
        return False
    command = ["git", "cat-file", "-e", f"{RELEASES[release]}^{{commit}}"]
    return subprocess.run(command, cwd=ROOT, capture_output=True, check=False).returncode == 0


def unpack(folder: Path, release: str) -> dict[str, str]:
    """Unpack a release into `folder`; return environment variables that make Python import it."""
    archive = folder / "release.zip"
    sources = "kvraft", "client", "chaos", "benchmarks"
    command = ["git", "archive", "-o", str(archive), RELEASES[release], *sources]
    subprocess.run(command, cwd=ROOT, check=True)
    shutil.unpack_archive(archive, folder)
    return environment_of(folder)


def environment_of(folder: Path) -> dict[str, str]:
    """Return environment variables that make Python import the sources in `folder`."""
    paths = [str(folder), str(folder / "client"), str(folder / "chaos")]
    # Without PYTHONSAFEPATH, `python -m` would import the code in the current directory instead.
    return {**os.environ, "PYTHONPATH": os.pathsep.join(paths), "PYTHONSAFEPATH": "1"}
