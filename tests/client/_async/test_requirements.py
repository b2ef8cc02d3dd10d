"""What a transaction's commit checks besides entries: requirements, counts and existence."""
# ruff: noqa: PT012 - it is the end of a block that raises

import pytest

from kvraft_client import ConditionFailed, InvalidRequest, TransactionConflict, actions, operations
from kvraft_client.conditions import count, exists, number
from kvraft_client.testing import find_races


class SoldOutError(Exception):
    pass


STOCK, WANTED = "stock", 2


@pytest.mark.parametrize(
    ("when", "values"),
    [
        (number(STOCK) >= WANTED, None),
        (t"value({STOCK}) >= {WANTED}", None),
        ('value("stock") >= :wanted', {"wanted": WANTED}),
    ],
    ids=["builder", "template", "text"],
)
def test_a_requirement_is_checked_at_the_commit_and_never_conflicts(kv, when, values):
    runs = []

    def take(t):
        runs.append(kv.update(STOCK, actions.add(-1)))
        t.require(when, values=values)
        t.update(STOCK, actions.add(-WANTED))

    kv.put(STOCK, "5")
    kv.run_transaction(take)
    with pytest.raises(ConditionFailed, match=r"stock.* is .*1") as raised:
        kv.run_transaction(take)
    assert (len(runs), raised.value.current.value, kv.get(STOCK).value) == (2, b"1", b"1")


@pytest.mark.parametrize("error", [SoldOutError("sold out"), SoldOutError])
def test_the_first_false_requirement_chooses_the_error(kv, error):
    kv.put("open", "")
    with pytest.raises(SoldOutError) as raised, kv.transaction() as t:
        t.get("other")
        t.require(exists("open") & ~exists("closed"), raises=KeyError())
        t.require(exists("open") & (exists("a") | (number(STOCK) >= 1)), raises=error)
        t.require(exists("a"), raises=KeyError())
        t.put("order", "1")
    assert (type(raised.value.__cause__), kv.get("order")) == (ConditionFailed, None)


def test_a_stale_read_is_a_conflict_even_if_a_requirement_is_false(kv):
    with pytest.raises(TransactionConflict), kv.transaction() as t:
        t.get("price")
        t.require(exists("absent"), raises=SoldOutError())
        kv.put("price", "2")


def test_a_requirement_is_checked_without_any_write(kv):
    with pytest.raises(ConditionFailed):
        kv.run_transaction(lambda t: t.require(exists("absent")))


@pytest.mark.parametrize(
    ("guard", "step", "enough", "too_few"),
    [(number("n") > 0, -1, "2", "1"), (number("n") < 5, 1, "3", "4")],
)
def test_guarded_additions_follow_each_other(kv, guard, step, enough, too_few):
    def twice(t):
        t.require(guard, raises=KeyError())
        t.update("n", actions.add(step))
        t.require(guard, raises=SoldOutError())
        t.update("n", actions.add(step))

    kv.put("n", enough)
    kv.run_transaction(twice)
    assert int(kv.get("n").value) == int(enough) + 2 * step
    kv.put("n", too_few)
    with pytest.raises(SoldOutError):
        kv.run_transaction(twice)


def test_misuse_is_refused_with_its_remedy(kv):
    with kv.transaction() as t:
        t.put("seat/1", "ann")
        with pytest.raises(InvalidRequest, match="put the requirement"):
            t.require(count("seat/") < 3)
        with pytest.raises(InvalidRequest, match="count before"):
            t.count("seat/")
        for arguments, options in [([None], {}), ([True], {}), ([exists("a")], {"raises": "no"})]:
            with pytest.raises(TypeError):
                t.require(*arguments, **options)
        for write, given in (t.put, ["a", "1"]), (t.delete, ["a"]), (t.update, ["a", "value += 1"]):
            with pytest.raises(TypeError, match=r"t\.require"):
                write(*given, when=exists("a"))
    with pytest.raises(InvalidRequest, match="would be lost"):
        kv.transaction().require(exists("a"))


def test_a_count_conflicts_only_if_the_number_changes(kv):
    kv.put("seat/1", "ann")
    with kv.transaction() as t:
        t.get("a")
        kv.put("seat/2", "late")
        assert t.count("seat/") == 1
        kv.delete("seat/1")
        t.put("taken", "1")
    with pytest.raises(TransactionConflict) as raised, kv.transaction() as t:
        t.exists("a")
        t.put("taken", str(t.count("seat/")))
        t.require(exists("absent"))
        kv.put("seat/3", "bob")
    assert raised.value.keys == (b"seat/",)


def test_a_false_count_names_its_prefix_and_claims_no_absence(kv):
    kv.put("seat/1", "ann")
    with pytest.raises(ConditionFailed, match=r"number of keys with the prefix .*seat/.$"):
        kv.put("seat/2", "bob", when=count("seat/") < 1)
    with pytest.raises(ConditionFailed, match="none of its keys exists"):
        kv.cas("seat/2", "bob", expect=None, when=exists("a"))


@pytest.mark.parametrize(
    "write",
    [
        operations.put("hold", "paying"),
        operations.txn(then=[operations.put("hold", "paying")]),
        operations.txn(when=exists("a"), orelse=[operations.put("hold", "paying")]),
    ],
)
def test_exists_protects_a_ttl(kv, write):
    kv.put("hold", "held", ttl=600)
    with kv.transaction() as t:
        assert t.exists("hold")
        with pytest.raises(InvalidRequest, match="keep_lease"):
            t.write(write)
        t.put("hold", "paying", keep_lease=True)
    assert kv.get("hold").lease_id


def test_exists_protects_a_ttl_that_is_set_before_the_commit(kv):
    kv.put("hold", "held")
    with kv.transaction() as t:
        assert t.exists("hold")
        t.put("hold", "paying")
        kv.put("hold", "changed")
    with pytest.raises(TransactionConflict) as raised, kv.transaction() as t:
        assert t.exists("hold")
        t.put("hold", "paying")
        kv.put("hold", "held", ttl=600)
    assert raised.value.keys == (b"hold",)


def counted(t, name):
    if t.count("seat/") < 1:
        t.put(f"seat/{name}", name)


def required(t, name):
    t.require(count("seat/") < 1, raises=SoldOutError())
    t.put(f"seat/{name}", name)


@pytest.mark.tier("slow")
@pytest.mark.parametrize("reduce", [False, True])
@pytest.mark.parametrize("take", [counted, required])
def test_the_race_finder_tries_both_orders_of_a_count_and_a_write_below_it(take, reduce):
    winners = set()

    def scenario(race):
        def ann():
            try:
                race.kv.run_transaction(lambda t: take(t, "ann"))
            except SoldOutError:
                return

        race.run(ann=ann, bob=lambda: race.kv.put("seat/bob", "bob"))
        winners.add(tuple(each.value for each in race.kv.list("seat/")))

    search = find_races(scenario, reduce=reduce)
    assert search.is_complete_for_store if reduce else search.is_complete
    assert winners == {(b"ann", b"bob"), (b"bob",)}
