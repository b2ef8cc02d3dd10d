"""The race finder knows which keys `get_many`, `count` and reverse or large listings read."""

import pytest

from kvraft_client.testing import RaceFound, find_races
from tests.support.client.many_keys import fill, numbered

pytestmark = pytest.mark.tier("slow")

READS = {
    "get_many": lambda kv: kv.get_many(["other", "p/1"])[1],
    "transaction": lambda kv: kv.run_transaction(
        lambda t: t.get("x") or t.get_many(["y", "p/1"])[1]
    ),
    "count": lambda kv: kv.count("p/") - 1,
    "reverse": lambda kv: list(kv.list("p/", reverse=True, page_size=1))[1:],
}


@pytest.mark.parametrize("name", READS)
def test_a_reduced_search_tries_a_read_on_both_sides_of_a_write(name, monkeypatch):
    def scenario(race):
        race.kv.put("p/2", "")
        found = race.run(reader=lambda: READS[name](race.kv), writer=lambda: race.kv.put("p/1", ""))
        seen.add(bool(found["reader"]))

    monkeypatch.setattr("kvraft_client.testing.races.search.FIRST_RUNS", 0)
    seen = set()
    assert find_races(scenario, reduce=True).is_complete_for_store
    assert seen == {False, True}


def test_a_report_shows_the_reads_and_their_results():
    def read(kv):
        kv.get_many(["none", "p/000001"])
        kv.count("p/")
        kv.run_transaction(lambda t: t.put("total", str(len(t.list("p/")))))

    def scenario(race):
        fill(race.kv, numbered("p/", 256))
        assert race.run(reader=lambda: read(race.kv))["reader"]

    with pytest.raises(RaceFound) as found:
        find_races(scenario)
    for text in ('get "none" "p/000001" -> absent, ""', "-> 256 keys", 'unchanged("p/")'):
        assert text in str(found.value)
