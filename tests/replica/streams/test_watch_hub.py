"""The watch hub: which events and progress each watch gets, and when."""

from dataclasses import replace
from functools import partial
from unittest.mock import Mock

import pytest

from kvraft.core.format.access_commands import Mode
from kvraft.core.format.commands import Reason
from kvraft.core.format.results import Refused
from kvraft.core.tables.history import Chunk
from kvraft.replica.access.credentials import Permit
from kvraft.replica.limits import LEAST_WATCHES, WATCH_BYTES, ReplicaLimits
from kvraft.replica.outcomes import RequestFailure
from kvraft.replica.streams.topics import Kind, WatchSpec
from kvraft.replica.streams.watch_buffers import AT_ONCE
from kvraft.replica.streams.watcher import Message, WatchEnd, Watcher
from kvraft.replica.streams.watches import FEW_WATCHES
from kvraft.scheduling.scheduler import Handler, Origin
from tests.support.nodes.watch_hub_harness import (
    ALL,
    SMALL,
    FakePast,
    WatchHubHarness,
    delete,
    drain,
    keys,
    put,
)


@pytest.fixture
def harness() -> WatchHubHarness:
    return WatchHubHarness()


def test_the_first_message_says_from_which_revision(harness: WatchHubHarness) -> None:
    harness.write(put(b"a"))
    watcher = harness.open()
    assert drain(watcher) == [Message([], 2, True)]
    harness.write(put(b"b"))
    harness.settle()
    (message,) = drain(watcher)
    assert (keys([message]), message.revision, message.needs_header) == ([b"b"], 3, False)


def test_a_watch_is_called_once_and_only_when_it_waits(harness: WatchHubHarness) -> None:
    watcher = harness.open()
    drain(watcher)
    harness.write(put(b"a"))
    harness.settle()
    harness.write(put(b"b"))
    harness.settle()
    assert harness.called == {watcher: 1}
    assert keys(drain(watcher)) == [b"a", b"b"]
    harness.write(put(b"c"))
    harness.settle()
    assert harness.called == {watcher: 2}


@pytest.mark.parametrize(
    ("spec", "wanted"),
    [
        (WatchSpec(Kind.KEY, b"b"), [b"b"]),
        (WatchSpec(Kind.PREFIX, b"b"), [b"b", b"b1", b"b2"]),
        (WatchSpec(Kind.PREFIX, b""), [b"a", b"b", b"b1", b"b2", b"c"]),
        (WatchSpec(Kind.RANGE, b"b1", b"c"), [b"b1", b"b2"]),
        (WatchSpec(Kind.RANGE, b"b1"), [b"b1", b"b2", b"c"]),
        (WatchSpec(Kind.PREFIX, b"", no_deletes=True), [b"a", b"b", b"b1"]),
        (WatchSpec(Kind.PREFIX, b"", no_puts=True), [b"b2", b"c"]),
    ],
)
@pytest.mark.parametrize("from_history", [False, True])
def test_watches_select_keys_prefixes_ranges_and_kinds_of_events(
    harness: WatchHubHarness, spec, wanted, from_history
) -> None:
    watcher = None if from_history else harness.open(spec)
    if watcher is not None:
        drain(watcher)
    for event in (put(b"a"), put(b"b"), put(b"b1"), delete(b"b2"), delete(b"c")):
        harness.write(event)
    watcher = watcher or harness.open(spec, start=2)
    harness.settle()
    assert keys(drain(watcher)) == wanted


def test_other_keys_are_not_looked_at(harness: WatchHubHarness) -> None:
    watchers = [harness.open(WatchSpec(Kind.KEY, b"k%d" % number)) for number in range(5)]
    for watcher in watchers:
        drain(watcher)
    harness.write(put(b"k3"))
    harness.settle()
    assert harness.called == {watchers[3]: 1}
    assert [drain(watcher) for watcher in watchers[:3]] == [[], [], []]


def test_a_closed_watch_leaves_nothing_behind(harness: WatchHubHarness) -> None:
    for spec in (WatchSpec(Kind.KEY, b"k"), ALL, WatchSpec(Kind.RANGE, b"a", b"z")):
        harness.open(spec).close()
    topics = harness.hub.buffers.topics
    assert (len(harness.hub), len(topics)) == (0, 0)
    assert (topics._keys, bool(topics._ranges), harness.hub.weight) == ({}, False, 0)


