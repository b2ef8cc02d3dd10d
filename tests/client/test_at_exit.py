"""Clients in use while Python shuts down."""

import pytest

from tests.harness.commands import run_python

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

PROGRAM = """
import atexit, sys
from kvraft_client import Client, actions, conditions, operations

kv = Client(sys.argv[1], timeout=20)
lease = kv.lease(ttl=60).__enter__()
lock, shared = kv.lock("own").acquire(), kv.lock("shared", lease=lease).acquire()
watch = kv.watch("k").__enter__()
atexit.register(lambda: print("atexit", kv.put("k", "v").version, flush=True))

class Last:
    def __init__(self):
        self.itself = self  # so the collector takes it, behind everything else

    def __del__(self, kv=kv, lease=lease, lock=lock, shared=shared, watch=watch):
        for last in LAST:
            try:
                eval(last)
            except Exception as error:
                print(error, flush=True)
            else:
                print("done", flush=True)

last = Last()
"""

CALLS = (
    "kv.put('k', 'v')",
    "kv.get('k')",
    "list(kv.list())",
    "kv.lock('other').acquire()",
    "next(watch)",
    "kv.status()",
    "kv.put('k', 'v', when=~(it := conditions.exists('a')) & it | it)",
    "kv.update('k', actions.add(1))",
    "kv.txn(then=[operations.get('k')])",
)
ENDS = (
    "lock.release()",
    "shared.release()",
    "lease.__exit__(None, None, None)",
    "watch.close()",
    "kv.close()",
)


@pytest.mark.parametrize("last", [CALLS, ENDS, ENDS[::-1]], ids=["calls", "ends", "the other way"])
def test_a_finaliser_that_runs_at_exit_does_not_hang(start, last):
    """Threads no longer run then, so it must not wait for one."""
    program = PROGRAM.replace("LAST", repr(last))
    ended = run_python("-W", "ignore", "-c", program, start().endpoint, timeout=60, check=True)

    said = "cannot make a call: the Python interpreter is shutting down"
    answers = [said if last is CALLS else "done"] * len(last)
    assert ended.stdout.splitlines() == ["atexit 1", *answers]
    assert "Traceback" not in ended.stderr


LOCK_AT_EXIT = """
import atexit, sys
from kvraft_client import Client

@atexit.register
def last():
    with Client(sys.argv[1], timeout=60) as kv:
        lease = kv.leases.grant(600).lease_id  # a lock on a lease ID is checked every second
        lock = kv.lock("last", lease=lease).acquire()
        kv.release_lock("last", lock.token)
        print("checked:", lock.lost.wait(60))
        lock.release()
"""


def test_a_lock_of_an_atexit_function_is_not_reported_as_left_behind(start):
    ended = run_python("-c", LOCK_AT_EXIT, start().endpoint, timeout=120, check=True)

    assert ended.stdout == "checked: True\n"
    assert "has exited" not in ended.stderr


STATUS_AT_EXIT = """
import atexit, sys, threading
from kvraft_client import Client

kv = Client(sys.argv[1], timeout=60)

def report(caller):
    print(caller, [each.error for each in kv.status(timeout=60)], flush=True)

def outlive_main():
    threading.main_thread().join()
    report("thread")

threading.Thread(target=outlive_main).start()
atexit.register(report, "atexit")
"""


def test_status_works_after_the_main_thread_has_ended(start):
    ended = run_python("-c", STATUS_AT_EXIT, start().endpoint, timeout=120, check=True)

    assert ended.stdout.splitlines() == ["thread [None]", "atexit [None]"], ended.stderr
