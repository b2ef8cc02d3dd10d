"""Runs programs in Linux namespaces of their own."""

import os
import shutil
import sys
from functools import wraps
from tempfile import TemporaryDirectory

import pytest

from tests.harness.commands import captured, combined
from tests.harness.paths import ROOT

_IS_INSIDE = "TEST_HAS_OWN_NETWORK"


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


def in_own_network(*addresses):
    """Return a decorator that runs a test in a network namespace with these local addresses.

    The test cannot download anything there, but its fixtures are first set up outside.
    """

    def decorate(test):
        @wraps(test)
        def run(**fixtures):
            if os.environ.get(_IS_INSIDE):
                return test(**fixtures)
            added = "".join(f" && ip address add {each}/32 dev lo" for each in addresses)
            apart = unshared("--net", "--map-root-user", setup=f"ip link set lo up{added}")
            name = os.environ["PYTEST_CURRENT_TEST"].removesuffix(" (call)")
            with TemporaryDirectory() as folder:
                words = [*apart, sys.executable, "-m", "pytest", name, f"--basetemp={folder}"]
                done = combined(words, cwd=ROOT, env=os.environ | {_IS_INSIDE: "1"})
            assert (done.returncode, " 1 passed" in done.stdout) == (0, True), done.stdout
            return None

        return run

    return decorate
