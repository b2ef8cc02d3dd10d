"""Default IDs."""

from kvraft_client._backends import runtime


def test_default_ids_ascend():
    ids = [runtime.new_id() for _ in range(1_000)]
    assert ids == sorted(set(ids))


def test_the_id_clock_ascends_while_its_source_stands_still_or_is_set_back():
    clock = runtime.AscendingClock(iter([50, 50, 10, 90]).__next__)
    assert [clock.read() for _ in range(4)] == [50, 51, 52, 90]
