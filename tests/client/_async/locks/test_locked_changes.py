"""A call with `lock=` releases its lock on every path, and reports its write's true outcome."""

import asyncio
import logging
import signal
import threading
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest

from kvraft.v1 import session_pb2
from kvraft_client import (
    Applied,
    AsyncClient,
    Client,
    Conflict,
    Exhausted,
    FenceRequired,
    LockLost,
    LockTimeout,
    OutcomeUnknown,
)
from tests.harness.waiting import eventually, own_time, until
from tests.support.client.fake_node import bare, deny, lost
from tests.support.client.locked_changes import FORMS, change, change_async, change_with, increment

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("patient")]
every_form = pytest.mark.parametrize("form", FORMS)
both_commits = pytest.mark.parametrize("form", FORMS[:2])
COMMITS = {"modify": "CompareAndSet", "transaction": "Txn", "run_transaction": "Txn"}
OVERLOAD = deny(grpc.StatusCode.RESOURCE_EXHAUSTED, "OVERLOAD")
BROKEN = bare(grpc.StatusCode.UNAVAILABLE)


@pytest.fixture
def node(start):
    node = start()
    node.store.put(b"k", b"1")
    yield node
    until(lambda: not (node.store.lock_requests or node.store.leases), what="the release")


def calls(node):
    """Return the methods of the calls that concern the change."""
    return [name for name, _ in node.calls if name not in ("Status", "Open", "Close")]


def value(node):
    return node.store.entries[b"k"].value


def ignoring(field):
    """Return an action by which a node ignores a field."""
    return lambda request, _: request.ClearField(field)


def interfering(node, times=1):
    """Return an increment during whose first runs a writer ignores the lock, and its arguments."""
    seen = []

    def function(old):
        seen.append(old)
        if len(seen) <= times:
            node.store.put(b"k", b"%d" % (10 * len(seen)))
        return increment(old)

    return function, seen


@every_form
def test_the_grant_reads_and_the_commit_releases(node, connect, form):
    change(connect(node), form)
    assert (calls(node), value(node)) == (["Acquire", COMMITS[form]], b"2")
    assert node.store.lock_requests == []


@every_form
def test_a_node_that_takes_no_shortcut_gets_a_read_and_a_release_after_the_commit(
    node, connect, form
):
    node.script["Acquire"], node.script[COMMITS[form]] = [ignoring("reads")], [ignoring("release")]
    change(connect(node), form)
    assert (calls(node), value(node)) == (["Acquire", "Get", COMMITS[form], "Release"], b"2")
    assert len(node.named(COMMITS[form])[0].fences) == 1


@every_form
def test_no_write_releases_the_lock(node, connect, form):
    change(connect(node), form, lambda _: None)
    assert (calls(node), node.store.lock_requests) == (["Acquire", "Release"], [])


@every_form
@pytest.mark.parametrize("error", [ZeroDivisionError, KeyboardInterrupt])
def test_an_exception_releases_the_lock(node, connect, form, error):
    def fail(_):
        raise error

    with pytest.raises(error):
        change(connect(node), form, fail)
    assert (calls(node), node.store.lock_requests) == (["Acquire", "Release"], [])


@every_form
def test_a_final_conflict_releases_the_lock(node, connect, form):
    limit = {"modify": {"max_attempts": 2}, "run_transaction": {"max_runs": 2}}.get(form, {})
    function, seen = interfering(node, times=2)
    with pytest.raises(Conflict):
        change(connect(node), form, function, **limit)
    assert (value(node), node.store.lock_requests) == (b"%d" % (10 * len(seen)), [])


@pytest.mark.parametrize("form", ["modify", "run_transaction"])
def test_retries_keep_the_lock_and_lose_no_update(node, connect, form):
    function, seen = interfering(node, times=2)
    change(connect(node), form, function)
    assert (seen, value(node)) == ([b"1", b"10", b"20"], b"21")
    assert (calls(node).count("Acquire"), calls(node).count("Release")) == (1, 0)


