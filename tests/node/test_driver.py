"""The driver: its clock, and how a process replaces itself."""

import asyncio
import time
from unittest.mock import Mock, patch

import pytest

from kvraft.consensus.transport.plane import Outbox
from kvraft.node.driver import Driver
from kvraft.node.event_loop import ends_the_node
from kvraft.node.memory import FreedMemory
from kvraft.scheduling.scheduler import Priority


def driver_on(loop):
    with patch("asyncio.get_running_loop", return_value=loop):
        return Driver(
            lambda _driver, consensus: Mock(consensus=consensus),
            build_engine=Mock(),
            tick_ms=10,
            disk=Mock(),
            writer=Mock(),
            transport=Mock(),
            leave=Mock(),
            memory_limit=0,
        )


@pytest.mark.skipif(not hasattr(time, "CLOCK_BOOTTIME"), reason="CLOCK_MONOTONIC counts it there")
def test_a_nodes_clock_counts_the_time_in_which_the_machine_was_suspended(monkeypatch):
    hours = {time.CLOCK_MONOTONIC: 1.0, time.CLOCK_BOOTTIME: 9.0}
    monkeypatch.setattr(time, "clock_gettime", hours.__getitem__)
    monkeypatch.setattr(time, "monotonic", lambda: hours[time.CLOCK_MONOTONIC])

    assert driver_on(Mock()).now() == 9.0


def test_a_pause_ends_with_a_loop_iteration_and_never_early():
    loop = Mock()
    driver = driver_on(loop)
    driver._work, driver._transport, driver.now = Mock(), Outbox(), Mock(return_value=7.0)

    def fire(now):
        driver.now.return_value = now
        seconds, then, *arguments = loop.call_later.call_args.args
        then(*arguments)
        return seconds

    driver.wake_in(0.5)
    assert fire(7.499) == 0.5
    driver._work.take.assert_not_called()
    assert fire(7.5) == 0.001
    driver._work.take.assert_called_once_with()
    loop.call_soon.assert_not_called()


def test_an_idle_node_frees_old_records_and_returns_their_memory_regularly(monkeypatch):
    loop, return_gaps = Mock(), Mock()
    monkeypatch.setattr("kvraft.node.memory.return_gaps", return_gaps)
    monkeypatch.setattr("kvraft.node.driver.ALLOCATOR", Mock())
    driver = driver_on(loop)
    driver._tick = driver._freeze_state = driver._load = driver._housekeeping = Mock()
    driver._writer.take_slowest_ms.return_value = 0
    driver.scheduler.should_yield = lambda: False
    driver.replica.store.amounts.return_value = Mock(state_bytes=0, history_bytes=0)
    driver.replica.machine.free_discarded.side_effect = [True, True, False]

    driver.start()
    driver._housekeep()
    for _ in range(2):
        seconds, then = loop.call_later.call_args.args
        then()
    loop.call_soon.call_args.args[0]()

    assert driver.replica.machine.free_discarded.call_count == 3
    assert (seconds, len(driver.scheduler._background.steps) + return_gaps.call_count) == (10, 2)


def test_a_node_returns_memory_only_after_its_store_has_shrunk(monkeypatch):
    monkeypatch.setattr("kvraft.node.memory.return_gaps", return_gaps := Mock())
    freed = FreedMemory()

    def returns_after(*stored_mib):
        return_gaps.reset_mock()
        for each in stored_mib:
            freed.note(each << 20)
        for _ in range(5):
            freed.return_if_due()
        return return_gaps.call_count

    assert returns_after() == 2
    assert returns_after(4, 0, 640, 620) == 0
    assert returns_after(619) == 2
    assert returns_after(619, 610) == 0


def test_a_stopped_node_does_no_more_background_work():
    loop, work = Mock(), Mock()
    driver = driver_on(loop)
    driver.scheduler.soon(Priority.BACKGROUND, work)
    then, *arguments = loop.call_soon.call_args.args

    driver.stop()
    then(*arguments)

    work.assert_not_called()


@pytest.mark.asyncio
async def test_a_stopped_node_still_lets_waiting_handlers_end():
    """The process cannot exit until all of its tasks have ended."""
    driver = driver_on(asyncio.get_running_loop())
    waiting = asyncio.create_task(driver.scheduler.next_slice(Priority.LIGHT))

    driver.stop()

    await asyncio.wait_for(waiting, 5)


def test_an_exception_in_a_frontends_step_does_not_stop_the_node():
    loop = Mock()
    driver_on(loop).scheduler.soon(Priority.LIGHT, lambda: 1 / 0)
    then, *arguments = loop.call_soon.call_args.args

    with pytest.raises(ZeroDivisionError) as caught:
        then(*arguments)

    assert not ends_the_node(caught.value)
