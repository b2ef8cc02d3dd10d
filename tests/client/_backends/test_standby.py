"""Short holds of locks and leases share the threads that only a long hold would wake."""

import os
import pickle
import threading
import weakref
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from unittest import mock

import pytest

from kvraft_client import AsyncClient, Client, KvraftError, LeaseState
from kvraft_client._backends import standby
from kvraft_client._backends.threads import Event, Task
from tests.harness.waiting import eventually, until

HOUR_S = 3_600.0


@pytest.fixture(autouse=True)
def started(monkeypatch):
    """The standby threads of this test. The threads of a long lease never wake by themselves."""
    for module in "_sync.leases", "_sync.lock_hold", "_async.leases":
        monkeypatch.setattr(f"kvraft_client.{module}.POLL_S", 600.0)
    threads, start, dismiss = [], standby.start, standby.dismiss_idle

    def is_of_test():  # The collected clients of earlier tests close on other threads.
        return threading.current_thread() is threading.main_thread()

    def record(thread, refusal):
        start(thread, refusal)
        if is_of_test():
            threads.append(thread)

    dismiss()
    monkeypatch.setattr(standby, "start", record)
    monkeypatch.setattr(standby, "dismiss_idle", lambda: dismiss() if is_of_test() else [])
    yield threads
    standby.dismiss_idle()


def leave_idle_thread():
    Task(pytest.fail, "cancelled", HOUR_S).forget()


@pytest.mark.tier("slow")
def test_lock_cycles_share_two_threads_that_exit_with_the_client(start, started):
    with Client(start().endpoint) as kv:
        for _ in range(20):
            with kv.lock("job", ttl=HOUR_S):
                pass
        assert len(started) == 2

    until(lambda: not any(each.is_alive() for each in started))


def test_idle_threads_exit_before_a_fork(start, started):
    with Client(start().endpoint) as kv:
        with kv.lock("job", ttl=HOUR_S):
            pass
        kv._caller.channels.before_fork()
        kv._caller.channels.after_fork_in_parent()

        until(lambda: not any(each.is_alive() for each in started))


def test_a_reused_thread_runs_only_its_last_function_and_is_not_dismissed(started):
    first, names = Task(pytest.fail, "first", HOUR_S), []
    first.forget()
    second = Task(lambda: names.append(threading.current_thread().name), "second", HOUR_S)
    first.forget()
    assert standby.dismiss_idle() == []

    second.hasten()
    second.stop()
    assert (names, len(started)) == (["second"], 1)


def test_a_thread_that_would_wake_too_late_is_not_reused():
    leave_idle_thread()
    ran = Event()
    Task(ran.set, "urgent", 0.01)

    until(ran.is_set)


def test_a_thread_that_woke_during_its_cancellation_is_not_reused(started):
    leave_idle_thread()
    (thread,) = standby.dismiss_idle()
    thread.join()
    standby._idle[thread] = True

    leave_idle_thread()
    assert len(started) == 2


def test_a_forked_process_does_not_reuse_the_threads_of_its_parent(started, monkeypatch):
    inherited = Task(pytest.fail, "inherited", HOUR_S)
    monkeypatch.setattr(standby, "os", mock.Mock(getpid=os.getppid))
    inherited.forget()

    leave_idle_thread()
    assert len(started) == 2
    started[0].wake()


def test_a_thread_limit_is_reported_before_the_delay(monkeypatch):
    monkeypatch.setattr(standby.Standby, "start", mock.Mock(side_effect=RuntimeError))
    with pytest.raises(KvraftError, match="no more threads"):
        Task(pytest.fail, "refused", HOUR_S)


@pytest.mark.tier("slow")
def test_each_function_runs_once_while_threads_wake_and_change_hands():
    ran = []

    def submit(number):
        Task(lambda: None, "cancelled", 0.0002).forget()
        Task(partial(ran.append, number), "kept", 0.001)

    with ThreadPoolExecutor(8) as pool:
        list(pool.map(submit, range(500)))

    until(lambda: len(ran) >= 500)
    assert sorted(ran) == list(range(500))


def test_a_late_grant_ends_the_delay_of_the_renewal_thread(start):
    with Client(start().endpoint) as kv, kv.lease(ttl=HOUR_S):
        late = kv.lease(ttl=HOUR_S)
        late._adopt(kv.leases.grant(HOUR_S).lease_id, HOUR_S, kv._caller.now() - 3_000)

        until(lambda: late.state is LeaseState.SAFE)
        late.drop()


@pytest.mark.asyncio
async def test_a_late_grant_ends_the_delay_of_the_renewal_task(start):
    async with AsyncClient(start().endpoint, max_block=0) as kv, kv.lease(ttl=HOUR_S):
        late = kv.lease(ttl=HOUR_S)
        late._adopt((await kv.leases.grant(HOUR_S)).lease_id, HOUR_S, kv._caller.now() - 3_000)

        await eventually(lambda: late.state is LeaseState.SAFE)
        late.drop()


def test_an_event_shows_its_state():
    event = Event()
    assert repr(event).endswith(": unset>")
    event.set()
    assert repr(event).endswith(": set>")


def test_an_event_cannot_be_sent_to_a_process_in_which_nothing_sets_it():
    with pytest.raises(TypeError, match="only works in the process"):
        pickle.dumps(Event())


def test_a_thread_that_is_overdue_after_a_suspend_is_not_reused(monkeypatch):
    leave_idle_thread()
    resumed_at, ran = standby.boot_time() + 2 * HOUR_S, Event()
    monkeypatch.setattr(standby, "boot_time", lambda: resumed_at)
    Task(ran.set, "urgent")

    until(ran.is_set)


def test_a_cancelled_task_does_not_keep_its_owner_alive():
    owner = Event()
    task, reference = Task(owner.set, "cancelled", HOUR_S), weakref.ref(owner)
    del owner
    task.forget()

    assert reference() is None
