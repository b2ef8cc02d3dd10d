"""kvraft gives the same responses, revisions, events and errors as a real etcd.

KVRAFT_TEST_SEEDS=FIRST-LAST selects other seeds for the random steps.
"""

import os
import time
from contextlib import ExitStack, closing

import pytest

from kvraft.etcd import auth_pb2, election_pb2, lease_pb2, lock_pb2, maintenance_pb2
from kvraft.etcd.kv_pb2 import (
    Compare,
    DeleteRangeRequest,
    PutRequest,
    PutResponse,
    RangeRequest,
    RangeResponse,
    TxnRequest,
    TxnResponse,
)
from kvraft.etcd.lease_pb2 import LeaseGrantRequest
from kvraft.etcd.mvcc_pb2 import Event
from kvraft.etcd.watch_pb2 import WatchResponse
from tests.compat.programs import endpoints_of
from tests.compat.random_steps import RandomSteps
from tests.compat.store_pair import ALL_KEYS, Difference, StorePair, nested_messages, txn
from tests.harness.tiers import sampled
from tests.harness.waiting import until

pytestmark = pytest.mark.tier("slow")

FIRST_SEED, LAST_SEED = map(int, os.environ.get("KVRAFT_TEST_SEEDS", "1-5").split("-"))
STEPS = 500
LEASE = 0x5EA7 << 32
READ, READ_ALL = RangeRequest(key=b"k"), RangeRequest(**ALL_KEYS)
IS_ABSENT = Compare(key=b"k", target=Compare.CREATE, create_revision=0)


@pytest.fixture(scope="module")
def new_pair(new_cluster):
    """Return a function that connects to empty stores, and replaces stores that have diverged."""
    clusters = []

    def connect():
        if not clusters:
            described = new_cluster("etcd", 1, ["--unsafe-no-fsync"]), new_cluster("kvraft")
            clusters.extend(map(stack.enter_context, described))
        return StorePair(clusters[0][0].endpoint, endpoints_of(clusters[1]))

    def connect_to_equal_stores():
        with closing(connect()) as pair:
            etcd, kvraft = pair.nodes[0]
            etcd.clear()
            kvraft.clear()
            if etcd.revision() != kvraft.revision():
                stack.close()
                clusters.clear()
        pair = connect()
        if pair.revision > 1:  # a test must not see the history of the previous one
            pair.put(b"separator")
            pair.compact(pair.revision)
            pair.call(DeleteRangeRequest(**ALL_KEYS))
        return pair

    with ExitStack() as stack:
        yield connect_to_equal_stores


@pytest.fixture
def pair(new_pair):
    with closing(new_pair()) as connected:
        yield connected


def fill(pair, count, size):
    for first in range(0, count, 100):
        numbers = range(first, first + 100)
        pair.call(txn(PutRequest(key=b"row/%05d" % n, value=b"%*d" % (size, n)) for n in numbers))


def test_the_oldest_revision_can_be_read_and_watched(pair):
    oldest = pair.revision
    pair.call(READ_ALL)
    pair.put(b"k", b"v")
    for revision in (oldest, -1, oldest + 2):
        pair.call(RangeRequest(key=b"k", revision=revision))
    pair.watch(range_end=b"\0", start_revision=oldest)
    pair.compare_events()


