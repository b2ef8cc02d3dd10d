"""A write that follows a read never drops the entry's lease unasked."""

import pytest

from kvraft_client import InvalidRequest, actions, operations


@pytest.mark.parametrize("call", ["cas", "try_cas"])
def test_a_swap_of_an_entry_with_a_lease_needs_a_lease_option(store, connect, call):
    kv = connect(store)
    swap, held = getattr(kv, call), kv.put("k", "held", ttl=60)

    with pytest.raises(InvalidRequest, match="keep_lease=True"):
        swap("k", "v", expect=held)
    assert kv.get("k") == held

    swap("k", "v", expect=held, keep_lease=True)
    assert kv.get("k").lease_id == held.lease_id
    swap("k", "v", expect=kv.get("k"), ttl=30)
    swap("k", "v", expect=kv.get("k"), keep_lease=False)
    swap("k", "v", expect=kv.get("k"))
    assert kv.get("k").lease_id == 0


@pytest.mark.parametrize(
    "before",
    [
        lambda t: t.get("k"),
        lambda t: t.get_many(["k"]),
        lambda t: t.list("k"),
        lambda t: (t.get("k"), t.put("k", "1", keep_lease=True)),
        lambda t: (t.get("k"), t.put("k", "1", ttl=30)),
        lambda t: (t.get("k"), t.update("k", actions.append("1"))),
    ],
    ids=["get", "get_many", "list", "kept", "replaced", "updated"],
)
def test_a_put_after_a_read_needs_a_lease_option(kv, before):
    held = kv.put("k", "held", ttl=60)

    with pytest.raises(InvalidRequest, match="keep_lease=True"):
        kv.run_transaction(lambda t: (before(t), t.put("k", "v")))
    assert kv.get("k") == held


@pytest.mark.parametrize(
    "before",
    [
        lambda _: None,
        lambda t: (t.get("k"), t.delete("k")),
        lambda t: (t.get("k"), t.put("k", "1", keep_lease=False)),
    ],
    ids=["blind", "deleted", "detached"],
)
def test_another_put_makes_the_key_permanent(kv, before):
    kv.put("k", "held", ttl=60)
    kv.run_transaction(lambda t: (before(t), t.put("k", "v")))

    assert (kv.get("k"), kv.get("k").lease_id) == ("v", 0)


@pytest.mark.parametrize("is_nested", [False, True])
def test_a_put_operation_after_a_read_needs_a_lease_option(kv, is_nested):
    def write(**options):
        put = operations.put("k", "v", **options)
        change = operations.txn(then=iter([put])) if is_nested else put
        kv.run_transaction(lambda t: (t.get("k"), t.write(change)))

    held = kv.put("k", "held", ttl=60)
    with pytest.raises(InvalidRequest, match="keep_lease=True"):
        write()
    assert kv.get("k") == held
    write(keep_lease=True)
    assert kv.get("k").lease_id == held.lease_id
    write(keep_lease=False)
    assert kv.get("k").lease_id == 0
