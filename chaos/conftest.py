"""Fixtures of all scenarios: a Toxiproxy server, a cluster, and progress messages."""

import asyncio
import contextlib
import os
import sys
import time

import pytest

from kvraft_chaos.cluster.local import ChaosCluster
from kvraft_chaos.proxy.toxiproxy_client import ToxiproxyError, found_server
from kvraft_client import AsyncClient
from tests.harness.paths import ROOT
from tests.support.chaos.leader_faults import under_faults, undisturbed


@pytest.fixture
def progress(capsys):
    """`progress("text")` prints a line at once, also where pytest captures output."""
    start = time.monotonic()

    def say(text):
        with capsys.disabled():
            sys.stdout.write(f"\n    {time.monotonic() - start:5.1f} s  {text}")
            sys.stdout.flush()

    return say


@pytest.fixture(scope="session")
def proxies():
    """$TOXIPROXY_URL, the real server where it is found, else the embedded one."""
    with contextlib.ExitStack() as stack:
        try:
            server = stack.enter_context(found_server(os.environ, ROOT / ".tools"))
        except ToxiproxyError as error:
            pytest.exit(str(error), returncode=1)
        yield server


@pytest.fixture
def cluster(tmp_path, proxies, progress):
    progress(f"Toxiproxy {proxies.version()} at {proxies.url}; starting three nodes")
    with ChaosCluster(tmp_path / "nodes", proxies, prefix=f"test-{os.getpid()}-") as nodes:
        yield nodes


@pytest.fixture(scope="module")
def recipe_cluster(tmp_path_factory, proxies):
    """One cluster for all recipes of a file; each uses its own keys."""
    directory = tmp_path_factory.mktemp("recipes") / "nodes"
    with ChaosCluster(directory, proxies, prefix=f"recipes-{os.getpid()}-") as nodes:
        yield nodes


class Recipes:
    """Workers of a recipe, and then an audit: a function of a client that returns its findings."""

    def __init__(self, nodes, progress):
        self.nodes, self._progress = nodes, progress

    def audited(self, work, audit, *, workers=6):
        """Return the findings after work during which a leader was isolated and one killed."""
        self._progress(asyncio.run(under_faults(self.nodes, work, workers)))
        return self.findings(audit)

    def undisturbed(self, work, *, workers=6):
        asyncio.run(undisturbed(self.nodes, work, workers))

    def expect_failure(self, work, audit, *, workers=6):
        """Control: the audit must find errors of a naive version without any fault."""
        self.undisturbed(work, workers=workers)
        found = self.findings(audit)
        self._progress(f"negative control, a naive form: {found[:1]}")
        assert found, "the naive form broke nothing: the audit could not fail"

    def findings(self, audit):
        async def ask():
            async with AsyncClient(self.nodes.endpoints) as kv:
                return await audit(kv)

        return asyncio.run(ask())


@pytest.fixture
def recipes(recipe_cluster, progress):
    return Recipes(recipe_cluster, progress)
