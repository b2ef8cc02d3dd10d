"""The result of a run lasts for as long as its `keep` promises, and a key for its TTL."""

from contextlib import suppress

import pytest

from kvraft_client import Client
from kvraft_client._records.run_records import KEEP_S, Plan
from kvraft_client.idempotency import Runs


@pytest.fixture
def runs(store):
    made = Runs(Client(store.endpoints))
    yield made
    made.close()


def call(runs, key, keep, result):
    return runs.call(Plan("charge", key, "", keep=keep), lambda: result)


def record(runs, key):
    return runs.kv.get(f"kvraft/once/charge/{key}")


@pytest.mark.parametrize("keep", [3_600.0, 82_800.0, KEEP_S])
@pytest.mark.parametrize("gap", [0.004, 0.009])
def test_the_last_result_on_a_shared_lease_does_not_expire_early(store, runs, keep, gap):
    call(runs, "first", keep, 1)
    store.advance(keep * gap)
    called_at = store.now()
    call(runs, "last", keep, 2)
    lease = runs.kv.leases.describe(record(runs, "last").lease_id)
    assert store.now() + lease.remaining_ms / 1_000 >= called_at + keep
    store.advance(keep * 1.011)
    assert call(runs, "last", keep, 3) == 3


def test_a_shared_lease_that_cannot_be_renewed_is_replaced(store, runs):
    call(runs, "first", KEEP_S, 1)
    store.end_lease(record(runs, "first").lease_id)
    store.advance(2.0)
    assert [call(runs, "last", KEEP_S, result) for result in (2, 3)] == [2, 2]


@pytest.mark.parametrize("keep", [None, 60.0])
def test_a_settled_run_expires_only_if_its_result_would_have(store, runs, keep):
    with suppress(ZeroDivisionError):
        runs.call(Plan("charge", "call", "", keep=keep), lambda: 1 / 0)
    with suppress(ZeroDivisionError), runs.kv.once("charge", key="job", keep=keep):
        raise ZeroDivisionError
    for job in [*runs.list()]:
        runs.settle(job)
    store.advance(KEEP_S + 1)
    assert [record(runs, key) is not None for key in ("call", "job")] == [keep is None] * 2
