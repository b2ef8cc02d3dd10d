"""No thread starts under the client's lock, and every timed wait keeps its limit."""

import re
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from kvraft_client._backends import standby, threads
from kvraft_client._backends.mailbox import Mailbox
from tests.harness.paths import ROOT


def test_the_fixture_notices_a_thread_that_starts_under_the_lock(kv, locked_thread_starts):
    with kv._caller.lock:
        threads.Task(lambda: None, "forbidden")

    assert len(locked_thread_starts) == 1
    locked_thread_starts.clear()


def test_leases_that_start_their_threads_at_once_share_one_group(kv, monkeypatch):
    together, run_within = threading.Barrier(3, timeout=30), standby.run_within

    def run_together(limit_s, function, name):
        if name == "kvraft-leases":
            together.wait()
        return run_within(limit_s, function, name)

    monkeypatch.setattr(standby, "run_within", run_together)
    with ThreadPoolExecutor(3) as pool:
        leases = set(pool.map(lambda _: kv.lease(ttl=60).__enter__(), range(3)))

    assert kv._keeper._renewals[60].leases == leases
    for each in leases:
        each.drop()
    assert not kv._keeper._renewals


def test_a_wait_ends_although_a_signal_handler_runs_past_its_deadline():
    mailbox = Mailbox()
    interrupt = threading.Timer(0.02, signal.pthread_kill, (threading.get_ident(), signal.SIGUSR1))
    rescue = threading.Timer(30, mailbox.put, ("too late",))
    before = signal.signal(signal.SIGUSR1, lambda *_: time.sleep(0.1))
    try:
        rescue.start()
        interrupt.start()
        assert not mailbox.wait(0.08)
    finally:
        rescue.cancel()
        interrupt.join()
        signal.signal(signal.SIGUSR1, before)


def test_messages_that_were_read_without_a_wait_end_no_later_wait():
    mailbox = Mailbox()
    mailbox.put(1)
    mailbox.put(2)

    assert (mailbox.wait(0), mailbox.popleft(), mailbox.popleft()) == (True, 1, 2)
    assert (mailbox.wait(0.001), mailbox.wait(-1)) == (False, False)


def test_no_module_waits_for_a_standard_queue_with_a_timeout():
    timed = re.compile(r"\.get\((timeout=|block=|True)")

    assert [it for it in (ROOT / "client").rglob("*.py") if timed.search(it.read_text())] == []
