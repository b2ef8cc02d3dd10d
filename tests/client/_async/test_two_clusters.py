"""Endpoints of two clusters in one client, and what is left of a cluster that was recreated."""

import pickle

import pytest

from kvraft_client import (
    Client,
    Conflict,
    LeaseNotFound,
    LockLost,
    ProtectionLost,
    StaleFence,
    TransactionConflict,
    Unavailable,
)
from kvraft_client._policy.endpoints import Endpoints
from tests.harness.waiting import until


@pytest.fixture
def mixed(start):
    """Two nodes of one cluster and one of another, whose names and leader's name are the same."""
    ours, staging = start(2), start()
    staging.store.cluster_id = 8
    return *ours, staging


def recreate(node, kv=None):
    """The cluster is made again, empty, and gives the same numbers; `kv` hears of it."""
    node.store.cluster_id += 1
    node.store.wipe()
    if kv is not None:
        kv.get("k")


@pytest.mark.tier("slow")
@pytest.mark.usefixtures("few_tries")
def test_a_client_does_not_move_to_another_cluster(mixed, connect):
    first, second, staging = mixed
    kv = connect(*mixed)
    kv.put("k", "v")
    first.stop()
    first.store.leader = "n2"

    assert kv.get("k").value == b"v"
    kv.put("k", "2")

    second.stop()
    for call in (lambda: kv.get("k"), lambda: kv.put("k", "3")):
        with pytest.raises(Unavailable) as raised:
            call()
        assert staging.endpoint in str(raised.value)
        assert "in a different cluster than" in str(raised.value)
        assert first.endpoint in str(raised.value) or second.endpoint in str(raised.value)
    assert not staging.named("Get") + staging.named("Put")


def test_status_and_hash_name_the_endpoint_of_another_cluster(mixed, connect, monkeypatch):
    for kind in ("sync", "async"):
        monkeypatch.setattr(f"kvraft_client._{kind}.cluster.STATUS_TIMEOUT_S", 20.0)
    first, _, staging = mixed
    kv = connect(staging, *mixed[:2])
    named = f"{staging.endpoint} is in a different cluster than {first.endpoint}"

    statuses = kv.status(timeout=20)
    assert [each.problems for each in statuses] == [(named,), (), ()]
    (warning,) = statuses[0].warnings
    assert (warning.code, warning.fields) == ("OTHER_CLUSTER", {"endpoint": staging.endpoint})
    assert kv.state_hash().problems == (named,)


def test_a_client_follows_a_cluster_that_was_recreated(start, connect):
    nodes = start(3)
    kv = connect(*nodes)
    kv.put("k", "v")
    recreate(nodes[0])
    nodes[1].store.leader = "n2"

    assert kv.get("k") is None
    assert kv.put("k", "new").version == 1


@pytest.mark.parametrize(
    ("answers", "moves"),
    [
        ([("a", 1), ("b", 2)], False),
        ([("a", 1), ("b", 2), ("c", 2)], False),
        ([("a", 1), ("b", 1), ("b", 2)], False),  # one host is used for something else now
        ([("a", 1), ("b", 1), ("c", 1), ("b", 2), ("c", 2)], True),  # "a" is lost with its disk
        ([("a", 1), ("a", 2)], True),
        ([("a", 1), ("b", 2), ("a", 2)], True),
        ([("a", 1), ("b", 0)], True),
    ],
)
def test_endpoints_of_other_clusters_are_recognised(answers, moves):
    endpoints = Endpoints(["a", "b", "c"], 2.0)

    told = [endpoints.is_of(address, cluster_id) for address, cluster_id in answers]

    assert told[-1] is moves


@pytest.mark.parametrize("options", [{}, {"sessions": False}, {"exactly_once": False}])
def test_an_entry_of_a_recreated_cluster_does_not_match_the_current_one(start, connect, options):
    """Revisions start again, so another entry may have the same one."""
    node = start()
    kv = connect(node, **options)
    read = pickle.loads(pickle.dumps(kv.put("k", "old")))
    recreate(node, kv)
    with Client(node.endpoint) as other:
        assert other.put("k", "theirs").mod_revision == read.mod_revision

    with pytest.raises(Conflict) as raised:
        kv.cas("k", "mine", expect=read)
    assert raised.value.current.value == b"theirs"
    assert kv.cas("k", "mine", expect=raised.value.current).value == b"mine"


def test_a_transaction_does_not_commit_reads_of_a_recreated_cluster(start):
    node = start()
    with Client(node.endpoint) as kv:
        kv.put("k", "old")
        transaction = kv.transaction()
        transaction.get("k")
        recreate(node, kv)
        with pytest.raises(TransactionConflict, match="recreated") as raised, transaction:
            transaction.put("k", "mine")
        assert raised.value.keys == (b"k",)


@pytest.mark.parametrize("form", ["lock", "fence", "pickled"])
def test_a_fence_of_a_recreated_cluster_is_refused(start, form):
    """Tokens start again, so the new holder may have the same one."""
    node = start()
    with Client(node.endpoint) as kv, kv.lock("job") as lock:
        fence = {
            "lock": lock,
            "fence": lock.fence,
            "pickled": pickle.loads(pickle.dumps(lock.fence)),
        }
        recreate(node, kv)
        with pytest.raises(StaleFence, match="recreated since b'job' was acquired"):
            kv.put("k", "v", fence=fence[form])
        with pytest.raises(LockLost):
            lock.check()
    assert not node.named("Put")


def test_a_lease_of_a_recreated_cluster_is_not_confused_with_a_new_one(start):
    node = start()
    with Client(node.endpoint) as kv:
        with kv.lease(ttl=60.0) as lease:
            recreate(node, kv)
            with pytest.raises(LeaseNotFound, match="recreated"):
                kv.put("k", "v", lease=lease)
            assert lease.lost.is_set()
        with pytest.raises(ProtectionLost), kv.lease(ttl=60.0):
            recreate(node, kv)
    assert not node.named("Revoke")


def test_an_announced_key_returns_in_a_recreated_cluster(start):
    node = start()
    with Client(node.endpoint) as kv:
        for _ in range(9):
            kv.put("other", "")
        with kv.announce("k", "up", ttl=60):
            until(lambda: node.watchers)
            old = kv.get("k").lease_id
            recreate(node, kv)
            kv._keeper.entered[old].drop()
            until(lambda: kv.get("k") == "up", 10)
