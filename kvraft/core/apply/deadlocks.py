"""Refuses a lock request that would close a cycle in the wait-for graph of lock owners.

A request without an owner counts as a separate owner. A queued request waits for all conflicting
holders and for all conflicting requests ahead of it. Semaphores are ignored, because any holder can
free a permit.

The search is breadth-first in ID order, so all replicas find the same cycle. It visits no part of a
queue twice, but its cost grows with the queue that the request joins. A quick check therefore first
follows the graph backwards from the requesting owner, for whom few requests usually wait.
"""

from collections import deque
from typing import NamedTuple

from kvraft.core.checks.field_checks import shown
from kvraft.core.format.commands import LockMode, Reason
from kvraft.core.format.limits import ApplyLimits
from kvraft.core.format.results import Refused
from kvraft.core.format.versions import trusts_quick_deadlock_check
from kvraft.core.tables.locks import Lock, LockRequest, LockRequests

_SHOWN_STEPS = 16  # maximum cycle length shown in an error; gRPC limits metadata to 8 KiB
_QUICK_STEPS = 256
"""The quick check may take this many steps, and one more for each request of the wanted locks,
which the search would have to visit. The results of stored logs depend on this number.
"""


class Step(NamedTuple):
    """An edge of the wait-for graph: one request waits for a lock behind another request."""

    waiting: LockRequest
    lock: bytes
    other: LockRequest


class SearchTooLongError(Exception):
    """The deadlock search exceeded its step limit."""


class Search:
    """A deadlock search for a lock request that has not been queued yet."""

    def __init__(self, requests: LockRequests, record: LockRequest, steps: int) -> None:
        self._lock_requests = requests
        self._steps_left = steps
        self._record = record
        # The wait-for edges found so far: ID of a blocking request -> (ID of the request that waits
        # for it, lock name). The request being checked has no ID yet, and appears as 0.
        self._edges: dict[int, tuple[int, bytes]] = {}
        # When the search reaches a blocking request, it continues with the waiting requests of the
        # same owner. This maps each such waiting request back to the blocking request.
        self._through: dict[int, int] = {}
        self._owners: set[bytes] = set()
        # Records how far each lock's queue has been searched, separately for readers and writers.
        self._walked: dict[tuple[bytes, bool], int] = {}
        self._open: deque[tuple[int, LockRequest]] = deque([(0, record)])

    def cycle(self) -> list[Step] | None:
        """Return the shortest cycle that the new request would create, or None."""
        edges, owner = self._edges, self._record.owner
        while self._open:
            request_id, record = self._open.popleft()
            for name in record.names:
                for other_id, other in self._obstacles(request_id, record, name):
                    if other_id in edges:
                        continue
                    edges[other_id] = (request_id, name)
                    if other.owner == owner:
                        return self._way_to(other_id)
                    self._follow(other_id, other)
        return None

    def _obstacles(
        self, request_id: int, record: LockRequest, name: bytes
    ) -> list[tuple[int, LockRequest]]:
        lock = self._lock_requests.locks.get(name)
        if lock is None or _is_semaphore(lock):
            return []
        shared = record.mode == LockMode.SHARED
        end = request_id or self._lock_requests.next_id
        walked = self._walked.get((name, shared))
        if walked is not None and walked >= end:
            return []
        self._walked[name, shared] = end
        ids = list(lock.holders.values()) if walked is None else []
        ids += lock.between(walked or 0, end)
        self._spend(len(ids))
        found = [(other_id, self._lock_requests.live(other_id)) for other_id in ids]
        if not shared:
            return found
        return [each for each in found if each[1].mode != LockMode.SHARED]

    def _follow(self, request_id: int, record: LockRequest) -> None:
        if not record.owner:
            if not record.tokens:
                self._through[request_id] = request_id
                self._open.append((request_id, record))
            return
        if record.owner in self._owners:
            return
        self._owners.add(record.owner)
        self._spend(self._lock_requests.owner_count(record.owner))
        for other_id in self._lock_requests.of_owner(record.owner):
            waiting = record if other_id == request_id else self._lock_requests.live(other_id)
            if not waiting.tokens:
                self._through[other_id] = request_id
                self._open.append((other_id, waiting))

    def _way_to(self, other_id: int) -> list[Step]:
        way: list[Step] = []
        while other_id:
            request_id, name = self._edges[other_id]
            waiting = self._lock_requests.live(request_id) if request_id else self._record
            way.append(Step(waiting, name, self._lock_requests.live(other_id)))
            other_id = self._through.get(request_id, 0)
        return way[::-1]

    def _spend(self, steps: int) -> None:
        self._steps_left -= steps
        if self._steps_left < 0:
            raise SearchTooLongError