def test_watches_of_the_same_keys_share_each_change(harness: WatchHubHarness) -> None:
    first, second, narrow = harness.open(), harness.open(), harness.open(WatchSpec(Kind.KEY, b"a"))
    for watcher in (first, second, narrow):
        drain(watcher)
    harness.write(put(b"a"))
    harness.settle()
    got = [drain(watcher)[0].changes[0] for watcher in (first, second, narrow)]
    assert got[0] is got[1] is got[2]


def test_a_revision_is_never_cut_unless_it_is_larger_than_a_message(
    harness: WatchHubHarness,
) -> None:
    watcher = harness.open()
    drain(watcher)
    harness.write(put(b"a"), put(b"b"), put(b"c"))  # 3 x about 200 bytes
    harness.write(put(b"d"), put(b"e"), put(b"f"))
    harness.settle()
    assert [(keys([each]), each.revision) for each in drain(watcher)] == [
        ([b"a", b"b", b"c"], 2),
        ([b"d", b"e", b"f"], 3),
    ]


@pytest.mark.parametrize("from_history", [False, True])
def test_a_revision_larger_than_a_message_comes_in_parts_and_counts_at_the_last(
    harness: WatchHubHarness, from_history
) -> None:
    watcher = None if from_history else harness.open()
    if watcher is not None:
        drain(watcher)
    harness.write(put(b"0"))
    harness.write(*(put(b"k%d" % number) for number in range(9)), put(b"large", b"x" * 5_000))
    harness.write(put(b"z"))
    watcher = watcher or harness.open(start=2)
    harness.settle()
    messages = [each for each in drain(watcher) if each.changes]
    assert keys(messages) == [b"0", *(b"k%d" % number for number in range(9)), b"large", b"z"]
    for message in messages:
        partial = [each for each in message.changes if each.revision > message.revision]
        assert not partial or partial == message.changes
    assert [message.revision for message in messages][-1] == 4
    assert [message.revision for message in messages].count(2) > 2


def test_a_watch_from_an_older_revision_reads_history_in_steps_and_then_live_events(
    harness: WatchHubHarness,
) -> None:
    for number in range(10):
        harness.write(put(b"%d" % number))
        harness.write()  # a revision without events
    watcher = harness.open(start=4)
    assert watcher.is_behind
    got = keys(drain(watcher))
    assert got == [b"%d" % number for number in range(1, 10)]
    assert harness.past.scanned == [3, 8, 14, 20]
    assert not watcher.is_behind
    harness.write(put(b"live"))
    harness.settle()
    assert keys(drain(watcher)) == [b"live"]


def test_events_during_the_catch_up_arrive_once(harness: WatchHubHarness) -> None:
    for number in range(10):
        harness.write(put(b"%d" % number))
    watcher = harness.open(start=2)
    got = []
    for number in range(10, 30):
        message = watcher.take()
        got += keys([message]) if message else []
        harness.write(put(b"%d" % number))
    harness.settle()
    assert got + keys(drain(watcher)) == [b"%d" % number for number in range(30)]


def test_a_start_in_the_future_waits(harness: WatchHubHarness) -> None:
    watcher = harness.open(start=4)
    assert drain(watcher) == [Message([], 3, True)]
    for key in (b"2", b"3", b"4", b"5"):
        harness.write(put(key))
        harness.settle()
    assert keys(drain(watcher)) == [b"4", b"5"]


def test_a_compacted_start_is_refused_with_the_oldest(harness: WatchHubHarness) -> None:
    for _ in range(9):
        harness.write(put(b"k"))
    harness.past.history.compacted_revision = 5
    outcome = harness.hub.open(ALL, 5, 1_000, lambda: None)
    assert isinstance(outcome, WatchEnd)
    assert (outcome.reason, outcome.oldest_revision) == (Reason.COMPACTED, 6)
    assert len(harness.hub) == 0
    assert len(keys(drain(harness.open(start=6)))) == 5


