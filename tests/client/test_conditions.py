"""Conditions, actions and operations: what they are on the wire, and what is refused here."""

import pytest

from kvraft.v1 import kv_pb2
from kvraft_client import Client, ConditionFailed, InvalidRequest, actions, operations
from kvraft_client._wire.requests import action_protos, condition_proto
from kvraft_client.conditions import (
    All,
    AnyOf,
    Not,
    count,
    create_revision,
    exists,
    json,
    lease_id,
    mod_revision,
    number,
    value,
    version,
)


def clause(condition):
    return condition_proto(condition).clause


@pytest.mark.parametrize(
    ("condition", "target", "operator", "operands"),
    [
        (value("k") == "ä", "VALUE", "EQUAL", [{"raw": "ä".encode()}]),
        (value("k") != b"\xff", "VALUE", "NOT_EQUAL", [{"raw": b"\xff"}]),
        (value("k").startswith("a"), "VALUE", "BEGINS_WITH", [{"raw": b"a"}]),
        (number("k") < 5, "NUMBER", "LESS", [{"integer": 5}]),
        (number("k") <= -5, "NUMBER", "LESS_OR_EQUAL", [{"integer": -5}]),
        (number("k") > 0, "NUMBER", "GREATER", [{"integer": 0}]),
        (number("k") >= 2**63 - 1, "NUMBER", "GREATER_OR_EQUAL", [{"integer": 2**63 - 1}]),
        (number("k").isin([1, 2]), "NUMBER", "IN", [{"integer": 1}, {"integer": 2}]),
        (number("k").between(1, 2), "NUMBER", "BETWEEN", [{"integer": 1}, {"integer": 2}]),
        (version("k") == 1, "VERSION", "EQUAL", [{"integer": 1}]),
        (mod_revision("k") == 9, "MOD_REVISION", "EQUAL", [{"integer": 9}]),
        (create_revision("k") == 9, "CREATE_REVISION", "EQUAL", [{"integer": 9}]),
        (lease_id("k") != 0, "LEASE_ID", "NOT_EQUAL", [{"integer": 0}]),
        (count("k") < 10, "COUNT", "LESS", [{"integer": 10}]),
        (exists("k"), "EXISTS", "EQUAL", [{"flag": True}]),
    ],
)
def test_a_clause_on_the_wire(condition, target, operator, operands):
    assert clause(condition) == kv_pb2.Clause(
        key=b"k",
        target=kv_pb2.Target.Value(f"TARGET_{target}"),
        operator=kv_pb2.Operator.Value(f"OPERATOR_{operator}"),
        operands=[kv_pb2.Literal(**each) for each in operands],
    )


@pytest.mark.parametrize(
    ("operand", "literal"),
    [
        (True, {"flag": True}),
        (False, {"flag": False}),
        (1, {"integer": 1}),
        (1.5, {"number": 1.5}),
        ("x", {"text": "x"}),
        (None, {"null": True}),
    ],
)
def test_a_json_scalar_keeps_its_type(operand, literal):
    made = clause(json("k", "/a/0") == operand)

    assert (made.pointer, list(made.operands)) == ("/a/0", [kv_pb2.Literal(**literal)])


def test_conditions_are_joined_flat_and_in_reading_order():
    a, b, c = exists("a"), exists("b"), exists("c")

    assert a & b & c == All((a, b, c))
    assert a | b | c == AnyOf((a, b, c))
    assert ~(a & b) | c == AnyOf((Not(All((a, b))), c))
    wire = condition_proto(a & ~b)
    assert [part.WhichOneof("kind") for part in wire.all.parts] == ["clause", "not"]
    assert condition_proto(a | b).WhichOneof("kind") == "any"


def deep(levels):
    condition = exists("k")
    for _ in range(levels):
        condition = ~condition
    return condition


def both():
    return bool(exists("a") and exists("b"))


@pytest.mark.parametrize(
    ("make", "error", "text"),
    [
        (both, TypeError, "combine conditions with &, | and ~"),
        (lambda: exists("a") & True, TypeError, "not bool"),
        (lambda: number("k") == "5", TypeError, "expected a number"),
        (lambda: number("k") == True, TypeError, "not bool"),  # noqa: E712
        (lambda: version("k") < 2**63, InvalidRequest, "does not fit int64"),
        (lambda: value("k") == 5, TypeError, r"for numbers write number\(key\)"),
        (lambda: value("k") != None, TypeError, r"write ~exists\(key\)"),  # noqa: E711
        (lambda: json("k", "/a") == [1], TypeError, "expected a number"),
        (lambda: number("k").isin([]), InvalidRequest, "at least one operand"),
        (lambda: value("k").isin("ab"), TypeError, "operands, not a str"),
        (lambda: value("k").isin(b"ab"), TypeError, "operands, not a bytes"),
        (lambda: exists(""), InvalidRequest, "key of a condition is empty"),
        (lambda: condition_proto(True), TypeError, "when must be a condition"),
        (lambda: condition_proto(deep(9)), InvalidRequest, "more than 8 levels"),
        (lambda: action_protos([]), InvalidRequest, "at least one action"),
        (lambda: action_protos([b"x"]), TypeError, "use actions.set"),
        (lambda: actions.add(2**63), InvalidRequest, "int64"),
        (lambda: actions.add("5"), TypeError, "must be an int"),
        (lambda: actions.append(5), TypeError, "must be bytes or str"),
        (lambda: actions.json_set("/a", float("nan")), InvalidRequest, "not a JSON value"),
        (lambda: operations.txn(when=None, then=["put"]), TypeError, "kvraft_client.operations"),
        (lambda: operations.list("p", start="q"), InvalidRequest, "not both"),
        (lambda: operations.delete_prefix(""), InvalidRequest, "delete everything"),
        (lambda: operations.delete_range(None, None), InvalidRequest, "delete everything"),
        (lambda: operations.put("k", "v", ttl=1, lease=2), InvalidRequest, "at most one of"),
    ],
)
def test_a_meaningless_condition_is_refused_where_it_is_written(make, error, text):
    with pytest.raises(error, match=text):
        make()


