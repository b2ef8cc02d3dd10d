"""Simulated runs that several tests use; each seed runs once."""

import fcntl
import hashlib
import os
import pickle

import pytest

from kvraft_sim.runs import run_seed
from kvraft_sim.scenarios import campaign

HORIZON = campaign.HORIZON
SHORT_HORIZON = 8.0
"""Seconds with faults in most tests, which are of what surrounds a run."""


@pytest.fixture(scope="module")
def short_runs():
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(campaign, "HORIZON", SHORT_HORIZON)
        yield


@pytest.fixture
def _whole_runs(monkeypatch):
    monkeypatch.setattr(campaign, "HORIZON", HORIZON)


@pytest.fixture(scope="session")
def once(tmp_path_factory):
    """`once(name, make)`: compute a value in one test process, and copy it to the others."""
    folder = tmp_path_factory.getbasetemp()
    if "PYTEST_XDIST_WORKER" in os.environ:
        folder = folder.parent

    def made(name, make):
        path = folder / f"{name}.pickle"
        with path.with_suffix(".lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            if not path.exists():
                path.write_bytes(pickle.dumps(make()))
        return pickle.loads(path.read_bytes())

    return made


@pytest.fixture(scope="session")
def played(once):
    """`run_seed` with a cache."""
    runs = {}

    def run(seed, *, size=3, **others):
        given = sorted(each for each in others.items() if each[1] not in (None, False))
        asked = repr((seed, size, campaign.HORIZON, given))
        name = hashlib.sha256(asked.encode()).hexdigest()
        if name not in runs:
            runs[name] = once(name, lambda: run_seed(seed, size=size, **others))
        return runs[name]

    return run
