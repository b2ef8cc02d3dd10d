"""A signal handler's exception, or the cancellation of all tasks, leaves the client sound."""

import asyncio
import random
import signal
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from itertools import count
from pathlib import Path
from unittest import mock

import pytest

from kvraft_client import AsyncClient, Client, KvraftError, actions
from kvraft_client._backends import standby
from kvraft_client._sync.call_limit import CallLimit
from tests.harness.waiting import LIMIT_S, until

pytestmark = pytest.mark.tier("slow")

STARTERS = {"leases.py", "standby.py"}
"""The modules that hand a lease to a background thread."""


class TimeLimitError(Exception):
    pass


@contextmanager
def interrupted(point, modules=STARTERS):
    """Raise at the nth place in `modules` at which Python can run a signal handler: the start of a
    function, or the return of a C function. Yield a list that gets the name of that place.
    """
    places, hit = count(), []

    def profile(frame, event, function):
        if event == "c_return" and function.__name__ == "__enter__":
            return  # Python runs no handler between taking a lock and entering its `with` block.
        is_ours = Path(frame.f_code.co_filename).name in modules
        if event in ("call", "c_return") and is_ours and next(places) == point:
            hit.append(f"{frame.f_code.co_name}:{frame.f_lineno}")
            raise TimeLimitError

    sys.setprofile(profile)
    try:
        with suppress(TimeLimitError):
            yield hit
    finally:
        sys.setprofile(None)


def take_lock(kv, name, ttl):
    return kv.lock(name, ttl=ttl)


def take_lease(kv, _name, ttl):
    return kv.lease(ttl=ttl)


@pytest.mark.usefixtures("frequent_renewals")
@pytest.mark.parametrize("take", [take_lock, take_lease])
def test_later_leases_are_renewed_wherever_a_block_was_interrupted(kv, take):
    with ExitStack() as stack:
        later = {}
        for point in count():
            ttl = 300 + point  # each TTL has its own renewal thread
            with interrupted(point) as hit, take(kv, f"job/{point}", ttl):
                pass
            if not hit:
                break
            lease = stack.enter_context(kv.lease(ttl=ttl))
            later[point, *hit] = lease, lease.renewed_at

        def unrenewed():
            return [place for place, (lease, at) in later.items() if lease.renewed_at == at]

        assert len(later) > 20
        with suppress(AssertionError):
            until(lambda: not unrenewed())
        assert unrenewed() == []


@pytest.mark.parametrize("take", [take_lock, take_lease])
def test_a_lease_whose_entry_was_interrupted_is_not_renewed(kv, take):
    for point in count():
        block = take(kv, f"job/{point}", 300)
        with interrupted(point) as hit:
            block.__enter__()
        if not hit:
            block.__exit__(None, None, None)
            break
        assert not kv._keeper._renewals, hit
    assert point > 10


def test_a_release_without_a_thread_does_not_stay_pending(start, monkeypatch):
    with Client(start().endpoint) as kv:
        monkeypatch.setattr(standby, "run_within", mock.Mock(side_effect=KvraftError("no thread")))
        with pytest.raises(KvraftError):
            kv._releases.later(b"key", owns_lease=True, lease=None)

        assert not kv._keeper.cleanup.is_open


def test_a_client_connects_wherever_its_first_probe_was_interrupted(start):
    node = start()
    for point in count():
        with Client(node.endpoint) as kv:
            with interrupted(point, {"attempts.py"}) as hit:
                kv.get("k")

            assert kv.put("k", str(point)).value == str(point).encode(), hit
        if not hit:
            break
    assert point > 3


PIPELINE_MODULES = {
    "thread_pipeline.py",
    "socket_stream.py",
    "socket_link.py",
    "http2.py",
    "pipeline.py",
}


@pytest.mark.usefixtures("patient")
@pytest.mark.parametrize(
    "is_connected", [True, pytest.param(False, marks=pytest.mark.tier("release"))]
)
def test_an_interrupted_pipeline_leaves_no_hang_and_no_leak(start, stream_kind, is_connected):
    node, before = start(), set(threading.enumerate())

    def pipelines():
        return [it for it in {*threading.enumerate()} - before if it.name == "kvraft pipeline"]

    with Client(node.endpoint, timeout=LIMIT_S) as kv:
        for point in count():
            for _ in range(3):  # The caller begins to do its I/O inline.
                kv.update("done", actions.add(1))
            if not is_connected:
                kv._caller.channels.main[node.endpoint].pipeline_stream.abort()
            with interrupted(point, PIPELINE_MODULES) as hit:
                kv.get("k")
            if not hit:
                break
        assert kv.get("done").version == 3 * (point + 1)
        until(lambda: len(pipelines()) == 1)
    until(lambda: not pipelines())
    assert point > 8, stream_kind


