"""Errors of conditions, exact operands, renewals and deletes of all keys, over the wire."""

from dataclasses import replace

import pytest

from kvraft.core.format.commands import MemberDisk, Upgrade
from kvraft.core.format.versions import NEWEST_VERSION
from kvraft.v1 import kv_pb2, session_pb2
from tests.support.nodes.grpc_wire import Wire, failing

pytestmark = pytest.mark.asyncio


@pytest.fixture(autouse=True)
def _newest_version(wire: Wire) -> None:
    for member in list(wire.node.store.members.values()):
        wire.node.apply(MemberDisk(replace(member, command_version=NEWEST_VERSION)))
    wire.node.apply(Upgrade(NEWEST_VERSION))


def withdrawal(**amount) -> kv_pb2.UpdateRequest:
    covered = {
        "key": b"k",
        "target": kv_pb2.TARGET_NUMBER,
        "operator": kv_pb2.OPERATOR_GREATER_OR_EQUAL,
        "operands": [amount],
    }
    negated = {name: f"-{it}" if name == "decimal" else -it for name, it in amount.items()}
    return kv_pb2.UpdateRequest(
        key=b"k", actions=[{"json_add": negated}], condition={"clause": covered}
    )


@pytest.mark.parametrize(
    ("amount", "left"),
    [
        ({"decimal": "1"}, b"1e-18"),
        ({"decimal": "1.00", "number": 1.0}, b"1e-18"),
        ({"integer": 1}, b"1e-18"),
        ({"number": 1.0}, b"0.0"),
    ],
)
async def test_only_a_double_is_rounded(wire: Wire, amount, left) -> None:
    await wire.kv.Put(kv_pb2.PutRequest(key=b"k", value=b"1.000000000000000001"))
    assert (await wire.kv.Update(withdrawal(**amount))).entry.value == left


@pytest.mark.parametrize(
    "amount",
    [
        {"decimal": "one"},
        {"decimal": "one", "number": 1.0},
        {"decimal": "1.000000000000000001", "number": 1.0},
        {"decimal": "2", "number": 1.0},
        {"decimal": "sNaN", "number": 1.0},
        {"decimal": "1", "integer": 1},
    ],
)
async def test_an_invalid_or_ambiguous_decimal_is_refused(wire: Wire, amount) -> None:
    for field in ("condition", "actions"):
        request = withdrawal(decimal="1")
        request.ClearField(field)
        request.MergeFrom(kv_pb2.UpdateRequest(**{field: getattr(withdrawal(**amount), field)}))
        assert (await failing(wire.kv.Update(request))).info.reason == "INVALID"


async def test_a_type_mismatch_is_an_error_if_it_decides_the_condition(wire: Wire) -> None:
    await wire.kv.Put(kv_pb2.PutRequest(key=b"k", value=b"no number"))
    request = withdrawal(integer=1)
    assert (await failing(wire.kv.Update(request))).info.reason == "WRONG_TYPE"
    false = withdrawal(integer=1).condition
    false.clause.key = b"absent"
    both = {"all": {"parts": [request.condition, false]}}
    unmet = (await wire.kv.Txn(kv_pb2.TxnRequest(condition=both))).unmet
    assert (unmet.clause, list(unmet.mismatched)) == (1, [0])


async def test_after_a_renewal_the_previous_entry_equals_the_new_one(wire: Wire) -> None:
    first = (await wire.kv.Put(kv_pb2.PutRequest(key=b"k", value=b"10"))).entry
    update = {"key": b"k", "actions": [{"max": 10}], "ttl_ms": 60_000}
    identity = {"idempotency_key": b"id"}
    done = await wire.kv.Update(kv_pb2.UpdateRequest(**update, identity=identity))
    (inner,) = (await wire.kv.Txn(kv_pb2.TxnRequest(then=[{"update": update}]))).results
    stored = await wire.session.Resolve(session_pb2.ResolveRequest(identity=identity))
    for result, before in ((done, first), (stored.update, first), (inner.update, done.entry)):
        assert result.previous == result.entry
        assert result.before_renewal.mod_revision == before.mod_revision < result.entry.mod_revision


@pytest.mark.parametrize("target", [{"prefix": b""}, {"range": {}}, {"range": {"start": b""}}])
async def test_a_delete_of_all_keys_needs_a_start(wire: Wire, target) -> None:
    await wire.kv.Put(kv_pb2.PutRequest(key=b"\0"))
    nested = {"txn": {"otherwise": [{"delete": target}]}}
    for call in (
        wire.kv.Delete(kv_pb2.DeleteRequest(**target)),
        wire.kv.Txn(kv_pb2.TxnRequest(then=[nested])),
    ):
        failed = await failing(call)
        assert (failed.info.reason, '"start": "AA=="' in failed.message) == ("INVALID", True)
    assert (await wire.kv.Delete(kv_pb2.DeleteRequest(range={"start": b"\0"}))).deleted == 1
