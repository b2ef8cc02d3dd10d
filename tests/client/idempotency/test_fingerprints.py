"""Keys and arguments of @idempotent: which calls count as the same call."""

import json
import threading
from dataclasses import dataclass, field
from datetime import UTC, date, datetime
from decimal import Decimal
from enum import Enum
from functools import cached_property
from ipaddress import ip_address
from pathlib import PurePosixPath
from typing import NamedTuple
from uuid import UUID

import pytest
from pydantic import AnyUrl, BaseModel, PrivateAttr, SecretBytes, SecretStr
from werkzeug.local import LocalProxy
lazy from django.db import models
lazy from django.utils.functional import SimpleLazyObject

from kvraft_client import InvalidRequest, KeyReused
from kvraft_client.idempotency import Runs, Unfinished, idempotent
from kvraft_client.idempotency.fingerprints import fingerprint_of
from tests.support.frameworks import web_apps

pytestmark = pytest.mark.tier("slow")


class Named:
    """An object whose text is the same for all instances."""

    def __init__(self, **attributes):
        vars(self).update(attributes)

    def __repr__(self):
        return "Kim Lee"

    @cached_property
    def loaded_at(self):
        return datetime.now(UTC)


class Unpicklable:
    def __reduce__(self):
        raise RuntimeError("pools cannot be passed between processes")


class Lenient(Named):
    def __getattr__(self, name):
        return None


class Slotted:
    __slots__ = ("number",)
    __repr__ = Named.__repr__

    def __init__(self, number):
        self.number = number


@dataclass
class Account:
    number: int = field(repr=False)
    visits: int = field(default=0, repr=False, compare=False)


class Pair(NamedTuple):
    number: int
    __repr__ = Named.__repr__


class Login(BaseModel):
    password: SecretStr
    __str__ = Named.__repr__


class Session(BaseModel):
    _user: int = PrivateAttr()

    def of(self, user):
        self._user = user
        return self


class Colour(Enum):
    RED = 1


@pytest.fixture(scope="module")
def customer_model():
    """A Django model whose text is the customer's name."""
    web_apps.django(None, caller=None)  # configures Django

    class Customer(models.Model):
        name = models.CharField(max_length=80, default="Kim Lee")
        visits = models.IntegerField(default=0)

        class Meta:
            app_label = "fingerprints"

        def __str__(self):
            return self.name

    return Customer


@pytest.fixture
def charge(node):
    """An idempotent function that returns how often it has run."""
    calls = []

    @idempotent("charge", key="order")
    def charge(order, details=None):
        calls.append(order)
        return len(calls)

    return charge


def record(kv):
    (entry,) = kv.list("kvraft/once/")
    return json.loads(entry.value)


@pytest.mark.parametrize(
    "key",
    [
        *(42, 1.5, True, Decimal("9.90"), UUID(int=7), date(2026, 1, 2), Colour.RED),
        *(PurePosixPath("a"), ip_address("192.0.2.1"), (1, "a", [UUID(int=7)])),
    ],
    ids=repr,
)
def test_a_plain_key_and_its_text_are_one_key(charge, kv, key):
    assert [charge(key), charge(str(key)), charge(str(key).encode())] == [1, 1, 1]
    assert kv.get(f"kvraft/once/charge/{key}") is not None
    assert record(kv).keys() == {"state", "token", "lock", "by", "at", "request", "names", "answer"}


OBJECTS = {
    "attributes": lambda number: Named(number=number),
    "nested": lambda number: Named(account=Named(numbers={number, "x"})),
    "class": lambda number: type(f"Kind{number}", (Named,), {})(),
    "slots": Slotted,
    "any attribute": lambda number: Lenient(number=number),
    "Flask's proxy": lambda number: LocalProxy(lambda: Named(number=number)),
    "URL": lambda number: Named(home=AnyUrl(f"https://example.com/{number}")),
    "dataclass": Account,
    "named tuple": Pair,
    "secret": lambda number: SecretStr(f"code {number}"),
    "secret bytes": lambda number: SecretBytes(b"code %d" % number),
    "secret in a model": lambda number: Login(password=f"code {number}"),
    "private attribute": lambda number: (Session().of(number),),
    "in a tuple": lambda number: (7, [Named(number=number)]),
    "in a dictionary": lambda number: ({"a": SecretStr(f"code {number}")},),
}