REFUSED = {
    "read without a key": RangeRequest(range_end=b"\0"),
    "put without a key": PutRequest(value=b"v"),
    "delete without a key": DeleteRangeRequest(),
    "comparison without a key": txn(compare=[Compare()]),
    "unused branch without a key": txn(failure=[PutRequest()]),
    "empty operation": TxnRequest(success=[{}]),
    "sort order": RangeRequest(key=b"k", sort_order=3),
    "sort target": RangeRequest(key=b"k", sort_target=5),
    "ignored value": PutRequest(key=b"k", value=b"v", ignore_value=True),
    "ignored lease": PutRequest(key=b"k", lease=LEASE, ignore_lease=True),
    "value of an absent key": PutRequest(key=b"absent", ignore_value=True),
    "lease of an absent key": PutRequest(key=b"absent", ignore_lease=True),
    "unknown lease": txn([PutRequest(key=b"other"), PutRequest(key=b"k", lease=LEASE)]),
    "negative lease": PutRequest(key=b"k", lease=-5),
    "large value": PutRequest(key=b"k", value=bytes(1_700_000)),
    "two puts": txn([PutRequest(key=b"k")] * 2),
    "nested second put": txn([PutRequest(key=b"k"), txn([PutRequest(key=b"k")])]),
    "put into a deleted range": txn(
        [DeleteRangeRequest(key=b"a", range_end=b"z"), PutRequest(key=b"k")]
    ),
    "future read": txn([PutRequest(key=b"k"), RangeRequest(key=b"k", revision=1 << 40)]),
    "129 operations": txn([READ] * 129),
    "129 comparisons": txn(compare=[IS_ABSENT] * 129),
    "129 operations with nested ones": txn([*[READ] * 63, txn([READ] * 65)]),
    "long lease": LeaseGrantRequest(ID=LEASE, TTL=10**10),
    "revocation of lease 0": lease_pb2.LeaseRevokeRequest(),
    "revocation of a negative lease": lease_pb2.LeaseRevokeRequest(ID=-5),
    "login": auth_pb2.AuthenticateRequest(name="alice", password="secret"),
}


@pytest.mark.parametrize("name", REFUSED)
def test_an_invalid_request_gets_the_same_error_and_changes_nothing(pair, name):
    pair.put(b"k", b"v")

    assert pair.call(REFUSED[name]) is None
    pair.call(READ_ALL)


def test_requests_at_the_limits_are_accepted(pair):
    for request in (
        txn(),
        txn([READ] * 128, [*[READ] * 127, PutRequest(key=b"k")], [IS_ABSENT] * 128),
        LeaseGrantRequest(ID=LEASE, TTL=365 * 86_400),
        lease_pb2.LeaseKeepAliveRequest(),
        lease_pb2.LeaseTimeToLiveRequest(ID=-5),
        auth_pb2.AuthStatusRequest(),
        maintenance_pb2.AlarmRequest(),
    ):
        assert pair.call(request)


def test_an_invalid_watch_leaves_its_stream_open(pair):
    for options in (
        *({"range_end": end} for end in (b"a", b"k")),
        {"start_revision": -3},
        *[{"watch_id": 1}] * 2,
        *[{}] * 2,
    ):
        for _stream in pair.nodes:
            pair.watch(key=b"k", **options)
    pair.put(b"k")
    pair.compare_events()

    assert pair.seen["events"] == 3 * len(pair.nodes)


def test_comparisons_see_the_state_before_a_transaction_and_reads_see_its_writes(pair):
    put, delete = PutRequest(key=b"k", value=b"new"), DeleteRangeRequest(key=b"k", prev_kv=True)
    pair.call(txn([put, txn([PutRequest(key=b"was absent")], [], [IS_ABSENT]), READ_ALL]))
    pair.call(txn([READ, put, READ, RangeRequest(key=b"k", revision=pair.revision)]))
    pair.call(txn([delete, DeleteRangeRequest(**ALL_KEYS, prev_kv=True), READ_ALL]))


@pytest.mark.tier("release")
def test_an_expired_lease_deletes_its_keys_at_one_revision(pair):
    pair.watch(**ALL_KEYS, prev_kv=True)
    pair.call(LeaseGrantRequest(ID=LEASE + 1, TTL=5))  # without keys, it takes no revision
    granted_at = time.monotonic()
    pair.call(LeaseGrantRequest(ID=LEASE, TTL=5))
    pair.call(txn(PutRequest(key=key, lease=LEASE) for key in (b"z", b"a", b"m")))

    for node in reversed(pair.nodes[0]):
        until(lambda node=node: not node.call(lease_pb2.LeaseLeasesRequest()).leases)
        assert time.monotonic() - granted_at >= 5
    assert not pair.call(READ_ALL).kvs
    pair.compare_events()