def test_revision_one_is_the_empty_store(harness: WatchHubHarness) -> None:
    harness.write(put(b"a"))
    assert keys(drain(harness.open(start=1))) == [b"a"]


def test_a_slow_watch_reads_history_and_the_others_do_not(harness: WatchHubHarness) -> None:
    slow, fast = harness.open(), harness.open()
    drain(slow), drain(fast)
    got = []
    for number in range(40):
        harness.write(put(b"%d" % number))
        harness.settle()
        got += keys(drain(fast))
    assert harness.past.scanned == []
    assert slow.is_behind
    assert harness.hub.fell_behind == 1
    assert got == keys(drain(slow)) == [b"%d" % number for number in range(40)]


def test_a_watch_that_history_has_passed_ends_with_where_to_resume(
    harness: WatchHubHarness,
) -> None:
    slow = harness.open()
    drain(slow)
    harness.write(put(b"first"))
    harness.settle()
    assert keys(drain(slow)) == [b"first"]
    for number in range(40):
        harness.write(put(b"%d" % number))
    harness.past.history.compacted_revision = 30
    assert drain(slow) == []
    assert slow.ended is not None
    assert (slow.ended.reason, slow.ended.resume_revision, slow.ended.oldest_revision) == (
        Reason.COMPACTED,
        3,
        31,
    )
    assert len(harness.hub) == 0


@pytest.mark.parametrize("drained", [True, False])
def test_an_installed_snapshot_feeds_the_watches_from_its_history(
    harness: WatchHubHarness, drained
) -> None:
    watcher = harness.open()
    drain(watcher)
    harness.write(put(b"a"))
    harness.settle()
    got = keys(drain(watcher)) if drained else []
    newer = harness.past.successor()
    newer.write(put(b"b"))
    newer.write(put(b"c"))
    newer.history.compacted_revision = 2 if drained else 1
    harness.past.replace(newer)
    harness.hub.replaced()
    harness.settle()
    assert got + keys(drain(watcher)) == [b"a", b"b", b"c"]
    harness.write(put(b"d"))
    harness.settle()
    assert keys(drain(watcher)) == [b"d"]


def test_a_snapshot_whose_history_begins_above_a_watch_ends_it(harness: WatchHubHarness) -> None:
    watcher = harness.open()
    drain(watcher)
    harness.past.replace(FakePast())
    harness.past.revision, harness.past.history.compacted_revision = 90, 80
    harness.hub.replaced()
    harness.settle()
    assert harness.called == {watcher: 1}
    assert drain(watcher) == []
    assert watcher.ended is not None
    assert (watcher.ended.reason, watcher.ended.resume_revision) == (Reason.COMPACTED, 2)


def test_progress_is_marked_when_idle_and_led_only(harness: WatchHubHarness) -> None:
    watcher = harness.open(WatchSpec(Kind.KEY, b"k"), progress_ms=1_000)
    drain(watcher)
    harness.write(put(b"other"))
    harness.tick(0.5)
    assert drain(watcher) == []
    harness.tick(0.6)
    assert drain(watcher) == [Message([], 2, True)]
    harness.tick(1.1, is_led=False)
    assert drain(watcher) == []
    harness.tick(1.1)
    assert drain(watcher) == [Message([], 2, True)]


def test_an_event_postpones_the_next_progress_notification(harness: WatchHubHarness) -> None:
    watcher = harness.open(progress_ms=1_000)
    drain(watcher)
    harness.write(put(b"a"))
    harness.tick(0.9)
    assert keys(drain(watcher)) == [b"a"]
    harness.tick(0.2)
    assert drain(watcher) == []
    harness.tick(0.9)
    assert drain(watcher) == [Message([], 2, True)]


def test_progress_is_marked_before_history_passes_a_watch(harness: WatchHubHarness) -> None:
    watcher = harness.open(WatchSpec(Kind.KEY, b"k"))
    drain(watcher)
    for _ in range(20):
        harness.write(put(b"other"))
    harness.tick(0.01)
    assert drain(watcher) == []
    harness.past.history.compacted_revision = 2
    harness.write(put(b"other"))
    harness.tick(0.01)
    assert drain(watcher) == [Message([], 22, True)]


