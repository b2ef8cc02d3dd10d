"""Released versions, from the repository's history, to run beside the present code."""

import os
import shutil
import subprocess
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
RELEASES = {"0.1": "2904a27", "0.2": "a96bc7b", "0.3": "b4288447"}
"""The commit of each version, the newest last."""
LAST_RELEASE = list(RELEASES)[-1]


def is_in_clone(release: str) -> bool:
    """Return whether git has the release here; a shallow clone or an archive lacks it."""
    if shutil.which("git") is None:
        return False
    command = ["git", "cat-file", "-e", f"{RELEASES[release]}^{{commit}}"]
    return subprocess.run(command, cwd=ROOT, capture_output=True, check=False).returncode == 0


def unpack(folder: Path, release: str) -> dict[str, str]:
    """Unpack the release into a folder; return the environment in which its code runs."""
    archive = folder / "release.zip"
    sources = "kvraft", "client", "chaos", "benchmarks"
    command = ["git", "archive", "-o", str(archive), RELEASES[release], *sources]
    subprocess.run(command, cwd=ROOT, check=True)
    shutil.unpack_archive(archive, folder)
    paths = [str(folder), str(folder / "client"), str(folder / "chaos")]
    # A safe path, or `python -m` takes the code of the current folder.
    return {**os.environ, "PYTHONPATH": os.pathsep.join(paths), "PYTHONSAFEPATH": "1"}
