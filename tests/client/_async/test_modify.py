"""`modify`: a race while nobody else writes, a queue while many do."""

import asyncio
import math
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from unittest.mock import Mock

import grpc
import pytest

from kvraft_client import (
    AsyncClient,
    Client,
    Conflict,
    DeadlineExceeded,
    InvalidRequest,
    InvariantViolated,
    ModifyResult,
    OutcomeUnknown,
    StaleFence,
    TransactionConflict,
)
from kvraft_client._policy.contention import REMEDY, UNREAD_MAX_S, KeyQueue, KeyQueues, Waiter
from tests.support.client.fake_node import bare, deny


def increment(value):
    return b"%d" % (int(value or 0) + 1)


def test_without_contention_it_is_a_read_and_a_compare_and_set(start, connect):
    node = start()
    kv = connect(node)

    made = kv.modify("n", increment)
    again = kv.modify("n", increment)

    assert isinstance(made, ModifyResult)
    assert (made.entry.value, again.entry.value) == (b"1", b"2")
    assert (again.attempts, again.conflicts, again.waited_s) == (1, 0, 0.0)
    assert len(node.named("Get")) == len(node.named("CompareAndSet")) == 2
    assert kv.metrics().queued == 0


def test_returning_none_keeps_the_key(store, connect):
    kv = connect(store)

    assert kv.modify("n", lambda value: None).entry is None
    kv.put("n", "1")
    assert kv.modify("n", lambda value: None).entry.value == b"1"
    assert kv.get("n").version == 1


def test_after_a_conflict_it_continues_with_the_returned_value(start):
    node = start()
    with Client(node.endpoint) as kv:
        kv.put("n", "1")
        seen = []

        def meet(value):
            seen.append(value)
            if len(seen) == 1:
                kv.put("n", "10")
            return increment(value)

        made = kv.modify("n", meet)
    assert seen == [b"1", b"10"]
    assert (made.entry.value, made.attempts, made.conflicts) == (b"11", 2, 1)
    assert len(node.named("Get")) == 1


def test_it_gives_up_after_the_maximum_of_attempts(store):
    with Client(store.endpoints) as kv:

        def meet(value):
            kv.put("n", increment(value))
            return increment(value)

        with pytest.raises(Conflict, match=REMEDY) as raised:
            kv.modify("n", meet, max_attempts=3)
        assert raised.value.current.value == b"3"
        assert kv.metrics().conflicts == 3


@pytest.mark.parametrize("lock", [None, "l"])
@pytest.mark.parametrize("conflicts", [0, 1])
def test_a_timeout_names_the_remedy_only_after_contention(store, lock, conflicts):
    runs = []

    def lose(value):
        runs.append(kv.put("n", increment(value)))
        return b"late"

    with Client(store.endpoints, clock=lambda: 2.0 * (len(runs) > conflicts)) as kv:
        with pytest.raises(DeadlineExceeded) as raised:
            kv.modify("n", lose, lock=lock, timeout=1)
        assert (REMEDY in str(raised.value)) == bool(conflicts)


def test_a_transaction_that_gives_up_names_the_remedy(kv):
    def lose(transaction):
        transaction.get("n")
        transaction.put("n", "mine")
        kv.put("n", "other")

    with pytest.raises(TransactionConflict, match=r"`t\.require`.*`lock=`") as raised:
        kv.run_transaction(lose, max_runs=2)
    assert raised.value.keys == (b"n",)


def test_zero_attempts_are_refused(store):
    with Client(store.endpoints) as kv:
        with pytest.raises(InvalidRequest, match="max_attempts must be at least 1, not 0"):
            kv.modify("n", increment, max_attempts=0)
        assert kv.modify("n", increment, max_attempts=math.inf).applied


def test_an_error_of_the_function_is_raised_and_the_queue_continues(store):
    with Client(store.endpoints) as kv:
        kv._lines.enter(b"n").queueing = True
        with pytest.raises(ZeroDivisionError):
            kv.modify("n", lambda value: 1 / 0)
        assert kv.modify("n", increment).entry.value == b"1"


