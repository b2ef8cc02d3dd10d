"""The expiry queue behaves like a sorted list of deadlines and lease IDs."""

import random

from kvraft.core.tables.expiry_queue import ExpiryQueue


def test_leases_are_due_by_deadline_and_then_by_id() -> None:
    chance, queue, deadlines = random.Random(1), ExpiryQueue(), {}
    for _ in range(2_000):
        lease_id = chance.randrange(1, 30) * 1_000_003
        if lease_id in deadlines:
            queue.remove(deadlines.pop(lease_id), lease_id)
        if chance.random() < 0.6:
            deadlines[lease_id] = chance.randrange(10)
            queue.add(deadlines[lease_id], lease_id)
        now_ms = chance.randrange(10)
        ordered = sorted((deadline, each) for each, deadline in deadlines.items())
        due = [each for deadline, each in ordered if deadline <= now_ms]
        assert (list(queue.due(now_ms)), queue.count_due(now_ms)) == (due, len(due))
        assert queue.first_deadline_ms() == min(deadlines.values(), default=None)
