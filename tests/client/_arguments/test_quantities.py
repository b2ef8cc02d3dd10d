"""Integers and durations of other types than Python's own, in every argument that takes one."""

import enum
from datetime import timedelta
from decimal import Decimal
from fractions import Fraction
from math import inf, isnan
from numbers import Real

import pytest

from kvraft_client import Client, InvalidRequest, SessionIdentity, actions, operations
from kvraft_client._arguments.conversions import plain_int, plain_seconds, shown
from kvraft_client._wire.requests import action_protos, condition_proto, identity_proto
from kvraft_client.conditions import json, mod_revision, number

pytestmark = pytest.mark.tier("slow")


class Int64:
    """As numpy's: no int, but converts to one, and compares with any."""

    def __init__(self, value):
        self._value = value

    def __index__(self):
        return self._value

    def __eq__(self, other):
        return self._value == other

    def __hash__(self):
        return hash(self._value)

    def __repr__(self):
        return f"np.int64({self._value})"


class Float32:
    """As numpy's."""

    def __init__(self, value):
        self._value = value

    def __float__(self):
        return self._value

    def __repr__(self):
        return "float32"


class bool_(Float32):  # noqa: N801 - as numpy's
    """No number, although it converts to one."""

    def __bool__(self):
        return bool(self._value)


class Size(enum.IntEnum):
    """An enum of a user's."""

    FIVE = 5


INTEGERS = [Int64(5), Size.FIVE]
TEN_SECONDS = [
    timedelta(seconds=10), Decimal("10.0"), Fraction(10), Float32(10.0), Int64(10), 10, 10.0
]  # fmt: skip


@pytest.mark.parametrize("five", INTEGERS, ids=repr)
def test_an_integer_of_any_type_is_sent(start, connect, five):
    """As integers of numpy, which have another type."""
    node = start()
    kv = connect(node)
    node.store.grant(5, 60_000)
    while node.store.revision < 5:
        node.store.put(b"other", b"")
    kv.try_cas("k", "2", expect_revision=five)
    kv.try_cas("k", "2", expect_version=five)
    kv.get("k", consistency="serializable", min_revision=five)
    kv.list("k", page_size=five)
    kv.put("k", "v", lease=five)
    assert kv.check_fence("a", five) is False
    kv.update("n", actions.add(five), when=~(mod_revision("k") == five) | (number("n") == five))
    kv.txn(then=[operations.list("k", limit=five), operations.put("k", "v", lease=five)])
    kv.set_invariant("i", minimum=five, maximum=five)
    kv.contention(limit=five)
    assert kv.watch("k", start_revision=five).revision == 4

    expected = [each.expect for each in node.named("CompareAndSet")]
    assert [(each.mod_revision, each.version) for each in expected] == [(5, 0), (0, 5)]
    assert node.named("Get")[0].min_revision == node.named("List")[0].limit == 5
    assert node.named("Put")[0].lease_id == node.named("CheckFence")[0].fence.token == 5
    assert node.named("Contention")[0].limit == 5


@pytest.mark.parametrize("ten", TEN_SECONDS, ids=lambda given: type(given).__name__)
def test_a_duration_of_any_type_is_taken(start, connect, ten):
    node = start()
    kv = connect(node, timeout=ten)
    kv.put("k", "v", ttl=ten, timeout=ten)
    kv.get("k", consistency="serializable", max_age=ten, timeout=ten)
    kv.try_lock("l", ttl=ten, max_hold=ten, timeout=ten)
    assert [each.error for each in kv.status(timeout=ten)] == [None]
    kv.state_hash(timeout=ten)

    assert node.named("Put")[0].ttl_ms == node.named("Get")[0].max_age_ms == 10_000
    asked = node.named("Acquire")[0]
    assert (asked.ttl_ms, asked.max_hold_ms) == (10_000, 10_000)


@pytest.mark.parametrize(
    "given",
    [int, "5", 5.0, True, None, [5], Decimal(5), object()],
    ids=lambda given: type(given).__name__,
)
def test_a_value_that_is_no_integer_is_named(given):
    assert plain_int(given) is None


def test_a_value_that_is_no_duration_is_named():
    for given in (True, bool_(1.0), "5", b"5", None, [5], float, timedelta, object()):
        assert plain_seconds(given) is None


def test_durations_beyond_floats_are_infinite():
    assert plain_seconds(10**5_000) == plain_seconds(Decimal("1e999")) == inf
    assert plain_seconds(-(10**5_000)) == -inf
    assert isnan(plain_seconds(Decimal("sNaN")))


@pytest.mark.parametrize(
    "call",
    [
        lambda kv: kv.get("k", revision=10**5_000),
        lambda kv: kv.put("k", "v", timeout=10**5_000),
        lambda kv: kv.put("k", "v", ttl=10**5_000),
        lambda kv: kv.put("k", "v", fence=("a", 10**5_000)),
        lambda kv: kv.put("k", "v", when=number("n") == 10**5_000),
        lambda kv: kv.update("k", actions.add(10**5_000)),
        lambda kv: kv.lock("a", capacity=10**5_000),
        lambda kv: kv.lock("a", wait=-(10**5_000)),
        lambda kv: kv.status(timeout=Decimal("NaN")),
        lambda kv: kv.outcome(SessionIdentity(10**5_000, 1)),
        lambda kv: kv.outcome(SessionIdentity(1, -(10**5_000))),
    ],
)
def test_an_integer_that_python_does_not_print_is_refused_like_any_other(start, connect, call):
    node = start()
    with pytest.raises(InvalidRequest):
        call(connect(node))
    assert node.calls == []


def test_a_long_integer_is_shown_by_its_length():
    assert shown(Int64(5)) == "5"
    assert shown(1 << 300) == "an integer of 301 bits"
    assert shown(1.5) == "1.5"


def test_a_request_id_may_be_of_other_integers_too():
    session = identity_proto(SessionIdentity(Int64(7), Size.FIVE)).session
    assert (session.session_id, session.sequence) == (7, 5)


@pytest.mark.parametrize("half", [0.5, Decimal("0.5"), Fraction(1, 2), Float32(0.5)], ids=repr)
def test_a_number_in_json_may_be_of_any_type(half):
    """Other types of numbers than Python's own are accepted too."""
    (added,) = action_protos([actions.json_add("/a", half)])
    compared = condition_proto(json("j", "/a") != half)

    assert added.json_add.number == compared.clause.operands[0].number == 0.5


def test_json_values_may_come_from_arrays_and_data_frames():
    Real.register(Float32)  # as numpy does with its own
    value = {"count": Int64(5), "share": Float32(0.5), "is": bool_(1.0)}

    assert actions.json_set("", value).operand == '{"count":5,"share":0.5,"is":true}'
    with pytest.raises(TypeError, match="not JSON serializable"):
        actions.json_set("", object())


def test_a_page_size_of_none_is_refused(store):
    with Client(store.endpoints) as kv, pytest.raises(TypeError, match="page_size must be an int"):
        kv.list("k", page_size=None)
