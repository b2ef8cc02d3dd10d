"""etcd's KV service gives the answers and the errors that etcd 3.7 gives."""

import pytest

from kvraft.etcd.kv_pb2 import (
    CompactionRequest,
    Compare,
    DeleteRangeRequest,
    PutRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
)
from kvraft.etcd.kv_pb2_grpc import KVStub
from tests.support.nodes.etcd_requests import ALL, failure, operations, send, then
from tests.support.nodes.grpc_wire import FRONTENDS, failing

pytestmark = [pytest.mark.tier("slow"), pytest.mark.asyncio]


def pairs(entries):
    return b" ".join(b"%s=%s" % (each.key, each.value) for each in entries).decode()


@pytest.fixture
def kv(etcd):
    return KVStub(etcd.channel)


async def fill(kv):
    """Write b, a, c, b at the revisions 2 to 5."""
    for key, value in (b"b", b"0"), (b"a", b"3"), (b"c", b"1"), (b"b", b"2"):
        await kv.Put(PutRequest(key=key, value=value))


@pytest.mark.parametrize("frontend", FRONTENDS)
async def test_a_key_is_written_read_and_deleted(kv):
    first = await kv.Put(PutRequest(key=b"a", value=b"1", prev_kv=True))
    second = await kv.Put(PutRequest(key=b"a", value=b"2", prev_kv=True))
    await kv.Put(PutRequest(key=b"a", ignore_value=True))
    read = await kv.Range(RangeRequest(key=b"a"))
    deleted = await kv.DeleteRange(DeleteRangeRequest(key=b"a", prev_kv=True))
    again = await kv.DeleteRange(DeleteRangeRequest(key=b"a"))

    assert (first.header.revision, first.HasField("prev_kv")) == (2, False)
    assert (second.prev_kv.value, second.prev_kv.mod_revision) == (b"1", 2)
    (entry,) = read.kvs
    assert (entry.value, entry.create_revision, entry.mod_revision) == (b"2", 2, 4)
    assert (entry.version, read.count) == (3, 1)
    assert all((read.header.cluster_id, read.header.member_id, read.header.raft_term))
    assert (deleted.deleted, deleted.header.revision, list(deleted.prev_kvs)) == (1, 5, [entry])
    assert (again.deleted, again.header.revision) == (0, 5)


async def test_ranges_are_filtered_sorted_and_then_limited(kv):
    await fill(kv)
    for fields, expected in (
        (ALL, ("a=3 b=2 c=1", 3, False)),
        ({"key": b"b", "range_end": b"\0"}, ("b=2 c=1", 2, False)),
        ({"key": b"c", "range_end": b"a"}, ("", 0, False)),
        ({"key": b"b", "serializable": True}, ("b=2", 1, False)),
        ({"key": b"b", "revision": 4}, ("b=0", 1, False)),
        ({"key": b"b", "revision": -1}, ("b=2", 1, False)),
        ({**ALL, "revision": 3, "limit": 1}, ("a=3", 2, True)),
        ({**ALL, "limit": 3}, ("a=3 b=2 c=1", 3, False)),
        ({**ALL, "limit": -1, "keys_only": True}, ("a= b= c=", 3, False)),
        ({**ALL, "limit": 1, "count_only": True}, ("", 3, False)),
        ({**ALL, "sort_order": "DESCEND", "limit": 2}, ("c=1 b=2", 3, True)),
        ({**ALL, "sort_target": "VALUE", "keys_only": True}, ("c= b= a=", 3, False)),
        ({**ALL, "sort_target": "CREATE", "limit": 1}, ("b=2", 3, True)),
        ({**ALL, "sort_target": "MOD", "sort_order": "ASCEND"}, ("a=3 c=1 b=2", 3, False)),
        ({**ALL, "sort_target": "VERSION", "sort_order": "DESCEND"}, ("b=2 a=3 c=1", 3, False)),
        ({**ALL, "min_mod_revision": 4, "limit": 2}, ("b=2 c=1", 3, False)),
        ({**ALL, "max_mod_revision": 4, "min_create_revision": 4}, ("c=1", 3, False)),
        ({**ALL, "max_create_revision": 2}, ("b=2", 3, False)),
    ):
        read = await kv.Range(RangeRequest(**fields))
        assert (pairs(read.kvs), read.count, read.more) == expected, fields
        assert read.header.revision == 5


