"""The default IDs of the outbox, which receivers store and validate as UUIDs."""

from itertools import count
from uuid import RFC_4122, UUID

import pytest

from kvraft_client._backends import runtime
from kvraft_client.recipes import Outbox

NOW_MS = 1_800_000_000_000


def default_ids(kv, number):
    """Return the IDs of the messages of one transaction, in the order of their creation."""
    outbox, delivered = Outbox(kv, "outbox"), {}
    kv.txn(then=[outbox.message(b"%d" % each) for each in range(number)])
    outbox.drain(lambda message_id, body: delivered.update({int(body): message_id}))
    assert list(delivered) == list(range(number))
    return list(delivered.values())


@pytest.mark.tier("slow")
@pytest.mark.parametrize("step_ns", [0, 1, 255, 4_097, 99_999, 1_000_001])
def test_default_ids_are_ascending_uuids_of_version_7(kv, monkeypatch, step_ns):
    clock = runtime.AscendingClock(count(NOW_MS * 1_000_000, step_ns).__next__)
    monkeypatch.setattr(runtime, "_id_clock", clock)
    ids = default_ids(kv, 100)

    assert {(UUID(each).version, UUID(each).variant) for each in ids} == {(7, RFC_4122)}
    assert [UUID(each).hex for each in ids] == ids == sorted(set(ids))
    assert UUID(ids[0]).int >> 80 == NOW_MS


def test_default_ids_sort_between_those_of_0_7_from_the_adjacent_milliseconds(kv, monkeypatch):
    monkeypatch.setattr(runtime, "_id_clock", runtime.AscendingClock(lambda: NOW_MS * 1_000_000))
    before, after = f"{NOW_MS - 1:012x}f423f{'f' * 12}000", f"{NOW_MS + 1:012x}{'0' * 20}"

    assert before < default_ids(kv, 1)[0] < after
