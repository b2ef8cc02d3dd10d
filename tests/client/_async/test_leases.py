"""Leases over real gRPC, with a clock that a test can move."""

import asyncio
import threading
from unittest import mock

import grpc
import pytest

from kvraft_client import (
    AsyncClient,
    Client,
    InvalidRequest,
    LeaseDescription,
    LeaseGrant,
    LeaseLost,
    LeaseNotFound,
    LeaseState,
    OutcomeUnknown,
    actions,
    operations,
)
from kvraft_client._backends import threads
from kvraft_client._process.clocks import boot_time
from kvraft_client._sync.leases import Lease
from kvraft_client.conditions import exists
from tests.harness.waiting import eventually, own_time, until
from tests.support.client.fake_node import bare, deny
from tests.support.client.moved_clock import Clock

pytestmark = pytest.mark.tier("slow")

GONE = deny(grpc.StatusCode.NOT_FOUND, "LEASE_NOT_FOUND")


def test_leases_by_id(start, connect):
    node = start()
    kv = connect(node)
    for each in (9, 11, 13):
        node.store.grant(each, 5_000)

    run = kv.kv.leases

    def do(call):
        if isinstance(kv.kv, Client):
            result = call(run)
            return list(result) if hasattr(result, "__next__") else result

        async def go():
            result = call(run)
            if hasattr(result, "__anext__"):
                return [each async for each in result]
            return await result

        return kv.runner.run(go())

    assert do(lambda leases: leases.grant(2.5, lease_id=7)) == LeaseGrant(7, 2_500)
    assert do(lambda leases: leases.keep_alive(7)) == LeaseGrant(7, 2_500)
    for key in b"a", b"\xff":
        node.store.put(key, b"", lease_id=7)
    node.store.advance(2)
    assert do(lambda leases: leases.describe(7)) == LeaseDescription(7, 2_500, 500, (b"a", b"\xff"))
    assert [each.lease_id for each in do(lambda leases: leases.list())] == [7, 9, 11, 13]
    assert do(lambda leases: leases.revoke(7)) == 2
    with pytest.raises(LeaseNotFound):
        do(lambda leases: leases.keep_alive(7))
    with pytest.raises(LeaseNotFound):
        do(lambda leases: leases.revoke(7))


def test_a_lease_is_granted_kept_and_revoked(start):
    node, clock = start(), Clock()
    with Client(node.endpoint, clock=clock) as kv:
        with kv.lease(ttl=60.0) as lease:
            entry = kv.put("workers/7", b"up", lease=lease)
            for _ in range(3):  # longer than the TTL
                clock.ahead_s += 25.0
                until(lambda: lease.remaining_s > 50)

            assert entry.lease_id == lease.id
            assert lease.state is LeaseState.SAFE
            assert lease.remaining_s <= 57
            assert not lease.lost.is_set()
        assert lease.state is LeaseState.LOST
        assert lease.lost.is_set()
    assert [request.lease_id for request in node.named("Revoke")] == [lease.id]


def test_an_async_lease_is_granted_kept_and_revoked(start):
    node = start()

    async def main():
        clock = Clock()
        async with AsyncClient(node.endpoint, clock=clock) as kv:
            async with kv.lease(ttl=60.0) as lease:
                await kv.put("workers/7", b"up", lease=lease)
                async with asyncio.timeout(10):
                    for _ in range(3):  # longer than the TTL
                        clock.ahead_s += 25.0
                        await eventually(lambda: lease.remaining_s >= 50)
                lease.check()

                assert lease.state is LeaseState.SAFE
            with pytest.raises(LeaseLost):
                lease.check()
            with pytest.raises(LeaseLost):
                await kv.put("workers/7", b"up", lease=lease)

    asyncio.run(main())
    assert len(node.named("Revoke")) == 1
    assert len(node.named("Put")) == 1


def test_an_async_lease_reports_its_loss(start):
    node = start()

    async def main():
        async with AsyncClient(node.endpoint) as kv, kv.lease(ttl=1.0) as lease:
            node.store.end_leases()
            async with asyncio.timeout(10):
                await lease.lost.wait()

            assert lease.state is LeaseState.LOST

    asyncio.run(main())
    assert node.named("Revoke") == []


def test_an_answer_that_the_lease_has_ended_ends_it_at_once(start):
    node = start()
    with Client(node.endpoint) as kv, kv.lease(ttl=1.0) as lease:
        node.store.end_leases()

        assert lease.lost.wait(10)
        with pytest.raises(LeaseLost, match=f"lease {lease.id} is lost"):
            lease.check()
    assert node.named("Revoke") == []


def test_a_lease_of_a_cluster_that_was_restored_is_lost_though_its_number_is_there(start):
    node = start()
    with Client(node.endpoint) as kv, kv.lease(ttl=1.0) as lease:
        node.store.cluster_id += 1

        assert lease.lost.wait(10)
    assert node.named("Revoke") == []


