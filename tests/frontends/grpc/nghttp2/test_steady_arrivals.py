"""No request is overtaken without bound while each response causes another request."""

import asyncio
from itertools import count

import pytest

from kvraft.core.format.commands import Put
from kvraft.etcd.kv_pb2 import RangeRequest
from kvraft.net import arrival_queue
from kvraft.net.tls import Certificates, TlsFiles
from kvraft.v1.kv_pb2 import GetRequest
from tests.support.net import raw_http2 as h2
from tests.support.net.certificate_files import certificates
from tests.support.net.listeners import context_of
from tests.support.nodes import frontend_node, http_node

pytestmark = [pytest.mark.tier("slow"), pytest.mark.asyncio]


@pytest.mark.parametrize("has_tls", [False, True], ids=["plain", "tls"])
async def test_new_connections_of_an_overloaded_node(has_tls, tmp_path, monkeypatch):
    clients, answered, overtaken = 30, 0, []
    files = certificates(tmp_path)
    tls, context = Certificates(TlsFiles(**files)), context_of(files, "http/1.1")
    monkeypatch.setattr(arrival_queue, "OVERLOAD_S", 0)

    async def repeat(host, port):
        nonlocal answered
        while (before := answered) < 8 * clients:
            reader, writer = await asyncio.open_connection(host, port, ssl=has_tls and context)
            writer.write(b"GET /livez HTTP/1.0\r\n\r\n")
            assert (await reader.read()).endswith(b"alive\n")
            overtaken.append(answered - before)
            answered += 1
            await http_node.close(writer)

    async with http_node.serving(tls=tls if has_tls else None) as http:
        scheduler = http.grpc.services.gateway.scheduler
        monkeypatch.setattr(scheduler, "has_time", lambda: False)
        monkeypatch.setattr(scheduler, "should_yield", lambda: True)
        await asyncio.gather(*(repeat(*http.address.split(":")) for _ in range(clients)))

    assert max(overtaken) <= (5 if has_tls else 3) * clients


@pytest.mark.parametrize(
    ("method", "first", "others"),
    [
        ("KVService/Get", GetRequest(key=b"z"), GetRequest(key=b"z")),
        *(
            (
                "/etcdserverpb.KV/Range",
                RangeRequest(key=b"0", range_end=b"z", limit=limit),
                RangeRequest(key=b"0", range_end=b"z", limit=110),
            )
            for limit in (110, 400)
        ),
    ],
    ids=["values", "ranges", "a larger range"],
)
async def test_large_responses_on_one_connection(method, first, others):
    callers, answered, overtaken = 6, 0, []
    async with frontend_node.serving() as served:
        served.put(b"z")
        for number in range(400):
            served.node.apply(Put(b"%03d" % number, bytes(10_000)))
        client, streams, waiting = await served.connect(), count(1, 2), {}

        def call(request):
            waiting[stream := next(streams)] = answered, request
            client.send(h2.call(stream, method, request))

        for request in [first] + [others] * (callers - 1):
            call(request)
        while waiting:
            await client.until(lambda: any(client.replies[it].has_ended for it in waiting))
            stream = next(it for it in waiting if client.replies[it].has_ended)
            assert client.replies.pop(stream).status == 0
            before, request = waiting.pop(stream)
            overtaken.append(answered - before)
            answered += 1
            if answered < 10 * callers:
                call(request)

    assert max(overtaken) <= 3 * callers
