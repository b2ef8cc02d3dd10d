"""Release 0.4.0 and this tree share keys while a deployment adds a parameter and a field."""

import json
import os
import subprocess
import sys

from tests.harness.releases import environment_of
from tests.support.nodes.shared_node import node, nodes  # noqa: F401 - fixtures

WORKER = """
import json, sys
from dataclasses import dataclass
from decimal import Decimal
from pydantic import BaseModel, SecretStr
from kvraft_client import KvraftError
from kvraft_client.idempotency import idempotent

def charge(deployment, order, cents, retry):
    @dataclass
    class Item:
        price: Decimal
        if deployment == 2:
            gift: bool = False

    class Cart(BaseModel):
        items: list[Item]
        coupons: set[str]
        pin: SecretStr
        if deployment == 2:
            note: str | None = None

    def before(order, cents, cart, express=False):
        return sys.argv[1]

    def after(order, cents, cart, currency="EUR", express=False):
        return sys.argv[1]

    function = idempotent("charge", key="order", retry=retry)([before, after][deployment - 1])
    cart = Cart(items=[Item(Decimal("1.50"))], coupons=set("abcdef"), pin="1234")
    try:
        return function(f"{order}/{retry}", cents, cart)
    except KvraftError as error:
        return type(error).__name__

calls = json.load(sys.stdin)
print(json.dumps([[charge(*call, retry) for retry in (False, True)] for call in calls]))
"""


def run(name, environment, *calls):
    """Make calls in a new worker, whose function returns `name`, with and without `retry=True`."""
    command = [sys.executable, "-c", WORKER, name]
    options = {"env": environment, "stdout": subprocess.PIPE, "text": True, "check": True}
    results = json.loads(subprocess.run(command, input=json.dumps(calls), **options).stdout)  # noqa: PLW1510
    assert all(first == second for first, second in results)
    return [first for first, _ in results]


def test_neither_release_runs_a_call_of_the_other_again(node):  # noqa: F811 - a fixture
    old = environment_of("0.4")
    assert run("new", os.environ, (1, "a", 5), (2, "b", 5)) == ["new", "new"]

    calls = (1, "a", 5), (2, "b", 5), (1, "b", 5), (2, "a", 5), (1, "c", 5)
    assert run("old", old, *calls) == ["new", "new", "KeyReused", "KeyReused", "old"]

    calls = (1, "c", 5), (2, "c", 5), (2, "c", 6), (2, "a", 5), (2, "b", 5)
    assert run("again", os.environ, *calls) == ["old", "old", "KeyReused", "new", "new"]