def test_without_an_answer_a_lease_is_first_in_jeopardy_and_then_lost(start):
    node = start()
    with Client(node.endpoint) as kv, kv.lease(ttl=3.0) as lease:
        since = own_time()
        node.script["KeepAlive"] = [bare(grpc.StatusCode.UNAVAILABLE)] * 1_000
        until(lambda: lease.state is LeaseState.JEOPARDY)
        assert boot_time() - lease.renewed_at >= 1.5

        assert lease.lost.wait(10)
        assert boot_time() - lease.renewed_at >= 2.85
        assert own_time() - since < 5
    assert 1 < len(node.named("KeepAlive")) < 100


def test_renewals_go_to_another_node_when_one_hangs(start):
    first, second = start(2)
    with Client([first.endpoint, second.endpoint]) as kv, kv.lease(ttl=4.0) as lease:
        first.script["KeepAlive"] = [first.hang] * 100
        until(lambda: len(second.named("KeepAlive")) >= 2)

        assert lease.state is not LeaseState.LOST


def test_renewals_go_to_another_node_when_one_dies(start):
    first, second = start(2)
    with Client([first.endpoint, second.endpoint]) as kv, kv.lease(ttl=4.0) as lease:
        first.stop()
        first.store.leader = "n2"
        until(lambda: len(second.named("KeepAlive")) >= 3)

        until(lambda: lease.state is LeaseState.SAFE)


def test_a_lease_is_lost_after_a_long_suspension(start):
    node, clock = start(), Clock()
    with Client(node.endpoint, clock=clock) as kv, kv.lease(ttl=3_600.0) as lease:
        assert lease.state is LeaseState.SAFE

        clock.ahead_s = 3_500.0

        assert lease.state is LeaseState.LOST
        with pytest.raises(LeaseLost):
            kv.put("k", "v", lease=lease)
        assert lease.lost.is_set()
    assert node.named("Put") == []


@pytest.mark.usefixtures("patient")
def test_a_lease_is_renewed_at_once_after_a_short_suspension(start):
    node, clock = start(), Clock()
    may_answer = threading.Event()
    node.script["KeepAlive"] = [lambda *_: may_answer.wait(30) and None]
    with Client(node.endpoint, clock=clock) as kv, kv.lease(ttl=3_600.0) as lease:
        clock.ahead_s = 2_000.0

        assert lease.state is LeaseState.JEOPARDY

        may_answer.set()
        until(lambda: lease.state is LeaseState.SAFE)
    assert len(node.named("KeepAlive")) == 1


def test_a_failed_put_marks_its_lease_as_lost(start):
    node = start()
    with Client(node.endpoint) as kv, kv.lease(ttl=60.0) as lease:
        node.script["Put"] = [GONE]
        node.script["CompareAndSet"] = [GONE]
        with pytest.raises(LeaseNotFound):
            kv.put("k", "v", lease=lease)

        assert lease.state is LeaseState.LOST
        assert lease.lost.is_set()


def test_a_lease_is_used_once_and_not_before_it_is_granted(store):
    with Client(store.endpoints) as kv:
        lease = kv.lease(ttl=60.0)
        assert lease.state is LeaseState.LOST
        with pytest.raises(LeaseLost, match="not granted yet"):
            _ = lease.id
        with pytest.raises(LeaseLost, match="not granted yet: use it inside its `with` block"):
            kv.put("k", "v", lease=lease)
        with lease:
            pass
        with pytest.raises(LeaseLost, match="already used"), lease:
            pass


def test_a_bad_ttl_is_refused_before_anything_is_sent(store):
    with Client(store.endpoints) as kv, pytest.raises(InvalidRequest, match="ttl must be"):
        kv.lease(ttl=-1)


def test_an_unknown_grant_does_not_enter_the_block(start):
    node = start()
    node.script["Grant"] = [bare(grpc.StatusCode.UNAVAILABLE)]
    with (
        Client(node.endpoint, exactly_once=False) as kv,
        pytest.raises(OutcomeUnknown),
        kv.lease(ttl=1.0),
    ):
        raise AssertionError("the body must not run")


def test_a_revoke_that_fails_is_logged_and_does_not_hide_the_bodys_result(start, caplog):
    node = start()
    node.script["Revoke"] = [bare(grpc.StatusCode.INTERNAL)]
    with Client(node.endpoint, exactly_once=False) as kv, kv.lease(ttl=5.0):
        pass

    assert "was not revoked" in caplog.text


def test_closing_the_client_ends_renewals(store):
    kv = Client(store.endpoints)
    with kv.lease(ttl=9.0) as lease:
        kv.close()
        renewals = lease._renewals._task._thread
        renewals.join(8)

        assert not renewals.is_alive()  # it did not spin until its deadline
        assert lease.lost.is_set()


