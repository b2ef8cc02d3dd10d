"""Two stores in memory, of which one plays etcd."""

from dataclasses import replace
from functools import partial

import pytest

from kvraft.cli.etcd import from_etcd
from kvraft.cli.etcd.access import etcd_access
from kvraft.etcd.permission_pb2 import Permission
from tests.support.nodes.migration_stores import PATIENT, running_store
from tests.support.processes.command_line import kvraft


@pytest.fixture
def source():
    with running_store() as store:
        yield store


@pytest.fixture
def target():
    with running_store() as store:
        yield store


@pytest.fixture
def run(source, target):
    return lambda *words: kvraft(
        "import", "--endpoints", target.address, "--from-etcd", source.address, *PATIENT, *words
    )


@pytest.fixture
def run_as_root(run, source, monkeypatch):
    """Close the source, and return a function like `run` that may fill an open target."""
    source.put({b"app/a": b"1"})
    source.add_role("viewer", b"app/", Permission.READ)
    source.add_role("wide", b"a")
    source.add_role("other", b"other/")
    source.add_user("app", "viewer", "wide")
    source.add_user("other", "other")
    source.add_user("root", "root")
    token = source.close("boss")

    def access(*given):
        return replace(etcd_access(*given), token=token)

    monkeypatch.setattr(from_etcd, "etcd_access", access)
    return partial(run, "--allow-open")