@both_commits
def test_a_temporary_refusal_keeps_the_lock_for_the_retry(node, connect, form):
    def end_sessions(request, _context):
        node.store.execute(session_pb2.CloseRequest(session_id=request.identity.session.session_id))

    node.script[COMMITS[form]] = [OVERLOAD, end_sessions, OVERLOAD]
    change(connect(node), form)
    assert (calls(node), value(node)) == (["Acquire", *[COMMITS[form]] * 4], b"2")


@both_commits
def test_a_lasting_refusal_releases_the_lock_and_raises_its_error(node, connect, form):
    kv = connect(node)
    kv.put("other", "v")
    node.script[COMMITS[form]] = [
        deny(grpc.StatusCode.RESOURCE_EXHAUSTED, "OVERLOAD", retry_after_ms=60_000)
    ]
    with pytest.raises(Exhausted):
        change(kv, form)
    assert (calls(node)[-1], value(node), node.store.lock_requests) == ("Release", b"1", [])


@every_form
@pytest.mark.usefixtures("frequent_renewals")
def test_a_lost_response_is_resolved_although_a_renewal_finds_the_lease_gone(
    node, connect, form, caplog
):
    kv, seen = connect(node), []
    cancels = isinstance(kv.kv, AsyncClient)
    lock = kv.kv.lock("l", ttl=60, raise_on_loss=True, cancel_on_loss=cancels)

    def lose_after_a_renewal(request, context):
        until(lambda: lock.phase == "LOST")
        BROKEN(request, context)

    node.script[COMMITS[form]] = [lost(lose_after_a_renewal)]
    change(kv, form, lambda old: seen.append(old) or increment(old), lock=lock)

    assert (seen, value(node), lock.phase, kv.metrics().locks_lost) == ([b"1"], b"2", "RELEASED", 0)
    assert [each for each in caplog.records if each.levelno >= logging.WARNING] == []


@pytest.mark.usefixtures("frequent_renewals")
def test_a_loss_during_a_refused_commit_is_reported(node, connect):
    kv = connect(node)
    lock = kv.kv.lock("l", ttl=60)

    def end_lease(_request, _context):
        node.store.end_leases()
        until(lambda: lock.phase == "LOST")

    node.script["Txn"] = [end_lease]
    with pytest.raises(LockLost):
        change(kv, "transaction", lock=lock)
    assert (value(node), lock.phase, kv.metrics().locks_lost) == (b"1", "LOST", 1)


@both_commits
@pytest.mark.parametrize("is_applied", [True, False])
def test_an_unresolved_commit_is_unknown(node, connect, form, is_applied):
    kv = connect(node)
    denied = deny(grpc.StatusCode.PERMISSION_DENIED, "PERMISSION_DENIED")
    node.script[COMMITS[form]] = [lost(BROKEN) if is_applied else BROKEN, denied]
    with pytest.raises(OutcomeUnknown):
        change(kv, form, lock=kv.kv.lock("l", raise_on_loss=True))
    assert (value(node), node.store.lock_requests) == (b"2" if is_applied else b"1", [])


# -- waiting


@pytest.fixture
def holder(node):
    with Client(node.endpoint) as other, other.lock("l", ttl=3_600, owner="other") as lock:
        yield lock


def release_to_a_waiter(node, holder, after_s=0.0):
    """Write the key and release the lock, once a waiter has been queued for `after_s`."""
    until(lambda: len(node.store.lock_requests) == 2)
    begun = own_time()
    until(lambda: own_time() - begun >= after_s)
    node.store.put(b"k", b"7")
    holder.release()


@every_form
def test_a_waiter_gets_the_entry_as_of_its_grant(node, connect, holder, form):
    with ThreadPoolExecutor(1) as pool:
        pool.submit(release_to_a_waiter, node, holder)
        change(connect(node), form, timeout=30)
    assert (value(node), node.named("Get")) == (b"8", [])
    assert node.named("Acquire")[-1].HasField("wait_ms") == (form == "modify")


@pytest.mark.parametrize("is_object", [False, True])
def test_the_timeout_of_modify_includes_the_wait(node, connect, holder, is_object):
    kv = connect(node)
    kv.get("k")
    with pytest.raises(LockTimeout):
        change(kv, "modify", lock=kv.kv.lock("l") if is_object else "l", timeout=0.3)
    assert node.named("Acquire")[-1].wait_ms <= 300


