"""A command that runs under a lock gets the signals that its parent gets."""

import os
import signal
import subprocess
import sys

import pytest

from kvraft.cli.locks.child import Child

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

PARENT = """
import os, signal, sys, threading
from kvraft.cli.locks.child import Child

child = Child(["sh", "-c", f"echo up > {sys.argv[1]}; exec sleep 60"], os.environ, 5)
signal.signal(signal.SIGTERM, lambda number, _: child.signal(number))

def send():
    with open(sys.argv[1]) as started:
        started.read()
    signal.pthread_kill(threading.get_ident(), signal.SIGTERM)

threading.Thread(target=send, daemon=True).start()
sys.exit(child.wait(print))
"""


def test_a_signal_is_passed_on_whichever_thread_received_it(tmp_path):
    """A wait for the child is not interrupted by one that another thread got."""
    pipe = tmp_path / "started"
    os.mkfifo(pipe)
    done = subprocess.run([sys.executable, "-c", PARENT, str(pipe)], check=False, timeout=60)

    assert done.returncode == 128 + 15


@pytest.mark.parametrize("number", [signal.SIGUSR1, signal.SIGTERM])
def test_a_signal_without_permission_does_not_end_the_wait(monkeypatch, tmp_path, number):
    """As to `sudo`. An error would release the lock under the command."""

    def refuse(*_):
        monkeypatch.undo()
        (tmp_path / "refused").touch()
        raise PermissionError

    job = f"until [ -e {tmp_path}/refused ]; do sleep 0.05; done; exit 7"
    child = Child(["sh", "-c", job], os.environ, 5)
    monkeypatch.setattr(os, "kill", refuse)
    monkeypatch.setattr(os, "killpg", refuse)
    child.signal(number)

    assert child.wait(print) == 7
