"""Operations of recipes in transactions, and conditional operations that must not be skipped."""

from contextlib import nullcontext
from functools import partial

import pytest

from kvraft_client import Client, ConditionFailed, InvalidRequest, TransactionConflict, actions
from kvraft_client import operations as op
from kvraft_client.conditions import count, exists, number
from kvraft_client.recipes import Accounts, Effect, Outbox, Queue, WorkQueue


@pytest.fixture
def kv(store):
    with Client(store.endpoints) as client:
        client.put("stock", "1")
        yield client


def take(amount, **options):
    change = op.update("stock", actions.add(-amount))
    return op.txn(when=number("stock") >= amount, then=[change], **options)


def commit(kv, *changes):
    kv.run_transaction(lambda t: t.write(*changes))


def test_a_false_condition_fails_the_commit_unless_it_has_an_orelse(kv):
    with pytest.raises(ConditionFailed, match="b'stock'") as failed:
        commit(kv, op.put("sold", ""), take(2))
    assert (failed.value.current, kv.get("sold")) == ("1", None)
    commit(kv, op.put("sold", ""), take(2, orelse=[op.get("stock")]))
    assert (kv.get("stock"), kv.get("sold")) == ("1", "")


def test_an_outdated_read_is_a_conflict_even_if_a_condition_is_false_too(kv):
    with pytest.raises(TransactionConflict), kv.transaction() as t:  # noqa: PT012 - the block's end
        t.get("price")
        t.write(take(2))
        kv.put("price", "5")


@pytest.mark.parametrize(
    "earlier",
    [
        op.put("a/1", ""),
        op.delete_prefix("a"),
        op.delete_prefix("a/1"),
        op.delete_range("a/0", "a/2"),
        op.delete_range("a", None),
        op.txn(when=exists("x"), then=[op.get("x")], orelse=[op.delete("a/1")]),
    ],
)
@pytest.mark.parametrize("when", [exists("a/1"), count("a/") == 0])
def test_a_condition_must_precede_the_writes_of_its_keys(kv, earlier, when):
    with kv.transaction() as t:
        t.write(earlier)
        with pytest.raises(InvalidRequest, match="conditional operation first"):
            t.write(op.put("lost", ""), op.txn(when=when))
        t.write(op.txn(when=~exists("0")))
    assert kv.get("lost") is None


def test_reads_refuse_only_the_keys_that_an_opaque_operation_may_write(kv):
    with kv.transaction() as t:
        t.write(op.delete_prefix("a/"), op.put("b", ""))
        for read, key in (t.get, "a/1"), (t.exists, "b"), (t.list, "a"):
            with pytest.raises(InvalidRequest, match="unknown until the commit"):
                read(key)
        assert t.get("stock") == "1"


def test_updates_of_one_key_are_merged_with_the_last_lease_option(kv):
    one = actions.add(1)
    commit(kv, op.update("stock", one, ttl=60), op.update("stock", one))
    assert (kv.get("stock"), bool(kv.get("stock").lease_id)) == ("3", True)
    commit(kv, op.update("stock", one, ttl=60), op.update("stock", one, keep_lease=False))
    assert (kv.get("stock"), bool(kv.get("stock").lease_id)) == ("5", False)
    commit(kv, op.update("stock", one, ttl=60), op.put("stock", "0", keep_lease=True))
    assert (kv.get("stock"), bool(kv.get("stock").lease_id)) == ("0", True)


@pytest.mark.parametrize("listed", [0, 300])
@pytest.mark.parametrize(("key", "rival"), [("stock", op.delete("stock")), ("a", op.put("a", ""))])
def test_exists_conflicts_only_if_the_key_appears_or_vanishes(kv, key, rival, listed):
    for start in range(0, listed, 100):
        kv.txn(then=[op.put(f"many/{each}", "") for each in range(start, start + 100)])

    def block(change):
        with kv.transaction() as t:
            t.list("many/")
            assert t.exists(key) == (key == "stock")
            t.update("stock", actions.add(1))
            assert t.exists(key) == (key == "stock")
            kv.txn(then=[change])

    block(op.put("stock", "5"))
    assert kv.get("stock") == "6"
    with pytest.raises(TransactionConflict) as conflict:
        block(rival)
    assert conflict.value.keys == (key.encode(),)


