"""Fails every client test in which a thread starts under a client's lock.

`Thread.start` waits for the new thread, which may first run a finaliser that needs that lock.
"""

import _thread
import gc
import sys
import threading
import traceback
import weakref

import pytest

from kvraft_client._backends.client_state import ClientState

GRPC_POLLER = "_poll_wrapper"
"""grpc.aio starts this thread with its first channel. A finaliser cannot await a client's call."""


@pytest.fixture(autouse=True)
def locked_thread_starts():
    """The stacks of the forbidden starts."""
    clients, stacks, collector = [], [], [None]
    initialise, start = ClientState.__init__, threading.Thread.start
    start_new = _thread.start_new_thread

    def register(state, *arguments):
        initialise(state, *arguments)
        clients.append(weakref.ref(state.lock))

    def note_collection(phase, _info):
        collector[0] = threading.get_ident() if phase == "start" else None

    def check():
        # A finaliser may interrupt the lock's holder, but no other collection can begin meanwhile.
        # Tests imitate finalisers with a profile function.
        is_finaliser = collector[0] == threading.get_ident() or sys.getprofile() is not None
        locks = [] if is_finaliser else [each() for each in clients]
        if any(each is not None and each._is_owned() for each in locks):
            stacks.append("".join(traceback.format_stack(limit=12)))

    def checked_start(thread):
        if GRPC_POLLER not in thread.name:
            check()
        start(thread)

    def checked_start_new(*arguments):
        check()
        return start_new(*arguments)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(ClientState, "__init__", register)
        patch.setattr(threading.Thread, "start", checked_start)
        patch.setattr(_thread, "start_new_thread", checked_start_new)
        gc.callbacks.append(note_collection)
        yield stacks
        gc.callbacks.remove(note_collection)
    assert not stacks, f"a thread started under a client's lock:\n{stacks[0]}"
