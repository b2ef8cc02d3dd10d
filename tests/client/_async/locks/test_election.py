"""Leaders, and jobs that are done once."""

import asyncio
import json
import threading

import grpc
import pytest

from kvraft_client import (
    AlreadyHeld,
    AsyncClient,
    Client,
    InvalidRequest,
    Leader,
    LockLost,
    OutcomeUnknown,
    ProtectionLost,
    StaleFence,
)
from tests.support.client.fake_node import deny

pytestmark = pytest.mark.tier("slow")

STALE = deny(grpc.StatusCode.FAILED_PRECONDITION, "STALE_FENCE")
SCHEDULER = b"kvraft/leader/scheduler"


def test_an_elected_leader_announces_itself(start):
    node = start()
    with Client(node.endpoint) as kv:
        other = kv.election("scheduler")
        with kv.election("scheduler", candidate="me") as election:
            assert election.is_leader
            assert not other.is_leader
            lease_id = election.lock.lease.id
            leader = other.leader()
            assert leader == Leader("me", 1, node.store.entries[SCHEDULER].mod_revision)
            assert kv.put("k", "v", fence=election)
            with pytest.raises(InvalidRequest, match="already the leader"):
                election.campaign()
        assert not election.is_leader
        assert election.lost.is_set()
        with pytest.raises(LockLost):
            kv.put("k", "v", fence=election)
    said, written = node.named("Put")
    (asked,) = node.named("Acquire")
    assert said.lease_id == lease_id  # so that the word goes with the lock
    assert asked.ttl_ms == 10_000
    assert [each.token for each in said.fences] == [1]
    assert [each.token for each in written.fences] == [1]


def test_a_candidate_waits_until_the_leader_resigns(start):
    node = start()
    with Client(node.endpoint) as kv:
        one, two = (kv.election("scheduler", candidate=each) for each in ("one", "two"))
        with pytest.raises(LockLost, match="one is not the leader"):
            _ = one.lost
        one.campaign()
        with pytest.raises(AlreadyHeld):  # one candidate a task or thread
            kv.election("scheduler", candidate="three").campaign(wait=0.1)
        thread = threading.Thread(target=two.campaign)
        thread.start()
        assert not two.is_leader
        one.resign()
        one.resign()
        thread.join(30)
        assert two.is_leader
        assert two.lock.token == 2
        one_again = threading.Thread(target=one.campaign)
        one_again.start()
        two.resign()
        one_again.join(30)
        assert one.is_leader
        one.resign()


def test_a_leader_that_cannot_announce_itself_steps_down(start):
    node = start()
    node.script["Put"] = [STALE]
    with Client(node.endpoint) as kv:
        election = kv.election("scheduler")
        with pytest.raises(StaleFence):
            election.campaign()
        assert not election.is_leader
    assert node.store.lock_requests == []


def test_a_leader_is_notified_that_it_was_replaced(start):
    node = start()
    with Client(node.endpoint) as kv, kv.election("scheduler") as election:
        node.script["Put"] = [STALE]
        with pytest.raises(StaleFence):
            kv.put("k", "v", fence=election)
        assert election.lost.is_set()
        assert not election.is_leader


def test_an_observer_sees_each_leader(store):

    async def main():
        async with AsyncClient(store.endpoints) as kv:
            seen = []
            watching = asyncio.Event()

            async def look():
                async for leader in kv.election("scheduler").observe():
                    seen.append(leader and leader.candidate)
                    watching.set()
                    if seen[-1] == "two":
                        return

            task = asyncio.create_task(look())
            await watching.wait()
            one = await kv.election("scheduler", candidate="one").campaign()
            await kv.delete(SCHEDULER)  # as the end of its lease would
            await one.resign()
            async with kv.election("scheduler", candidate="two", cancel_on_loss=True):
                await asyncio.wait_for(task, 10)
            assert seen == [None, "one", None, "two"]

    asyncio.run(main())


