"""Retries of idempotent calls after a deployment has changed a function or its models."""

import json
from collections import deque
from dataclasses import astuple, dataclass, field, make_dataclass
from decimal import Decimal
from enum import Enum, StrEnum
from inspect import Parameter, Signature
from itertools import count
from typing import Any, NamedTuple
from urllib.parse import urlencode

import pytest
from fastapi import Query
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from pydantic import (
    BaseModel,
    ConfigDict,
    Field,
    RootModel,
    SecretStr,
    computed_field,
    create_model,
    field_validator,
)

from kvraft_client import InvalidRequest, KeyReused
from kvraft_client.idempotency import Unfinished, idempotent

pytestmark = pytest.mark.tier("slow")

KEYS = count()


class Currency(StrEnum):
    EUR = "eur"


def deploy(function, **options):
    return idempotent("charge", **{"key": "order", **options})(function)


def drop_names(kv, key="17"):
    """Turn a record into that of release 0.4.0."""
    record = json.loads(kv.get(f"kvraft/once/charge/{key}").value)
    del record["names"]
    kv.put(f"kvraft/once/charge/{key}", json.dumps(record))


@pytest.fixture
def first(kv):
    def call(function, *arguments):
        assert deploy(function)(*arguments) == "first"

    return call


# -- The property

VALUES = st.sampled_from(
    [None, 0, 1, False, True, 1.5, "", "a", "b", Decimal("2.5"), (), ("a",), frozenset("ab")]
)
REQUIRED = object()


@dataclass
class Slot:
    """A parameter or a field of the second deployment."""

    is_new: bool
    default: Any
    value: Any
    is_passed: bool


@st.composite
def slots(draw, prefix):
    found = {}
    for number in range(draw(st.integers(0, 3))):
        is_new = draw(st.booleans())
        default = draw(VALUES if is_new else VALUES | st.just(REQUIRED))
        is_passed = default is REQUIRED or draw(st.booleans())
        value = draw(VALUES) if is_passed and not is_new else default
        found[f"{prefix}{number}"] = Slot(is_new, default, value, is_passed)
    return found


def model_of(name, declared, *, is_pydantic):
    """Return a model whose fields have the given defaults."""
    if is_pydantic:
        fields = {each: (Any, ... if it is REQUIRED else it) for each, it in declared.items()}
        return create_model(name, **fields)
    options = {each: {} if it is REQUIRED else {"default": it} for each, it in declared.items()}
    return make_dataclass(
        name, [(each, Any, field(**it)) for each, it in options.items()], kw_only=True
    )


def call_of(key, levels, kinds, runs, *, is_first):
    """Call `charge(order, cart=Cart(items=[Item(...), ...], ...), ...)` in one deployment."""
    declared, passed = [], []
    for level in levels:
        present = {name: each for name, each in level.items() if not (is_first and each.is_new)}
        declared.append({name: each.default for name, each in present.items()})
        passed.append({name: each.value for name, each in present.items() if each.is_passed})
    item = model_of("Item", declared[2], is_pydantic=kinds[0])
    cart = model_of("Cart", {**declared[1], "items": REQUIRED}, is_pydantic=kinds[1])

    def charge(**_arguments):
        runs.append(key)
        return "first" if is_first else "second"

    charge.__signature__ = Signature(
        Parameter(name, Parameter.KEYWORD_ONLY, default=Parameter.empty if it is REQUIRED else it)
        for name, it in {"order": REQUIRED, "cart": REQUIRED, **declared[0]}.items()
    )
    items = [item(**passed[2]), {"gift": item(**passed[2])}]
    return deploy(charge)(order=key, cart=cart(items=items, **passed[1]), **passed[0])


@settings(
    max_examples=30, suppress_health_check=[HealthCheck.function_scoped_fixture], deadline=None
)
@given(
    levels=st.tuples(slots("parameter"), slots("cart_field"), slots("item_field")),
    kinds=st.tuples(st.booleans(), st.booleans()),
    data=st.data(),
)
def test_a_second_deployment_replays_exactly_the_same_call(kv, levels, kinds, data):
    key, runs = next(KEYS), []
    assert call_of(key, levels, kinds, runs, is_first=True) == "first"
    assert call_of(key, levels, kinds, runs, is_first=False) == "first"

    for slot in (each for level in levels for each in level.values()):
        before = dict(vars(slot))
        slot.value = data.draw(VALUES.filter(lambda it, old=slot.value: repr(it) != repr(old)))
        if not slot.is_new and not slot.is_passed:
            slot.default = slot.value  # the same source code of the call, but a changed default
        else:
            slot.is_passed = True
        with pytest.raises(KeyReused):
            call_of(key, levels, kinds, runs, is_first=False)
        vars(slot).update(before)
    assert runs == [key]


# -- Parameters


