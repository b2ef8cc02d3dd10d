"""Makes a call through one frontend, and returns everything that its client can observe."""

import asyncio
import http.client
import json
from contextlib import closing, suppress

import grpc
from google.protobuf.json_format import MessageToDict, MessageToJson

from kvraft.v1 import error_pb2
from tests.support.nodes.closed_node import PIPELINE, bearer, pipeline_field

TIMEOUT_S = 60
ENDLESS = ("/Watch", "/WatchMembers", "/Observe")
COMMON_HEADERS = {
    *("cache-control", "content-length", "content-security-policy", "date", "kvraft-cluster-id"),
    *("cross-origin-resource-policy", "referrer-policy", "x-content-type-options"),
}
"""The headers of every HTTP response, which the tests of the HTTP frontend cover."""


def metadata_of(call):
    return (*bearer(call.user).items(), *call.metadata)


def is_complete(call, responses):
    return call.path.endswith(ENDLESS) and len(responses) == call.responses


def fields_of(message):
    return MessageToDict(message, preserving_proto_field_name=True)


def details_of(error):
    return [fields_of(error_pb2.ErrorInfo.FromString(each.value)) for each in error.details]


def reply_of(reply):
    if not reply.HasField("error"):
        return fields_of(reply)
    error = reply.error
    return {"code": error.code, "text": error.message, "details": details_of(error)}


def status(code, text, trailers):
    seen = {"code": code, "text": text}
    for key, value in trailers:
        if key == "grpc-status-details-bin":
            details = error_pb2.ErrorStatus.FromString(value)
            assert details.message == text
            seen["details"] = details_of(details)
        else:
            seen[key] = value
    return seen


class Observer:
    def __init__(self, closed, channel):
        self._closed, self._channel = closed, channel

    def _encoded(self, call, encode=lambda message: message.SerializeToString()):
        if isinstance(call.request, bytes):
            return call.request
        return encode(self._closed.methods[call.path].request(**call.request))

    def _decoded(self, call, responses):
        messages = map(self._closed.methods[call.path].response.FromString, responses)
        if call.path == PIPELINE:  # the division of the replies into messages depends on timing
            return {"replies": [reply_of(it) for each in messages for it in each.replies]}
        return {"responses": [*map(fields_of, messages)]} if responses else {}

    async def over_grpc(self, call):
        return await asyncio.to_thread(self._call_grpc, call)

    def _call_grpc(self, call):
        """On the wire, every kind of call can be made like a server stream."""
        start, responses = self._channel.unary_stream(call.path), []
        stream = start(self._encoded(call), timeout=TIMEOUT_S, metadata=metadata_of(call))
        with suppress(grpc.RpcError):
            for response in stream:
                responses.append(response)
                if is_complete(call, responses):
                    stream.cancel()
        seen = dict(stream.initial_metadata()) | self._decoded(call, responses)
        if stream.code() is not grpc.StatusCode.OK and not is_complete(call, responses):
            seen |= status(stream.code().name, stream.details(), stream.trailing_metadata())
        return seen

    async def in_pipeline(self, call):
        field = pipeline_field(self._closed.methods[call.path].request)
        request = {"calls": [{"id": 1, field: call.request}]}
        return await self.over_grpc(call._replace(path=PIPELINE, request=request))

    async def unobserved(self, call):
        """Make a call only for its effect, in the cheapest way."""
        await (self.over_grpc if call.path.startswith("/grpc.") else self._call_in_process)(call)

    async def in_process(self, call):
        responses, ended = await self._call_in_process(call)
        seen = self._decoded(call, responses)
        if ended is not None and not is_complete(call, responses):
            seen |= status(ended.code.name, ended.details, ended.trailer)
        return seen

    async def _call_in_process(self, call):
        responses = []

        def receive(response):
            responses.append(response)
            if is_complete(call, responses):
                running.cancel()

        served = self._closed.in_process_call(call.path, receive, metadata_of(call))
        served.on_request(self._encoded(call))
        served.on_request(None)
        return responses, await (running := asyncio.create_task(served.run()))

    async def over_http(self, call):
        return await asyncio.to_thread(self._call_http, await self._closed.address("http"), call)

    def _call_http(self, address, call):
        target, body = self._closed.http_path(call.path), self._encoded(call, MessageToJson)
        headers = {"Content-Type": "application/json", **dict(metadata_of(call))}
        with closing(http.client.HTTPConnection(address, timeout=TIMEOUT_S)) as connection:
            with suppress(BrokenPipeError, ConnectionResetError):  # a body that is refused early
                connection.request("POST", target, body, headers)
            with connection.getresponse() as response:
                if call.path.endswith(ENDLESS) and response.status == 200:
                    lines = [response.readline() for _ in range(call.responses)]
                else:
                    lines = response.read().splitlines()
        return {
            "status": response.status,
            **{key: it for key, it in response.getheaders() if key.lower() not in COMMON_HEADERS},
            "body": [json.loads(line) for line in lines if line],
        }