def test_a_key_written_by_another_program_is_no_leader(store):
    with Client(store.endpoints) as kv:
        kv.put(SCHEDULER, "7")
        with pytest.raises(InvalidRequest, match="does not contain a valid leader record"):
            kv.election("scheduler").leader()


# -- once


def marker(node, key=b"kvraft/once/report/monday"):
    return json.loads(node.store.entries[key].value)


def test_a_job_runs_once_for_each_key(start):
    node = start()
    with Client(node.endpoint) as kv:
        runs = []
        for key in ("monday", "monday", "tuesday", "monday"):
            with kv.once("report", key=key) as job:
                if job:
                    begun = marker(node, b"kvraft/once/report/" + key.encode())
                    assert (begun["state"], begun["token"]) == ("running", job.lock.token)
                    kv.put("out", key, fence=job)
                    runs.append(key)
            assert job.ran == bool(job)
        assert runs == ["monday", "tuesday"]
        assert marker(node) == {"state": "done", "token": 1}
    assert len(node.named("Acquire")) == 2  # what is known to be done needs no lock
    assert all(len(each.fences) == 1 for each in node.named("CompareAndSet"))
    assert all(len(each.fences) == 1 for each in node.named("Put"))
    assert node.store.lock_requests == []


def test_two_simultaneous_runs_of_a_job_do_it_once(start):
    node = start()
    runs = []
    inside = threading.Event()
    go_on = threading.Event()
    with Client(node.endpoint) as kv:

        def work():
            with kv.once("report", key="monday") as job:
                if job:
                    runs.append(job.lock.token)
                    inside.set()
                    go_on.wait(10)

        threads = [threading.Thread(target=work) for _ in range(3)]
        for thread in threads:
            thread.start()
        assert inside.wait(10)
        go_on.set()
        for thread in threads:
            thread.join(30)
    assert len(runs) == 1
    assert node.store.lock_requests == []


def fail(kv, **options):
    with kv.once("report", key="monday", **options) as job:
        if job:
            raise ValueError("the work")


def test_a_failed_job_runs_again_only_on_request(start):
    node = start()
    with Client(node.endpoint) as kv:
        with pytest.raises(ValueError, match="the work"):
            fail(kv)
        assert (marker(node)["state"], marker(node)["error"]) == ("failed", "ValueError: the work")
        fail(kv)  # nothing is run
        with pytest.raises(ValueError, match="the work"):
            fail(kv, retry=True)
        with kv.once("report", key="monday", retry=True) as job:
            assert job
        fail(kv, retry=True)  # it is done
    assert node.store.lock_requests == []


def test_a_job_whose_process_died_runs_again_only_on_request(start):
    node = start()
    with Client(node.endpoint) as kv:
        kv.put("kvraft/once/report/monday", '{"state": "running", "token": 3}')
        with kv.once("report", key="monday") as job:
            assert not job
        with kv.once("report", key="monday", retry=True, keep=60.0) as job:
            assert job
    assert node.named("Put")[-1].ttl_ms == 60_000


def test_a_crashed_job_is_distinguished_from_a_running_or_finished_one(start, caplog):
    node = start()

    def asked(kv, **options):
        with kv.once("report", key="monday", **options) as job:
            return bool(job), job.state

    with Client(node.endpoint) as kv, Client(node.endpoint) as worker:
        with worker.once("report", key="monday") as job:
            assert (bool(job), job.state) == (True, "running")
            assert asked(kv) == (False, "running")
        assert job.state == "done"
        assert asked(kv) == (False, "done")
        assert "report" not in caplog.text

        kv.delete(job.marker)
        lock = worker.lock("report").acquire()
        kv.put(job.marker, json.dumps({"state": "running", "token": lock.token}))
        assert asked(kv) == (False, "running")
        lock.release()  # as by the end of its lease
        assert asked(kv) == (False, "crashed")
        (told,) = [each.message for each in caplog.records if "monday" in each.message]
        assert "has crashed and will not run again" in told
        assert marker(node)["state"] == "running"

        with pytest.raises(ValueError, match="the work"):
            fail(kv, retry=True)
        assert asked(kv) == (False, "failed")
        assert "has failed" in caplog.text
        kv.put(job.marker, '{"state": "done"}')  # by hand
        assert asked(kv) == (False, "done")