@pytest.mark.parametrize("make", OBJECTS.values(), ids=OBJECTS)
def test_another_object_with_the_same_text_is_refused(charge, kv, make):
    assert [charge(make(1)), charge(make(1))] == [1, 1]
    with pytest.raises(KeyReused, match="another object or secret that converts to the same text"):
        charge(make(2))
    (entry,) = kv.list("kvraft/once/")
    assert entry.key.decode() == f"kvraft/once/charge/{make(1)}"
    assert b"code" not in entry.value


@pytest.mark.parametrize("key", [("month", "user"), lambda month, user: (month, user)])
def test_each_part_of_a_key_is_compared(node, key):
    bill = idempotent("bill", key=key, ignore="user")(lambda month, user: user.number)
    assert [bill(12, Named(number=1)), bill(12, Named(number=1))] == [1, 1]
    with pytest.raises(KeyReused):
        bill(12, Named(number=2))


def test_a_plain_part_beside_an_object_may_be_given_as_text():
    assert fingerprint_of(42, Named()) == fingerprint_of("42", Named()) != ""


def test_a_django_model_counts_by_its_primary_key(charge, customer_model):
    assert charge(customer_model(pk=1)) == 1
    assert charge(customer_model(pk="1", visits=5)) == 1
    assert charge(SimpleLazyObject(lambda: customer_model(pk=1))) == 1
    for other in customer_model(pk=2), SimpleLazyObject(lambda: customer_model(pk=2)):
        with pytest.raises(KeyReused):
            charge(other)


def test_an_unsaved_django_model_counts_by_its_columns(charge, customer_model):
    assert [charge(customer_model(visits=1)), charge(customer_model(visits=1))] == [1, 1]
    with pytest.raises(KeyReused):
        charge(customer_model(visits=2))


@dataclass
class Order:
    id: int | None
    status: str = "new"
    __repr__ = Named.__repr__


class Invoice(BaseModel):
    id: int
    status: str = "new"
    __str__ = Named.__repr__


@pytest.mark.parametrize("kind", [Named, Order, Invoice])
def test_an_object_with_an_id_may_change_between_calls(charge, kind):
    assert [charge(kind(id=1, status="new")), charge(kind(id=1, status="sent"))] == [1, 1]
    with pytest.raises(KeyReused):
        charge(kind(id=2, status="new"))


@pytest.mark.parametrize(
    "make",
    [
        lambda number: Named(id=None, number=number),
        lambda number: Named(id=0, number=number),
        lambda number: Named(id=1, code=SecretStr(f"code {number}")),
    ],
    ids=["no ID yet", "a placeholder", "a secret"],
)
def test_an_id_does_not_hide_another_object(charge, make):
    assert [charge(make(1)), charge(make(1))] == [1, 1]
    with pytest.raises(KeyReused):
        charge(make(2))


def test_an_id_does_not_hide_another_model(charge, customer_model):
    assert charge(Named(id=1, customer=customer_model(pk=1))) == 1
    with pytest.raises(KeyReused):
        charge(Named(id=1, customer=customer_model(pk=2)))


def test_the_function_may_change_the_object_in_its_key(node):
    @idempotent("pay", key="order", retry=True)
    def pay(order):
        order.attempts += 1
        if order.attempts == 1:
            raise ConnectionError
        return order.attempts

    order = Named(number=1, attempts=0)
    with pytest.raises(ConnectionError):
        pay(order)
    assert [pay(order), pay(order), pay(Named(number=1, attempts=1))] == [2, 2, 2]
    with pytest.raises(KeyReused):
        pay(Named(number=2, attempts=2))


def test_a_failed_call_that_changed_its_key_object_is_reported_as_failed(node):
    @idempotent("pay", key="order")
    def pay(order):
        order.status = "declined"
        raise ConnectionError

    order = Named(number=1)
    with pytest.raises(ConnectionError):
        pay(order)
    with pytest.raises(Unfinished):
        pay(order)


def test_a_key_object_that_becomes_unreadable_does_not_fail_the_call(node):
    @idempotent("pay", key="order")
    def pay(order):
        order.pool = [Named() for _ in range(1_001)]
        return "paid"

    assert [pay(Named(number=1)), pay(Named(number=1))] == ["paid", "paid"]