@pytest.mark.parametrize(
    ("default", "same", "other"),
    [
        (Currency.EUR, "eur", "usd"),
        (Decimal("1.50"), Decimal("1.5"), Decimal("1.6")),
        (("a",), ["a"], ["b"]),
        (0, 0, False),
        (float("nan"), float("nan"), 0.0),
        (Query("EUR"), "EUR", "USD"),
        (Field(default_factory=list), [], [1]),
    ],
    ids=["enum", "decimal", "tuple", "zero", "nan", "FastAPI", "pydantic"],
)
def test_a_new_parameter_may_be_passed_with_its_default(first, default, same, other):
    first(lambda order, cents: "first", "17", 500)
    charge = deploy(lambda order, cents, new=default: "second")
    assert charge("17", 500, same) == "first"
    with pytest.raises(KeyReused):
        charge("17", 500, other)


def test_new_variadic_parameters_must_be_empty(first):
    first(lambda order: "first", "17")
    charge = deploy(lambda order, *more, **options: "second")
    assert charge("17") == "first"
    with pytest.raises(KeyReused):
        charge("17", tip=1)


def test_a_new_required_parameter_makes_another_call(first):
    first(lambda order: "first", "17")
    with pytest.raises(KeyReused):
        deploy(lambda order, note: "second")("17", None)


def test_the_former_default_can_be_passed_explicitly(first):
    first(lambda order, currency="EUR": "first", "17")
    charge = deploy(lambda order, currency="USD", note=None: "second")
    with pytest.raises(KeyReused):
        charge("17")
    assert charge("17", "EUR") == "first"


def test_a_failed_call_stays_failed_in_the_next_deployment(node):
    with pytest.raises(ZeroDivisionError):
        deploy(lambda order: 1 / 0)("17")
    with pytest.raises(Unfinished):
        deploy(lambda order, currency="EUR": "second")("17")


# -- Models


class Line(BaseModel):
    model_config = ConfigDict(frozen=True)
    sku: str


def next_line(**fields):
    """Return the next deployment's `Line`."""
    return create_model("Line", __base__=Line, **fields)


def holder(kind):
    return lambda value: create_model("Holder", value=(kind, ...))(value=value)


@pytest.mark.parametrize(
    "wrap",
    [
        lambda line: {line},
        lambda line: holder(frozenset[type(line)])({line}),
        lambda line: holder(dict[int, type(line)])({1: line}),
        lambda line: holder(deque[type(line)])(deque([line])),
        lambda line: holder(tuple[int, type(line) | None])((1, line)),
        lambda line: RootModel[list[type(line)]]([line]),
    ],
    ids=["set", "set field", "dictionary", "deque", "tuple", "root model"],
)
def test_a_nested_model_may_gain_a_field(first, wrap):
    first(lambda order, cart: "first", "17", wrap(Line(sku="a")))
    charge, line = deploy(lambda order, cart: "second"), next_line(note=(str | None, None))
    assert charge("17", wrap(line(sku="a"))) == "first"
    with pytest.raises(KeyReused):
        charge("17", wrap(line(sku="a", note="gift")))


def test_fields_with_factories_aliases_and_computed_values(first):
    first(lambda order, line: "first", "17", Line(sku="a"))
    base = next_line(
        tags=(list[str], Field(default_factory=list, alias="Tags")),
        label=(str, Field(default_factory=lambda fields: fields["sku"].upper())),
        discount=(float, 0),
    )
    size = computed_field(property(lambda self: len(self.tags)), return_type=int)
    line = type("Line", (base,), {"size": size, "__module__": __name__})
    charge = deploy(lambda order, line: "second")
    assert charge("17", line(sku="a")) == charge("17", line(sku="a", discount=0)) == "first"
    modified = line(sku="a")
    modified.tags.append("gift")
    with pytest.raises(KeyReused):
        charge("17", modified)


def test_a_model_in_a_key_with_its_own_text_may_gain_a_field(first):
    def seat(*fields):
        return make_dataclass("Seat", ["row", *fields], namespace={"__str__": lambda _: "17"})

    first(lambda order: "first", seat()(1))
    charge, kind = deploy(lambda order: "second"), seat(("tags", list, field(default_factory=list)))
    assert charge(kind(1)) == "first"
    for other in kind(2), kind(1, ["aisle"]):
        with pytest.raises(KeyReused):
            charge(other)


def test_a_new_secret_field_is_compared_by_its_value(first):
    first(lambda order, line: "first", "17", Line(sku="a"))
    charge, line = deploy(lambda order, line: "second"), next_line(pin=(SecretStr, SecretStr("0")))
    assert charge("17", line(sku="a", pin="0")) == "first"
    with pytest.raises(KeyReused):
        charge("17", line(sku="a", pin="1"))


def test_a_changed_default_of_a_hidden_secret_makes_another_call(first):
    def login(secret):
        return next_line(token=(SecretStr, Field(SecretStr(secret), exclude=True)))(sku="a")

    first(lambda order, line: "first", "17", login("a"))
    with pytest.raises(KeyReused):
        deploy(lambda order, line: "second")("17", login("b"))


