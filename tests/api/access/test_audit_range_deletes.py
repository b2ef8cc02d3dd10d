"""The audit log records every prefix or range delete."""

import pytest

from kvraft.api.access.audit import Audit
from kvraft.api.access.range_deletes import RangeDelete, executed
from kvraft.core.format.commands import DeleteRange, Outcome, Reason, Txn
from kvraft.core.format.results import TxnResult
from kvraft.replica.outcomes import RequestFailure
from tests.support.nodes.closed_node import closed_node

pytestmark = [pytest.mark.tier("slow"), pytest.mark.asyncio]

KV, ETCD = "/kvraft.v1.KVService/", "/etcdserverpb.KV/"
PREFIX, OTHER = {"delete": {"prefix": b"d/"}}, {"delete": {"prefix": b"other/"}}
ETCD_RANGE = {"key": b"d/", "range_end": b"d0"}
ETCD_FALSE = [{"key": b"absent", "target": "VERSION", "result": "GREATER", "version": 0}]
ETCD_OTHER = {"request_delete_range": {"key": b"o", "range_end": b"p"}}


class Deletes(list):
    dropped = 0

    def __init__(self, closed):
        closed.services.access_controller.audit = Audit(self)

    def put(self, fields, *, is_frequent):
        if fields.get("change") == "DeleteRange":
            self.append({it: fields[it] for it in fields.keys() - {"event", "address", "method"}})


def line(**fields):
    return {
        "change": "DeleteRange",
        "outcome": "OK",
        "user": "admin",
        "key": "d/",
        "end": "d0",
    } | fields


async def write(closed):
    for key in (b"d/1", b"d/2"):
        written = await closed.call("nghttp2", KV + "Put", {"key": key}, "admin")
    return written.response.header.revision


@pytest.mark.parametrize(
    ("frontend", "path", "fields"),
    [
        ("nghttp2", KV + "Delete", {"prefix": b"d/"}),
        ("http", KV + "Delete", {"range": {"start": b"d/", "end": b"d0"}}),
        ("pipeline", KV + "Txn", {"then": [{"put": {"key": b"k"}}, PREFIX], "otherwise": [OTHER]}),
        ("nghttp2", KV + "Txn", {"then": [{"txn": {"then": [PREFIX], "otherwise": [OTHER]}}]}),
        ("nghttp2", ETCD + "DeleteRange", ETCD_RANGE),
        (
            "nghttp2",
            ETCD + "Txn",
            {
                "compare": ETCD_FALSE,
                "success": [ETCD_OTHER],
                "failure": [
                    {"request_range": {"key": b"k"}},
                    {"request_delete_range": {"key": b"single"}},
                    {"request_txn": {"success": [{"request_delete_range": ETCD_RANGE}]}},
                ],
            },
        ),
    ],
)
async def test_a_range_delete_is_recorded_with_its_count_and_revision(frontend, path, fields):
    async with closed_node() as closed:
        revision, lines = await write(closed), Deletes(closed)
        await closed.call(frontend, path, fields, "nobody")
        await closed.call(frontend, path, fields, "admin")
        assert lines == [line(count=2, revision=revision + 1)]


async def test_a_delete_that_releases_a_lock_has_its_own_revision():
    async with closed_node() as closed:
        request = {"names": [b"lock"], "key": b"request", "owner": b"o", "ttl_ms": 60_000}
        held = await closed.call("nghttp2", "/kvraft.v1.LockService/Acquire", request, "admin")
        revision, lines = await write(closed), Deletes(closed)
        fields = {
            "then": [PREFIX],
            "fences": held.response.granted.fences,
            "release": {"lock": b"lock"},
        }
        assert (await closed.call("nghttp2", KV + "Txn", fields, "admin")).code == "OK"
        assert lines == [line(count=2, revision=revision + 1)]


async def test_single_keys_and_branches_that_do_not_run_are_not_recorded():
    async with closed_node() as closed:
        await write(closed)
        lines = Deletes(closed)
        for path, fields in (
            (KV + "Delete", {"key": b"d/1"}),
            (ETCD + "DeleteRange", {"key": b"d/2"}),
            (KV + "Txn", {"otherwise": [PREFIX]}),
        ):
            assert (await closed.call("nghttp2", path, fields, "admin")).code == "OK"
        assert lines == []


async def test_a_refused_delete_is_recorded_with_its_reason():
    async with closed_node() as closed:
        await write(closed)
        rule = {"invariant": {"key": b"d/1", "immutable": True}}
        await closed.call("nghttp2", "/kvraft.v1.ClusterService/SetInvariant", rule, "admin")
        lines = Deletes(closed)
        await closed.call("nghttp2", KV + "Delete", {"prefix": b"d/"}, "admin")
        assert lines == [line(outcome="INVARIANT")]


async def test_an_unknown_outcome_names_the_ranges_of_all_branches():
    async with closed_node() as closed:
        lines, answers = Deletes(closed), []
        txn = Txn(None, (DeleteRange(b"a", b"b"),), (DeleteRange(b"c", None),))
        lost = RequestFailure(Reason.DEADLINE, Outcome.UNKNOWN, "")
        context = closed.services.gateway.context("test", None, None)
        audit = closed.services.access_controller.audit
        audit.recording_range_deletes(context, lambda: None, txn, answers.append)(lost)
        found = [(each["outcome"], each["key"], each.get("end")) for each in lines]
        assert (found, answers) == ([("UNKNOWN", "a", "b"), ("UNKNOWN", "c", None)], [lost])


async def test_a_stored_result_without_counts_still_names_the_range():
    txn = Txn(None, (DeleteRange(b"a", b"b"),), (DeleteRange(b"c", None),))
    assert list(executed(txn, TxnResult(None, ()))) == [RangeDelete(b"a", b"b")]
