"""Generates valid HTTP/2 conversations with a node, mutates them, and plays them back."""

import asyncio
import socket
from collections import Counter
from contextlib import suppress
from random import Random
from struct import pack

from grpc_health.v1 import health_pb2
from grpc_reflection.v1alpha import reflection_pb2

from kvraft.v1 import kv_pb2, lease_pb2, lock_pb2, watch_pb2
from tests.support.net import raw_http2 as h2
from tests.support.nodes.scripted_node import BytesBackup

KEYS = (b"small", b"medium", b"large")
SIZES = (10, 20_000, 300_000)
TIMEOUTS = ("1n", "2m", "20m", "5S", "99999999H", "0S", "-1S", "S", "1x", "")
NUMBERS = (0, 1, 2, 3, 5, 100, h2.FRAME_BYTES, h2.DEFAULT_WINDOW, h2.HUGE, (1 << 32) - 1)

# -- Valid conversations


def _put(chance):
    size = chance.choices(SIZES, (20, 4, 1))[0]
    return kv_pb2.PutRequest(key=b"written", value=bytes(size))


def _get(chance):
    return kv_pb2.GetRequest(key=chance.choice(KEYS))


def _batch(chance):
    calls = [
        kv_pb2.PipelineCall(id=chance.randrange(1 << 20), **{kind: make(chance)})
        for kind, make in chance.choices((("get", _get), ("put", _put)), k=chance.randint(1, 5))
    ]
    return kv_pb2.PipelineRequest(calls=calls)


_REQUESTS = {
    "KVService/Get": _get,
    "KVService/Put": _put,
    "KVService/List": lambda chance: kv_pb2.ListRequest(prefix=chance.choice((b"", b"s"))),
    "KVService/Pipeline": _batch,
    "KVService/Missing": _get,
    "LeaseService/KeepAlive": lambda _: lease_pb2.KeepAliveRequest(lease_id=1),
    "LockService/Acquire": lambda chance: lock_pb2.AcquireRequest(
        key=chance.randbytes(8), names=[b"lock"], ttl_ms=60_000
    ),
    "WatchService/Watch": lambda _: watch_pb2.WatchRequest(key=b"written"),
    "ClusterService/Status": lambda _: b"",
    "ClusterService/Snapshot": lambda _: b"",
    "ClusterService/WatchMembers": lambda _: b"",
    "/grpc.health.v1.Health/Check": lambda _: health_pb2.HealthCheckRequest(),
    "/grpc.health.v1.Health/Watch": lambda _: health_pb2.HealthCheckRequest(),
    "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo": lambda _: (
        reflection_pb2.ServerReflectionRequest(file_containing_symbol="kvraft.v1.KVService")
    ),
}
_STREAMING = ("Pipeline", "KeepAlive", "ServerReflectionInfo")


def _call(chance, stream):
    """Return the frames of one call. The first item is the whole header block."""
    method = chance.choice(tuple(_REQUESTS))
    metadata = {"grpc_timeout": chance.choice(TIMEOUTS)} if chance.random() < 0.3 else {}
    if chance.random() < 0.1:
        metadata["kvraft_cluster"] = chance.choice(("", "other", "x" * 4_000))
    block = h2.block(method, chance.choice((0, 0x40)), **metadata)
    head = h2.frame(h2.HEADERS, h2.END_HEADERS, stream, block)
    if chance.random() < 0.2:
        cut = chance.randrange(len(block))
        head = h2.frame(h2.HEADERS, 0, stream, block[:cut])
        head += h2.frame(h2.CONTINUATION, h2.END_HEADERS, stream, block[cut:])
    count = chance.randrange(6) if method.endswith(_STREAMING) else 1
    body = b"".join(h2.message(_REQUESTS[method](chance)) for _ in range(count))
    frames, at = [head], 0
    while at < len(body):
        part = body[at : at + chance.choice((3, 40, 16_000, 16_000))]
        at += len(part)
        padded = h2.frame(h2.DATA, h2.PADDED, stream, b"\x07" + part + bytes(7))
        frames.append(padded if chance.random() < 0.1 else h2.data(stream, part))
    trailers = h2.frame(h2.HEADERS, h2.END_HEADERS | h2.END_STREAM, stream, h2.literal("a", "b"))
    endings = (h2.data(stream, b"", end=True), trailers, h2.reset(stream), b"")
    return [*frames, *chance.choices(endings, (8, 1, 1, 2))]


def _control(chance, streams):
    stream = chance.choice(streams)
    frames = (
        h2.frame(h2.PING, chance.choice((0, h2.ACK)), 0, b"shutdown"),
        h2.window(stream, chance.choice((1, 100, 1 << 20))),
        h2.stream_windows(chance.choice((0, 10, h2.DEFAULT_WINDOW, 1 << 24))),
        h2.reset(stream),
        h2.frame(h2.PRIORITY, 0, stream, bytes(5)),
        h2.frame(h2.GOAWAY, 0, 0, bytes(8)),
    )
    return chance.choices(frames, (5, 5, 3, 3, 1, 1))[0]


