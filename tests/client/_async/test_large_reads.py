"""Transactions that read many keys."""

import pytest

from kvraft.v1 import kv_pb2
from kvraft_client import Client, InvalidRequest, TooLarge, TransactionConflict
from tests.support.client.many_keys import fill, numbered


def commit(kv, *prefixes, keys=(), meanwhile=tuple, writes=("written",)):
    with kv.transaction() as t:
        t.get_many(keys)
        for prefix in prefixes:
            t.list(prefix)
        meanwhile()
        for key in writes:
            t.put(key, "")
    assert t.result


def conflict(*arguments, **options):
    with pytest.raises(TransactionConflict) as raised:
        commit(*arguments, **options)
    return raised.value.keys


def test_get_many_sees_the_transactions_revision_and_writes(kv):
    fill(kv, "abcde")
    with kv.transaction() as t:
        assert t.get_many(["a", "none"]) == ["", None]
        kv.put("b", "later")
        assert t.get_many(["a", "c", "b"]) == ["", "", ""]
    with kv.transaction(lock="lock", read=["b"]) as t:
        t.put("c", "own")
        t.delete("d")
        calls = kv.metrics().calls
        assert t.get_many([*"abcde"]) == ["", "later", "own", None, ""]
        assert kv.metrics().calls == calls + 1
    assert conflict(kv, keys=["a", "none"], meanwhile=lambda: kv.put("none", "")) == (b"none",)


@pytest.mark.tier("slow")
def test_only_a_commit_of_more_than_256_clauses_uses_digests(start):
    node = start()
    with Client(node.endpoint) as kv:
        fill(kv, numbered("p/", 255))
        commit(kv, "p/", writes=["p/last"])
        commit(kv, "p/")
    *_, small, large = (each.condition.all.parts for each in node.named("Txn"))
    assert len(small) == 256
    assert [each.clause.target for each in large] == [
        kv_pb2.TARGET_PREFIX_DIGEST,
        kv_pb2.TARGET_COUNT,
    ]


def test_a_large_conflict_names_the_prefix_or_the_key_outside_it(kv):
    keys = fill(kv, numbered("p/", 256))
    for change, named in (
        (lambda: kv.put("p/absent", ""), b"p/"),
        (lambda: kv.put(keys[9], ""), b"p/"),
        (lambda: kv.delete(keys[9]), b"p/"),
        (lambda: kv.put("q/new", ""), b"q/"),
        (lambda: kv.put("key", ""), b"key"),
    ):
        assert conflict(kv, "q/", "p/", keys=["key", "p/absent"], meanwhile=change) == (named,)
    assert kv.get("written") is None


def test_another_mistake_in_a_large_commit_keeps_its_error(kv):
    fill(kv, numbered("p/", 256))
    with pytest.raises(TooLarge):
        commit(kv, "p/", writes=["k" * 2_049])


@pytest.mark.tier("slow")
def test_the_largest_transaction_commits(kv):
    prefixes = [f"p/{number}/" for number in range(250)]
    fill(kv, [key for prefix in prefixes for key in numbered(prefix, 40)])
    commit(kv, *prefixes, keys=[*"abcdef"], writes=numbered("w/", 256))
    commit(kv, "p/1", "p/", keys=numbered("p/absent", 300))  # Nothing is counted twice.
    assert conflict(kv, "p/", meanwhile=lambda: kv.put("p/more", "")) == (b"p/",)
    with pytest.raises(InvalidRequest, match=r"listed 10001 keys, .* at most 10000"):
        commit(kv, "p/")