def test_leaving_a_long_lease_waits_no_longer_than_a_call(start, monkeypatch):
    """It does not wait for an unanswered renewal, which may take a sixth of the TTL."""
    monkeypatch.setattr("kvraft_client._policy.leases.RENEWALS_PER_TTL", 100_000)
    node = start()
    node.script["KeepAlive"] = [node.hang] * 100
    with Client(node.endpoint, timeout=4.0) as kv:
        with kv.lease(ttl=3_600.0):
            until(lambda: node.named("KeepAlive"))
            begun = own_time()
        assert own_time() - begun < 15


@pytest.mark.asyncio
async def test_leases_that_are_due_soon_are_renewed_together(start):
    node, now = start(), [boot_time()]
    # Without max_block=0, the watchdog would take over the renewals if the loop were late.
    async with AsyncClient(node.endpoint, timeout=60.0, clock=lambda: now[0], max_block=0) as kv:
        leases = [kv.lease(ttl=9.0) for _ in range(300)]
        for each in leases:
            await each.__aenter__()
            now[0] += 0.001
        now[0] += 3.0
        await eventually(lambda: len(node.named("KeepAlive")) >= len(leases))

        told = kv.metrics()
        renewals = told.attempts - told.mutations - told.sessions
        assert renewals == 2  # at most 256 leases in one


def test_a_lease_that_is_due_before_the_others_is_renewed_in_time(store):
    """Its grant took so long that little is left of it, and the others have just been renewed."""
    with Client(store.endpoints) as kv, kv.lease(ttl=60.0):
        late = Lease(kv._caller, kv._keeper, ttl_ms=60_000)
        late._adopt(kv.leases.grant(60.0).lease_id, 60.0, kv._caller.now() - 48.0)

        until(lambda: late.state is LeaseState.SAFE)
        late.abandon()


def test_an_ended_lease_is_not_true(store):
    with Client(store.endpoints) as kv:
        with kv.lease(ttl=3.0) as lease:
            assert lease
        assert not lease


@pytest.mark.usefixtures("frequent_renewals")
def test_a_failed_start_of_renewals_does_not_affect_later_leases(start, monkeypatch):
    """As on a machine without free threads. Later leases of that TTL must not join a dead group."""
    node = start()
    with Client(node.endpoint) as kv:
        kv.put("k", "v")
        with monkeypatch.context() as patch:
            patch.setattr(threads, "Task", mock.Mock(side_effect=RuntimeError("no thread")))
            with pytest.raises(RuntimeError, match="no thread"):
                kv.lease(ttl=60.0).__enter__()

        with kv.lease(ttl=60.0) as later:
            until(lambda: len(node.named("KeepAlive")) > 3)
            until(lambda: later.state is LeaseState.SAFE)


@pytest.mark.asyncio
@pytest.mark.usefixtures("frequent_renewals")
async def test_a_lease_taken_while_the_event_loop_ends_is_renewed(start):
    node = start()
    async with AsyncClient(node.endpoint) as kv:
        first = await kv.lease(ttl=60.0).__aenter__()
        await eventually(lambda: node.named("KeepAlive"))
        tasks = asyncio.all_tasks() - {asyncio.current_task()}
        for each in tasks:
            if "lease" in each.get_name():
                each.cancel()
        await asyncio.sleep(0)

        async with kv.lease(ttl=60.0) as later, asyncio.timeout(10):
            renewed = len(node.named("KeepAlive"))
            await eventually(lambda: len(node.named("KeepAlive")) >= renewed + 4)
        assert not first.lost.is_set() or later.id != first.id


def test_an_update_can_detach_its_key(start):
    """A paid ticket stays when the hold ends that it came from."""
    node = start()
    node.store.grant(5, 60_000)
    with Client(node.endpoint) as kv:
        for key in "abc":
            kv.put(key, "held", lease=5)
        assert kv.update("a", actions.set("paid")).entry.lease_id == 5
        assert kv.update("a", actions.set("paid"), keep_lease=False).entry.lease_id == 0
        assert kv.update("b", keep_lease=False).entry == "held"
        kv.txn(then=[operations.update("c", keep_lease=False)])
        kv.txn(then=[operations.update("c", actions.add(1), lease=5)], when=~exists("c"))
        assert [kv.get(key).lease_id for key in "abc"] == [0, 0, 0]

        named = [[*each.must_understand] for each in (*node.named("Update"), *node.named("Txn"))]
        assert named == [[], ["detach"], ["detach"], ["detach"], []]
        for refused in (
            lambda: kv.update("a", keep_lease=False, lease=5),
            lambda: operations.update("a", actions.add(1), keep_lease=False, ttl=5),
            lambda: kv.update("a"),
        ):
            with pytest.raises(InvalidRequest, match=r"at most one of|at least one action"):
                refused()
