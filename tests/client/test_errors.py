"""Errors as they come out of another process, and what wrong types are told."""

import pickle
import socketserver
import threading

import pytest

from kvraft_client import Client, ConditionFailed, TransactionConflict, Unreachable
from kvraft_client import operations as op
from kvraft_client._results.keys import Entry
from kvraft_client._results.leases import LeaseGrant
from kvraft_client._results.writes import Unmet
from kvraft_client._text.syntax import TextError

ENTRY = Entry(b"k", b"v", 1, 2, 2, 0)


@pytest.mark.parametrize(
    "error",
    [
        ConditionFailed("no", current=ENTRY, unmet=Unmet(0, (), (ENTRY,))),
        TransactionConflict("changed", keys=[b"k"]),
        TextError("nothing stands here", "value >", 7),
    ],
    ids=lambda error: type(error).__name__,
)
def test_an_error_can_be_pickled(error):
    """Otherwise it breaks a ProcessPoolExecutor, and hangs a multiprocessing.Pool."""
    error.add_note("seen")
    arrived = pickle.loads(pickle.dumps(error))
    assert type(arrived) is type(error)
    assert (str(arrived), vars(arrived)) == (str(error), vars(error))


def test_an_argument_that_is_no_lease_is_refused_by_its_type():
    wrong = pytest.raises(TypeError, match=r"not LeaseGrant: pass its \.lease_id")
    with wrong:
        op.put("k", "v", lease=LeaseGrant(7, 1_000))
    with Client("127.0.0.1:1") as kv, wrong:
        kv.lock("a", lease=LeaseGrant(7, 1_000)).acquire()


class _Other(socketserver.BaseRequestHandler):
    """Something at the endpoint that is no node's port for clients."""

    def handle(self):
        self.request.recv(1_000)
        self.request.sendall(self.server.answer)


@pytest.mark.parametrize(
    ("answer", "cause"),
    [
        (b"", "its peer port"),
        (b"HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\n\r\n", "HTTP port"),
    ],
)
@pytest.mark.usefixtures("few_tries")
def test_a_wrong_port_is_explained(answer, cause):
    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), _Other) as other:
        other.answer, other.daemon_threads = answer, True
        threading.Thread(target=other.serve_forever, args=(0.01,)).start()
        host, port = other.server_address
        try:
            with Client(f"{host}:{port}") as kv:
                (node,) = kv.status()
                with pytest.raises(Unreachable) as told:
                    kv.put("k", "v")
        finally:
            other.shutdown()
    assert f"{cause}: " in str(told.value)
    assert f"{host}:{port}: " in node.problems[0]
    assert cause in node.problems[0]
    assert [each.code for each in node.warnings] == ["CONNECTION_FAILED"]
