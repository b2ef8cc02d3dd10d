"""Calls a reference client of docs/examples, so that each test is written once for both languages.

A driver program reads commands and prints events, as one JSON object per line, with protobuf
messages in base64. Each object has the number of its `call`. An event has a `message`, or else the
`error`, `reason` and `unknown` that end the call. A lease or a lock reports its end as an error.
"""

import itertools
import json
import subprocess
import threading
from base64 import b64decode, b64encode
from queue import SimpleQueue

from kvraft.v1 import kv_pb2, lease_pb2, lock_pb2, watch_pb2
from tests.harness import tools
from tests.harness.waiting import LIMIT_S

ENDLESS_S = 86_400


class CallError(Exception):
    def __init__(self, error: str, reason: str, unknown: bool) -> None:
        super().__init__(error)
        self.reason, self.is_unknown = reason, unknown


class Call:
    def __init__(self, number: int, response_type) -> None:
        self.number, self._response_type = number, response_type
        self.events = SimpleQueue()

    def response(self):
        """Return the next response, or raise the error that ends the call."""
        event = self.events.get(timeout=2 * LIMIT_S)
        if "error" in event:
            raise CallError(**event)
        return self._response_type.FromString(b64decode(event["message"]))

    def error(self) -> CallError:
        event = self.events.get(timeout=2 * LIMIT_S)
        assert "error" in event, event
        return CallError(**event)


class ReferenceClient:
    """`settings` are `ca`, `cert`, `key`, `serverName`, `token` and `withoutRequestIds`.

    `command` starts the driver elsewhere, such as in a pod.
    """

    def __init__(self, language: str, endpoints: str, command=(), **settings) -> None:
        self.language = language
        argument = json.dumps({"endpoints": endpoints.split(","), **settings})
        self.process = subprocess.Popen(
            [*(command or tools.reference_program(language, "driver")), argument],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            encoding="utf-8",
        )
        self._calls: dict[int, Call] = {}
        self._numbers, self._writing = itertools.count(), threading.Lock()
        self._reader = threading.Thread(target=self._read)
        self._reader.start()

    def __enter__(self):
        return self

    def __exit__(self, *_) -> None:
        """Close the client, after which its process must end by itself."""
        with self.process:
            try:
                self.process.stdin.close()
                assert self.process.wait(LIMIT_S) == 0
            finally:
                self.process.kill()
                self._reader.join()

    def start(self, request, timeout_s: float = LIMIT_S, *, copies=1, cancel_s=0) -> Call:
        """Start the call of KVService that takes this request.

        All `copies` run at once, and the call fails if any of them does. After `cancel_s`, the
        program cancels the call, which is no deadline for the client.
        """
        action = type(request).__name__.removesuffix("Request")
        options = {"copies": copies, "cancelMs": round(cancel_s * 1000)}
        response_type = getattr(kv_pb2, f"{action}Response")
        return self._start(action, response_type, timeout_s, request, **options)

    def start_unencodable(self) -> Call:
        """Start a write whose request the language's protobuf library cannot encode."""
        return self._start("Unencodable", kv_pb2.UpdateResponse, LIMIT_S)

    def call(self, request, timeout_s: float = LIMIT_S):
        return self.start(request, timeout_s).response()

    def watch(self, **fields) -> Call:
        return self._start("Watch", watch_pb2.Event, ENDLESS_S, watch_pb2.WatchRequest(**fields))

    def lease(self, ttl_ms: int) -> Call:
        return self._start("Lease", lock_pb2.Granted, LIMIT_S, ttlMs=ttl_ms)

    def lock(self, name: str, ttl_ms: int, timeout_s: float = LIMIT_S) -> Call:
        return self._start("Lock", lock_pb2.Granted, timeout_s, name=name, ttlMs=ttl_ms)

    def revoke(self, held: Call) -> Call:
        return self._start("Revoke", lease_pb2.RevokeResponse, LIMIT_S, lease=held.number)

    def _start(self, action, response_type, timeout_s, request=None, **command) -> Call:
        message = b64encode(request.SerializeToString()).decode() if request else ""
        command |= {"action": action, "message": message, "timeoutMs": round(timeout_s * 1000)}
        with self._writing:
            number = next(self._numbers)
            self._calls[number] = call = Call(number, response_type)
            print(json.dumps({"call": number, **command}), file=self.process.stdin, flush=True)
        return call

    def _read(self) -> None:
        for event in map(json.loads, self.process.stdout):
            self._calls[event.pop("call")].events.put(event)
        for call in list(self._calls.values()):
            call.events.put({"error": "the client has exited", "reason": "", "unknown": True})
