"""Calls from finalisers and signal handlers during another call of the same thread."""

import signal
import sys
import threading
from contextlib import suppress

import pytest

from kvraft_client import Client, ClientClosed, KvraftError, LockLost, NotApplied, OutcomeUnknown
from tests.harness.commands import run_python
from tests.harness.waiting import until
from tests.support.client.fixtures import use_grpcio

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]


class Interrupting:
    """Runs an action at the given steps of the client's code, as the garbage collector may."""

    def __init__(self, at, action):
        self.at, self.action, self.steps = at, action, 0

    def __call__(self, frame, event, argument):
        if "kvraft_client" in frame.f_code.co_filename:
            self.steps += 1
            if self.steps in self.at:
                self.action()

    def run(self, function):
        sys.setprofile(self)
        try:
            return function()
        finally:
            sys.setprofile(None)


def at_each_step(function, action):
    """Run `function` with the action at every 50th step, each time from another one on."""
    acted = []
    for first in range(1, 51):
        at = range(first, sys.maxsize, 50)
        Interrupting(at, lambda: acted.append(action())).run(function)
    return len(acted)


OUTER = {
    "put": lambda kv: kv.put("outer", "v"),
    "get": lambda kv: kv.get("outer"),
    "lock": lambda kv: kv.lock("outer").acquire().release(),
    "lease": lambda kv: kv.lease(ttl=60.0).__enter__().__exit__(None, None, None),
    "watch": lambda kv: kv.watch("outer", start_revision=1).__enter__().close(),
    "modify": lambda kv: kv.modify("outer", lambda value: (value or b"")[:9] + b"v"),
}


@pytest.mark.tier("release")
@pytest.mark.parametrize("outer", OUTER)
def test_a_nested_write_is_possible_at_any_step_of_another_call(start, outer):
    """As from a finaliser that the garbage collector runs during a call."""
    node = start()
    with Client(node.endpoint, timeout=10.0) as kv:
        kv.put("outer", "v")
        steps = at_each_step(lambda: OUTER[outer](kv), lambda: kv.delete("inner"))
    assert len(node.named("Delete")) == steps > 30


@pytest.mark.parametrize("at", [1, 20, 60, 100, 140, 200])
def test_a_nested_write_is_possible_while_the_client_connects(start, at):
    node = start()
    with Client(node.endpoint, timeout=10.0) as kv:
        Interrupting([at], lambda: kv.delete("inner")).run(lambda: kv.put("outer", "v"))
        assert kv.get("outer").version == 1
    assert len(node.named("Delete")) == 1


@pytest.mark.parametrize("pipeline", [True, False])
def test_a_nested_write_is_possible_on_the_threads_of_the_client(start, pipeline):
    """The thread that reads answers cannot wait for one."""
    node = start(pipeline=pipeline)
    begun = []

    class Once(Interrupting):
        def __init__(self):
            super().__init__([], lambda: kv.delete("inner"))
            self.seen = set()
            self.acts = threading.Lock()

        def __call__(self, frame, event, argument):
            place = threading.current_thread().name, frame.f_code, event, frame.f_lineno
            code = frame.f_code.co_filename
            if "kvraft_client" not in code or place in self.seen:
                return
            if self.acts.acquire(blocking=False):  # nor does the collector run in itself
                self.seen.add(place)
                begun.append(place)
                self.action()
                self.acts.release()

    with Client(node.endpoint, timeout=5.0) as kv:
        threading.setprofile(once := Once())
        try:
            for _ in range(3):
                kv.put("outer", "v", timeout=10.0)
        finally:
            threading.setprofile(None)
        assert once.acts.acquire(timeout=10)  # the client ends without it
    assert len(node.named("Delete")) == len(begun) > 2


@pytest.mark.parametrize("pipeline", [True, False])
def test_a_nested_write_is_possible_before_grpc_threads_are_known(start, pipeline, monkeypatch):
    """The client does not know its connection yet."""
    use_grpcio(monkeypatch)
    node = start(pipeline=pipeline)
    begun = []

    def profile(frame, event, argument):
        if frame.f_code.co_name == "parse_there" and event == "call" and len(begun) < 5:
            begun.append(threading.get_ident())
            kv.delete("inner")

    with Client(node.endpoint, timeout=10.0) as kv:
        threading.setprofile(profile)
        try:
            for _ in range(3):
                kv.put("outer", "v")
        finally:
            threading.setprofile(None)
    assert len(node.named("Delete")) == len(begun) > 2


@pytest.mark.usefixtures("stream_kind")
def test_a_nested_write_is_possible_before_a_stream_is_asked_for_its_first_message(start):
    """That message opens the session, for which the nested write must not wait."""
    node = start()
    begun = []

    def profile(frame, event, argument):
        is_asked = frame.f_code.co_qualname == "PipelineStream._next_message" and event == "call"
        if is_asked and not begun:
            begun.append(threading.get_ident())
            kv.delete("inner", timeout=5.0)

    with Client(node.endpoint, timeout=10.0) as kv:
        threading.setprofile(profile)
        try:
            kv.put("outer", "v")
        finally:
            threading.setprofile(None)
    assert len(node.named("Delete")) == len(begun) == 1


