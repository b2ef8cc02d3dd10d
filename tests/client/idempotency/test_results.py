"""Results of @idempotent: the first caller's is unaltered, and a replay is equal or refused."""

import json
import sys
from collections import OrderedDict
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum, Flag
from http import HTTPStatus
from pathlib import Path
from typing import Annotated, Any, Literal, NamedTuple, NewType, TypedDict
from uuid import UUID
from zoneinfo import ZoneInfo

import pytest
from pydantic import BaseModel, Field, PrivateAttr, RootModel, SecretStr, field_validator

from kvraft_client import MisleadingUse
from kvraft_client.idempotency import AnswerNotKept, Runs, idempotent
from tests.harness.commands import captured

pytestmark = pytest.mark.tier("slow")

OrderId = NewType("OrderId", UUID)


class Order(BaseModel):
    number: int = Field(alias="no")
    price: Decimal = Decimal("9.90")
    weight: float = 0


class Refund(Order):
    """Has the same fields as an order."""


class Declined(Order):
    reason: str


class Access(BaseModel):
    password: SecretStr


class Fee(BaseModel):
    cents: int = Field(default=0, exclude=True)


class Traced(BaseModel):
    _trace: str = PrivateAttr("")

    def at(self, trace):
        self._trace = trace
        return self


class EqualByNumber(Fee):
    __hash__ = None

    def __eq__(self, other):
        return True


class Envelope[T](BaseModel):
    content: T


class Strict(BaseModel, strict=True):
    id: UUID


class State(Enum):
    PAID = 0


class Rights(Flag):
    READ = 1
    WRITE = 2


@dataclass(frozen=True, slots=True)
class Receipt:
    id: UUID
    total: Decimal
    state: State = State.PAID
    previous: Receipt | None = None


@dataclass
class Paid:
    cents: int


@dataclass
class Refunded(Paid):
    pass


@dataclass
class Page[T]:
    items: list[T]
    count: int = field(init=False, default=0)


@dataclass
class Doubled:
    cents: int

    def __post_init__(self):
        self.cents *= 2


class Point(NamedTuple):
    x: Decimal
    y: int


class Line(TypedDict):
    price: Decimal


ORDER, RECEIPT = Order(no=7), Receipt(UUID(int=1), Decimal("9.90"))
ORDER_JSON = {"no": 7, "price": "9.90", "weight": 0}


def returning(result, annotation, **options):
    """Return an idempotent function without arguments that has this result and annotation."""

    def function(order="a") -> annotation:
        return result

    return idempotent("call", key="order", **options)(function)


def stored_by_release_0_3(kv, answer):
    """Replace the answer in the record of `returning`, and remove what 0.3.0 does not write."""
    returning(None, None)()
    record = json.loads(kv.get("kvraft/once/call/a").value)
    kv.put("kvraft/once/call/a", json.dumps(record | {"answer": answer}))


ALWAYS_TYPED = [
    (Order, ORDER),
    ("Order", ORDER),
    (Annotated[Order, "an order"], ORDER),
    (Fee, Fee()),
    (RootModel[list[int]], RootModel[list[int]]([1])),
    (Envelope[Order], Envelope(content=ORDER)),
    (Envelope[datetime], Envelope(content=datetime(2026, 1, 2, tzinfo=ZoneInfo("Europe/Berlin")))),
    (Strict, Strict(id=UUID(int=1))),
    (Receipt, Receipt(UUID(int=2), Decimal(1), previous=RECEIPT)),
    (Receipt | None, RECEIPT),
    (Receipt | None, None),
    (list[Receipt], [RECEIPT]),
    (Sequence[Receipt | Order], [RECEIPT, ORDER]),
    (Mapping[UUID, Receipt], {RECEIPT.id: RECEIPT}),
    (dict[int, Decimal], {1: Decimal(2)}),
    (Paid | Refunded, Refunded(5)),
    (Page[Receipt], Page([RECEIPT])),
    (tuple[Decimal, ...], (Decimal(1), Decimal(2))),
    (tuple[Literal["paid"], date], ("paid", date(2026, 1, 2))),
    (Point, Point(Decimal(1), 2)),
    (Line, {"price": Decimal(1)}),
    (frozenset[Receipt], frozenset({RECEIPT})),
    (set[str], set()),
    (str | Decimal, Decimal("9.90")),
    (Decimal | str, "9.90"),
    (OrderId, UUID(int=1)),
    (date | datetime, datetime(2026, 1, 2, 3, tzinfo=UTC)),
    (time, time(1, 2)),
    (timedelta, timedelta(days=-1, microseconds=1)),
    (bytes, b"\xff"),
    (Path, Path("a/b")),
    (State, State.PAID),
    (Rights, Rights.READ | Rights.WRITE),
    (Decimal, 0),
    (Sequence[int], (1, 2)),
    (Collection[int], frozenset({1})),
    (OrderedDict[str, int], OrderedDict(a=1)),
    (tuple[int, int], [1, 2]),
    (str, {"not": "as annotated"}),
    (Access, {"password": "x"}),
]
WITH_JSON_FORM = [
    (Order | None, ORDER, ORDER_JSON),
    (Order | Refund, Refund(no=7), ORDER_JSON),
    (list[Order], [ORDER], [ORDER_JSON]),
    (dict[int, Order], {1: ORDER}, {"1": ORDER_JSON}),
    (
        list[Order | Declined],
        [Declined(no=7, reason="late"), ORDER],
        [ORDER_JSON | {"reason": "late"}, ORDER_JSON],
    ),
    (HTTPStatus, HTTPStatus.OK, 200),
    (dict[int, int], {7: 1250}, {"7": 1250}),
    (tuple[int, str], (1, "a"), [1, "a"]),
]


