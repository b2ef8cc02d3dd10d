"""Retries of calls whose requests and results are ordinary pydantic models and dataclasses."""

import json
import time
from contextvars import ContextVar
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, timedelta
from itertools import count
from uuid import UUID, uuid4

import pytest
import time_machine
from pydantic import (
    BaseModel,
    ConfigDict,
    Field,
    RootModel,
    SecretStr,
    computed_field,
    create_model,
)
from pydantic import field_serializer as serializer
from pydantic.dataclasses import dataclass as pydantic_dataclass

from kvraft_client import InvalidRequest, KeyReused, MisleadingUse
from kvraft_client.idempotency import AnswerNotKept, idempotent
from tests.harness.commands import captured
from tests.harness.releases import environment_of, python_of
from tests.support.frameworks import seeded_models
from tests.support.frameworks.seeded_models import SAMPLES, Case

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("node")]


def check_seed(seed):
    case = Case(seed)
    shapes = list(case.request.shapes())
    assert case.call() is case.result
    ambiguous = [
        f"{it.kind.__name__}.{name}" for it in shapes if it.is_dataclass for name in it.generated
    ]
    if ambiguous:
        with pytest.raises(KeyReused, match="pass the same value in every retry") as caught:
            case.call()
        assert all(each in str(caught.value) for each in ambiguous)
    else:
        replayed = case.call()
        assert (replayed, type(replayed)) == (case.result, type(case.result))

    for shape in shapes:
        for name, kind in shape.types.items():
            sent = shape.sent
            changes = [sent | {name: SAMPLES[kind][1]}]
            if name in sent and name in defaults_of(shape):
                changes.append({each: value for each, value in sent.items() if each != name})
            for changed in changes:
                shape.sent = changed
                with pytest.raises(KeyReused):
                    case.call()
            shape.sent = sent
    assert case.runs == 1


def defaults_of(shape):
    declared = shape.kind.__dataclass_fields__ if shape.is_dataclass else shape.kind.model_fields
    return {name for name, each in declared.items() if callable(each.default_factory)}


@pytest.mark.parametrize(
    "seeds",
    [range(40), pytest.param(range(40, 2_000), marks=pytest.mark.long)],
    ids=["short", "long"],
)
def test_only_an_identical_retry_gets_the_result(seeds, subtests):
    for seed in seeds:
        with subtests.test(seed=seed):
            check_seed(seed)


def test_this_release_and_2_0_replay_the_records_of_each_other(kv):
    seeds = range(60)
    assert {Case(seed, "new").outcome() for seed in seeds} == {"ran"}
    command = [python_of("2.0"), seeded_models.__file__, str(len(seeds)), "old", "old", "new"]
    done = captured(command, env=environment_of("2.0"))
    assert done.returncode == 0, done.stderr
    _, alone, of_new = json.loads(done.stdout)

    assert set(alone) == {"replayed", "KeyReused", "AnswerNotKept"}
    assert of_new == alone
    assert [Case(seed, "old").outcome() for seed in seeds] == alone
    for seed in (each for each in seeds if alone[each] == "replayed"):
        old, new = (json.loads(kv.get(f"kvraft/once/{it}/{seed}").value) for it in ("old", "new"))
        for name in "request", "arguments", "fingerprint", "names", "answer_type", "lacks":
            assert old.get(name) == new.get(name), (seed, name)
        assert unordered(old["answer"]) == unordered(new["answer"])


def unordered(data):
    """Sort the lists in JSON data, because each process gives a set another order."""
    if isinstance(data, dict):
        return {name: unordered(each) for name, each in data.items()}
    return sorted(map(unordered, data), key=repr) if isinstance(data, list) else data


# -- Requests


def charge(request, key="17"):
    return idempotent("charge", key="order")(lambda order, request: uuid4().hex)(key, request)


def order_with(**factories):
    fields = {name: (object, Field(default_factory=each)) for name, each in factories.items()}
    return create_model("Order", cents=(int, 5), **fields)


@pytest.mark.parametrize(
    "factory",
    [
        date.today,
        lambda: int(time.time()),
        lambda: datetime.now(UTC).isoformat(timespec="minutes"),
        lambda: f"batch-{datetime.now(UTC):%Y%m%d}",
        lambda: str(datetime.now(UTC).date() + timedelta(30)),
        lambda: ("v1", uuid4()),
        count().__next__,
    ],
    ids=["date", "seconds", "text", "name", "due date", "tuple", "counter"],
)
def test_a_generated_value_may_differ_on_the_next_day(factory):
    order = order_with(made=lambda: factory())  # noqa: PLW0108 - pydantic needs its signature
    with time_machine.travel(datetime(2030, 1, 1, 23, 59, tzinfo=UTC), tick=False) as clock:
        first = charge(order())
        clock.shift(120)
        assert charge(order()) == first


