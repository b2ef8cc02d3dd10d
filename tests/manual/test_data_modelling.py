"""The guide on modelling data, and its shop. `chaos/test_box_office.py` adds faults."""

import re
import sys
from runpy import run_path

import pytest

from kvraft.core.format.limits import ApplyLimits, RequestLimits
from kvraft_client import AsyncClient, Client, NotApplied, WrongType, actions
from kvraft_client.testing import RaceFound
from tests.harness.paths import ROOT
from tests.support.manual.box_office import EXAMPLE, box_office
from tests.support.manual.doc_examples import blocks

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

GUIDE = (ROOT / "docs/data-modelling.md").read_text()
EXTENDING = (
    (ROOT / "docs/reference/semantics.md")
    .read_text()
    .split("## Extending a TTL")[1]
    .split("\n#")[0]
)
*EXCERPTS, SEARCH = blocks(GUIDE, "python")


@pytest.fixture
def kv(kvraft_store):
    with Client(kvraft_store.endpoints) as client:
        yield client


def test_the_shop_runs_as_shown(kvraft_store, monkeypatch, capsys):
    monkeypatch.setenv("KVRAFT_ENDPOINTS", kvraft_store.endpoints)
    run_path(str(EXAMPLE), run_name="__main__")
    assert f"$ python {EXAMPLE.relative_to(ROOT)}\n{capsys.readouterr().out}```" in GUIDE
    assert [code for code in EXCERPTS if code not in EXAMPLE.read_text()] == []
    assert not re.search(r"\b(cast|Any|type: ignore)\b", EXAMPLE.read_text())


@pytest.mark.asyncio
async def test_the_largest_order_expires_once_and_is_paid_once(kvraft_store):
    shop, seats = box_office(), set(map(str, range(100)))
    ann, bob = (shop.Order(id=it, user=it, seats=seats, standing=2) for it in ("ann", "bob"))
    async with AsyncClient(kvraft_store.endpoints) as kv:
        await kv.put(shop.STOCK, "3")
        assert [await shop.hold(kv, ann) for _ in range(2)] == [ann] * 2
        for order, why in (bob, "is taken"), (bob.model_copy(update={"seats": set()}), "sold out"):
            with pytest.raises(shop.RefusedError, match=why):
                await shop.hold(kv, order)
        for _ in range(2):
            await shop.expire(kv, b"ann")
        with pytest.raises(shop.RefusedError, match="expired"):
            await shop.pay(kv, "ann", "a")
        await shop.hold(kv, bob)
        for _ in range(2):
            await shop.pay(kv, "bob", "b")
            await shop.expire(kv, b"bob")
        captures = await kv.get(f"{shop.CAPTURES}/bob")
        assert (await kv.get(shop.STOCK), await kv.count(shop.key("seat", ""))) == ("1", 100)
        assert captures.version == 1


@pytest.mark.asyncio
async def test_the_newest_orders_come_first(kvraft_store):
    shop = box_office()
    orders = [shop.Order(id=f"{it:02}", user="ann", seats=set(), standing=0) for it in range(22)]
    async with AsyncClient(kvraft_store.endpoints) as kv:
        await kv.put(shop.STOCK, "0")
        for order in orders:
            await shop.hold(kv, order)
        assert await shop.newest_orders(kv, "ann") == orders[::-1][:20]
        assert await shop.newest_orders(kv, "an") == []


def test_an_amount_in_a_string_is_not_compared_with_a_number(kv):
    kv.put("k", '{"balance": "100.00"}')
    with pytest.raises(WrongType):
        kv.put("k", "", when="value./balance >= 12.50")


def test_the_ways_to_extend_a_ttl(kv, kvraft_store):
    update, renew, grant = re.findall(r"`(kv\.(?:update|leases).*?)`", EXTENDING)
    for call, is_shared in ((update, False), (renew, False), (renew, True)):
        expiry = {"lease": eval(grant, {"kv": kv})} if is_shared else {"ttl": 600}
        names = {"kv": kv, "actions": actions, "name": "k", "entry": kv.put("k", "v", **expiry)}
        kvraft_store.advance(400)
        eval(call, names)
        kvraft_store.advance(400)
        assert kv.get("k") == "v"
        kvraft_store.advance(400)
        with pytest.raises(NotApplied):
            eval(call, names)


def test_the_limits_are_those_of_the_store():
    limits = RequestLimits().txn_operations, RequestLimits().clauses, ApplyLimits().touched_entries
    assert re.findall(r"\| ([\d,]+) keys", GUIDE) == [f"{each:,}" for each in limits]


@pytest.mark.tier("release")
def test_the_race_finder_passes_the_shop_only_with_its_check(monkeypatch):
    results = []
    monkeypatch.setitem(sys.modules, "box_office", box_office())
    exec(SEARCH, {"print": results.append})
    assert results[0].is_complete_for_store

    monkeypatch.setitem(sys.modules, "box_office", box_office(checks_state=False))
    with pytest.raises(RaceFound, match="sold twice"):
        exec(SEARCH, {})