def test_without_a_leader_watches_end_after_a_while_and_none_begins(
    harness: WatchHubHarness,
) -> None:
    watcher = harness.open(WatchSpec(Kind.KEY, b"k"))
    drain(watcher)
    harness.write(put(b"other"))
    harness.tick(2.9, is_led=False)
    assert watcher.ended is None
    harness.tick(0.2, is_led=False)
    assert watcher.ended is not None
    assert (watcher.ended.reason, watcher.ended.resume_revision) == (Reason.NO_QUORUM, 3)
    assert harness.called == {watcher: 1}
    denied = harness.hub.open(ALL, None, 1_000, lambda: None)
    assert isinstance(denied, RequestFailure)
    assert denied.reason is Reason.NO_QUORUM
    harness.tick(0.1)
    drain(harness.open())


def test_a_stop_ends_all_with_where_to_resume(harness: WatchHubHarness) -> None:
    told, behind = harness.open(), harness.open()
    drain(told), drain(behind)
    for _ in range(3):
        harness.write(put(b"k"))
    harness.settle()
    drain(told)
    harness.hub.stop("n1 is shutting down")
    ends = [watcher.ended.resume_revision for watcher in (told, behind) if watcher.ended]
    assert ends == [5, 2]
    denied = harness.hub.open(ALL, None, 1_000, lambda: None)
    assert isinstance(denied, RequestFailure)
    assert denied.reason is Reason.SHUTTING_DOWN


def test_a_stop_ends_many_watches_in_steps() -> None:
    harness = WatchHubHarness(replace(SMALL, watches=1_000))
    watchers = [harness.open() for _ in range(1_000)]
    harness.hub.stop("n1 is shutting down")
    assert 500 < len(harness.hub) < 1_000
    harness.loop.iterate()
    assert {watcher.ended.reason for watcher in watchers} == {Reason.SHUTTING_DOWN}


def test_watches_are_bounded(harness: WatchHubHarness) -> None:
    for _ in range(5):
        harness.open()
    denied = harness.hub.open(ALL, None, 1_000, lambda: None)
    assert isinstance(denied, RequestFailure)
    assert (denied.reason, denied.retry_after_ms) == (Reason.OVERLOAD, 1_000)
    assert "watches are open on this node (limit 5)" in denied.message


def delivered_once() -> tuple[WatchHubHarness, list[Watcher]]:
    """Return a hub whose 50 watches have just sent an event, at the time 50."""
    harness = WatchHubHarness(replace(SMALL, watches=500))
    watchers = [harness.open() for _ in range(50)]
    for watcher in watchers:
        drain(watcher)
    harness.write(put(b"a"))
    harness.loop.iterate()
    assert len(harness.called) == 50
    assert [keys(drain(watcher)) for watcher in watchers] == [[b"a"]] * 50
    return harness, watchers


@pytest.mark.parametrize(("count", "at_once"), [(FEW_WATCHES, FEW_WATCHES), (FEW_WATCHES + 1, 0)])
def test_only_a_few_watches_are_woken_without_a_loop_iteration(count, at_once) -> None:
    harness = WatchHubHarness(replace(SMALL, watches=500))
    for _ in range(count):
        drain(harness.open())
    harness.write(put(b"a"))
    assert len(harness.called) == at_once
    harness.loop.iterate()
    assert len(harness.called) == count


def test_events_leave_at_once_when_the_node_has_time() -> None:
    harness, watchers = delivered_once()
    harness.work(0.001)
    harness.write(put(b"b"))
    harness.tick(0.002)
    assert set(harness.called.values()) == {2}
    assert keys(drain(watchers[0])) == [b"b"]


@pytest.mark.parametrize(("worked_s", "pause_s"), [(0.015, 0.03), (0.04, 0.05)])
def test_a_busy_node_batches_events_until_it_has_time_or_the_pause_is_over(
    worked_s, pause_s
) -> None:
    harness, watchers = delivered_once()
    harness.work(worked_s)
    for key in (b"b", b"c"):
        harness.write(put(key))
        harness.tick(0.002)
    assert set(harness.called.values()) == {1}
    assert harness.alarms == [pytest.approx(50 + pause_s)]
    harness.tick(harness.alarms[0] - harness.time + 1e-9)
    assert set(harness.called.values()) == {2}
    assert keys(drain(watchers[0])) == [b"b", b"c"]


