"""What each call sends and returns, in both clients."""

import os
import pickle

import grpc
import pytest

from kvraft.v1 import kv_pb2
from kvraft_client import (
    Conflict,
    Entry,
    InvalidRequest,
    NodeHash,
    NotApplied,
    Outcome,
    TooLarge,
    Unavailable,
    actions,
    conditions,
    operations,
)
from tests.support.client.fake_node import deny


def test_a_value_is_written_read_and_absent_after_its_delete(store, connect):
    kv = connect(store)

    assert kv.get("seat/14C") is None
    assert kv.put("seat/14C", b"free") == Entry(b"seat/14C", b"free", 1, 2, 2)
    assert kv.get(b"seat/14C") == Entry(b"seat/14C", b"free", 1, 2, 2)


def test_text_from_the_system_keeps_its_bytes(store, connect):
    """An argument, or the name of a file."""
    kv = connect(store)
    entry = kv.put(os.fsdecode(b"file \xff"), os.fsdecode(b"\xfe"))

    assert (entry.key, entry.value) == (b"file \xff", b"\xfe")


def test_text_is_utf8(store, connect):
    kv = connect(store)
    kv.put("straße", "grün")

    assert kv.get("straße".encode()).value == "grün".encode()


def test_cas_accepts_an_entry_returned_by_get(store, connect):
    kv = connect(store)

    first = kv.cas("k", "1", expect=kv.get("k"))
    second = kv.cas("k", "2", expect=first)

    assert (first.version, second.version) == (1, 2)
    with pytest.raises(Conflict) as conflict:
        kv.cas("k", "3", expect=first)
    assert conflict.value.current == second
    assert conflict.value.outcome is Outcome.NOT_APPLIED


@pytest.mark.parametrize("expectation", ["expect_revision", "expect_version"])
def test_a_revision_or_version_of_zero_means_absent(store, connect, expectation):
    kv = connect(store)

    assert [bool(kv.try_cas("k", "1", **{expectation: 0})) for _ in range(2)] == [True, False]


def test_an_update_that_only_renews_a_ttl_is_not_applied(store, connect):
    kv = connect(store)
    first = kv.update("k", "value max= 10", ttl=60)
    again = kv.update("k", "value max= 10", ttl=60)
    (inner,) = kv.txn(then=[operations.update("k", "value max= 10", ttl=60)]).results

    assert (first.applied, again.applied, inner.applied) == (True, False, False)
    assert (again.previous, inner.previous) == (first.entry, again.entry)
    assert again.entry.lease_id != first.entry.lease_id
    assert pickle.loads(pickle.dumps(again)).applied is False
    assert kv.update("k", "value = 10", ttl=60).applied


def test_a_failed_try_cas_is_false_and_has_the_current_entry(store, connect):
    kv = connect(store)
    there = kv.put("k", "1")

    refused = kv.try_cas("k", "2", expect_absent=True)
    absent = kv.try_cas("other", "2", expect_version=1)
    done = kv.try_cas("k", "2", expect_value="1")

    assert (bool(refused), refused.entry) == (False, there)
    assert (bool(absent), absent.entry) == (False, None)
    assert (bool(done), done.entry.value) == (True, b"2")


@pytest.mark.parametrize(
    ("given", "sent"),
    [
        ({"expect": None}, {"absent": True}),
        ({"expect_absent": True}, {"absent": True}),
        ({"expect": Entry(b"k", b"v", 3, 9, 2)}, {"mod_revision": 9}),
        ({"expect_value": ""}, {"value": b""}),
        ({"expect_version": 7}, {"version": 7}),
        ({"expect_revision": 5, "expect_value": b"v"}, {"mod_revision": 5, "value": b"v"}),
    ],
)
def test_only_given_conditions_are_sent(start, connect, given, sent):
    node = start()
    connect(node).try_cas("k", "v", **given)

    (request,) = node.named("CompareAndSet")

    assert request.expect == kv_pb2.Expect(**sent)


@pytest.mark.parametrize(
    ("given", "error"),
    [
        ({}, InvalidRequest),
        ({"expect_absent": False}, InvalidRequest),
        ({"expect": b"v"}, TypeError),
        ({"expect": Entry(b"other", b"v", 1, 2, 2)}, InvalidRequest),
        ({"expect": Entry(b"k", b"v", 1, 2, 2), "expect_revision": 3}, InvalidRequest),
    ],
)
def test_an_empty_or_contradicting_condition_is_refused(store, connect, given, error):
    with pytest.raises(error, match="expect"):
        connect(store).try_cas("k", "v", **given)