def test_responses_hold_several_values_of_the_largest_size(pair):
    def put(key, byte):
        return PutRequest(key=key, value=byte * 1_570_000, prev_kv=True)

    pair.watch(**ALL_KEYS, prev_kv=True)
    for request in (
        *(put(b"k", b"1"), put(b"l", b"2"), put(b"k", b"3")),
        txn([READ_ALL, put(b"l", b"4"), READ_ALL]),
        PutRequest(key=b"k", ignore_value=True, prev_kv=True),
        DeleteRangeRequest(**ALL_KEYS, prev_kv=True),
    ):
        assert pair.call(request)
    pair.compare_events()


def test_a_range_of_6_mb_is_read_whole_and_in_pages_of_one_revision(pair):
    fill(pair, 11_000, 550)
    page = RangeRequest(**ALL_KEYS, revision=pair.revision, limit=4000)
    pair.call(DeleteRangeRequest(key=b"row/03990", range_end=b"row/04010"))

    assert pair.call(READ_ALL).count == 10_980
    pair.call(txn([READ_ALL]))
    pair.call(RangeRequest(**ALL_KEYS, limit=3, sort_order="DESCEND", sort_target="VALUE"))
    while (response := pair.call(page)).more:
        page.key = response.kvs[-1].key + b"\0"


def test_a_revision_of_5_mb_is_split_only_into_requested_fragments(pair):
    fill(pair, 2000, 2500)
    for start in (0, pair.revision + 1):
        for fragment in (False, True):
            pair.watch(**ALL_KEYS, start_revision=start, prev_kv=True, fragment=fragment)
        pair.call(DeleteRangeRequest(**ALL_KEYS))
    pair.compare_events()

    assert pair.seen["events"] >= 4 * 2000


def test_locks_and_elections_write_the_same_keys(pair):
    pair.watch(**ALL_KEYS, prev_kv=True)
    pair.call(LeaseGrantRequest(ID=LEASE, TTL=1000))
    lock = pair.call(lock_pb2.LockRequest(name=b"door", lease=LEASE))
    pair.call(lock_pb2.UnlockRequest(key=lock.key))
    leader = pair.call(election_pb2.CampaignRequest(name=b"chair", lease=LEASE, value=b"a")).leader
    for _before_and_after_resigning in range(2):
        pair.call(election_pb2.ProclaimRequest(leader=leader, value=b"b"))
        pair.call(election_pb2.LeaderRequest(name=b"chair"))
        pair.call(election_pb2.ResignRequest(leader=leader))
    pair.call(lock_pb2.LockRequest(name=b"door", lease=LEASE + 1))
    pair.compare_events()


@pytest.mark.parametrize("seed", sampled(range(FIRST_SEED, LAST_SEED + 1), FIRST_SEED))
def test_random_steps(pair, seed):
    RandomSteps(pair, seed).run(STEPS)

    print(dict(pair.seen))
    assert min(pair.seen[each] for each in ("events", "TxnRequest", "RangeRequest")) > 20


def count_only_the_page(message):
    if isinstance(message, RangeResponse) and message.more:
        message.count = len(message.kvs)


def omit_the_revision_of_a_put_in_a_transaction(message):
    if isinstance(message, TxnResponse):
        for each in nested_messages(message):
            if isinstance(each, PutResponse):
                each.header.revision = 0


def lose_a_deletion_event(message):
    events = getattr(message, "events", None)
    if events and events[-1].type == Event.DELETE:
        del events[-1]


def report_a_later_compaction(message):
    if isinstance(message, WatchResponse) and message.compact_revision:
        message.compact_revision += 1


@pytest.mark.parametrize(
    "plant",
    [
        count_only_the_page,
        omit_the_revision_of_a_put_in_a_transaction,
        lose_a_deletion_event,
        report_a_later_compaction,
    ],
)
@pytest.mark.tier("release")
def test_random_steps_detect_a_planted_difference(pair, plant):
    planted = []

    def falsify(message):
        before = message.SerializeToString()
        plant(message)
        planted.append(before != message.SerializeToString())

    for _etcd, kvraft in pair.nodes:
        kvraft.falsify = falsify

    with pytest.raises(Difference):
        RandomSteps(pair, 1).run(4 * STEPS)
    assert any(planted)
