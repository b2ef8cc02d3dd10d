"""Sagas that are resumed with other steps, and group members that join again."""

import json
from concurrent.futures import ThreadPoolExecutor

import pytest

from kvraft_client import (
    Client,
    InvalidRequest,
    LeaseLost,
    Unavailable,
    actions,
    operations,
)
from kvraft_client.recipes import (
    Partitions,
    Saga,
    Step,
)

pytestmark = pytest.mark.tier("slow")

COUNT = operations.update("count", actions.add(1))


@pytest.fixture
def kv(kvraft_store):
    with Client(kvraft_store.endpoints) as client:
        yield client


def saga(kv, steps):
    return Saga(kv, "saga", [Step(lambda _: COUNT, lambda _: COUNT)] * steps)


def test_only_an_unfinished_saga_refuses_another_number_of_steps(kv):
    with pytest.raises(ZeroDivisionError):
        Saga(kv, "saga", [Step(lambda _: COUNT, print), Step(lambda _: 1 / 0, print)]).run()
    for steps in 1, 3:
        with pytest.raises(InvalidRequest):
            saga(kv, steps).run()
    assert saga(kv, 2).run()
    assert saga(kv, 3).run()
    assert kv.get("count") == "2"


@pytest.mark.parametrize("undoing", [False, True])
def test_a_record_without_the_number_of_steps_is_resumed(kv, undoing):
    kv.put("saga", json.dumps({"next": 2, "undoing": undoing, "over": False}))
    with pytest.raises(InvalidRequest):
        saga(kv, 1).run()
    assert saga(kv, 4).run() is not undoing
    assert kv.get("count") == "2"


def test_a_saga_reads_its_progress_from_the_responses_of_its_writes(kv):
    kv.put("session", "is open")
    before = kv.metrics().calls
    assert saga(kv, 3).run()
    assert kv.metrics().calls - before == 5  # the start, three steps, and the end


def test_a_member_joins_again_after_a_failed_entry_and_after_losing_its_lease(kvraft_store, kv):
    group = Partitions(kv, "shards", 2, ttl=600.0)
    with kvraft_store.unreachable(), pytest.raises(Unavailable):
        group.__enter__()
    for _ in range(2):
        with group:
            assert len(group.rebalance()) == 2
            kvraft_store.advance(601.0)
            with pytest.raises(LeaseLost):
                group.rebalance()


def test_a_second_entry_is_refused_and_leaves_the_block_alone(kv):
    with Partitions(kv, "shards", 2, ttl=600.0) as group, ThreadPoolExecutor(1) as pool:
        owned = dict(group.rebalance())
        for enter in group.__enter__, pool.submit(group.__enter__).result:
            with pytest.raises(InvalidRequest):
                enter()
        assert group.rebalance() == owned
    assert list(kv.list("shards/")) == list(kv.list_locks()) == []