def test_the_watches_of_a_stream_are_woken_together() -> None:
    harness, woken = WatchHubHarness(replace(SMALL, watches=1_000)), []

    def on_news(connection: str) -> bool:
        woken.append(connection)
        return woken.count(connection) > 1

    for connection in "ab" * 500:
        harness.scheduler.handler = Handler(Origin(connection))
        drain(harness.hub.open(ALL, None, None, partial(on_news, connection)))
    harness.write(put(b"a"))
    harness.tick()
    assert "".join(woken) == "a" * 500 + "b" * 500


def test_watches_that_keep_up_share_the_tail_of_their_buffer(harness: WatchHubHarness) -> None:
    first, second, slow = (harness.open() for _ in range(3))
    later = harness.open(start=3)
    for watcher in (first, second, slow, later):
        drain(watcher)
    harness.write(put(b"a"))
    harness.write(put(b"b"))
    harness.settle()

    assert (slow.take_tail(300), later.take_tail(1_000)) == (None, None)
    tail = first.take_tail(1_000)
    assert second.take_tail(1_000) is tail
    assert [chunk.revision for chunk in tail.chunks] == [2, 3]
    assert (keys(drain(slow)), keys(drain(later))) == ([b"a", b"b"], [b"b"])
    assert harness.hub.buffers.topics.size_bytes == 0

    harness.write(put(b"c"))
    harness.settle()
    assert harness.called[first] == 2
    assert keys(drain(first)) == [b"c"]
    harness.hub.revoke_all(Refused(Reason.UNAUTHENTICATED, "locked"))
    assert second.take_tail(1_000) is None


def test_many_watches_are_woken_over_several_iterations() -> None:
    harness = WatchHubHarness(replace(SMALL, watches=1_000))
    for _ in range(1_000):
        drain(harness.open())
    harness.write(put(b"a"))
    harness.tick()
    assert 0 < len(harness.called) < 200
    harness.settle()
    assert len(harness.called) == 1_000


def test_steady_writes_on_a_busy_node_leave_no_watch_out_of_a_round() -> None:
    harness = WatchHubHarness(ReplicaLimits(watch_gather_ms=20))  # a round takes 50 ms
    last_round = {harness.open(): 0 for _ in range(300)}
    for watcher in last_round:
        drain(watcher)
    for number in range(60):
        harness.work(0.01)
        harness.write(put(b"a"))
        harness.loop.iterate()
        for watcher in harness.called:
            assert keys(drain(watcher))
            last_round[watcher] = number
        assert len(harness.called) < len(last_round)
        assert number - min(last_round.values()) <= 10
        harness.called.clear()


def test_delivered_events_are_freed(harness: WatchHubHarness) -> None:
    watcher = harness.open()
    drain(watcher)
    for number in range(30):
        harness.write(put(b"%d" % number, b"x" * 100))
        harness.settle()
        drain(watcher)
    assert harness.hub.buffers.topics.size_bytes == 0


def test_all_buffers_together_are_bounded() -> None:
    harness = WatchHubHarness(replace(SMALL, watch_total_bytes=2_000))
    specs = [WatchSpec(Kind.KEY, key) for key in (b"a", b"b", b"c")]
    watchers = [harness.open(spec) for spec in specs]
    for watcher in watchers:
        drain(watcher)
    for _ in range(7):
        for spec in specs:
            harness.write(put(spec.start))
            assert harness.hub.buffers.topics.size_bytes <= 2_000
    harness.settle()
    for spec, watcher in zip(specs, watchers, strict=True):
        assert keys(drain(watcher)) == [spec.start] * 7


def test_a_watch_with_long_keys_counts_as_several(harness: WatchHubHarness) -> None:
    long = WatchSpec(Kind.RANGE, bytes(2_048), b"z" * 2_048)
    watcher = harness.open(long)
    assert isinstance(harness.hub.open(ALL, None, 1_000, lambda: None), RequestFailure)
    watcher.close()
    assert harness.hub.weight == 0


