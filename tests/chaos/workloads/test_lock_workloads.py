"""Workloads of locks and leases against a correct store, and stores with one bug each."""

from random import Random

import pytest

from kvraft_chaos.checkers.verdict import Verdict, worst
from kvraft_chaos.workloads.locks import (
    COUNTER,
    GUARDED,
    LEASES,
    FencedCounter,
    HotKey,
    Lease,
    Lock,
)
from kvraft_chaos.workloads.script import Answer
from tests.support.chaos.lock_store import STALE, LockStore, history

pytestmark = pytest.mark.tier("slow")

LOGS = {FencedCounter: COUNTER, HotKey: COUNTER, Lock: GUARDED, Lease: LEASES}
OFTEN = 0.05
SECONDS = 8


class Wrong(LockStore):
    """Right but for some calls."""

    def __init__(self):
        super().__init__()
        self._rng = Random(7)

    def errs(self):
        return self._rng.random() < OFTEN


class TwoHolders(Wrong):
    def is_free(self, name):
        return super().is_free(name) or self.errs()


class TokenAgain(Wrong):
    def next_token(self):
        return self.token if self.token and self.errs() else super().next_token()


class TokenBack(Wrong):
    def next_token(self):
        token = super().next_token()
        return token - 5_000 if self.errs() else token


class NoFence(Wrong):
    def fenced_put(self, key, argument, _waited_ms):
        return self.write([(key, argument["value"])])


class ForgetfulFence(Wrong):
    def fenced_put(self, key, argument, waited_ms):
        return STALE if self.errs() else super().fenced_put(key, argument, waited_ms)


class StaleGrant(Wrong):
    def locked_add(self, key, argument, waited_ms):
        conflict = Answer("fail", error="Conflict: the key is not as expected")
        return conflict if self.errs() else super().locked_add(key, argument, waited_ms)


class LostAfterCommit(Wrong):
    """A locked change is applied, and reported as a lost lock."""

    def locked_add(self, key, argument, waited_ms):
        answer = super().locked_add(key, argument, waited_ms)
        return STALE if answer and self.errs() else answer


class LockedAddRunsAgain(Wrong):
    def locked_add(self, key, argument, waited_ms):
        answer = super().locked_add(key, argument, waited_ms)
        return super().locked_add(key, argument, waited_ms) if answer and self.errs() else answer


class LossyPut(Wrong):
    def write(self, rows):
        if rows and rows[0][1] is not None and self.errs():
            self.revision += 1
            return Answer("ok", {"mod_revision": self.revision})
        return super().write(rows)


class DoublePut(Wrong):
    def write(self, rows):
        answer = super().write(rows)
        if rows and rows[0][1] is not None and self.errs():
            super().write(rows)
        return answer


class EarlyLease(Wrong):
    def grant(self, key, argument, waited_ms):
        answer = super().grant(key, argument, waited_ms)
        if self.errs():
            self.deadlines[answer.result["lease_id"]] -= argument["ttl_ms"] // 5
        return answer


class DeafLease(Wrong):
    def keep_alive(self, _key, argument, _waited_ms):
        return Answer("ok", {"alive": argument["lease_id"] in self.deadlines})


class TornLease(Wrong):
    def end_lease(self, lease_id):
        keys = self.attached.get(lease_id, [])
        if len(keys) > 1 and self.errs():
            self.write([(keys.pop(), None)])
        super().end_lease(lease_id)


class DeadLease(Wrong):
    """A revoke is acknowledged, and the lease lives on."""

    def revoke(self, key, argument, waited_ms):
        return Answer("ok", {"deleted": 2})


def findings(workload, store, *, loses=False):
    story = history(workload(), store, seconds=SECONDS, loses=loses)
    prefix = LOGS[workload]
    story.log(prefix, *store.log_of(prefix))
    return workload().check(story.events)


@pytest.mark.parametrize("loses", [False, True], ids=["all answered", "answers lost"])
@pytest.mark.parametrize("workload", [FencedCounter, HotKey, Lock, Lease])
def test_each_workload_is_valid_on_a_correct_store(workload, loses):
    found = findings(workload, LockStore(), loses=loses)
    assert {each.verdict for each in found} == {Verdict.VALID}, found


@pytest.mark.parametrize(
    ("workload", "store", "checker"),
    [
        (Lock, TwoHolders, "one holder"),
        (FencedCounter, TwoHolders, "one holder"),
        (Lock, TokenAgain, "tokens"),
        (FencedCounter, TokenAgain, "tokens"),
        (Lock, TokenBack, "tokens"),
        (Lock, NoFence, "fences"),
        (FencedCounter, NoFence, "counters"),
        (FencedCounter, NoFence, "fences"),
        (Lock, ForgetfulFence, "fences"),
        (FencedCounter, ForgetfulFence, "fences"),
        (FencedCounter, StaleGrant, "counters"),
        (FencedCounter, LostAfterCommit, "counters"),
        (FencedCounter, LockedAddRunsAgain, "counters"),
        (FencedCounter, LossyPut, "counters"),
        (FencedCounter, DoublePut, "counters"),
        (HotKey, LossyPut, "counters"),
        (HotKey, DoublePut, "counters"),
        (Lease, EarlyLease, "lease times"),
        (Lease, DeafLease, "lease times"),
        (Lease, TornLease, "lease keys"),
        (Lease, DeadLease, "lease times"),
        (Lease, LossyPut, "lease keys"),
    ],
)
def test_each_workload_detects_a_wrong_store(workload, store, checker):
    found = {each.checker: each for each in findings(workload, store())}
    assert found[checker].verdict is Verdict.INVALID, found
    assert worst(each.verdict for each in found.values()) is Verdict.INVALID
    assert found[checker].contradiction
