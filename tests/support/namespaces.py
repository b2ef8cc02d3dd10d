"""Runs programs in Linux namespaces of their own."""

import shutil

import pytest

from tests.harness.commands import captured


def unshared(*options, setup="true"):
    """Return the words that run a command under `unshare`, after the shell commands in `setup`.

    Skips the test if `unshare` is missing, or if this user may not do that.
    """
    if not shutil.which("unshare"):
        pytest.skip("needs unshare")
    words = ["unshare", *options, "sh", "-c", f'{setup} && exec "$@"', "sh"]
    if (trial := captured([*words, "true"])).returncode:
        pytest.skip(f"this user cannot set up the namespaces: {trial.stderr.strip()}")
    return words
