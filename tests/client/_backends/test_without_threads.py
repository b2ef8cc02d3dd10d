"""A process that may start no more threads: gRPC would end it, or wait forever."""

import _thread
import os
import subprocess
import sys

import pytest

from kvraft_client import Client, Exhausted
from tests.support.client.fake_node import FakeNode

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

FIRST = """
import sys
from kvraft_client import Client, Exhausted
with Client(sys.argv[1], timeout=3) as kv:
    try:
        kv.get("a")
    except Exhausted:
        print("refused")
"""
LATER = """
import sys, threading
from kvraft_client import Client, Exhausted, KvraftError
with Client(sys.argv[1], timeout=3) as kv:
    kv.put("a", "1")
    stop = threading.Event()
    try:
        while True:
            threading.Thread(target=stop.wait, daemon=True).start()
    except RuntimeError:
        pass
    for call in (kv.status, lambda: next(iter(kv.watch("a")))):
        try:
            call()
        except Exhausted:
            print("refused")
    try:
        with kv.lease(ttl=5):
            pass
    except KvraftError as error:
        print("not renewed:", error)
    print(kv.get("a").value)
"""


@pytest.fixture
def node():
    started = FakeNode()
    yield started
    started.stop()


def test_a_client_that_gets_no_thread_can_be_closed(node, monkeypatch):
    def refuse(*_arguments):
        raise RuntimeError("can't start new thread")

    with Client(node.endpoint, timeout=3) as kv:
        monkeypatch.setattr(_thread, "start_new_thread", refuse)
        with pytest.raises(Exhausted, match="can start no more threads: raise its limit"):
            kv.get("k")
        monkeypatch.undo()
        assert kv.get("k") is None


@pytest.mark.skipif(os.geteuid() != 0, reason="needs another user, as root has no such limit")
@pytest.mark.parametrize(
    ("code", "processes", "printed"),
    [
        (FIRST, 2, "refused\n"),
        (FIRST, 7, "refused\n"),
        (LATER, 40, "refused\nrefused\nnot renewed: this process can start no more threads: "),
    ],
    ids=["none", "too few", "no more"],
)
def test_a_client_under_a_limit_goes_on_or_ends(node, code, processes, printed):
    # The program limits itself: a process full of gRPC's threads should not fork without exec.
    # The user may read all files, because Python or the checkout can be in root's home.
    another_user = ["setpriv", "--reuid=54321", "--regid=54321", "--clear-groups"]
    another_user += [f"--{kind}-caps=+dac_read_search" for kind in ("inh", "ambient")]
    run = {"cwd": "/", "capture_output": True, "text": True, "timeout": 30}
    limit = (
        f"import resource; resource.setrlimit(resource.RLIMIT_NPROC, ({processes}, {processes}))\n"
    )
    done = subprocess.run(
        [*another_user, sys.executable, "-c", limit + code, node.endpoint], check=False, **run
    )
    assert done.stdout.startswith(printed), done.stderr
    assert done.returncode == 0
    assert code is FIRST or done.stdout.endswith("b'1'\n")
