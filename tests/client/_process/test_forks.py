"""A forked process and the clients of its parent."""

import os

import pytest

from tests.harness.commands import run_python

PROGRAM = """
import os, sys
from kvraft_client import Client, ClientClosed

used, unused = Client(sys.argv[1]), Client(sys.argv[1])
with used.lock("a") as lock:
    child = os.fork()
    if child == 0:
        try:
            used.put("k", "v")
        except ClientClosed as error:
            print(error, flush=True)
        unused.put("of the child", "v")
    else:
        os.waitpid(child, 0)
        used.put("k", "v", fence=lock)
if child == 0:
    used.close()
    os._exit(0)
used.close()
"""


BUSY = """
import multiprocessing, os, subprocess, sys, threading
from kvraft_client import Client

def write(number):
    with Client(sys.argv[1]) as kv:
        return kv.put(f"child/{number}", "v").version

with Client(sys.argv[1]) as kv, kv.lock("a", ttl=120) as lock:
    over = threading.Event()
    def go_on():
        while not over.is_set():
            kv.put("parent", "v", fence=lock)
    writer = threading.Thread(target=go_on)
    writer.start()
    for _ in range(5):
        with multiprocessing.get_context("fork").Pool(4) as pool:
            print(pool.map_async(write, range(8)).get(60))
    also = {"preexec_fn": int, "close_fds": False}
    for _ in range(20):
        print(subprocess.run(["true"], user=os.getuid(), **also).returncode)
    over.set()
    writer.join()
    lock.check()
"""

pytestmark = [
    pytest.mark.tier("slow"),
    pytest.mark.skipif(not hasattr(os, "fork"), reason="there is no fork here"),
    pytest.mark.usefixtures("forked_nodes"),
]


def run(program, node):
    """Run it with what gRPC itself would do: nodes in this process may have changed that."""
    environment = {name: each for name, each in os.environ.items() if name != "GRPC_EXPERIMENTS"}
    done = run_python("-W", "ignore", "-c", program, node.endpoint, env=environment, timeout=120)
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_a_forked_process_does_not_share_the_sessions_and_locks_of_its_parent(start):
    """Its mutations must not count as copies of the parent's, nor its end release their lock."""
    node = start()
    output = run(PROGRAM, node)

    assert "create a new one after a fork" in output
    assert [each.key for each in node.named("Put")] == [b"of the child", b"k"]
    assert len(node.named("Release")) == 1


def test_processes_forked_from_a_busy_process_can_use_the_store(start):
    """gRPC can end a forked process, and a process pool would wait for it for ever."""
    node = start()
    lines = run(BUSY, node).splitlines()

    assert [each.count("1") for each in lines[:1]] == [8]
    assert len(lines) == 25
    assert set(lines[5:]) == {"0"}
    assert len(node.named("Acquire")) == 1


FORKS = """
import os
from kvraft_client import Client, InvalidRequest
from kvraft_client.testing import MemoryStore

with MemoryStore() as store:
    if not os.fork():
        for use in (lambda: Client(store.endpoints), lambda: store.advance(1)):
            try:
                use()
            except InvalidRequest as refused:
                print("use the fixture kvraft_cluster" in str(refused), flush=True)
        os._exit(0)
    os.wait()
"""


def test_a_forked_process_cannot_use_its_parents_store():
    done = run_python("-c", FORKS, timeout=30, check=True)
    assert done.stdout == "True\nTrue\n"