def test_a_watch_without_progress_is_not_woken_for_it(harness: WatchHubHarness) -> None:
    watcher = harness.open(WatchSpec(Kind.KEY, b"k"), progress_ms=None)
    drain(watcher)
    for _ in range(20):
        harness.write(put(b"other"))
        harness.past.history.compacted_revision = harness.past.revision - 1
    harness.tick(1e6)
    assert (harness.called, drain(watcher)) == ({}, [])


def test_resuming_watches_share_one_pass_over_the_history(monkeypatch) -> None:
    harness, built, indexed = WatchHubHarness(replace(SMALL, watches=100)), [], []
    event, index = Chunk.event, Chunk.index
    monkeypatch.setattr(Chunk, "event", lambda *given: built.append(1) or event(*given))
    monkeypatch.setattr(Chunk, "index", lambda it: indexed.append(index(it)) or indexed[-1])
    for _ in range(3):
        harness.past.write(*(put(b"other/%d" % number) for number in range(10_000)))
    own = [b"own/%d" % number for number in range(100)]
    harness.past.write(*map(put, own))
    watchers = [harness.open(WatchSpec(Kind.KEY, key), start=2) for key in own]
    assert [watchers[0].take() for _ in range(2)] == [Message([], 1, True), None]
    assert sum(indexed) < 10_000, "one step has indexed a whole large revision"
    assert [keys(drain(watcher)) for watcher in watchers] == [[key] for key in own]
    assert (sum(indexed), len(built)) == (30_100, 100)


def test_resuming_watches_of_the_same_keys_share_each_change(harness: WatchHubHarness) -> None:
    for number in range(30):
        harness.write(put(b"%d" % number))
    watchers = [harness.open(start=start) for start in (2, 3, 4)]
    first, *others = ([it for each in drain(w) for it in each.changes] for w in watchers)
    assert (len(first), others) == (30, [first[1:], first[2:]])
    assert len(harness.past.scanned) == 10
    for watcher in watchers:
        watcher.close()
    assert harness.hub.pages.size_bytes == 0


def test_shared_pages_are_bounded() -> None:
    harness = WatchHubHarness(replace(SMALL, watch_total_bytes=8_000))
    for number in range(30):
        harness.write(put(b"%d" % number))
    for watcher in [harness.open(start=2) for _ in range(2)]:
        assert keys(drain(watcher)) == [b"%d" % number for number in range(30)]
        assert 0 < harness.hub.pages.size_bytes <= 2_000


def test_a_past_revision_in_parts_is_read_once(harness: WatchHubHarness) -> None:
    harness.write(*(put(b"%d" % number) for number in range(100)))
    assert len(keys(drain(harness.open(start=2)))) == 100
    assert harness.past.scanned == [1]


@pytest.mark.parametrize("cause", ["abandoned", "leaderless"])
def test_many_watches_end_over_several_iterations(cause) -> None:
    harness = WatchHubHarness(replace(SMALL, watches=100))

    def slow_handler() -> None:
        harness.loop.now += 0.001

    for _ in range(100):
        watcher = harness.hub.open(ALL, None, None, slow_handler)
        drain(watcher)
        if cause == "abandoned":
            watcher.close_soon()
    harness.tick(4, is_led=cause != "leaderless")
    assert 90 < len(harness.hub) < 100
    for _ in range(100):
        harness.tick(is_led=cause != "leaderless")
    assert len(harness.hub) == 0


@pytest.mark.tier("slow")
def test_a_watch_that_a_change_of_rights_has_not_reached_sends_nothing() -> None:
    harness = WatchHubHarness(replace(SMALL, watches=1_000))
    credential = Mock(revocable_login=None)
    credential.denial.return_value = credential.ends_unix_ms.return_value = None
    harness.past.access.mode, permit = Mode.ON, Permit(credential, None)
    watchers = [harness.hub.open(ALL, None, None, lambda: None, permit) for _ in range(1_000)]
    for watcher in watchers:
        drain(watcher)
    harness.write(put(b"allowed"))
    harness.settle()

    credential.denial.return_value = Mock(refused=Refused(Reason.PERMISSION_DENIED, "no"))
    harness.past.access.revision += 1
    harness.write(put(b"secret"))

    assert 500 < len(harness.hub) < 1_000
    assert (watchers[-1].take(), watchers[-2].take_through(3)) == (None, None)
    harness.loop.iterate()
    assert {watcher.ended.reason for watcher in watchers} == {Reason.PERMISSION_DENIED}


