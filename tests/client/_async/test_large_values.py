"""A large value travels to the node, and not back."""

import pytest

from kvraft_client import Conflict
from kvraft_client._wire.requests import ECHO_BYTES


@pytest.mark.parametrize("size", [ECHO_BYTES, ECHO_BYTES + 1])
def test_a_write_returns_the_entry_that_a_read_finds(start, connect, size):
    node = start()
    kv, first, second = connect(node), b"1" * size, b"2" * size

    put = kv.put("k", first)
    assert put == kv.get("k")
    swapped = kv.cas("k", second, expect=put)
    assert swapped == kv.get("k")
    with pytest.raises(Conflict) as raised:
        kv.cas("k", first, expect=put)

    assert (put.value, swapped.value, raised.value.current.value) == (first, second, second)
    assert put.cluster_id == swapped.cluster_id == kv.get("k").cluster_id != 0
    writes = *node.named("Put"), *node.named("CompareAndSet")
    assert [each.omit_value for each in writes] == [size > ECHO_BYTES] * 3
