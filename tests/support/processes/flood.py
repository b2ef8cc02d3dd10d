"""Floods a node of a test with prepared bytes, and observes its process meanwhile."""

import select
import selectors
import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from struct import pack
from typing import NamedTuple

POLL_S = 0.005
WINDOW_S = 0.5
"""The minimum election timeout."""


class Flood(NamedTuple):
    """The behaviour of each connection. A connection that the node closes is opened again."""

    start: bytes
    repeated: bytes = b""
    """Sent endlessly after `start`. Without it, the connection falls silent."""
    reads: bool = True


def _address(endpoint):
    host, _, port = endpoint.rpartition(":")
    return host, int(port)


def _connect(selector, endpoint, flood):
    sock = socket.socket()
    for option in socket.SO_SNDBUF, socket.SO_RCVBUF:
        sock.setsockopt(socket.SOL_SOCKET, option, 1 << 17)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, pack("ii", 1, 0))
    sock.setblocking(False)
    sock.connect_ex(_address(endpoint))
    events = selectors.EVENT_WRITE | (selectors.EVENT_READ if flood.reads else 0)
    selector.register(sock, events, [memoryview(flood.start)])


def _serve(selector, key, events, flood, buffer):
    """Read and write once on a connection. Raise ConnectionError if the node has closed it."""
    sock, rest = key.fileobj, key.data
    if events & selectors.EVENT_READ and not sock.recv_into(buffer):
        raise ConnectionError
    if events & selectors.EVENT_WRITE:
        rest[0] = rest[0][sock.send(rest[0]) :] or memoryview(flood.repeated)
        if not rest[0] and flood.reads:
            selector.modify(sock, selectors.EVENT_READ, rest)
        elif not rest[0]:
            selector.unregister(sock)
            return sock
    return None


def pour(endpoint, flood, connections, stop):
    """Keep `connections` connections flooding until `stop` is set."""
    buffer, silent = bytearray(1 << 18), []
    with selectors.DefaultSelector() as selector:
        for _ in range(connections):
            _connect(selector, endpoint, flood)
        while not stop.is_set():
            for key, events in selector.select(0.05):
                try:
                    with suppress(BlockingIOError):
                        silent += filter(None, [_serve(selector, key, events, flood, buffer)])
                except OSError:
                    selector.unregister(key.fileobj).fileobj.close()
                    _connect(selector, endpoint, flood)
        for sock in *silent, *(key.fileobj for key in selector.get_map().values()):
            sock.close()


def _processor_s(pid):
    """Return for how long a process's main thread has run."""
    return int(Path(f"/proc/{pid}/schedstat").read_text().split()[0]) / 1e9


def memory_bytes(pid, name):
    """Return a figure of /proc/PID/status, such as VmRSS."""
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) << 10 for line in lines if line.startswith(f"{name}:"))


class Observer:
    """Measures a node's stalls in processor time, which a busy machine cannot inflate."""

    def __init__(self, endpoint, pid):
        self._endpoint, self._pid = endpoint, pid
        self.stall_s = 0.0
        """Most processor time that the node used before answering a probe (2 or 3 iterations)."""

    def run(self, stop):
        with socket.create_connection(_address(self._endpoint)) as sock:
            while not stop.wait(POLL_S):
                sock.sendall(b"GET /livez HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n")
                began = ran = _processor_s(self._pid)
                while not select.select([sock], [], [], 0)[0]:  # `ran` was read before the answer
                    self.stall_s = max(self.stall_s, ran - began)
                    select.select([sock], [], [], POLL_S)
                    ran = _processor_s(self._pid)
                assert sock.recv(1 << 16).endswith(b"alive\n")


@contextmanager
def running(job: Callable[[threading.Event], None]) -> Iterator[None]:
    """Run a job on a thread until the block ends."""
    stop = threading.Event()
    thread = threading.Thread(target=job, args=(stop,))
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()