def test_a_refused_change_does_not_block_the_next_ones(start):
    node = start()
    node.script["CompareAndSet"] = [deny(grpc.StatusCode.FAILED_PRECONDITION, "INVARIANT")]
    with Client(node.endpoint) as kv:
        kv._lines.enter(b"n").queueing = True
        with pytest.raises(InvariantViolated):
            kv.modify("n", increment)
        assert kv.modify("n", increment, timeout=2).entry.value == b"1"


@pytest.mark.tier("slow")
def test_64_threads_on_one_key_all_make_progress(start):
    node = start()
    slowest = []
    with Client(node.endpoint) as kv, ThreadPoolExecutor(64) as pool:

        def work(number):
            begun = time.monotonic()
            result = kv.modify("n", increment, timeout=20)
            slowest.append(time.monotonic() - begun)
            return result

        made = list(pool.map(work, range(256)))
        metrics = kv.metrics()

    assert node.store.entries[b"n"].value == b"256"
    assert metrics.queued > 100
    assert sum(each.conflicts for each in made) == metrics.conflicts < 256


@pytest.mark.tier("slow")
def test_64_tasks_on_one_key_take_turns_in_their_order(start):
    node = start()

    async def main():
        async with AsyncClient(node.endpoint) as kv:
            line = kv._lines.enter(b"n")
            line.queueing = True
            line._window_max = 1  # the fake node answers in any order
            order = []

            async def work(number):
                def change(value):
                    order.append(number)
                    return increment(value)

                return await kv.modify("n", change, timeout=20)

            made = await asyncio.gather(*(work(number) for number in range(64)))
            assert order == list(range(64))
            assert sum(each.conflicts for each in made) == 0
            assert len(node.named("Get")) == 1

    asyncio.run(main())
    assert node.store.entries[b"n"].value == b"64"


@pytest.mark.tier("slow")
def test_64_tasks_build_on_each_other_and_nothing_is_lost(start):
    node = start()

    async def main():
        async with AsyncClient(node.endpoint) as kv:
            await asyncio.gather(*(kv.modify("n", increment, timeout=30) for _ in range(256)))

    asyncio.run(main())
    assert node.store.entries[b"n"].value == b"256"


def test_a_large_value_is_compared_by_its_revision(start):
    node = start()
    with Client(node.endpoint) as kv:
        kv._lines.enter(b"n").queueing = True
        kv.modify("n", lambda value: b"x" * 70_000)
        kv.modify("n", lambda value: value + b"y")
        kv.modify("n", lambda value: value + b"z")
        assert kv.get("n").value[-2:] == b"yz"
    expected = [request.expect for request in node.named("CompareAndSet")]
    assert [each.HasField("mod_revision") for each in expected] == [False, True, True]


def test_returning_none_in_a_queue_keeps_the_key(store):
    with Client(store.endpoints) as kv:
        kv.put("n", "7")
        kv._lines.enter(b"n").queueing = True
        assert kv.modify("n", increment).entry.value == b"8"
        assert kv.modify("n", lambda value: None).entry.value == b"8"
        assert kv.modify("n", increment).entry.value == b"9"


def test_a_caller_whose_time_is_over_leaves_the_queue(start):
    node = start()
    with Client(node.endpoint) as kv:
        line = kv._lines.enter(b"n")
        line.queueing = True
        first = Waiter(lambda: None)
        line.enter(first)
        with pytest.raises(DeadlineExceeded, match=f"timed out in the queue.*{REMEDY}"):
            kv.modify("n", increment, timeout=0.1)
        done = threading.Thread(target=kv.modify, args=("n", increment))
        done.start()
        line.leave(first)
        done.join(5)
        assert not done.is_alive()


@pytest.mark.usefixtures("few_tries")
def test_an_unknown_outcome_has_its_request_id(start):
    node = start()
    node.script["CompareAndSet"] = [bare(grpc.StatusCode.UNAVAILABLE)] * 100
    with Client(node.endpoint) as kv, pytest.raises(OutcomeUnknown) as raised:
        kv.modify("n", increment)
    assert raised.value.identity is not None