@pytest.mark.usefixtures("patient", "stream_kind")
def test_no_interruption_loses_the_reply_to_another_threads_write(start):
    node, go = start(), threading.Event()
    node.script["Put"] = [lambda *_: go.wait(LIMIT_S) and None]
    with (
        Client(node.endpoint, timeout=LIMIT_S, exactly_once=False) as kv,
        ThreadPoolExecutor() as pool,
    ):
        other = pool.submit(kv.put, "other", "v")
        until(lambda: node.named("Put"))
        for point in count():
            with interrupted(point, PIPELINE_MODULES) as hit:
                kv.get("k")
            if not hit:
                break
        go.set()

        assert other.result().version == 1
    assert point > 8


class AlarmError(TimeoutError):
    """An OSError, which the stream must not take for an error of its socket."""


@pytest.mark.timeout(method="thread")
@pytest.mark.parametrize("interruptions", [60, pytest.param(1_000, marks=pytest.mark.long)])
def test_signals_never_change_the_outcome_of_another_thread(start, interruptions):
    """The other thread's writes have no request ID, so a lost reply would be an unknown outcome."""
    node, done, chance = start(), threading.Event(), random.Random()
    is_armed, raised, caught, written = False, 0, 0, 0

    def handler(_number, frame):
        nonlocal is_armed, raised
        if is_armed and Path(frame.f_code.co_filename).name in {*PIPELINE_MODULES, "mailbox.py"}:
            is_armed, raised = False, raised + 1
            raise AlarmError

    def write():
        writes = 0
        while not done.wait(chance.uniform(0, 0.15)) or not writes:  # Pauses allow inline I/O.
            kv.update("other", actions.add(1))
            writes += 1
        return writes

    with ExitStack() as stack:
        kv = stack.enter_context(Client(node.endpoint, timeout=LIMIT_S, exactly_once=False))
        other = stack.enter_context(ThreadPoolExecutor()).submit(write)
        stack.callback(done.set)
        stack.callback(signal.signal, signal.SIGALRM, signal.signal(signal.SIGALRM, handler))
        stack.callback(signal.setitimer, signal.ITIMER_REAL, 0)
        while caught < interruptions:
            kv.update("own", actions.add(1))
            written += 1
            try:
                is_armed = True
                signal.setitimer(signal.ITIMER_REAL, chance.uniform(1e-6, 1e-3))
                kv.update("own", actions.add(1))
                written, is_armed = written + 1, False
            except AlarmError:
                caught += 1
        done.set()

        assert other.result() == kv.get("other").version
        assert written <= kv.get("own").version <= written + caught
        assert raised == caught


@pytest.mark.parametrize("must_wait", [False, True])
@pytest.mark.parametrize("call", ["get", "lock"])
def test_no_slot_of_the_admission_leaks_wherever_a_call_was_interrupted(
    kv, monkeypatch, call, must_wait
):
    if must_wait:
        monkeypatch.setattr(CallLimit, "enter", lambda *_: False)
    call_limit = kv._caller._reads if call == "get" else kv._caller.sessionless
    for point in count():
        with ExitStack() as held, interrupted(point, {"call_limit.py"}) as hit:
            if call == "get":
                kv.get("k")
            else:
                held.enter_context(kv.lock(f"job/{point}", ttl=300))
        assert not call_limit.admitted, hit
        assert not call_limit._waiting, hit
        if not hit:
            break
    assert point > 1


@pytest.mark.asyncio
@pytest.mark.parametrize("iterations", range(8))
async def test_a_client_connects_after_all_tasks_were_cancelled(start, iterations):
    """A program's shutdown cancels the client's tasks too, even those that have not started."""
    async with AsyncClient(start().endpoint) as kv:
        first = asyncio.create_task(kv.get("k"))
        for _ in range(iterations):
            await asyncio.sleep(0)
        tasks = {first, *asyncio.all_tasks()} - {asyncio.current_task()}
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)

        assert (await kv.put("k", "v")).version == 1
