"""`delete(expect=)` deletes a key only if the key is unchanged."""

import pytest

from kvraft_client import Client, ConditionFailed, Conflict, InvalidRequest
from kvraft_client.testing import MemoryStore


@pytest.fixture
def kv(connect, store):
    return connect(store)


def conflict(kv, **options):
    with pytest.raises(Conflict) as caught:
        kv.delete("k", **options)
    return caught.value


def test_only_the_current_entry_deletes_the_key(kv):
    old = kv.put("k", "v")
    assert kv.delete("k", expect=old) is True
    assert conflict(kv, expect=old).current is None

    recreated = kv.put("k", "v")
    error = conflict(kv, expect=old)
    assert (type(error), error.current, kv.get("k")) == (Conflict, recreated, recreated)
    assert kv.delete("k", expect=error.current) is True


def test_none_expects_an_absent_key(kv):
    assert kv.delete("k", expect=None) is False
    entry = kv.put("k", "v")
    assert conflict(kv, expect=None).current == kv.get("k") == entry


def test_the_condition_must_hold_too_and_keeps_its_indexes(kv):
    old, new = kv.put("k", "1"), kv.put("k", "2")
    for entry in (old, new):
        error = conflict(kv, expect=entry, when="exists and value = :n", values={"n": 1})
        assert (type(error), error.clause) == (ConditionFailed, 1)
    true = "value = 7 or not (exists and value = 8)"
    assert type(conflict(kv, expect=old, when=true)) is Conflict
    assert kv.delete("k", expect=new, when=true) is True


def test_a_repeated_request_gets_the_first_result(kv):
    entry = kv.put("k", "v")
    assert [kv.delete("k", expect=entry, idempotency_key="a") for _ in range(2)] == [True, True]
    errors = [conflict(kv, expect=entry, idempotency_key="b") for _ in range(2)]
    assert [each.replayed for each in errors] == [False, True]


def test_an_entry_of_another_cluster_does_not_match(kv):
    with MemoryStore() as store, Client(store.endpoints) as other:
        foreign = other.put("k", "v")
    own = kv.put("k", "v")
    assert own.mod_revision == foreign.mod_revision
    assert conflict(kv, expect=foreign).current == own


def test_a_value_or_an_entry_of_another_key_is_rejected(kv):
    with pytest.raises(TypeError):
        kv.delete("k", expect="v")
    with pytest.raises(InvalidRequest):
        kv.delete("k", expect=kv.put("other", "v"))