def test_writers_queue_after_many_conflicts():
    line = KeyQueue(64)
    line.attempted(conflict=True)
    assert not line.queueing
    line.attempted(conflict=True)
    assert line.queueing
    for _ in range(50):
        line.attempted(conflict=False)
    assert line.queueing

    rare = KeyQueue(64)
    for number in range(100):
        rare.attempted(conflict=number % 5 == 0)
    assert not rare.queueing


def test_turns_are_taken_in_order_and_passed_on_by_a_caller_that_leaves():
    line, woken = KeyQueue(64), []
    places = [Waiter(lambda number=number: woken.append(number)) for number in range(4)]
    for place in places:
        line.enter(place)
    assert woken == [0]
    line.leave(places[1])
    line.leave(places[0])
    assert woken == [0, 2]
    line.leave(places[2])
    line.leave(places[3])
    assert woken == [0, 2, 3]


def sent(line, value):
    """Have a turn, send a value, pass the turn on."""
    place = Waiter(lambda: None)
    line.enter(place)
    epoch = line.sends(value)
    line.leave(place)
    return epoch


def test_the_window_grows_with_each_success_and_turns_wait_for_it():
    line, woken = KeyQueue(64), []
    sent(line, b"1")
    line.enter(Waiter(lambda: woken.append("second")))
    assert woken == []
    line.succeeded()
    assert (woken, line.window, line.tail) == (["second"], 2, b"1")
    small = KeyQueue(1)
    sent(small, b"1")
    small.succeeded()
    assert small.window == 1


@pytest.mark.parametrize("work_s", [0, UNREAD_MAX_S])
def test_under_steady_arrivals_a_caller_waits_only_for_the_callers_before_it(work_s):
    """A caller arrives in each turn, and every fifth write has a conflict."""
    line, callers, turns, ahead = KeyQueue(64), [], [], 5

    def arrive():
        callers.append(Waiter(partial(turns.append, len(callers))))
        line.enter(callers[-1])

    for _ in range(ahead):
        arrive()
    for number in range(50):
        assert turns == list(range(number + 1))
        epoch = line.sends(b"v", work_s)
        line.leave(callers[number])
        arrive()
        if number % 5:
            line.succeeded()
        else:
            line.failed(epoch, known=False)


def test_after_a_slow_function_the_next_turn_waits_for_a_response():
    line, woken, first = KeyQueue(64), [], Waiter(lambda: None)
    line.window = 8
    line.enter(first)
    line.enter(Waiter(lambda: woken.append("second")))
    line.sends(b"1", UNREAD_MAX_S)
    line.leave(first)
    assert woken == []
    line.succeeded()
    assert woken == ["second"]


def test_one_conflict_informs_all_queued_writers():
    line = KeyQueue(64)
    line.window = 8
    first, second = sent(line, b"1"), sent(line, b"2")
    line.failed(first, known=True, value=b"9")
    assert (line.tail, line.window) == (b"9", 4)
    third = sent(line, b"10")
    line.failed(second, known=True, value=b"8")
    assert (line.tail, line.tail_known, line.window) == (b"10", True, 4)
    line.failed(third, known=False)
    assert (line.tail_known, line.window) == (False, 2)


def test_unused_queues_are_removed():
    lines = KeyQueues(64)
    first = lines.enter(b"k")
    assert lines.enter(b"k") is first
    lines.leave(b"k")
    first.queueing = True
    assert lines.enter(b"k") is first
    lines.leave(b"k")
    lines.leave(b"k")
    assert not lines.enter(b"k").queueing


class TooPoorError(Exception):
    pass


def withdraw(value):
    if int(value) < 50:
        raise TooPoorError(int(value))
    return b"%d" % (int(value) - 50)


def withdraw_or_keep(value):
    return None if int(value) < 50 else withdraw(value)


def test_an_exception_does_not_rest_on_the_value_of_an_earlier_call(store, connect):
    kv = connect(store)
    kv.kv._lines.enter(b"n").queueing = True
    kv.modify("n", increment)
    kv.put("n", "60")

    assert kv.modify("n", withdraw).entry.value == b"10"
    with pytest.raises(TooPoorError, match="10"):
        kv.modify("n", withdraw)


