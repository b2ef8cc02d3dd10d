"""The guide on modelling data, and its service. `chaos/test_box_office.py` adds a partition."""

import re
import sys
from runpy import run_path

import pytest

from kvraft.core.format.limits import ApplyLimits, RequestLimits
from kvraft_client import Client, NotApplied, WrongType, actions
from kvraft_client.testing import RaceFound
from tests.harness.paths import ROOT
from tests.support.manual.box_office import EXAMPLE, box_office
from tests.support.manual.doc_examples import blocks

GUIDE = (ROOT / "docs/data-modelling.md").read_text()
*EXCERPTS, SEARCH = blocks(GUIDE, "python")


@pytest.fixture
def kv(kvraft_store):
    with Client(kvraft_store.endpoints) as client:
        yield client


def test_the_service_runs_as_shown(kvraft_store, monkeypatch, capsys):
    monkeypatch.setenv("KVRAFT_ENDPOINTS", kvraft_store.endpoints)
    for _ in range(2):
        run_path(str(EXAMPLE), run_name="__main__")
        assert f"$ python {EXAMPLE.relative_to(ROOT)}\n{capsys.readouterr().out}```" in GUIDE
    assert [code for code in EXCERPTS if code not in EXAMPLE.read_text()] == []
    assert not re.search(r"\b(cast|Any|type: ignore)\b", EXAMPLE.read_text())


def test_a_hold_is_extended_expires_and_is_paid_once(kv, kvraft_store):
    office, seats = box_office(), list(map(str, range(100)))
    ann, bob = (office.Order(id=it, user=it, seats=seats, cents=80) for it in ("ann", "bob"))
    for _ in range(3):
        assert (office.hold(kv, ann), office.hold(kv, bob)) == (True, False)
        kvraft_store.advance(400)
    assert not office.pay(kv, ann), "the balance is empty"
    wallet = kv.put(office.key("balance", "ann"), "200").key
    kvraft_store.advance(400)
    assert (office.pay(kv, ann), office.seats_taken(kv), office.hold(kv, ann)) == (False, 0, True)
    assert (office.pay(kv, ann), office.pay(kv, ann), office.hold(kv, ann)) == (True, True, False)
    kvraft_store.advance(800)
    assert (kv.get(wallet), office.seats_taken(kv)) == ("120", 100)


def test_the_newest_bookings_come_first(kv):
    office = box_office()
    orders = [office.Order(id=it, user="ann", seats=[it], cents=0) for it in map(str, range(22))]
    assert all(office.hold(kv, each) and office.pay(kv, each) for each in orders)
    assert office.newest_bookings(kv, "ann") == orders[::-1][:20]
    assert office.newest_bookings(kv, "an") == []


def test_an_amount_in_a_string_is_not_compared_with_a_number(kv):
    kv.put("k", '{"balance": "100.00"}')
    with pytest.raises(WrongType):
        kv.put("k", "", when="value./balance >= 12.50")


def test_the_ways_to_extend_a_ttl(kv, kvraft_store):
    update, renew, grant = re.findall(r"`(kv\.(?:update|leases).*?)`", GUIDE)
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


def test_the_race_finder_passes_the_service_only_with_its_check(monkeypatch):
    results = []
    monkeypatch.setitem(sys.modules, "box_office", box_office())
    exec(SEARCH, {"print": results.append})
    assert results[0].is_complete_for_store
    assert results[0].faults["expire"]

    monkeypatch.setitem(sys.modules, "box_office", box_office(checks_hold=False))
    with pytest.raises(RaceFound, match="sold twice"):
        exec(SEARCH, {})
