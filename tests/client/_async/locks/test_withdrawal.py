"""Waits that another thread ends, and campaigns that must not wait.

`tests/simulation/clients/test_lock_waits.py` covers the asyncio client.
"""

import re
import signal
import threading
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest

from kvraft_client import (
    Client,
    ClientClosed,
    LockWithdrawn,
    NotApplied,
    PermissionDenied,
    Unauthenticated,
)
from kvraft_client._policy.locks import Phase
from tests.harness.paths import ROOT
from tests.harness.waiting import until
from tests.support.client.fake_node import bare
from tests.support.nodes.access_node import closed_node, open_node  # noqa: F401 - fixtures

LIMIT_S = 30.0


@pytest.fixture
def background():
    """Run a function on another thread, and return its future."""
    pool = ThreadPoolExecutor()
    yield pool.submit
    pool.shutdown(wait=False)


@pytest.mark.parametrize("pipeline", [True, False])
def test_a_withdrawn_lock_request_leaves_the_queue(start, background, pipeline):
    node = start(pipeline=pipeline)
    with Client(node.endpoint) as kv, kv.lock("job", ttl=60) as held:
        lock = kv.lock("job", ttl=60)
        waiting = background(lock.acquire)
        until(lambda: lock.phase is Phase.QUEUED)
        lock.release()  # does not end a wait
        assert [lock.withdraw(), lock.withdraw()] == [True, False]
        assert isinstance(waiting.exception(LIMIT_S), LockWithdrawn)
        until(lambda: len(node.store.lock_requests) == len(node.store.leases) == 1)
        assert (held.held, lock.held) == (True, False)


def test_a_withdrawal_before_or_after_the_wait_changes_nothing(store):
    with Client(store.endpoints) as kv:
        for waiter in kv.lock("job"), kv.election("job"):
            assert not waiter.withdraw()
            with waiter:
                assert not waiter.withdraw()
                assert kv.check_fence(*waiter.fences[0])
            assert not waiter.withdraw()


@pytest.mark.parametrize("call", ["Acquire", "Confirm", "Put"])
def test_a_leadership_that_races_with_a_withdrawal_is_given_up(start, call):
    node, seen = start(), []
    with Client(node.endpoint) as kv:
        election = kv.election("job", ttl=60)
        node.script[call] = [lambda *_: seen.append((election.withdraw(), election.is_leader))]
        with pytest.raises(LockWithdrawn):
            election.campaign()
        until(lambda: node.named("Release") and not node.store.leases)
        assert seen == [(True, False)]
        with election:
            assert election.is_leader


def test_a_signal_handler_withdraws_the_wait_of_its_own_thread(store, background):
    def interrupt():
        until(lambda: kv.describe_lock("job").waiters)
        signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)

    with Client(store.endpoints) as kv, kv.lock("job", ttl=60, owner="other"):
        election = kv.election("job")
        before = signal.signal(signal.SIGUSR1, lambda *_: election.withdraw())
        try:
            background(interrupt)
            with pytest.raises(LockWithdrawn):
                election.campaign(wait=LIMIT_S)
        finally:
            signal.signal(signal.SIGUSR1, before)


def test_a_withdrawn_job_stays_due(store, background):
    with Client(store.endpoints) as kv, kv.lock("job", ttl=60):
        job = kv.once("job", key="today")
        waiting = background(job.__enter__)
        until(job.lock.withdraw)
        assert isinstance(waiting.exception(LIMIT_S), LockWithdrawn)
        assert kv.get(job.marker) is None


@pytest.mark.parametrize("error", [type(None), LockWithdrawn, ClientClosed])
def test_a_campaign_in_an_outage_ends_by_recovery_withdrawal_or_close(
    store, background, caplog, error
):
    with Client(store.endpoints) as kv:
        store.cut()
        election = kv.election("job")
        waiting = background(election.campaign)
        until(lambda: any(each.module == "lock_wait" for each in caplog.records))
        {LockWithdrawn: election.withdraw, ClientClosed: kv.close}.get(error, store.heal)()
        assert isinstance(waiting.exception(LIMIT_S), error)
        election.resign()


def test_a_campaign_with_a_refused_credential_fails(closed_node, background):  # noqa: F811
    for token, error in (
        ("kvr_" + "5ec2e7" * 10, Unauthenticated),
        (closed_node.user("reader", "read job"), PermissionDenied),
        (closed_node.user("locker", "lock job"), PermissionDenied),  # may not announce itself
    ):
        election = closed_node.client(token=token).election("job")
        assert isinstance(background(election.campaign).exception(LIMIT_S), error)
        assert closed_node.admin.describe_lock("job") is None


def test_a_campaign_that_a_proxy_refuses_fails(start, background):
    node = start()
    node.script["Acquire"] = [bare(grpc.StatusCode.UNAUTHENTICATED)] * 1_000
    with Client(node.endpoint) as kv:
        assert isinstance(background(kv.election("job").campaign).exception(LIMIT_S), NotApplied)


def test_a_campaign_in_the_wrong_cluster_fails(start, background):
    with Client(start().endpoint, cluster="another") as kv:
        assert isinstance(background(kv.election("job").campaign).exception(LIMIT_S), NotApplied)


def test_the_example_of_the_manual(store, capsys):
    page = (ROOT / "docs/reference/client-runtime.md").read_text()
    section = page.split("## Withdrawing a request")[1]
    for code in re.findall(r"```python\n(.*?)```", section, re.DOTALL):
        exec(re.sub(r'"127[^"]*"', repr(store.endpoints), code), {})
    assert capsys.readouterr().out == "withdrawn\n"
