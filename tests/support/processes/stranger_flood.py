"""A program whose strangers hold all that they can on one node, and renew what they lose.

Arguments: the client, HTTP and metrics ports on 127.0.0.1, and the CA's file or "". The program
prints a line once every stranger has connected, and ends after `LIMIT_S`.
"""

import asyncio
import json
import ssl
import sys
from contextlib import closing, suppress
from itertools import cycle

from kvraft.v1 import access_pb2, kv_pb2
from tests.support.net.raw_http2 import call, data, headers, message, opening

LIMIT_S = 120
RENEW_S = 0.5
HOLDERS = [f"127.0.0.{number}" for number in range(2, 6)]
GUESSERS = [f"127.0.0.{number}" for number in range(10, 70)]
"""The guessers must fit into the 64 connections of the smallest port under test."""
CONNECTIONS = 40
"""Idle connections of each holder on each port."""
STREAMS = 4_096
"""The most that a connection allows. Five such connections would exceed the limit on streams."""
METHODS = (
    "KVService/Pipeline",
    "LeaseService/KeepAlive",
    "/etcdserverpb.Watch/Watch",
    "/etcdserverpb.Lease/LeaseKeepAlive",
    "KVService/Put",  # its request never arrives
)
HEALTH_WATCH = "/grpc.health.v1.Health/Watch"


def streams(build, count=STREAMS):
    return opening() + b"".join(map(build, range(1, 2 * count, 2)))


def guess_over_http():
    body = json.dumps({"name": "ann", "password": "wrong"}).encode()
    return b"POST /v3/auth/authenticate HTTP/1.1\r\nHost: localhost\r\n" + (
        b"Content-Length: %d\r\n\r\n%b" % (len(body), body)
    )


def guessers(client, http, tls):
    """Yield each guesser's address, port, TLS context and input."""
    wrong = access_pb2.LoginRequest(user="ann", password="wrong")
    for source in GUESSERS:
        yield source, client, tls, streams(lambda n: call(n, "AccessService/Login", wrong), 4)
        yield source, http, tls, guess_over_http() * 4


def holders(client, http, metrics, tls):
    """Yield the same tuples as `guessers`, for strangers who hold connections and calls open."""
    reads = kv_pb2.PipelineRequest(calls=[{"id": n, "get": {"key": b"k"}} for n in range(1, 1025)])
    unfinished = message(bytes(4 << 20))[: 1 << 20]
    inputs = [
        *(streams(lambda n, name=name: headers(n, name)) for name in (*METHODS, METHODS[0])),
        streams(lambda n: call(n, HEALTH_WATCH, b""), 1_100),
        streams(lambda n: headers(n, METHODS[0]) + data(n, message(reads)), 4),
        streams(lambda n: headers(n, METHODS[-1]) + data(n, unfinished), 24),
    ]
    for source, content in zip(cycle(HOLDERS), inputs):
        yield source, client, tls, content
    halves = cycle((b"", b"\x16\x03\x01" if tls else b"PRI * HT"))
    for source in HOLDERS * CONNECTIONS:
        for port in client, http:
            yield source, port, None, next(halves)
        yield source, metrics, None, b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n"


async def hold(stranger, tried):
    source, port, tls, content = stranger
    while True:
        with suppress(OSError):
            reader, writer = await asyncio.open_connection(
                "127.0.0.1", port, ssl=tls, local_addr=(source, 0)
            )
            with closing(writer):
                writer.write(content)
                tried.set()
                while await reader.read(1 << 16):
                    pass
        tried.set()
        await asyncio.sleep(RENEW_S)


async def main(client, http, metrics, authority):
    tls = ssl.create_default_context(cafile=authority) if authority else None
    if tls:
        tls.set_alpn_protocols(["h2"])
    # The guessers connect while the ports have room. A guesser that is evicted before its first
    # guess remains an unknown address, which the node cannot tell from a user's.
    tasks = []
    for strangers in guessers(client, http, tls), holders(client, http, metrics, tls):
        tried = [(each, asyncio.Event()) for each in strangers]
        tasks += [asyncio.create_task(hold(each, event)) for each, event in tried]
        for _, event in tried:
            await event.wait()
    sys.stdout.write("holding\n")
    sys.stdout.flush()
    await asyncio.gather(*tasks)


if __name__ == "__main__":
    asyncio.run(asyncio.wait_for(main(*map(int, sys.argv[1:4]), sys.argv[4]), LIMIT_S))
