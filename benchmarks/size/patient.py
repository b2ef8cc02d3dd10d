"""Measures the longest wait of HTTP clients that open a connection for each put, and never give up.

Each client sends its next request as soon as it has a response, so the node's queues never drain.
"""

import asyncio
import ssl
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, closing
from time import monotonic

import uvloop

from benchmarks.part import READY_S, Figure, Part, Trial
from benchmarks.process import allow_many_files, process_s
from tests.harness.cluster import Tls
from tests.support.net import nginx
from tests.support.net.certificate_files import certificates
from tests.support.net.listeners import context_of

PUT = b"PUT /v1/kv/a HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Length: 1\r\n\r\nx"
LEADER_CPU = "leader µs"
CASES = {
    "few over HTTP": ("few", "HTTP"),
    "many over HTTP": ("many", "HTTP"),
    "few with TLS": ("few", "HTTPS"),
    "many with TLS": ("many", "HTTPS"),
    "few behind nginx": ("few", "nginx"),
}
"""The size that gives each case's number of clients, and their way to the leader."""


async def _put(address: str, tls: ssl.SSLContext | None) -> int:
    """Return the status of one put, or 0 if it got no response."""
    host, _, port = address.rpartition(":")
    try:
        async with asyncio.timeout(READY_S):
            reader, writer = await asyncio.open_connection(
                host, int(port), ssl=tls, ssl_handshake_timeout=tls and READY_S
            )
            with closing(writer):
                writer.write(PUT)
                return int((await reader.read())[9:12] or 0)
    except OSError:
        return 0


async def _load(
    address: str, tls: ssl.SSLContext | None, clients: int, seconds: float
) -> tuple[Counter[int], float]:
    """Return the number of puts by status, and the longest wait."""
    statuses, waits, begun = Counter[int](), [], monotonic()

    async def repeat() -> None:
        while (sent_at := monotonic()) < begun + seconds:
            status = await _put(address, tls)
            statuses[status] += 1
            waits.append(monotonic() - sent_at)

    await asyncio.gather(*(repeat() for _ in range(clients)))
    return statuses, max(waits)


def _measure(trial: Trial) -> Iterator[Figure]:
    allow_many_files()
    for size, way in map(CASES.__getitem__, trial.cases):
        with trial.store.cluster(http=True, metrics=True) as cluster, ExitStack() as stack:
            tls, clients = None, trial.sizes[size]
            if way == "HTTPS":
                files = certificates(cluster.folder)
                cluster.tls, tls = Tls(**files), context_of(files, "http/1.1")
            leader = cluster.start().leader()
            address = leader.http
            if way == "nginx":
                proxy = nginx.in_front_of([address] * len(cluster), cluster.folder, "system")
                address = stack.enter_context(proxy).shown
            name, begun, used_s = f"{clients:,} clients, {way}", monotonic(), process_s(leader.pid)
            statuses, longest_s = uvloop.run(_load(address, tls, clients, trial.sizes["seconds"]))
            cost = {LEADER_CPU: (process_s(leader.pid) - used_s) * 1e6 / statuses.total()}
            succeeded = statuses.pop(200, 0) + statuses.pop(201, 0)
            failed = {f"status {status}": count for status, count in statuses.items()}
            yield Figure(f"{name}: puts per second", succeeded / (monotonic() - begun), cost)
            yield Figure(f"{name}: longest wait, s", longest_s)
            yield Figure(f"{name}: failed or unanswered", statuses.total(), failed, is_fault=True)


SIZES = {"few": (300, 3), "many": (2_000, 5), "seconds": (30.0, 0.3)}
PART = Part(_measure, SIZES, CASES, columns=(LEADER_CPU,), rounds=1, runs_on_etcd=False)
