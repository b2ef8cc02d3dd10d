"""A waiter of `modify(lock=name)` leaves the queue once it can no longer finish in time."""

import random
import time

import pytest

from kvraft_client import DeadlineExceeded
from kvraft_client._policy.margins import FADE_TIMEOUTS, NAMES_MAX, Margins

NAMES = (b"l",)


@pytest.mark.usefixtures("patient")
def test_only_a_call_that_ran_out_of_time_shortens_later_waits(start, connect):
    node, skipped = start(), []
    kv = connect(node, clock=lambda: time.monotonic() + sum(skipped))

    def wait_s(name, work_s=0, **options):
        lock = kv.kv.lock(name, ttl=3_600, **options)
        kv.modify("k", lambda _: skipped.append(work_s) or "v", lock=lock, timeout=200)
        return pytest.approx(node.named("Acquire")[-1].wait_ms / 1_000, abs=10)

    assert [wait_s("l", 150), wait_s("l")] == [200, 200]
    with pytest.raises(DeadlineExceeded):
        wait_s("l", 201)

    assert [wait_s("other"), wait_s("l", wait=200)] == [200, 200]
    assert [wait_s("l"), wait_s("l"), wait_s("l")] == [100, 150, 175]


def test_a_margin_is_twice_the_work_and_fades():
    margins = Margins()
    margins.ran_out(NAMES, 5, 0, work_s=0.25)

    times = [share * 5 * FADE_TIMEOUTS for share in (0, 0.5, 1, 2)]
    assert [margins.margin_s((b"a", b"l"), 5, now) for now in times] == [0.5, 0.25, 0, 0]
    assert margins.margin_s(NAMES, 0.2, 0) == 0.1


def test_the_oldest_of_too_many_margins_is_forgotten():
    margins = Margins()
    for number in range(NAMES_MAX + 1):
        margins.ran_out((b"%d" % number,), 5, 0, work_s=1)

    assert [margins.margin_s((name,), 5, 0) for name in (b"0", b"1")] == [0, 2]


@pytest.mark.parametrize(("callers", "clients"), [(30, 1), (100, 1), (30, 30), (100, 100)])
def test_a_long_queue_keeps_committing_beyond_the_fading_time(callers, clients):
    """Ten calls fit into the timeout of 1 s, and every caller repeats its call at once."""
    chance, margins = random.Random(1), [Margins() for _ in range(clients)]

    def call(caller, at):
        return at, at + 1 - margins[caller % clients].margin_s(NAMES, 1, at), caller

    queue, now, winners = [call(each, chance.random()) for each in range(callers)], 1.0, []
    while now < 2.5 * FADE_TIMEOUTS:
        queue = [call(it[2], it[1] + chance.random() / 100) if it[1] < now else it for it in queue]
        begun, _, caller = min(queue)
        waited_s, work_s = now - begun, chance.uniform(0.08, 0.12)
        now += work_s
        if now < begun + 1:
            margins[caller % clients].finished(NAMES, 1, now, work_s=work_s, waited_s=waited_s)
            winners.append(caller)
        else:
            margins[caller % clients].ran_out(NAMES, 1, now, work_s=work_s)
            winners.append(None)
        queue[caller] = call(caller, now)

    settled = winners[2 * callers :]
    assert max(settled[at : at + 100].count(None) for at in range(0, len(settled), 50)) <= 20
    assert set(settled) >= set(range(callers))