def test_a_value_that_follows_from_a_generated_one_may_differ():
    order = order_with(id=uuid4, reference=lambda fields: f"R-{fields['id']}")
    assert charge(order()) == charge(order())
    outer = order_with(order=order, text=lambda fields: fields["order"].reference.lower())
    assert charge(outer(), "18") == charge(outer(), "18")


def test_a_first_call_does_not_call_a_factory():
    numbers = count()
    charge(order_with(number=lambda: next(numbers))())
    assert next(numbers) == 1


def test_a_changed_constant_factory_is_a_changed_default():
    charge(order_with(id=uuid4, currency=lambda: "EUR")())
    with pytest.raises(KeyReused):
        charge(order_with(id=uuid4, currency=lambda: "USD")())


@pytest.mark.parametrize(
    "tenants",
    [(UUID(int=1), UUID(int=2)), ("acct-20240115-1", "acct-20240115-2"), ("20120301", "20120302")],
    ids=["UUID", "text with a date", "number like a date"],
)
def test_a_value_from_the_requests_context_is_compared(tenants):
    tenant = ContextVar("tenant")
    order = order_with(id=uuid4, tenant=lambda: tenant.get())  # noqa: PLW0108 - as above
    with tenant.set(tenants[0]):
        charge(order())
    with tenant.set(tenants[1]), pytest.raises(KeyReused):
        charge(order())


def test_a_value_from_the_context_is_compared_if_its_factory_takes_the_other_fields():
    tenant = ContextVar("tenant")
    order = order_with(id=uuid4, account=lambda fields: f"{tenant.get()}/{fields['cents']}")
    with tenant.set("ann"):
        assert charge(order()) == charge(order())
    with tenant.set("bob"), pytest.raises(KeyReused):
        charge(order())


def test_a_deployment_may_add_fields_beside_a_generated_one():
    first = charge(order_with(id=uuid4)())
    assert charge(order_with(id=uuid4, other_id=uuid4, tags=list)()) == first


class Trace(BaseModel):
    id: UUID = Field(default_factory=uuid4)
    note: str = ""


@pytest.mark.parametrize(
    "change",
    [
        lambda order: order.tags.append("gift"),
        lambda order: order.pair[0].append("gift"),
        lambda order: setattr(order.trace, "note", "gift"),
        lambda order: setattr(order.trace, "id", uuid4()),
        lambda order: setattr(order, "id", uuid4()),
    ],
    ids=["list", "list in a tuple", "model", "nested field", "field"],
)
def test_a_change_in_place_is_part_of_the_request(change):
    order = order_with(id=uuid4, tags=list, pair=lambda: ([],), trace=Trace)
    assert charge(order()) == charge(order())
    change(changed := order())
    with pytest.raises(KeyReused) as caught:
        charge(changed)
    assert "factory" not in str(caught.value)


def test_a_value_that_follows_from_a_coarse_clock_may_differ():
    order = order_with(day=lambda: datetime.now(UTC).date(), week=lambda it: it["day"].weekday())
    with time_machine.travel(datetime(2030, 1, 1, 23, 59, tzinfo=UTC), tick=False) as clock:
        first = charge(order())
        clock.shift(120)
        assert charge(order()) == first


@dataclass(unsafe_hash=True)
class Hashable:
    id: UUID
    note: str = ""


def test_a_change_in_a_hashable_dataclass_is_part_of_the_request():
    order = order_with(trace=lambda: Hashable(uuid4()))
    charge(order())
    (changed := order()).trace.note = "gift"
    with pytest.raises(KeyReused):
        charge(changed)


class Private(Trace):
    _cents: int = 0

    def with_cents(self, cents):
        self._cents = cents
        return self


class Computed(Private):
    @computed_field
    def total(self) -> str:
        return f"{self._cents} for {self.id}"


class Serialized(Private):
    @serializer("note")
    def with_total(self, note):
        return f"{note} {self._cents}"


@pytest.mark.parametrize("kind", [Computed, Serialized])
def test_a_private_attribute_that_the_model_may_print_is_compared(kind):
    assert charge([kind().with_cents(5)]) == charge([kind().with_cents(5)])
    with pytest.raises(KeyReused):
        charge([kind().with_cents(500)])


