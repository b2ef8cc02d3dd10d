"""A client with several endpoints connects in the background, but does not depend on that."""

import pytest

from kvraft_client import Client

pytestmark = pytest.mark.tier("slow")


def test_a_first_call_succeeds_while_its_thread_holds_the_clients_lock(start, locked_thread_starts):
    """A signal handler can interrupt the holder of the lock."""
    with Client([each.endpoint for each in start(2)]) as kv, kv._caller.lock:
        assert kv.get("k") is None
    locked_thread_starts.clear()