def test_another_class_with_more_fields_is_another_value(node):
    charge = deploy(lambda order, line: "first")
    charge("17", Line(sku="a"))
    with pytest.raises(KeyReused):
        charge("17", create_model("Refund", __base__=Line, reason=(str, ""))(sku="a"))


def test_a_record_without_names_is_replayed(kv):
    assert deploy(lambda order, cents: "first")("17", 5) == "first"
    drop_names(kv)

    assert deploy(lambda order, cents: "second")("17", 5) == "first"


@pytest.mark.parametrize(
    ("kind", "default", "changed"),
    [(Decimal, "0.00", "0.01"), (Decimal, 0, 1), (Enum("Unit", {"A": "a", "B": "b"}), "a", "b")],
)
def test_a_default_that_pydantic_converts(first, kind, default, changed):
    def line(default):
        return next_line(fee=(kind, Field(default, validate_default=True)))(sku="a")

    first(lambda order, line: "first", "17", Line(sku="a"))
    charge, new = deploy(lambda order, line: "second"), line(default)
    assert charge("17", new) == "first"
    assert charge("17", new.model_validate_json(new.model_dump_json())) == "first"
    with pytest.raises(KeyReused):
        charge("17", type(new)(sku="a", fee=changed))
    first(lambda order, line: "first", "18", new)
    with pytest.raises(KeyReused):
        charge("18", line(changed))


def test_a_default_that_a_validator_converts(first):
    first(lambda order, line: "first", "17", Line(sku="a"))
    line = next_line(
        unit=(str, Field("kg", validate_default=True)),
        __validators__={"upper": field_validator("unit")(lambda value: value.upper())},
    )
    assert deploy(lambda order, line: "second")("17", line(sku="a")) == "first"


def test_a_dictionary_and_variadic_options_are_compared_as_they_are(node):
    deploy(lambda order, line, **options: "first")("17", {"sku": "a"}, unit="kg")
    with pytest.raises(KeyReused):
        deploy(lambda order, line, **options: "second")("17", {"sku": "a", "note": None}, unit="kg")
    with pytest.raises(KeyReused):
        deploy(lambda order, line, unit="kg", **options: "second")("17", {"sku": "a"}, unit="kg")


# -- The refusal and the warning


def test_the_refusal_names_added_and_removed_arguments_and_advises_no_new_key(kv):
    deploy(lambda order, line, tip=7654321: "first")("17", next_line(size=(int, 1))(sku="secret"))
    line = next_line(note=(str, ""))(sku="secret")
    with pytest.raises(KeyReused) as caught:
        deploy(lambda order, line, currency="EUR": "second")("17", line)
    assert str(caught.value) == (
        "the call of 'charge' with the key '17' was refused, because the key was already used for "
        "another request (arguments added since the first call: currency, Line.note; arguments "
        "removed since the first call: tip, Line.size). The first call has succeeded, so a retry "
        "with another key could do the work twice. Repeat the first call's arguments, or check its "
        "outcome in your own data"
    )
    record = json.loads(kv.get("kvraft/once/charge/17").value)
    assert record.keys() == {"state", "token", "lock", "by", "at", "request", "names", "answer"}
    assert record["names"] == {"": ["line", "tip"], "Line": ["sku", "size"]}


@dataclass
class Seat:
    id: int
    row: str = "a"


class Pair(NamedTuple):
    left: int


@pytest.mark.parametrize(
    ("key", "value"),
    [
        ("order", Line(sku="a")),
        ("order", Seat(1)),
        ("order", Pair(1)),
        ("order", (1, [Line(sku="a")])),
        (["order", "day"], Line(sku="a/b")),
        (lambda order: order, Line(sku="a")),
        (lambda order: f"shop/{order}", Line(sku="a")),
        (lambda order: repr(order["line"]), {"line": Line(sku="a")}),
        (lambda order: order.model_dump_json(), Line(sku="a")),
        (
            lambda order: order.model_dump_json(by_alias=True),
            next_line(unit_price=(int, Field(1, alias="unitPrice")))(sku="a"),
        ),
        (lambda order: sorted(order.model_dump().items()), Line(sku="a")),
        (lambda order: urlencode(order.model_dump()), Line(sku="a")),
        (lambda order: tuple(order.model_dump().values()), Line(sku="a")),
        (lambda order: f"shop/{astuple(order)}", Seat(1)),
        (astuple, Seat(1)),
    ],
)
def test_a_key_that_lists_fields_is_refused(kv, key, value):
    with pytest.raises(InvalidRequest, match=r"lists the fields of (Line|Seat|Pair)"):
        deploy(lambda order, day=1: pytest.fail("called"), key=key)(value)
    assert kv.count("kvraft/once/") == 0


@pytest.mark.parametrize(
    "key",
    [
        lambda order: f"id={order.id}&row={order.row}",
        lambda order: f"{order.id}",
        lambda order: (order.id, order.row),
        lambda order: astuple(order)[0],
    ],
)
def test_a_key_that_is_built_from_chosen_fields_is_accepted(node, key):
    assert deploy(lambda order: "first", key=key)(Seat(1)) == "first"