def test_a_job_that_ends_while_another_worker_polls_has_not_crashed(start, caplog):
    node = start()
    with Client(node.endpoint) as kv:
        kv.put("kvraft/once/report/monday", '{"state": "running", "token": 3}')

        def end(request, context):
            node.store.put(b"kvraft/once/report/monday", b'{"state": "done", "token": 3}')

        node.script["CheckFence"] = [end]
        with kv.once("report", key="monday") as job:
            assert not job
        assert job.state == "done"
        assert "crashed" not in caplog.text


def test_a_job_whose_lock_is_lost_is_not_marked_as_done(start):
    node = start()

    def work(kv):
        with kv.once("report", key="monday") as job:
            assert job
            job.stale()

    with Client(node.endpoint) as kv, pytest.raises(LockLost):
        work(kv)
    assert marker(node)["state"] == "running"


def test_an_error_of_the_job_is_raised_rather_than_one_of_its_marker(start):
    node = start()
    with Client(node.endpoint) as kv:
        node.script["Put"] = [STALE]
        with pytest.raises(ValueError, match="the work"):
            fail(kv)


def test_a_job_does_not_run_if_its_marker_cannot_be_written(start):
    node = start()
    node.script["CompareAndSet"] = [deny(grpc.StatusCode.INTERNAL, "STRANGE", "UNKNOWN")]
    with Client(node.endpoint) as kv, pytest.raises(OutcomeUnknown):
        fail(kv)
    assert node.store.lock_requests == []


def test_an_unexpected_marker_is_an_error(store):
    with Client(store.endpoints) as kv:
        kv.put("kvraft/once/report/monday", "7")
        with pytest.raises(InvalidRequest, match="not a valid run record"):
            fail(kv)


def test_a_job_in_a_task(store):

    async def main():
        async with AsyncClient(store.endpoints) as kv:
            ran = []
            for _ in range(2):
                async with kv.once("report", key="monday", cancel_on_loss=True) as job:
                    ran.append(bool(job))
            assert ran == [True, False]
            with pytest.raises(LockLost):  # noqa: PT012 - the body is it
                async with kv.once("report", key="tuesday", cancel_on_loss=True) as job:
                    job.stale()
                    await asyncio.sleep(20)
            await asyncio.sleep(0)

    asyncio.run(main())


@pytest.mark.parametrize("keep", [0, 0.5, 7 * 86_400, float("nan")])
def test_a_marker_that_cannot_be_kept_is_refused_before_the_work(start, keep):
    node = start()
    with Client(node.endpoint) as kv, pytest.raises(InvalidRequest, match="keep must be"):
        fail(kv, keep=keep)
    assert node.calls == []


def test_entering_a_job_without_checking_whether_it_is_due_is_an_error(start):
    """Otherwise the work would silently run again each time."""
    node = start()
    with Client(node.endpoint) as kv:
        for _ in range(2):
            with pytest.raises(InvalidRequest, match="if job:"), kv.once("report", key="monday"):
                pass
    assert marker(node)["state"] == "done"
    assert node.store.lock_requests == []


def test_different_names_and_keys_are_different_jobs(start):
    """Otherwise the second one would count as done."""
    node = start()
    with Client(node.endpoint) as kv:
        for name, key in (
            ("report", "eu/monday"),
            ("report/eu", "monday"),
            ("report", "eu%2Fmonday"),
        ):
            with kv.once(name, key=key) as job:
                assert job
            assert job.ran
    assert marker(node, b"kvraft/once/report/eu/monday")["state"] == "done"


def test_the_error_for_a_lost_leadership_gives_advice_for_elections(store):
    with (
        Client(store.endpoints) as kv,
        pytest.raises(ProtectionLost, match=r"fence=election.*election\.lost$"),
        kv.election("scheduler"),
    ):
        store.advance(60)
