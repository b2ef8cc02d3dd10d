"""The examples of docs/idempotency.md, run as they stand.

The examples with a database are in tests/frameworks/test_idempotency_transactions.py.
"""

import re
from types import SimpleNamespace

import pytest
from celery import Celery
from flask import Flask

from kvraft_client.idempotency import Unfinished, idempotent
from tests.harness.paths import ROOT
from tests.support.client.thread_starts import locked_thread_starts
from tests.support.nodes.shared_node import kv, node, nodes
from tests.support.processes.command_line import kvraft

__all__ = ["kv", "locked_thread_starts", "node", "nodes"]  # fixtures
pytestmark = pytest.mark.tier("slow")

PAGE = (ROOT / "docs/idempotency.md").read_text()
CHARGE, FEE, SHIP, LISTED, MAIL, _SQLALCHEMY, _DJANGO, RESERVE = re.findall(
    r"^```python\n(.*?)^```", PAGE, flags=re.MULTILINE | re.DOTALL
)


def run(code, node, **names):
    """Return the names after an example, with the endpoints of a test."""
    exec(re.sub(r"127\.0\.0\.1:4379[0-9.,:]*", node.endpoint, code), names)
    return names


def test_functions(node, kv, capsys):
    def pay(order, cents):
        paid.append(order)
        if order != "order-1":
            raise ConnectionError(order)
        return f"{cents} paid"

    paid = []
    charge = run(CHARGE, node, bank=SimpleNamespace(charge=pay))["charge"]
    assert [charge("order-1", 5), charge("order-1", 5)] == ["5 paid"] * 2
    for order in "order-17", "order-18":
        with pytest.raises(ConnectionError):
            charge(order, 5)
        with pytest.raises(Unfinished):
            charge(order, 5)
    run(LISTED, node)
    assert capsys.readouterr().out.startswith("b'order-17' failed ConnectionError: order-17")
    assert charge("order-17", 5) == "paid"
    with pytest.raises(ConnectionError):
        charge("order-18", 5)
    assert paid == ["order-1", "order-17", "order-18", "order-18"]


def test_it_stands_below_the_decorator_of_a_framework(node):
    app, paid = Flask("shop"), []

    def pay(order):
        paid.append(order)
        return order

    app.post("/below/<order>")(idempotent("below", key="order")(pay))
    idempotent("above", key="order")(app.post("/above/<order>", endpoint="above")(pay))
    for path in "/below/a", "/below/a", "/above/b", "/above/b":
        assert app.test_client().post(path).text == path[-1]
    assert paid == ["a", "b", "b"]


def test_a_celery_task_that_retries(node):
    def send(order):
        attempts.append(order)
        if len(attempts) == 1:
            raise ConnectionRefusedError
        return "sent"

    attempts, app = [], Celery("shop", broker="memory://", set_as_current=False)
    mail = run(MAIL, node, app=app, mail_server=SimpleNamespace(send=send), __name__="shop")["mail"]
    assert ([mail.apply(["17"]).result for _ in range(2)], attempts) == (["sent"] * 2, ["17"] * 2)


def test_changes_in_the_store(node, kv):
    kv.put("stock/hat", "3")
    reserve = run(RESERVE, node)["reserve"]
    assert [reserve("1", "hat"), reserve("1", "hat")] == ["reserved"] * 2
    assert (kv.get("stock/hat"), kv.get("orders/1")) == ("2", "hat")


def test_a_key_whose_text_is_unique(node):
    bank = SimpleNamespace(charge=lambda customer, cents: paid.append(customer) or f"{customer}")
    paid, fee = [], run(FEE, node, bank=bank)["monthly_fee"]
    assert [fee(SimpleNamespace(pk=pk), "2026-12") for pk in (1, 2, 1)] == ["1", "2", "1"]
    assert paid == [1, 2]


def test_typed_results(node):
    numbers = iter(["A1", "A2"])
    names = run(SHIP, node, carrier=SimpleNamespace(book=lambda order: [next(numbers)]))
    assert [names["ship"]("1"), names["ship"]("1")] == [[names["Parcel"](tracking_number="A1")]] * 2


def test_commands(node):
    def fail(order):
        raise ConnectionError(order)

    for order in "order-17", "order-18":
        with pytest.raises(ConnectionError):
            idempotent("charge", key="order")(fail)(order)
    shown = re.findall(r"`(kvraft runs [^`]+)`", PAGE)
    assert shown
    for each in shown:
        done = kvraft(*each.split()[1:])
        assert done.exit_code == 0, done.output