@pytest.mark.parametrize(
    ("call", "error", "text"),
    [
        (lambda kv: kv.get(""), InvalidRequest, "key is empty"),
        (lambda kv: kv.put(7, "v"), TypeError, "key must be bytes or str, not int"),
        (lambda kv: kv.put("k", None), TypeError, "value must be bytes or str, not NoneType"),
        (lambda kv: kv.put("k", "v", ttl=0), InvalidRequest, "positive number of seconds"),
        (lambda kv: kv.put("k", "v", ttl=1, lease=2), InvalidRequest, "at most one of"),
        (lambda kv: kv.get("k", consistency="fast"), InvalidRequest, "'linearizable' or"),
        (lambda kv: kv.get("k", timeout=-1), InvalidRequest, "timeout must be a positive"),
        (
            lambda kv: kv.get("k", timeout=float("inf")),
            InvalidRequest,
            "timeout must be a positive",
        ),
        (lambda kv: kv.get("k", timeout="1"), TypeError, "timeout must be a number"),
        (lambda kv: kv.outcome("k"), TypeError, "KeyIdentity"),
        (lambda kv: kv.list("p", start="q"), InvalidRequest, "not both"),
        (lambda kv: kv.delete_prefix(""), InvalidRequest, "would delete everything"),
        (lambda kv: kv.delete_range("", None), InvalidRequest, "would delete everything"),
        (lambda kv: kv.get("k", max_age=0), InvalidRequest, "max_age must be a positive"),
        (lambda kv: kv.put("k", b"v" * (5 << 20)), TooLarge, "exceeds 4194304 bytes"),
    ],
)
def test_bad_arguments_are_named_and_nothing_is_sent(start, connect, call, error, text):
    node = start()

    with pytest.raises(error, match=text):
        call(connect(node))
    assert [name for name, _ in node.calls if name != "Status"] == []


@pytest.mark.parametrize(
    ("given", "sent"),
    [
        ({}, {}),
        ({"ttl": 1.5}, {"ttl_ms": 1_500}),
        ({"lease": 9}, {"lease_id": 9}),
        ({"keep_lease": True}, {"keep_lease": True}),
    ],
)
def test_a_put_can_attach_a_lease_or_a_ttl(start, connect, given, sent):
    node = start()
    node.store.grant(9, 60_000)
    connect(node, exactly_once=False).put("k", "v", **given)

    assert node.named("Put") == [kv_pb2.PutRequest(key=b"k", value=b"v", **sent)]


def test_delete_says_whether_there_was_one(store, connect):
    kv = connect(store)
    kv.put("k", "v")

    assert kv.delete("k") is True
    assert kv.delete("k") is False


def test_list_goes_through_all_pages(store, connect):
    kv = connect(store)
    for number in range(8):
        kv.put(f"p/{number}", "v")
    kv.put("q", "v")

    assert [entry.key for entry in kv.list("p/")] == [b"p/%d" % number for number in range(8)]
    assert [entry.key for entry in kv.list(start="p/6", end="q")] == [b"p/6", b"p/7"]
    assert len(kv.list()) == 9


@pytest.mark.tier("slow")
@pytest.mark.parametrize("at_once", [True, False])
@pytest.mark.parametrize(
    ("delete", "left"),
    [
        (lambda kv: kv.delete_prefix("p/"), [b"o", b"q"]),
        (lambda kv: kv.delete_range("p/2", "p/6"), [b"o", b"p/0", b"p/1", b"p/6", b"p/7", b"q"]),
        (lambda kv: kv.delete_range("p/1", None), [b"o", b"p/0"]),
        (lambda kv: kv.delete_range(None, "p/7"), [b"p/7", b"q"]),
    ],
)
def test_deleting_too_many_keys_happens_in_steps(start, connect, delete, left, at_once):
    node = start()
    kv = connect(node)
    for key in ("o", *(f"p/{number}" for number in range(8)), "q"):
        kv.put(key, "v")
    if not at_once:
        node.script["Delete"] = [deny(grpc.StatusCode.INVALID_ARGUMENT, "TOO_MANY_ENTRIES")]

    assert delete(kv) == 10 - len(left)
    assert [entry.key for entry in kv.list()] == left


def test_other_refusals_of_delete_prefix_are_raised(start, connect):
    node = start()
    node.script["Delete"] = [deny(grpc.StatusCode.INVALID_ARGUMENT, "INVALID")]

    with pytest.raises(InvalidRequest):
        connect(node).delete_prefix("p/")