def refuse_deadlock(
    requests: LockRequests, record: LockRequest, limits: ApplyLimits, version: int
) -> Refused | None:
    """Return an error if queueing the request would cause a deadlock, or None.

    An owner with no other lock request cannot create a cycle.
    """
    if not record.owner or not requests.owner_count(record.owner):
        return None
    may_skip = trusts_quick_deadlock_check(version) or _is_short(requests, limits)
    if may_skip and _cannot_close_cycle(requests, record, limits):
        return None
    return search_deadlock(requests, record, limits)


def _is_short(requests: LockRequests, limits: ApplyLimits) -> bool:
    """Return whether a deadlock search is certain to finish within its step limit.

    A search visits each queue at most twice, and each owner once.
    """
    return 2 * requests.entry_count + len(requests) <= limits.deadlock_steps


def _is_semaphore(lock: Lock) -> bool:
    return lock.mode == LockMode.COUNTED and lock.capacity > 1


def _cannot_close_cycle(requests: LockRequests, record: LockRequest, limits: ApplyLimits) -> bool:
    """Return True if a quick check proves that a request creates no cycle.

    The check collects the requests of all owners that may wait for the requesting owner, directly
    or through others. A cycle needs one of these requests to hold or await a wanted lock.
    """
    wanted = filter(None, map(requests.locks.get, record.names))
    steps = _QUICK_STEPS + sum(len(lock.holders) + len(lock.queue) for lock in wanted)
    steps = min(steps, limits.deadlock_steps)
    owners: set[bytes] = set()
    walked: dict[bytes, int] = {}  # the ID from which each lock's queue has been collected
    waiting = [(0, record)]
    while waiting:
        waiter_id, waiter = waiting.pop()
        if waiter.owner in owners:
            continue
        if waiter.owner:
            owners.add(waiter.owner)
            if requests.owner_count(waiter.owner) > steps:
                return False
        for request_id in requests.of_owner(waiter.owner) if waiter.owner else (waiter_id,):
            for name in requests.live(request_id).names:
                lock, end = requests.locks[name], walked.get(name, requests.next_id)
                behind = [] if _is_semaphore(lock) else lock.between(request_id + 1, end)
                steps -= 1 + len(behind)
                if steps < 0 or name in record.names:
                    return False
                walked[name] = min(request_id + 1, end)
                waiting += [(each, requests.live(each)) for each in behind]
    return True


def search_deadlock(
    requests: LockRequests, record: LockRequest, limits: ApplyLimits
) -> Refused | None:
    """Run the full deadlock search; return an error, or None if there is no cycle."""
    try:
        cycle = Search(requests, record, limits.deadlock_steps).cycle()
    except SearchTooLongError:
        message = (
            "the search for a deadlock looks at more places than the limit deadlock_steps,"
            f" {limits.deadlock_steps}"
        )
        return Refused(Reason.OVERLOAD, message)
    if cycle is None:
        return None
    shown_steps = [_step_in_words(step) for step in cycle[:_SHOWN_STEPS]]
    if len(cycle) > _SHOWN_STEPS:
        shown_steps.append(f"{len(cycle) - _SHOWN_STEPS} more, back to {_whose(record)}")
    return Refused(Reason.DEADLOCK, "; ".join(shown_steps))


def _step_in_words(step: Step) -> str:
    way = "held by" if step.other.tokens else "behind"
    return f"{_whose(step.waiting)} waits for lock {shown(step.lock)} {way} {_whose(step.other)}"


def _whose(record: LockRequest) -> str:
    return shown(record.owner) if record.owner else f"acquisition {shown(record.key)}"
