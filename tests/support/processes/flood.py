"""Floods a node of a test with prepared bytes, and observes the nodes' processes meanwhile."""

import select
import selectors
import socket
import threading
import time
from collections import deque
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


def _scheduled_s(pid):
    """Return for how long a process's main thread has run, and has waited for a processor."""
    ran, waited, _ = Path(f"/proc/{pid}/schedstat").read_text().split()
    return int(ran) / 1e9, int(waited) / 1e9


def memory_bytes(pid, name):
    """Return a figure of /proc/PID/status, such as VmRSS."""
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) << 10 for line in lines if line.startswith(f"{name}:"))


class Observer:
    """Measures a node's stalls in processor time, which a busy machine cannot inflate."""

    def __init__(self, endpoint, pid, all_pids):
        self._endpoint, self._pid, self._all_pids = endpoint, pid, all_pids
        self.stall_s = 0.0
        """Most processor time that the node used before answering a probe (2 or 3 iterations)."""
        self.starved_s = 0.0
        """Longest time within an election timeout for which the machine held back a node."""
        self._samples = deque()

    def run(self, stop):
        with socket.create_connection(_address(self._endpoint)) as sock:
            while not stop.wait(POLL_S):
                sock.sendall(b"GET /livez HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n")
                began = ran = _scheduled_s(self._pid)[0]
                self._sample()
                while not select.select([sock], [], [], 0)[0]:  # `ran` was read before the answer
                    self.stall_s = max(self.stall_s, ran - began)
                    select.select([sock], [], [], POLL_S)
                    self._sample()
                    ran = _scheduled_s(self._pid)[0]
                assert sock.recv(1 << 16).endswith(b"alive\n")

    def _sample(self):
        samples, now = self._samples, time.monotonic()
        halted_s = now - samples[-1][0] if samples else 0.0
        samples.append((now, waits := [_scheduled_s(pid)[1] for pid in self._all_pids]))
        while len(samples) > 1 and samples[1][0] < now - WINDOW_S:
            samples.popleft()
        waited_s = max(after - before for before, after in zip(samples[0][1], waits, strict=True))
        self.starved_s = max(self.starved_s, halted_s, waited_s)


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