@every_form
def test_the_wait_of_a_lock_object_can_be_shorter_than_the_timeout(node, connect, holder, form):
    kv = connect(node)
    with pytest.raises(LockTimeout):
        change(kv, form, lock=kv.kv.lock("l", wait=0), timeout=60)


@pytest.mark.parametrize("wait", [60, float("inf")])
def test_the_wait_of_a_lock_object_can_outlast_the_timeout(node, holder, wait):
    with Client(node.endpoint) as kv, ThreadPoolExecutor(1) as pool:
        pool.submit(release_to_a_waiter, node, holder, after_s=0.6)
        result = kv.modify("k", increment, lock=kv.lock("l", wait=wait), timeout=0.5)
    assert (result.entry.value, result.waited_s > 0.5) == (b"8", True)


# -- cancellation and Ctrl-C, while a request has no response


@pytest.mark.asyncio
@every_form
@pytest.mark.parametrize("step", ["Acquire", "commit"])
async def test_a_cancellation_releases_the_lock(node, form, step):
    method = COMMITS[form] if step == "commit" else step
    node.script[method] = [node.hang if step == "commit" else lost(node.hang)]
    async with AsyncClient(node.endpoint) as kv:
        task = asyncio.create_task(change_async(kv, form, lock="l"))
        await eventually(lambda: node.named(method) and node.store.lock_requests)
        task.cancel()
        with pytest.raises(asyncio.CancelledError) as raised:
            await task
        assert hasattr(raised.value, "identity") == (step == "commit")
        await eventually(lambda: not node.store.lock_requests)


@pytest.mark.asyncio
@every_form
@pytest.mark.parametrize("sessions", [True, False])
async def test_a_cancellation_during_the_release_names_the_applied_commit(node, form, sessions):
    may_release = threading.Event()
    node.script[COMMITS[form]] = [ignoring("release")]
    node.script["Release"] = [lambda *_: may_release.wait(20) and None]
    async with AsyncClient(node.endpoint, sessions=sessions) as kv:
        task = asyncio.create_task(change_async(kv, form, lock="l"))
        await eventually(lambda: node.named("Release"))
        task.cancel()
        may_release.set()
        with pytest.raises(asyncio.CancelledError) as raised:
            await task
        assert isinstance(await kv.outcome(raised.value.identity), Applied)
    assert value(node) == b"2"


@every_form
def test_an_empty_fence_is_refused_before_the_lock_is_taken(node, form):
    with Client(node.endpoint) as kv, pytest.raises(FenceRequired):
        change_with(kv, form, lock="l", fence=[])
    assert calls(node) == []


def test_long_keys_beyond_the_limit_of_a_lock_request_are_read_as_usual(node):
    keys = [letter * 1_700 for letter in "abcde"]
    node.store.put(keys[-1].encode(), b"last")
    with Client(node.endpoint) as kv, kv.transaction(lock="l", read=keys) as t:
        assert t.get(keys[-1]).value == b"last"
    assert len(node.named("Acquire")[0].reads) == 4


@pytest.mark.asyncio
@pytest.mark.usefixtures("frequent_renewals")
async def test_cancel_on_loss_ends_the_block(node):
    async with AsyncClient(node.endpoint) as kv:
        with pytest.raises(LockLost):  # noqa: PT012
            async with kv.transaction(lock=kv.lock("l", ttl=60, cancel_on_loss=True)) as t:
                t.put("k", "late")
                node.store.end_leases()
                await asyncio.Event().wait()
    assert value(node) == b"1"


@every_form
@pytest.mark.parametrize("step", ["Acquire", "commit"])
def test_ctrl_c_releases_the_lock(node, form, step):
    def interrupt(request, context):
        signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)
        node.hang(request, context)

    method = COMMITS[form] if step == "commit" else step
    node.script[method] = [interrupt if step == "commit" else lost(interrupt)]
    before = signal.signal(signal.SIGUSR1, signal.default_int_handler)
    try:
        with Client(node.endpoint) as kv:
            with pytest.raises(KeyboardInterrupt):
                change_with(kv, form, lock="l")
            until(lambda: not node.store.lock_requests)
    finally:
        signal.signal(signal.SIGUSR1, before)