@pytest.mark.parametrize("function", [withdraw, withdraw_or_keep])
def test_a_refusal_does_not_rest_on_a_write_that_fails(store, function):
    async def main():
        async with AsyncClient(store.endpoints) as kv:
            await kv.put("n", "60")
            line = kv._lines.enter(b"n")
            line.queueing, line.window = True, 8
            doomed = kv.modify("n", withdraw, fence=("lost", 1))
            return await asyncio.gather(doomed, kv.modify("n", function), return_exceptions=True)

    doomed, made = asyncio.run(main())
    assert isinstance(doomed, StaleFence)
    assert (made.entry.value, made.attempts, made.applied) == (b"10", 2, True)


def test_a_response_proves_nothing_to_a_call_that_started_after_its_request(store):
    async def main(rival):
        async with AsyncClient(store.endpoints) as kv:
            await kv.put("n", "0")
            kv._lines.enter(b"n").queueing = True
            first = asyncio.create_task(kv.modify("n", increment))
            send, applied, delivered = kv._compared, asyncio.Event(), asyncio.Event()

            async def with_late_response(*arguments, **options):
                result = await send(*arguments, **options)
                applied.set()
                await delivered.wait()
                return result

            kv._compared = with_late_response
            await applied.wait()
            await asyncio.to_thread(rival.put, "n", "60")
            delivered.set()
            assert (await kv.modify("n", withdraw)).entry.value == b"10"
            await first

    with Client(store.endpoints) as rival:
        asyncio.run(main(rival))


def test_callers_that_refuse_share_one_read(store):
    async def main():
        async with AsyncClient(store.endpoints, timeout=60) as kv:
            await kv.put("n", "100")
            kv._lines.enter(b"n").queueing = True
            before = kv.metrics().calls
            calls = (kv.modify("n", withdraw) for _ in range(64))
            ends = await asyncio.gather(*calls, return_exceptions=True)
            assert [type(each) for each in ends] == [ModifyResult] * 2 + [TooPoorError] * 62
            assert kv.metrics().calls - before == 3

    asyncio.run(main())


def test_the_attempt_after_a_pause_starts_from_a_fresh_value(store, monkeypatch):
    with Client(store.endpoints, timeout=60) as kv:
        pauses = []

        def write_during_pause(*_):
            pauses.append(kv.update("n", "value += 1"))
            return 0.0

        def lose(value):
            assert value == kv.update("n", "value += 1").previous.value
            return value

        monkeypatch.setattr("kvraft_client._sync.modifying.conflict_pause", write_during_pause)
        kv.put("n", "0")
        with pytest.raises(Conflict):
            kv.modify("n", lose, max_attempts=6)
    assert len(pauses) == 2, "the first conflict in each turn has no pause"


@pytest.mark.parametrize("is_queued", [False, True])
def test_the_last_write_has_time_for_its_response(store, is_queued):
    now = [0.0]

    def until(time_s):
        now[0] = time_s
        return b"late"

    with Client(store.endpoints, clock=lambda: now[0]) as kv:
        kv._lines.enter(b"n").queueing = is_queued
        send = kv._compared
        kv._compared = Mock(
            wraps=lambda *given, **options: send(*given, **options | {"timeout": 60})
        )
        assert kv.modify("n", lambda _: until(29.999), timeout=30).applied
        assert kv._compared.call_args.kwargs["timeout"] == 1.0
        with pytest.raises(DeadlineExceeded):
            kv.modify("n", lambda _: until(60.0), timeout=30)
        assert kv._compared.call_count == 1


def test_a_write_is_not_sent_if_its_session_took_nearly_all_the_time(start):
    node, now = start(), [0.0]
    node.script["Open"] = [lambda *_: now.append(29.999)]
    with Client(node.endpoint, clock=lambda: now[-1]) as kv, pytest.raises(DeadlineExceeded):
        kv.put("n", "1", timeout=30)
    assert node.named("Put") == []