def many_idle_watches() -> tuple[WatchHubHarness, list]:
    harness = WatchHubHarness(replace(SMALL, watches=10_000))
    watchers = [harness.open(WatchSpec(Kind.KEY, b"%d" % n)) for n in range(AT_ONCE + 3)]
    for watcher in watchers:
        drain(watcher)
    return harness, watchers


def test_a_snapshot_reaches_many_watches_in_steps_and_none_misses_an_event() -> None:
    harness, (*_, written, closed, idle) = many_idle_watches()
    newer = harness.past.successor()
    newer.write(*(put(each.topic.spec.start) for each in (written, closed, idle)))
    harness.past.replace(newer)
    harness.hub.replaced()
    assert harness.hub.fell_behind == AT_ONCE
    harness.past.replace(newer.successor())
    harness.hub.replaced()
    harness.write(put(written.topic.spec.start))
    closed.close()
    assert closed.ended.resume_revision == 2
    harness.settle()
    assert harness.called[idle] == 1
    assert [len(keys(drain(each))) for each in (written, idle)] == [2, 1]
    assert harness.hub.buffers.topics.size_bytes == 0


def test_all_rights_are_revoked_in_steps_but_no_watch_sends_another_event() -> None:
    harness, (*_, written, idle) = many_idle_watches()
    harness.write(put(written.topic.spec.start))
    harness.settle()
    harness.hub.revoke_all(Refused(Reason.PERMISSION_DENIED, "locked"))
    assert len(harness.hub) == 3
    assert written.take() is None
    harness.settle()
    assert (len(harness.hub), idle.ended.reason) == (0, Reason.PERMISSION_DENIED)


def test_watches_get_only_the_memory_that_the_store_does_not_need(rig) -> None:
    replica, allowed = rig.replica, 250 << 20
    free = allowed - replica.space.memory.needed_bytes(replica.store, allowed)
    replica.resources.fit_watches(allowed)
    assert LEAST_WATCHES < replica.watches.limit == free // WATCH_BYTES
    replica.resources.fit_watches(allowed // 4)
    assert replica.watches.limit == LEAST_WATCHES
    replica.resources.fit_watches(allowed * 100)
    assert replica.watches.limit == ReplicaLimits().watches


@pytest.mark.parametrize("is_memory_short", [False, True])
def test_a_watch_gets_a_revision_that_neither_buffer_nor_history_holds(is_memory_short) -> None:
    harness = WatchHubHarness(replace(SMALL, watch_buffer_bytes=900, watch_total_bytes=1_000))
    watcher, names = harness.open(), [b"%d" % number for number in range(9)]
    drain(watcher)
    harness.past.history.compacted_revision = 2
    harness.write(*map(delete, names))
    harness.write(put(b"next"))
    harness.settle()
    assert harness.hub.buffers.oversized_bytes > 1_000

    if is_memory_short:
        harness.hub.buffers.drop_large_revisions()
        assert (drain(watcher), watcher.ended.reason) == ([], Reason.COMPACTED)
    else:
        assert keys(drain(watcher)) == [*names, b"next"]
    assert harness.hub.buffers.oversized_bytes == 0


def test_a_connection_that_leaks_watches_leaves_a_reserve_to_the_others() -> None:
    harness = WatchHubHarness(replace(SMALL, watches=512))

    def admitted(connection: str, count: int) -> int:
        harness.scheduler.handler = Handler(Origin(connection))
        opened = [harness.hub.open(ALL, None, None, Mock()) for _ in range(count)]
        return sum(not isinstance(each, RequestFailure) for each in opened)

    assert admitted("leaking", 600) == 512
    assert [admitted(str(number), 3) for number in range(17)] == [2] * 16 + [0]