def test_other_private_attributes_are_not_compared():
    assert charge(Private().with_cents(5)) == charge(Private().with_cents(500))


def test_a_secret_beside_a_generated_field_is_compared():
    login = create_model("Login", __base__=Trace, password=(SecretStr, ...))
    assert charge(login(password="a")) == charge(login(password="a"))
    with pytest.raises(KeyReused):
        charge(login(password="b"))


@pydantic_dataclass
class Validated:
    made: UUID = Field(default_factory=uuid4)


@dataclass
class Plain:
    made: date = field(default_factory=lambda: datetime.now(UTC))


@pytest.mark.parametrize("kind", [Plain, Validated, order_with(made=lambda: [uuid4()])])
def test_the_error_names_a_generated_field_that_could_be_the_callers(kind):
    first = charge(request := kind())
    with pytest.raises(KeyReused, match=rf"factory of {kind.__name__}\.made .* same value"):
        charge(kind())
    assert charge(kind(made=request.made)) == first


# -- Keys


@pytest.mark.parametrize("roots", [("a", "b"), (UUID(int=1), UUID(int=2)), ((1, "a"), (1, "b"))])
def test_a_root_model_is_a_key(roots):
    first, other = (RootModel[type(each)](each) for each in roots)
    assert charge(5, first) == charge(5, first.model_copy()) != charge(5, other)


@pytest.mark.parametrize("root", ["", None, (1, None), {"a": 1}, {1, 2}, Trace(id=UUID(int=1))])
def test_a_root_model_needs_a_value_that_is_a_key(root):
    with pytest.raises(InvalidRequest):
        charge(5, RootModel[object](root))


def test_the_refusal_of_a_typed_id_names_its_attribute():
    with pytest.raises(InvalidRequest, match="the attribute 'value'"):
        charge(5, create_model("OrderId", value=(str, ...))(value="a"))


# -- Results


def returning(result, annotation, **options):
    def function(order="a") -> annotation:
        return result

    return idempotent("call", key="order", **options)(function)


class Paid(BaseModel):
    payment_id: int = Field(serialization_alias="paymentId")


class Refunded(Paid):
    """Has the same fields as a payment."""


class Crossed(BaseModel):
    left: int = Field(serialization_alias="right")
    right: int = Field(serialization_alias="left")


class Open(BaseModel, extra="allow"):
    """Takes its own output for an extra."""

    cents: int = Field(0, validation_alias="amount")


@pydantic_dataclass(config=ConfigDict(strict=True, extra="forbid"))
class Receipt:
    receipt_id: UUID = Field(alias="receiptId")


@pytest.mark.parametrize("typed", [None, False])
@pytest.mark.parametrize(
    ("annotation", "result"),
    [
        (Paid | Refunded, Refunded(payment_id=7)),
        (dict[int, Paid], {1: Paid(payment_id=7)}),
        (Crossed, Crossed(left=1, right=2)),
        (Open, Open(amount=5)),
        (Receipt, Receipt(receiptId=UUID(int=1))),
    ],
    ids=["union", "dictionary", "crossed aliases", "extra", "dataclass"],
)
def test_a_result_with_aliases_is_replayed(annotation, result, typed):
    call = returning(result, annotation, typed=typed)
    assert (call() is result, call(), type(call())) == (True, result, type(result))


@pytest.mark.parametrize("annotation", [dict, object, Crossed])
def test_a_result_by_field_name_is_refused_under_another_annotation(annotation):
    returning(Paid(payment_id=7), Paid)()
    with pytest.raises(AnswerNotKept):
        returning(None, annotation)()


class Priced(BaseModel):
    cents: int

    @serializer("cents")
    def as_text(self, cents):
        return f"{cents} cents"


@dataclass
class Holder:
    content: int


@pytest.mark.parametrize(
    ("result", "name"),
    [
        (Priced(cents=5), "Priced.cents"),
        (create_model("Login", password=(SecretStr, ...))(password="a"), "field password"),
        (create_model("Scan", image=(bytes, ...))(image=b"\xff"), "Scan.image"),
        (Holder(object()), "Holder.content"),
        (Holder("text"), "Holder.content"),
    ],
    ids=["serializer", "secret", "bytes", "no JSON", "wrong type"],
)
def test_the_error_for_a_result_names_the_field(result, name):
    call = returning(result, type(result))
    with pytest.warns(MisleadingUse, match=name):
        call()
    with pytest.raises(AnswerNotKept, match=name):
        call()
