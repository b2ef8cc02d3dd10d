"""Makes gRPC calls through a client process in another language.

The clients only pass on encoded messages, so that the tests are written once for all of them. A
client reads commands and prints events, as one JSON object per line, with bytes in base64. Each
object has the number of its `call`.

A command has an `action`:

- `start` begins a call of `method` and sends `message`. `kind` is unary, server or bidirectional.
  The call has `metadata`, a `timeout` in milliseconds, and compression if `gzip` is true. It waits
  until the channel is ready. All calls to an `address` share one channel, which uses TLS if
  `certificates` names a directory. The channel may have a TLS `serverName`, a `serviceConfig`, and
  the `options` of grpcio and grpc-js.
- `send` sends another `message`, and `close` ends the requests of a bidirectional stream.
- `cancel` cancels the call.

An event has either a response `message`, or the status that ends the call: `code`, `text` and
`details`. The status of a stream also lists the values of the response header `cluster`.
"""

import itertools
import json
import subprocess
import threading
from base64 import b64decode, b64encode
from pathlib import Path
from queue import SimpleQueue
from typing import NamedTuple

from google.protobuf.descriptor_pool import Default
from google.protobuf.message_factory import GetMessageClass
from grpc import StatusCode

from kvraft.v1 import error_pb2
from tests.harness.waiting import LIMIT_S

CODES = {code.value[0]: code for code in StatusCode}


class Target(NamedTuple):
    address: str
    certificates: Path | None
    """The directory with ca.pem, client.pem and client.key, or None without TLS."""
    channel: frozendict = frozendict()
    """The channel's `serverName`, `serviceConfig` and `options`."""


class Status(NamedTuple):
    code: StatusCode
    text: str
    details: error_pb2.ErrorStatus | None
    cluster: list[str]

    @property
    def info(self) -> error_pb2.ErrorInfo:
        assert self.details is not None, self
        (detail,) = self.details.details
        assert detail.type_url == "type.googleapis.com/google.rpc.ErrorInfo"
        return error_pb2.ErrorInfo.FromString(detail.value)


class Call:
    def __init__(self, tell, response_type) -> None:
        self.events = SimpleQueue()
        self._tell, self._response_type = tell, response_type

    def send(self, request) -> None:
        self._tell(action="send", message=_encoded(request))

    def close(self) -> None:
        self._tell(action="close")

    def cancel(self) -> None:
        self._tell(action="cancel")

    def response(self):
        """Return the next response; fail if the call ends instead."""
        event = self.events.get(timeout=LIMIT_S)
        assert "message" in event, event
        return self._response_type.FromString(b64decode(event["message"]))

    def response_or_none(self):
        """Return the next response, or None if the call ends instead."""
        message = self.events.get(timeout=LIMIT_S).get("message")
        return message and self._response_type.FromString(b64decode(message))

    def status(self, *, after_responses: bool = False) -> Status:
        """Return the status. A response before it fails the test, unless `after_responses`."""
        event = self.events.get(timeout=LIMIT_S)
        while after_responses and "message" in event:
            event = self.events.get(timeout=LIMIT_S)
        assert "code" in event, event
        details = event.get("details") and error_pb2.ErrorStatus.FromString(
            b64decode(event["details"])
        )
        cluster = event.get("cluster") or []
        return Status(CODES[event["code"]], event.get("text") or "", details, cluster)

    def result(self):
        """Return the only response; fail unless the call succeeds."""
        response, status = self.response(), self.status()
        assert status.code is StatusCode.OK, status
        return response


class Driver:
    """A running client process."""

    def __init__(self, name: str, command) -> None:
        self.name = name
        self._process = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, encoding="utf-8"
        )
        self._calls: dict[int, Call] = {}
        self._numbers = itertools.count()
        self._reader = threading.Thread(target=self._read)
        self._reader.start()

    def close(self) -> None:
        with self._process:
            self._process.kill()
            self._reader.join()

    def start(self, target, method, request, *, metadata=None, timeout_s=LIMIT_S, gzip=False):
        """Start a call of a method such as `kvraft.v1.KVService/Put`."""
        number = next(self._numbers)

        def tell(**command):
            print(json.dumps({"call": number, **command}), file=self._process.stdin, flush=True)

        kind, response_type = _shape(method)
        self._calls[number] = call = Call(tell, response_type)
        tell(
            action="start",
            address=target.address,
            certificates=target.certificates and str(target.certificates),
            method=f"/{method}",
            kind=kind,
            message=_encoded(request),
            metadata=metadata or {},
            timeout=round(timeout_s * 1000),
            gzip=gzip,
            **target.channel,
        )
        return call

    def _read(self) -> None:
        for event in map(json.loads, self._process.stdout):
            self._calls[event["call"]].events.put(event)
        for call in list(self._calls.values()):
            call.events.put({"error": f"the client {self.name} has exited"})


def _encoded(request) -> str:
    return b64encode(request.SerializeToString()).decode()


def _shape(method: str):
    """Return the kind and the response type of a method. An unknown method counts as unary."""
    try:
        found = Default().FindMethodByName(method.replace("/", "."))
    except KeyError:
        return "unary", None
    kind = "server" if found.server_streaming else "unary"
    return "bidirectional" if found.client_streaming else kind, GetMessageClass(found.output_type)
