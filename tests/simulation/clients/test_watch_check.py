"""The check of watches reports gaps, repeats, incomplete revisions and wrong progress."""

import pytest

from kvraft.core.tables.history import Cause, Event, Revision
from kvraft.replica.streams.topics import Change, Kind, WatchSpec
from kvraft_sim.checks.model import ModelChecks
from kvraft_sim.clients.watches import Subscription
from kvraft_sim.cluster.applied_log import AppliedLog

ALL = WatchSpec(Kind.PREFIX, b"")


def event(number, key=b"k"):
    return Event(key, (b"v", number, number, 1, 0), None, Cause.REQUEST)


class Watched:
    """Three revisions, the second with two events."""

    def __init__(self):
        self.reported = []
        applied_log = AppliedLog(lambda kind, _: self.reported.append(kind), lambda: 0.0, [])
        self.model = ModelChecks(applied_log)
        self.changes = []
        for number, keys in ((2, [b"k"]), (3, [b"k", b"l"]), (4, [b"k"])):
            events = tuple(event(number, key) for key in keys)
            self.model.model.history.append(Revision(number, 0, events))
            self.changes += [Change(number, each) for each in events]
        applied_log.revision = 4

    def subscribe(self, spec=ALL, after=1, message_bytes=1 << 20):
        return Subscription(self.model, "w", spec, after, message_bytes)


@pytest.fixture
def watched():
    return Watched()


@pytest.mark.parametrize(
    ("taken", "through", "found"),
    [
        ([0, 1, 2, 3], 4, []),
        ([0], 2, []),
        ([], 1, []),
        ([0, 2], 3, ["watch-gap", "watch-gap"]),
        ([0, 1, 2], 4, ["watch-gap"]),
        ([0, 0], 2, ["watch-repeat"]),
        ([0, 1, 2, 1], 3, ["watch-repeat"]),
        ([0, 1], 2, ["watch-torn"]),
        ([0, 1], 3, ["watch-gap"]),
        ([0, 1, 2, 3], 9, ["watch-ahead"]),
    ],
)
def test_a_wrong_response_is_reported(watched, taken, through, found):
    watched.subscribe().received([watched.changes[at] for at in taken], through)
    assert watched.reported == found


def test_a_large_revision_may_come_in_parts(watched):
    told = watched.subscribe(message_bytes=210)
    told.received(watched.changes[:2], 2)
    told.received(watched.changes[2:], 4)
    assert watched.reported == []
    assert told.events == 4
    told.check_end(4)
    assert watched.reported == []


def test_a_restarted_client_gets_the_whole_revision_again(watched):
    told = watched.subscribe(message_bytes=210)
    told.received(watched.changes[:2], 2)
    told.rewind()
    told.received(watched.changes[1:], 4)
    assert watched.reported == []


def test_only_events_of_the_watched_keys_are_required(watched):
    told = watched.subscribe(WatchSpec(Kind.KEY, b"l"), after=2)
    told.received([watched.changes[2]], 4)
    told.check_end(4)
    assert watched.reported == []


def test_events_before_the_start_are_not_required(watched):
    told = watched.subscribe(after=3)
    told.received([watched.changes[3]], 4)
    assert watched.reported == []


def test_a_missing_event_is_reported(watched):
    told = watched.subscribe()
    told.received(watched.changes[:1], 2)
    told.check_end(2)
    assert watched.reported == ["watch-behind"]