async def test_invalid_requests_get_the_texts_of_etcd(kv):
    read, put = RangeRequest(key=b"a"), PutRequest(key=b"a")
    for request, text in (
        (RangeRequest(sort_order=9), "key is not provided"),
        (PutRequest(value=b"1", ignore_value=True), "key is not provided"),
        (DeleteRangeRequest(), "key is not provided"),
        (TxnRequest(compare=[Compare()], success=[RequestOp()]), "key is not provided"),
        (TxnRequest(failure=operations(RangeRequest())), "key is not provided"),
        (RangeRequest(key=b"a", sort_order=9), "invalid sort option"),
        (then(RangeRequest(key=b"a", sort_target=9)), "invalid sort option"),
        (PutRequest(key=b"a", value=b"1", ignore_value=True), "value is provided"),
        (PutRequest(key=b"a", lease=1, ignore_lease=True), "lease is provided"),
        (PutRequest(key=b"a", ignore_lease=True), "key not found"),
        (TxnRequest(success=[RequestOp()]), "key not found"),
        (PutRequest(key=b"a", value=bytes(1_600_000)), "request is too large"),
        (then(put, then(put)), "duplicate key given in txn request"),
        (then(*[put] * 129), "too many operations in txn request"),
        (then(*[read] * 99, then(*[read] * 29)), "too many operations in txn request"),
    ):
        assert await failure(send(kv, request)) == ("INVALID_ARGUMENT", text), request
    assert len((await kv.Txn(then(*[read] * 99, then(*[read] * 28)))).responses) == 100


async def test_the_details_name_a_limit_on_transactions_that_etcd_lacks(kv):
    read = deep = RangeRequest(key=b"a")
    for _ in range(33):
        deep = then(deep)
    wide = then(*[then(*[read] * 64, failure=operations(*[read] * 64))] * 40)

    for request, limit in (deep, "32"), (wide, "5000"):
        expected = "INVALID_ARGUMENT", "too many operations in txn request"
        assert await failure(kv.Txn(request)) == expected
        assert (await failing(kv.Txn(request))).metadata["limit"] == limit


async def test_each_operation_of_a_transaction_sees_the_earlier_ones(kv):
    await fill(kv)
    everything = RangeRequest(**ALL)
    was_old = Compare(key=b"a", target="VALUE", value=b"3")
    request = then(
        everything,
        PutRequest(key=b"a", value=b"new", prev_kv=True),
        then(everything, DeleteRangeRequest(key=b"b"), compare=[was_old]),
        DeleteRangeRequest(key=b"b", range_end=b"\0", prev_kv=True),
        everything,
        RangeRequest(key=b"b", revision=2),
    )
    answer = await kv.Txn(request)
    before, put, nested, delete, after, past = (
        getattr(each, each.WhichOneof("response")) for each in answer.responses
    )

    assert (answer.succeeded, answer.header.revision) == (True, 6)
    assert (pairs(before.kvs), before.header.revision) == ("a=3 b=2 c=1", 5)
    assert (put.prev_kv.value, put.header.revision) == (b"3", 6)
    assert nested.succeeded
    assert pairs(nested.responses[0].response_range.kvs) == "a=new b=2 c=1"
    assert nested.responses[1].response_delete_range.deleted == 1
    assert (pairs(delete.prev_kvs), delete.deleted) == ("c=1", 1)
    assert (pairs(after.kvs), after.count, after.header.revision) == ("a=new", 1, 6)
    assert pairs(past.kvs) == "b=0"


async def test_a_transaction_without_reads_reports_its_inner_revisions(kv):
    exists = Compare(key=b"a", target="CREATE", result="GREATER")
    writes = operations(DeleteRangeRequest(key=b"b"), then(PutRequest(key=b"a")))
    answer = await kv.Txn(TxnRequest(compare=[exists], failure=writes))

    assert not answer.succeeded
    assert answer.responses[0].response_delete_range.header.revision == 1
    assert answer.responses[1].response_txn.responses[0].response_put.header.revision == 2


async def test_a_transaction_without_writes_needs_no_log_entry(etcd, kv):
    await fill(kv)
    index = etcd.node.store.index
    all_newer = Compare(**ALL, target="MOD", result="GREATER", mod_revision=3)
    future, old = RangeRequest(key=b"a", revision=99), RangeRequest(key=b"b", revision=2)
    answer = await kv.Txn(then(future, compare=[all_newer], failure=operations(old)))

    assert (answer.succeeded, answer.header.revision) == (False, 5)
    assert pairs(answer.responses[0].response_range.kvs) == "b=0"
    assert etcd.node.store.index == index


async def test_compaction_ends_reads_below_its_revision(kv):
    await fill(kv)
    compacted = "OUT_OF_RANGE", "mvcc: required revision has been compacted"
    future = "OUT_OF_RANGE", "mvcc: required revision is a future revision"

    assert (await kv.Compact(CompactionRequest(revision=4, physical=True))).header.revision == 5
    assert pairs((await kv.Range(RangeRequest(key=b"b", revision=4))).kvs) == "b=0"
    for revision, expected in (3, compacted), (6, future):
        read = RangeRequest(key=b"b", revision=revision)
        local = RangeRequest(key=b"b", revision=revision, serializable=True)
        write = then(PutRequest(key=b"d"), read)
        for request in read, local, then(read), write, CompactionRequest(revision=revision):
            assert await failure(send(kv, request)) == expected, request
    assert (await kv.Range(RangeRequest(key=b"d"))).count == 0