def test_consistency_and_revision_are_sent(start, connect):
    node = start()
    kv = connect(node)
    for key in "abcd":
        kv.put(key, "v")
    kv.get("k", consistency="serializable", min_revision=5, max_age=1.5)
    assert len(list(kv.list(consistency="serializable", min_revision=5, max_age=1.5))) == 4

    (got,), (first, second) = node.named("Get"), node.named("List")

    for request in (got, first, second):
        assert request.consistency == kv_pb2.CONSISTENCY_SERIALIZABLE
        assert request.min_revision == 5
    assert got.max_age_ms == first.max_age_ms == 1_500
    # The second page is of the first one's revision, and that grows no older.
    assert (second.revision, second.HasField("max_age_ms")) == (5, False)


def test_status_shows_every_endpoint(start, connect, closed_port):
    first, second = start(2)
    one, two, none = connect(first, second, closed_port).status(timeout=20)

    assert (one.name, one.role, one.leader, one.counters["fsyncs"]) == ("n1", "leader", "n1", 3)
    assert (one.commit_index, one.peers[0].contact_age_ms) == (12, None)
    assert (two.name, two.role) == ("n2", "follower")
    assert (none.endpoint, none.name) == (closed_port, None)
    assert "UNAVAILABLE" in none.error


def test_state_hash_and_transfer(start, connect):
    kv = connect(start())

    result = kv.state_hash()

    assert result.hashes[0] == NodeHash("n1", 12, 9, "ab")
    assert (result.missing, result.is_equal) == (("n3",), True)
    assert kv.transfer_leadership("n2") == "n2"


def test_the_retry_timeout_of_a_backup_does_not_limit_its_download(start, connect, tmp_path):
    node, deadlines = start(1), []
    node.script["Snapshot"] = [lambda _, context: deadlines.append(context.time_remaining())]

    connect(node).snapshot(tmp_path / "backup", timeout=900, retry_timeout=60)

    assert deadlines[0] > 600


def test_a_snapshot_file_is_complete_or_missing(start, connect, tmp_path):
    first, second = start(2)
    kv = connect(first, second)
    first.script["Snapshot"] = [lambda request, context: [b"head", b"lost"]]

    with pytest.raises(Unavailable, match="8 of 12 bytes"):
        kv.snapshot(tmp_path / "a")
    info = kv.snapshot(tmp_path / "b")

    assert info.size_bytes == 12
    assert (tmp_path / "b").read_bytes() == b"headbodytail"
    assert [path.name for path in tmp_path.iterdir()] == ["b"]


def test_snapshot_is_taken_from_another_node_if_one_fails(start, connect, tmp_path):
    first, second = start(2)
    first.script["Snapshot"] = [deny(grpc.StatusCode.UNAVAILABLE, "SHUTTING_DOWN")]
    connect(first, second).snapshot(tmp_path / "b")

    assert len(second.named("Snapshot")) == 1


def test_snapshot_to_a_directory_that_is_not_there(store, connect, tmp_path):
    with pytest.raises(InvalidRequest, match="does not exist"):
        connect(store).snapshot(tmp_path / "none" / "b")


@pytest.mark.parametrize(
    ("endpoints", "text"),
    [
        ("", "no endpoint"),
        ("localhost", "is not HOST:PORT"),
        ("a:1,b:0", "'b:0' is not"),
        (":1", "is not HOST:PORT"),
        ("grpc://a:1", "is not HOST:PORT"),
        ("a:1;b:1", "is not HOST:PORT"),
    ],
)
def test_endpoints_are_checked(connect, endpoints, text):
    with pytest.raises(InvalidRequest, match=text):
        connect(endpoints)


def test_a_conflict_is_a_definite_error():
    assert issubclass(Conflict, NotApplied)


@pytest.mark.parametrize("given", [b"\xff", bytearray(b"\xff"), memoryview(b"\xff"), "\udcff"])
def test_all_byte_types_are_accepted_everywhere(given):
    """What `put` takes: a file's name that is no UTF-8, and buffers."""
    assert actions.set(given).operand == b"\xff"
    assert (conditions.value(given) == given) == conditions.Clause(
        b"\xff", conditions.Target.VALUE, conditions.Operator.EQ, (b"\xff",)
    )
    assert operations.get(given).message.get.key == b"\xff"


def test_the_refusal_of_an_unbounded_delete_names_a_call_that_deletes_all_keys(kv):
    for key in (b"\0", b"k", b"\xff"):
        kv.put(key, "v")
    for call in (lambda: kv.delete_prefix(""), lambda: kv.delete_range(None, None)):
        with pytest.raises(InvalidRequest) as refused:
            call()
        assert str(refused.value).endswith(r'delete_range(b"\0", None)')
    assert kv.delete_range(b"\0", None) == 3
