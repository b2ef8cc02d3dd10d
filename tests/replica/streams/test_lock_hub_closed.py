"""Closed streams that were still to be notified are removed."""

from kvraft.core.format.commands import Release
from tests.support.nodes.lock_hub_harness import SMALL, LockHubHarness, acquire


def due(harness: LockHubHarness, count: int) -> list:
    """Open streams that wait in their turns to hear that their places have ended."""
    opened = [harness.begin(acquire(b"w%d" % number)) for number in range(count)]
    harness.tick()
    assert SMALL.lock_wakes == 2
    harness.log(*(Release(key=b"w%d" % number) for number in range(count)))
    return opened


def test_closed_streams_do_not_delay_the_open_ones(held):
    first = due(held, 4)
    late = held.begin(acquire(b"late"))
    held.log(Release(key=b"late"))
    number = len(held.calls) - 1
    for each in first:
        each.close()
    told = held.calls[number]
    held.tick()
    assert held.calls[number] == told + 1
    late.close()


def test_nothing_of_them_stays_when_the_last_has_gone(held):
    opened = due(held, 4)
    for each in opened:
        each.close()
    held.tick()
    assert not held.hub._to_wake