@pytest.mark.parametrize(("annotation", "result"), ALWAYS_TYPED, ids=str)
def test_a_result_comes_back_as_its_annotated_type(node, annotation, result):
    call = returning(result, annotation)
    first, second = call(), call()
    assert first is result
    assert second == result
    assert isinstance(second, type(result))


@pytest.mark.parametrize(("annotation", "result", "as_json"), WITH_JSON_FORM, ids=str)
def test_the_json_form_is_returned_only_on_request(node, annotation, result, as_json):
    plain, typed = returning(result, annotation, typed=False), returning(result, annotation)
    assert [plain("a"), plain("a"), typed("b") is result] == [as_json, as_json, True]
    assert (typed("b"), type(typed("b"))) == (result, type(result))
    assert plain("b") == as_json, "a worker that still has the option"
    assert typed("a") == result or isinstance(result, Refund), "JSON alone selects the first class"


LOSSY = [
    (Access, Access(password="made only once")),
    (Fee, Fee(cents=35)),
    (Traced, Traced().at("a1")),
    (EqualByNumber, EqualByNumber(cents=35)),
    (Envelope[Order], Envelope[Order](content=Declined(no=7, reason="late"))),
    (Envelope[list[Fee]], Envelope[list[Fee]](content=[Fee(cents=35)])),
    (Envelope[Access], Envelope[Access](content=Access(password="made only once"))),
]
ALTERED = [
    *LOSSY,
    *((list[annotation], [result]) for annotation, result in LOSSY),
    *((Any, {"a": result}) for _, result in LOSSY),
    (Order, Declined(no=7, reason="late")),
    (Order, Refund(no=7)),
    (Envelope[Any], Envelope[Any](content=UUID(int=1))),
    (Paid, Refunded(5)),
    (Paid, Paid(SecretStr("made only once"))),
    (Page[Fee], Page([Fee(cents=35)])),
    (Doubled, Doubled(5)),
    (dict, {"price": Decimal(1)}),
    (Any, RECEIPT),
    (Any, ORDER),
    (Any, (1, 2)),
    (Any, {7: 1250}),
    (int, HTTPStatus.OK),
    (dict[int, int], {HTTPStatus.OK: 1}),
    (list[dict[str, int]], [OrderedDict(a=1)]),
    (Envelope[Any], Envelope[Any](content=HTTPStatus.OK)),
]


@pytest.mark.parametrize("typed", [None, True])
@pytest.mark.parametrize(("annotation", "result"), ALTERED, ids=str)
def test_a_result_that_would_come_back_altered_is_returned_once(kv, annotation, result, typed):
    call = returning(result, annotation, typed=typed)
    with pytest.warns(MisleadingUse, match="is not kept"):
        assert call() is result
    with pytest.raises(AnswerNotKept):
        call()
    record = kv.get("kvraft/once/call/a").value
    assert "answer" not in json.loads(record)
    assert b"made only once" not in record


def test_the_json_form_may_convert_what_it_does_not_lose(node):
    call = returning([Envelope[Any](content=(UUID(int=1), ORDER))], Any, typed=False)
    assert [call(), call()] == [[{"content": [str(UUID(int=1)), ORDER_JSON]}]] * 2