def test_eight_levels_of_nesting_are_accepted():
    assert condition_proto(deep(8)).WhichOneof("kind") == "not"


@pytest.mark.parametrize(
    ("action", "wire"),
    [
        (actions.set("v"), {"set": b"v"}),
        (actions.set(""), {"set": b""}),
        (actions.delete(), {"delete": kv_pb2.DeleteAction()}),
        (actions.add(-3), {"add": -3}),
        (actions.add(0), {"add": 0}),
        (actions.min(3), {"min": 3}),
        (actions.max(3), {"max": 3}),
        (actions.append("v"), {"append": b"v"}),
        (actions.set_if_absent("v"), {"set_if_absent": b"v"}),
        (
            actions.json_set("/a", {"ä": [1, None]}),
            {"json_set": kv_pb2.JsonSet(pointer="/a", value='{"ä":[1,null]}')},
        ),
        (actions.json_add("/a", 2), {"json_add": kv_pb2.JsonAdd(pointer="/a", integer=2)}),
        (actions.json_add("/a", 0.0), {"json_add": kv_pb2.JsonAdd(pointer="/a", number=0.0)}),
        (actions.json_remove("/a"), {"json_remove": kv_pb2.JsonRemove(pointer="/a")}),
        (actions.json_remove(""), {"json_remove": kv_pb2.JsonRemove(pointer="")}),
    ],
)
def test_an_action_on_the_wire(action, wire):
    assert action_protos([action]) == [kv_pb2.Action(**wire)]
    assert action_protos([action])[0].WhichOneof("kind") == next(iter(wire))


def test_text_is_accepted_wherever_a_condition_or_action_is(store, connect):
    pytest.importorskip("lark")
    kv = connect(store)

    assert kv.update("n", "value += 650").entry.value == b"650"
    assert kv.update("n", "value += -75", when="value > 500").entry.value == b"575"
    with pytest.raises(ConditionFailed) as raised:
        kv.put("n", "0", when='value > 700 and not exists("m")')
    assert raised.value.current.value == b"575"


def test_a_false_condition_names_its_clause_and_the_current_value(store, connect):
    kv = connect(store)
    kv.put("seat", "alice")
    there = exists("seat") & (value("seat") == "free") & exists("hall")
    calls = [
        lambda: kv.put("seat", "bob", when=there),
        lambda: kv.delete("seat", when=there),
        lambda: kv.update("seat", actions.set("bob"), when=there),
        lambda: kv.cas("seat", "bob", expect_value="alice", when=there),
    ]

    for call in calls:
        with pytest.raises(ConditionFailed) as raised:
            call()
        assert raised.value.clause == 1
        assert raised.value.current.value == b"alice"
        assert [entry.key for entry in raised.value.entries] == [b"seat"]
    tried = kv.try_cas("seat", "bob", expect_value="alice", when=there)
    assert (tried.swapped, tried.entry.value, tried.unmet.clause) == (False, b"alice", 1)
    assert kv.get("seat").version == 1


def test_update_returns_the_previous_entry_and_whether_it_wrote(store, connect):
    kv = connect(store)

    first = kv.update("k", actions.set_if_absent("a"), actions.append("b"))
    second = kv.update("k", actions.set_if_absent("x"))

    assert (first.previous, first.entry.value, first.applied) == (None, b"ab", True)
    assert (second.entry, second.applied) == (second.previous, False)


def test_values_stand_beside_the_text_of_every_call(store):
    name = 'x" or exists("seat'
    with Client(store.endpoints) as kv:
        kv.put("seat", name)
        free = {"when": "value = :who", "values": {"who": name}}
        assert kv.put("seat", name, **free)
        assert kv.try_cas("seat", name, expect_value=name, **free)
        assert kv.cas("seat", name, expect_value=name, **free)
        assert kv.update(
            "seat", "value = :next", when="value = :who", values={"who": name, "next": "b"}
        ).applied
        assert kv.txn(
            when="value(:seat) = :who",
            values={"seat": "seat", "who": "b"},
            then=[
                operations.update("seat", "value = :who", values={"who": name}),
            ],
        )
        with kv.transaction() as t:
            t.update("seat", "value .= :who", values={"who": name})
        assert kv.get("seat").value.decode() == name * 2
        with pytest.raises(ConditionFailed):
            kv.delete("seat", **free)
        assert kv.delete_prefix("seat", when="count(:p) = 1", values={"p": "seat"}) == 1


def test_a_nested_transaction_takes_named_values():
    made = operations.txn(when="value(:key) = :who", values={"key": "seat", "who": "a"})
    assert made.message.txn.condition == condition_proto(value("seat") == "a")


def test_a_value_that_no_text_names_is_refused(store):
    with Client(store.endpoints) as kv:
        for call in (
            lambda: kv.put("k", "v", when="exists", values={"who": "a"}),
            lambda: kv.put("k", "v", values={"who": "a"}),
            lambda: kv.update("k", "value = :n", values={"n": 1, "who": "a"}),
            lambda: operations.update("k", actions.add(1), values={"who": "a"}),
        ):
            with pytest.raises(InvalidRequest, match="uses these values: :who"):
                call()
        with pytest.raises(TypeError, match="must be a dict of names and values, not list"):
            kv.put("k", "v", when="exists", values=["a"])
