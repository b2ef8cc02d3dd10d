"""Ctrl-C ends a program that is watching keys."""

import signal
import subprocess
import sys

import pytest

from tests.harness.waiting import own_time

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]


def test_ctrl_c_ends_a_watch_at_once(start):
    node = start()
    code = (
        "import signal, sys; from kvraft_client import Client\n"
        "signal.signal(signal.SIGINT, signal.default_int_handler)\n"  # a shell's & ignores it
        "with Client(sys.argv[1]) as kv:\n"
        "    with kv.watch(prefix='') as watch:\n"
        "        print('watching', flush=True)\n"
        "        for event in watch: pass\n"
    )
    process = subprocess.Popen(
        [sys.executable, "-c", code, node.endpoint], stdout=subprocess.PIPE, stderr=subprocess.PIPE
    )
    try:
        assert process.stdout.readline() == b"watching\n"
        begun = own_time()
        process.send_signal(signal.SIGINT)
        _, errors = process.communicate(timeout=60)
        assert own_time() - begun < 5
        assert b"KeyboardInterrupt" in errors
    finally:
        process.kill()
        process.communicate()


IN_THE_BOOKKEEPING = """
import sys, threading
from grpc import _channel
from kvraft_client import Client

follow = _channel._run_channel_spin_thread

def interrupted(state):
    if threading.current_thread() is threading.main_thread():
        raise KeyboardInterrupt
    follow(state)

_channel._run_channel_spin_thread = interrupted
with Client(sys.argv[1]) as kv:
    if sys.argv[2] == "put":
        kv.put("k", "v")
    for event in kv.watch(prefix="", start_revision=1):
        raise KeyboardInterrupt
"""


@pytest.mark.parametrize("call", ["watch", "put"])
def test_ctrl_c_inside_of_grpc_does_not_hang_the_close(start, call):
    """In gRPC 1.85, closing a channel waits for calls that were interrupted while starting."""
    node = start()
    node.store.put(b"k", b"v")
    run = subprocess.run(
        [sys.executable, "-c", IN_THE_BOOKKEEPING, node.endpoint, call],
        capture_output=True, timeout=60, check=False,
    )  # fmt: skip
    assert b"KeyboardInterrupt" in run.stderr