def test_a_time_in_the_repeated_hour_of_a_clock_change_is_kept(node):
    moment = datetime(2026, 10, 25, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin"))
    call = returning(moment, datetime)
    assert call() is moment
    assert call().isoformat() == "2026-10-25T02:30:00+01:00"


@pytest.mark.parametrize(
    ("result", "expected"),
    [({"password": "x"}, Access(password="x")), (None, None), (("made", 201), ["made", 201])],
)
def test_a_function_annotated_with_a_model_may_return_json(node, result, expected):
    call = returning(result, Access, typed=False)
    assert [call(), call()] == [expected] * 2


def test_an_error_of_a_validator_does_not_fail_the_completed_call(kv):
    class Ticket(BaseModel):
        seat: int

        @field_validator("seat")
        @classmethod
        def take(cls, seat):
            return free.pop(seat)

    free = {1: 1}
    ticket = Ticket(seat=1)
    with pytest.warns(MisleadingUse, match="is not kept"):
        assert returning(ticket, Ticket)() is ticket
    assert list(Runs(kv).list()) == []


def test_a_type_alias_is_followed(node):
    names = {"Receipt": Receipt}
    exec("type Receipts = list[Receipt | Receipts]", names)
    call = returning([RECEIPT, [RECEIPT]], names["Receipts"])
    assert [call(), call()] == [[RECEIPT, [RECEIPT]]] * 2


def test_only_the_return_annotation_must_resolve(node):
    def order(order: OnlyForTypeCheckers) -> Order:  # noqa: F821
        return ORDER

    call = idempotent("call", key="order")(order)
    assert [call("a"), call("a")] == [ORDER] * 2
    assert returning([1], "OnlyForTypeCheckers")("b") == [1]


def test_typed_results_need_an_annotation_before_anything_runs(kv):
    with pytest.raises(TypeError, match="name 'Missing' is not defined"):
        returning(ORDER, "Missing", typed=True)()
    with pytest.raises(TypeError, match="the function has none"):
        idempotent("call", key="order", typed=True)(lambda order: ORDER)("a")
    assert list(kv.list("kvraft/once/")) == []


@pytest.mark.parametrize(("before", "after"), [(RECEIPT, Paid), (ORDER, Access), (b"a", int)])
def test_a_record_that_no_longer_fits_the_annotation_is_refused(node, before, after):
    returning(before, type(before))()
    with pytest.raises(AnswerNotKept):
        returning(None, after)()


@pytest.mark.parametrize("result", [RECEIPT, ORDER, HTTPStatus.OK])
def test_a_typed_record_is_refused_after_its_annotation_was_removed(node, result):
    returning(result, type(result))()
    with pytest.raises(AnswerNotKept):
        returning(None, Any)()


@pytest.mark.parametrize(
    ("annotation", "answer", "expected"),
    [
        (Order, {"no": 7}, ORDER),
        (list[Order], [ORDER_JSON], [ORDER]),
        (Order | None, None, None),
        (Order | Declined, ORDER_JSON | {"reason": "late"}, Declined(no=7, reason="late")),
    ],
)
def test_a_complete_record_of_release_0_3_is_replayed(kv, annotation, answer, expected):
    stored_by_release_0_3(kv, answer)
    assert returning(None, annotation, typed=True)() == expected


@pytest.mark.parametrize(
    ("annotation", "answer", "reason"),
    [
        (Access, {"password": "**********"}, "asterisks instead of a secret"),
        (Envelope[list[Access]], {"content": [{"password": "**********"}]}, "asterisks"),
        (Fee, {}, "lacks Fee.cents"),
        (Traced, {}, "lacks Traced._trace"),
        (Order, ORDER_JSON | {"reason": "late"}, "fields that the .* return type lacks"),
    ],
)
def test_a_record_of_release_0_3_that_may_be_altered_is_refused(kv, annotation, answer, reason):
    stored_by_release_0_3(kv, answer)
    with pytest.raises(AnswerNotKept, match=reason):
        returning(None, annotation)()


@pytest.mark.parametrize(
    ("annotation", "answer", "expected"),
    [
        (Paid, {"cents": 5}, Paid(5)),
        (Decimal, "9.90", Decimal("9.90")),
        (Fee, {"cents": 35}, Fee(cents=35)),
        (Order, ORDER, ORDER),
        (Order, "paid", "paid"),
        (Order, None, None),
        (list[Order], [{"no": 7}], [ORDER]),
    ],
)
def test_the_answer_of_an_operator_takes_the_same_form(kv, annotation, answer, expected):
    def fail(order) -> annotation:
        raise ConnectionError(order)

    call, runs = idempotent("call", key="order")(fail), Runs(kv)
    with pytest.raises(ConnectionError):
        call("a")
    runs.settle(*runs.list(), answer)
    assert call("a") == expected


WITHOUT_PYDANTIC = """
import sys
sys.modules["pydantic"] = sys.modules["pydantic_core"] = None
from dataclasses import dataclass
from kvraft_client.idempotency import idempotent

@dataclass
class Paid:
    cents: int

@idempotent("pay", key="order")
def pay(order) -> list[Paid]:
    print("paid")
    return [Paid(order)]

print(pay(5), pay(5))
"""


def test_dataclasses_need_no_pydantic(node):
    command = [sys.executable, "-c", WITHOUT_PYDANTIC]
    done = captured(command)
    assert done.stdout == "paid\n[Paid(cents=5)] [Paid(cents=5)]\n", done.stderr
