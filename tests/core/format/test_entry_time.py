"""The wall-clock time of an entry, as the archive reads it from a payload and from the state."""

import pytest

from kvraft.core.format.commands import Entry, Put, Request
from kvraft.core.format.encoding import encode_entry, entry_unix_ms
from tests.support.core.states import apply_entry, bootstrapped

UNIX_MS = 1_800_000_000_123
WRITE = (Request(Put(b"key", b"value")),)


@pytest.mark.parametrize("stamp_ms", [None, 5])
@pytest.mark.parametrize("unix_ms", [0, UNIX_MS])
def test_a_payload_tells_its_time(stamp_ms, unix_ms):
    assert entry_unix_ms(encode_entry(Entry(stamp_ms, WRITE, unix_ms))) == unix_ms


def test_the_empty_payload_of_a_no_op_has_no_time():
    assert entry_unix_ms(b"") == 0


def test_the_view_has_the_time_of_the_newest_entry():
    machine = bootstrapped()

    apply_entry(machine, Entry(5, WRITE, UNIX_MS))

    assert machine.store.entry_unix_ms == UNIX_MS