@pytest.mark.parametrize("has_block", [True, False])
def test_recipes_join_a_transaction_and_fail_with_it(kv, has_block):
    accounts, outbox, queue = Accounts(kv, "bank"), Outbox(kv, "out"), Queue(kv, "jobs")
    accounts.open("ann", 100)
    accounts.open("bob")

    def pay(payee):
        move = accounts.move(payer="ann", payee=payee, amount=60)
        changes = [outbox.message(b"paid"), move, queue.item(b"ship")]
        if not has_block:
            return kv.txn(when=exists("stock"), then=changes).succeeded
        try:
            commit(kv, *changes)
        except ConditionFailed:
            return False
        return True

    assert [pay("typo"), pay("bob"), pay("bob")] == [False, True, False]
    assert [accounts.balance(each) for each in ("ann", "bob", "typo")] == [40, 60, None]
    assert (kv.count("out/"), kv.count("jobs/")) == (1, 1)
    with pytest.raises(InvalidRequest, match="cannot be in orelse"):
        kv.txn(when=exists("x"), orelse=[accounts.move(payer="ann", payee="bob", amount=1)])


@pytest.mark.parametrize(
    ("moves", "after"),
    [
        ([("ann", "bob", 97), ("ann", "fees", 3)], [0, 97, 3]),
        ([("ann", "bob", 98), ("ann", "fees", 3)], None),
        ([("ann", "bob", 50), ("bob", "fees", 50), ("ann", "fees", 50)], [0, 0, 100]),
        ([("ann", "bob", 50), ("bob", "fees", 51)], None),
        ([("bob", "fees", 3), ("ann", "bob", 50)], None),
        ([("ann", "typo", 50), ("typo", "bob", 50)], None),
    ],
)
def test_each_move_sees_the_earlier_moves(kv, moves, after):
    accounts, opening = Accounts(kv, "bank"), {"ann": 100, "bob": 0, "fees": 0}
    for name, balance in opening.items():
        accounts.open(name, balance)
    changes = [accounts.move(payer=a, payee=b, amount=amount) for a, b, amount in moves]
    with nullcontext() if after else pytest.raises(ConditionFailed):
        commit(kv, *changes)
    assert [*map(accounts.balance, opening)] == (after or [*opening.values()])


def test_a_move_cannot_follow_another_kind_of_write(kv):
    move = partial(Accounts(kv, "bank").move, payer="ann", payee="bob")
    small, huge, ann = move(amount=1), move(amount=2**63 - 1), "bank/balances/ann"
    for earlier in (
        [op.update(ann, actions.add(1))],
        [small, op.put(ann, "0")],
        [small, op.update(ann, actions.delete())],
        [small, op.delete_prefix("bank/")],
        [huge],
    ):
        with pytest.raises(InvalidRequest, match="conditional operation first"):
            commit(kv, *earlier, small)
    with pytest.raises(InvalidRequest, match=r"not in kv\.txn"):
        kv.txn(then=[small, small])


@pytest.mark.parametrize("result", [take(2), Effect([op.put("sold", "")], number("stock") >= 2)])
def test_a_false_condition_of_a_handler_does_not_complete_its_item(kv, result):
    queue, ordered = Queue(kv, "jobs", tries=1), WorkQueue(kv, "ordered")
    queue.add(b"")
    ordered.add("ann", b"")
    assert queue.work(lambda _: [op.put("done", ""), result]) == 0
    assert ["ConditionFailed" in each.error for each in queue.dead()] == [True]
    with pytest.raises(ConditionFailed):
        ordered.work(lambda *_: [op.put("done", ""), result])
    assert (len(ordered.waiting()), kv.get("done")) == (1, None)
    kv.put("stock", "2")
    assert ordered.work(lambda *_: result) == 1


def test_a_false_condition_keeps_an_outbox_message(kv):
    outbox = Outbox(kv, "out")
    commit(kv, outbox.message(b""))
    (message,) = outbox.pending()
    with pytest.raises(ConditionFailed):
        outbox.settle(message, take(2))
    assert [outbox.settle(message, take(1)), outbox.settle(message, take(1))] == [True, False]


def test_a_block_has_no_idempotency_key(kv):
    with pytest.raises(TypeError, match=r"@idempotent.*this_run\(\)\.transaction"):
        kv.transaction(idempotency_key="a")
    with pytest.raises(TypeError, match="'typo'"):
        kv.transaction(typo=1)