COLLECTED = """
import gc, sys
from kvraft_client import Client

class Owner:
    def __init__(self, key):
        self.key, self.itself = key, self  # only the garbage collector ends it

    def __del__(self):
        kv.delete(self.key)

gc.set_threshold(200)
# One collection deletes up to 200 keys, within the timeout of the call that it interrupts.
with Client(sys.argv[1], timeout=100.0) as kv:
    for number in range(400):
        kv.put(f"k/{number}", "v")
        Owner(f"k/{number}")
    gc.collect()
    print(len(list(kv.list("k/"))))
"""


def test_objects_can_delete_their_keys_when_they_are_collected(start):
    """Runs in its own process, because a node in this one would be affected too."""
    node = start()
    run = run_python("-c", COLLECTED, node.endpoint, timeout=240)
    assert (run.returncode, run.stdout, run.stderr) == (0, "0\n", "")
    assert len({each.key for each in node.named("Delete")}) == 400


def test_locks_and_leases_can_be_queried_at_any_step(start):
    node = start()
    with Client(node.endpoint, timeout=10.0) as kv, kv.lock("l") as lock, kv.lease(ttl=60.0) as one:

        def ask():
            assert (lock.held, one.state, kv.metrics().locks) == (True, "SAFE", 1)
            lock.check()

        assert at_each_step(ask, ask) > 30


def test_a_lock_can_be_released_again_at_any_step_of_its_release(start):
    node = start()
    with Client(node.endpoint, timeout=10.0) as kv:
        for at in range(1, 80):
            lock = kv.lock("l").acquire()
            Interrupting([at], lock.release).run(lock.release)
            assert lock.lost.is_set()


def interrupted(function, *, while_, handler):
    """Run `function`, and `handler` as a signal handler of this thread once `while_` is true."""
    before = signal.signal(signal.SIGUSR1, lambda *_: handler())
    main = threading.main_thread().ident

    def interrupt():
        until(while_)
        signal.pthread_kill(main, signal.SIGUSR1)

    thread = threading.Thread(target=interrupt)
    thread.start()
    try:
        return function()
    finally:
        thread.join()
        signal.signal(signal.SIGUSR1, before)


@pytest.mark.parametrize("method", ["Status", "Open", "Put"])
def test_a_signal_handler_can_write_during_a_write(start, method):
    """Also while the one before it connects, or opens the session that both need."""
    node = start()
    arrived = threading.Event()
    goes_on = threading.Event()

    def hold(request, context):
        arrived.set()
        goes_on.wait(30)

    node.script[method] = [hold]
    with Client(node.endpoint, timeout=20.0) as kv:

        def handler():
            kv.put("of the handler", "v")
            with kv.lock("of the handler", wait=5.0):
                pass
            goes_on.set()

        entry = interrupted(lambda: kv.put("k", "v"), while_=arrived.is_set, handler=handler)
    assert entry.version == 1
    assert [each.key for each in node.named("Put")][-1] in (b"of the handler", b"k")
    assert len(node.store.entries) == 2


@pytest.mark.usefixtures("patient")
def test_a_signal_handler_can_close_the_client_during_a_write(start):
    node = start()
    node.script["Put"] = [node.hang]
    kv = Client(node.endpoint, timeout=20.0)
    with pytest.raises((OutcomeUnknown, ClientClosed)):
        interrupted(lambda: kv.put("k", "v"), while_=lambda: node.named("Put"), handler=kv.close)
    with pytest.raises(NotApplied):
        kv.get("k")


def test_a_handler_can_release_a_lock_whose_loss_is_awaited(start):
    node = start()
    with Client(node.endpoint) as kv:
        lock = kv.lock("l").acquire()
        assert interrupted(
            lambda: lock.lost.wait(30), while_=lambda: node.named("Acquire"), handler=lock.release
        )
        with pytest.raises(LockLost):
            _ = lock.fences


def test_a_client_can_be_closed_at_any_step_of_a_call(start):
    node = start()
    for at in range(1, 200, 7):
        kv = Client(node.endpoint, timeout=10.0)
        with suppress(KvraftError):
            Interrupting([at], kv.close).run(lambda kv=kv: kv.put("k", "v"))
        kv.close()


def test_a_nested_write_is_possible_before_a_watch_has_an_answer(start):
    """The client must recognise the thread of gRPC even before the first call."""
    node = start()
    begun = []

    def profile(frame, event, argument):
        if frame.f_code.co_name != "parse_there" or event != "call" or begun:
            return
        if "Watch" in str(getattr(frame.f_locals.get("parse"), "__self__", "")):
            begun.append(frame)
            kv.put("inner", "v")

    with Client(node.endpoint, timeout=10.0) as kv:
        threading.setprofile(profile)
        try:
            with kv.watch(prefix=""):
                threading.setprofile(None)
        finally:
            threading.setprofile(None)
        assert begun
        assert kv.get("inner").value == b"v"