def test_caches_locks_and_cycles_do_not_change_a_fingerprint():
    def make():
        made = Named(number=1, lock=threading.Lock(), account=Account(1, visits=next(visits)))
        made.pool = Unpicklable()
        made.owner = Named(customer=made)
        return made

    visits = iter(range(2))
    used = make()
    assert used.loaded_at
    assert fingerprint_of(used) == fingerprint_of(make())


def test_an_object_whose_state_cannot_be_compared_is_refused(charge):
    class Opaque(Named):
        def __getstate__(self):
            raise TypeError("cannot pickle a handle")

    class Proxy(Named):
        __class__ = Named

        def __copy__(self):
            return self

    for key in Opaque(), Proxy(), (1, Opaque()), Named(pool=[Named() for _ in range(1_001)]):
        with pytest.raises(InvalidRequest, match="use the object's ID instead"):
            charge(key)


def test_a_key_that_prints_a_set_is_refused(charge):
    with pytest.raises(InvalidRequest, match="print in a different order"):
        charge((1, {"a", "b"}))


def test_a_record_or_a_call_without_a_fingerprint_matches_by_text(charge):
    assert [charge("Kim Lee"), charge(Named(number=1))] == [1, 1]
    assert [charge(Account(1)), charge("Account()")] == [2, 2]


def test_a_fingerprint_holds_from_the_start_of_a_run_until_it_is_released(kv):
    runs, (first, second) = Runs(kv), (fingerprint_of(Named(number=each)) for each in (1, 2))
    run = runs.begin("charge", "Kim Lee", fingerprint=first)
    with pytest.raises(KeyReused):
        runs.begin("charge", "Kim Lee", fingerprint=second, wait=0)
    run.failed(ValueError())
    with pytest.raises(KeyReused):
        runs.begin("charge", "Kim Lee", fingerprint=second, repeat=True)
    with pytest.raises(Unfinished):
        runs.begin("charge", "Kim Lee", fingerprint=first)

    runs.repeat(*runs.list())
    runs.begin("charge", "Kim Lee", fingerprint=second).failed(ValueError())
    runs.settle(*runs.list(), "paid")
    with pytest.raises(KeyReused):
        runs.begin("charge", "Kim Lee", fingerprint=first)
    assert runs.begin("charge", "Kim Lee", fingerprint=second).answer == "paid"


class Basket(BaseModel):
    items: set[int] = set()
    prices: dict[UUID, Decimal] = {}


def test_the_order_of_a_set_in_a_model_does_not_matter(charge):
    first, second = Basket(items=[0, 8]), Basket(items=[8, 0])  # they collide in a small table
    assert first.model_dump_json() != second.model_dump_json()
    assert [charge("a", first), charge("a", second)] == [1, 1]
    with pytest.raises(KeyReused, match="another request"):
        charge("a", Basket(items=[0, 9]))


@pytest.mark.parametrize("wrap", [Decimal, lambda text: Basket(prices={UUID(int=1): text})])
def test_trailing_zeros_of_a_decimal_do_not_matter(charge, wrap):
    assert [charge("a", wrap("9.9")), charge("a", wrap("9.90"))] == [1, 1]
    with pytest.raises(KeyReused):
        charge("a", wrap("9.9" + "0" * 40 + "1"))


def test_arguments_that_went_through_json_are_still_the_same(charge):
    assert charge("a", (Decimal("9.90"), UUID(int=1))) == 1
    assert charge("a", ["9.90", str(UUID(int=1))]) == 1


def test_another_secret_in_an_argument_is_refused(charge, kv):
    assert [charge("a", Login(password="code 1")) for _ in range(2)] == [1, 1]
    with pytest.raises(KeyReused):
        charge("a", Login(password="code 2"))
    assert "code" not in json.dumps(record(kv))


def test_the_request_hash_is_that_of_release_0_3(charge, kv):
    details = [Decimal("9.90"), {"b", "a"}, Login(password="x"), Account(1), b"\0", Colour.RED]
    charge("a", details)
    assert record(kv)["request"] == "66855042d0a3d091323f149b9022deb1"
