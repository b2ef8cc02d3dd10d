"""The payments service of docs/middleware.md in one process, with the page's own test."""

import sys
from contextlib import closing
from types import ModuleType

import pytest

from kvraft_client.recipes import Accounts, Outbox
from kvraft_client.testing import RaceFound
from tests.support.client.thread_starts import locked_thread_starts
from tests.support.frameworks.payments_guide import CONTROL, FILES, WITH_MOVE
from tests.support.frameworks.web_apps import Asgi
from tests.support.nodes.shared_node import kv, node, nodes

__all__ = ["kv", "locked_thread_starts", "node", "nodes"]  # fixtures
pytestmark = pytest.mark.tier("slow")


@pytest.fixture
def load(monkeypatch):
    """Imports the page's files with a version of `payments.py`, and returns the test module."""

    def modules(payments):
        for name, code in (FILES | {"payments.py": payments}).items():
            module = ModuleType(name.removesuffix(".py"))
            monkeypatch.setitem(sys.modules, module.__name__, module)
            exec(code, vars(module))
        return module

    return modules


@pytest.mark.tier("release")
def test_the_race_finder_accepts_the_handler(load):
    load(FILES["payments.py"]).test_no_overdraft()


def test_the_race_finder_convicts_a_read_outside_the_transaction(load):
    with pytest.raises(RaceFound, match="assertion failed"):
        load(CONTROL).test_no_overdraft()


@pytest.mark.parametrize(
    ("payments", "refusals"),
    [(FILES["payments.py"], [402, 404, 404]), (WITH_MOVE, [412] * 3)],
    ids=["reads", "hot payer"],
)
def test_only_a_possible_payment_moves_money(load, kv, payments, refusals):
    accounts = Accounts(kv, "bank")
    accounts.open("ann", 100)
    accounts.open("shop")
    tried = [("ann", "shop", 80), ("ann", "shop", 80), ("ann", "typo", 1), ("typo", "shop", 1)]
    with closing(Asgi(load(payments).app)) as web, sys.modules["payments"].kv():
        statuses = [
            web.request(
                "/payments", query=f"payee={to}&cents={cents}", X_User=by, Idempotency_Key=str(key)
            )[0]
            for key, (by, to, cents) in enumerate([*tried, ("ann", "shop", -5)])
        ]
    assert statuses == [201, *refusals, 422]
    assert [accounts.balance(each) for each in ("ann", "shop", "typo")] == [20, 80, None]
    assert len(Outbox(kv, "receipts").pending()) == 1