def conversation(chance):
    """Return the frames of one connection, on which several calls are interleaved."""
    frames = [h2.PREFACE, h2.stream_windows(chance.choice((0, 7, h2.DEFAULT_WINDOW, 1 << 24)))]
    frames += [h2.frame(h2.SETTINGS, h2.ACK), h2.window(0, chance.choice((1, 1 << 30, 1 << 30)))]
    unopened, streams, calls = list(range(2 * chance.choice((1, 4, 30)) - 1, 0, -2)), [], []
    while unopened or calls:
        if unopened and (not calls or chance.random() < 0.3):
            streams.append(unopened.pop())
            calls.append(chosen := _call(chance, streams[-1]))
        else:
            chosen = chance.choice(calls)
        frames.append(chosen.pop(0))
        calls = [each for each in calls if each]
        if chance.random() < 0.05:
            frames.append(_control(chance, streams))
    return [each for each in frames if each]


# -- Mutations


def mutate(chance, frames):
    """Damage, drop, repeat, move or insert one frame."""
    at = chance.randrange(len(frames))
    old = bytearray(frames[at])
    byte = chance.randrange(len(old))
    match chance.randrange(9):
        case 0:
            old[byte] ^= 1 << chance.randrange(8)
        case 1:  # the frame's header, or the prefix of its message
            old[byte % 14] = chance.randrange(256)
        case 2:
            old[3:5] = chance.randrange(17), chance.choice((0, 1, 4, 5, 8, 32, 255))
        case 3:
            old[5:9] = pack(">I", chance.choice(NUMBERS))
        case 4:  # a shorter payload, in a frame that is still well-formed
            payload = old[9 : 9 + byte]
            old = pack(">I", len(payload))[1:] + old[3:9] + payload
        case 5:
            old *= chance.choice((2, 3, 200)) if len(old) < 200 else 2
        case 6 if len(frames) > 1:
            old = frames.pop(chance.randrange(len(frames))) + old
            at = min(at, len(frames) - 1)
        case 7:
            payload = pack(">I", chance.choice(NUMBERS)) + chance.randbytes(
                chance.choice((0, 2, 4))
            )
            old += h2.frame(chance.randrange(17), 0, chance.choice(NUMBERS[:5]), payload)
        case _:
            old = h2.frame(0xFF)  # an unknown type, which the node must ignore
    frames[at] = bytes(old)


# -- Playing a conversation


class Fuzzer:
    """Plays the conversations of consecutive seeds against a `FrontendNode`."""

    def __init__(self, served):
        self._served = served
        self.counts = Counter()
        for key, size in zip(KEYS, SIZES, strict=True):
            served.put(key, bytes(size))
        served.node.open_backup = lambda **_: BytesBackup(bytes(600_000), 0, 0)

    async def play(self, seed):
        """Send one conversation in random pieces, and read, stall or disconnect at random."""
        chance = Random(seed)
        frames = conversation(chance)
        for _ in range(mutations := chance.choice((0, 1, 1, 2, 6))):
            mutate(chance, frames)
        rest = memoryview(b"".join(frames))
        if chance.random() < 0.2:
            rest = rest[: chance.randrange(len(rest))]
        self.counts.update(connections=1, frames=len(frames), mutations=mutations)
        host, _, port = self._served.server.address.rpartition(":")
        with socket.socket() as sock, suppress(ConnectionError):
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, chance.choice((4_096, 1 << 18)))
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, pack("ii", 1, 0))
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            sock.setblocking(False)
            await asyncio.get_running_loop().sock_connect(sock, (host, int(port)))
            await self._exchange(chance, sock, rest)

    async def _exchange(self, chance, sock, rest):
        reading, idle_turns = chance.choice((0, 0.1, 1, 1)), chance.choice((0, 3, 30))
        patience = 1_000
        while (rest or idle_turns) and patience:
            patience, idle_turns = patience - 1, idle_turns - (not rest)
            with suppress(BlockingIOError):
                size = chance.choice((1, 9, 100, 3_000, 100_000))
                rest = rest[sock.send(rest[:size]) :]
            if chance.random() < reading:
                with suppress(BlockingIOError):
                    self.counts["bytes received"] += len(sock.recv(1 << 18))
            if chance.random() < 0.02:
                self._disturb(chance, sock)
            await asyncio.sleep(0)
        if chance.random() < 0.3:
            with suppress(OSError):
                sock.shutdown(socket.SHUT_WR)
            await asyncio.sleep(chance.choice((0, 0.002, 0.03)))

    def _disturb(self, chance, sock):
        """Make the node delay its answers, or act on this connection by itself."""
        node = self._served.node
        node.hold = chance.random() < 0.3
        node.release()
        for connection in tuple(self._served.connections):
            if connection._caller.address == "{}:{}".format(*sock.getsockname()):
                connection.check(asyncio.get_running_loop().time() + chance.choice((0, 0, 6, 11)))
                if chance.random() < 0.1:
                    connection.retire()
                # Loopback buffers megabytes, so that a socket would otherwise rarely be full.
                own = connection._transport.get_extra_info("socket")
                own.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4_096)
