"""OpenTelemetry spans and histograms for calls, lock waits and runs.

The client uses OpenTelemetry only if the application has imported its API and set a global tracer
or meter provider. Spans contain no keys or values. They also contain no error messages, because a
message can quote a value.
"""

import os
import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from functools import cache, lru_cache
from sys import modules
from time import perf_counter
from types import TracebackType
from typing import Any, Self

lazy from opentelemetry import context, metrics, trace

from kvraft_client._policy.failures import Failure
from kvraft_client.errors import KvraftError

API = "opentelemetry.trace"
"""The module name of OpenTelemetry's tracing API. Frequently called code skips telemetry entirely
unless the application has imported that module.
"""
DISABLED = "OTEL_PYTHON_DISABLED_INSTRUMENTATIONS"
"""OpenTelemetry's variable that lists the instrumentations to turn off."""
_CALL_BUCKETS_S = (0.001, 0.005, 0.01, 0.05, 0.1, 0.5, 1.0, 5.0, 10.0)
"""The bucket boundaries that the database semantic conventions recommend."""
_WAIT_BUCKETS_S = (*_CALL_BUCKETS_S, 30.0, 60.0, 300.0)
_ADDRESS = re.compile(r"\[?(?P<host>.+?)\]?:(?P<port>[0-9]+)")

Attributes = dict[str, Any]


class Observation:
    """A context manager that records one operation. This base class records nothing."""

    def note(self, outcome: str | None, *, is_expected: bool = False) -> None:
        """Set the operation's outcome. With None, the outcome depends on how the `with` block ends.

        If `is_expected` is true, an exception does not mark the span as failed.
        """

    def failed(self, error: BaseException | None) -> None:
        """Record `error`, if it is not None, as the operation's exception. Use this for an
        exception that is not raised out of the `with` block.
        """

    def answered(self, response: Any) -> None:
        """Take the operation's outcome from the store's response."""

    def attempted(self, address: str) -> None:
        """Record the endpoint of the latest attempt."""

    def retried(self, failure: Failure) -> None:
        """Record a failed attempt that will be retried."""

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        """End the operation."""


UNOBSERVED = Observation()

current: ContextVar[Observation | None] = ContextVar("kvraft_observation", default=None)
"""The observation of the client call that this thread or task is making. Requests that are nested
in that call get no spans of their own.

If a signal handler uses the client during a call, this also keeps the handler from deadlocking on a
lock of the OpenTelemetry SDK.
"""
_is_background = ContextVar("kvraft_background", default=False)


def mark_as_background() -> None:
    """Turn off telemetry for the client calls of this thread or task. Background calls, such as
    lease renewals, belong to none of the application's requests.
    """
    current.set(UNOBSERVED)
    _is_background.set(True)


def is_background() -> bool:
    """Return whether this thread or task was marked with `mark_as_background`."""
    return _is_background.get()


@contextmanager
def recording(*, calls: bool) -> Iterator[None]:
    """Turn telemetry for client calls on or off inside the `with` block, according to `calls`,
    regardless of the setting outside the block.
    """
    before = current.set(None if calls else UNOBSERVED)
    try:
        yield
    finally:
        current.reset(before)


class _Instruments:
    """The tracer and histograms that were created from one OpenTelemetry tracer provider and one
    meter provider.
    """

    def __init__(self, tracer_provider: Any, meter_provider: Any) -> None:
        self.tracer = tracer_provider.get_tracer("kvraft_client")
        self._meter = meter_provider.get_meter("kvraft_client")
        self.calls = self._histogram(
            "db.client.operation.duration", "Duration of calls, including retries.", _CALL_BUCKETS_S
        )
        self.lock_waits = self._histogram(
            "kvraft.client.lock.wait.duration", "Time spent waiting for locks.", _WAIT_BUCKETS_S
        )

    def _histogram(self, name: str, description: str, buckets: tuple[float, ...]) -> Any:
        try:
            return self._meter.create_histogram(
                name, "s", description, explicit_bucket_boundaries_advisory=buckets
            )
        except TypeError:  # Another package may have installed an API older than 1.30.
            return self._meter.create_histogram(name, "s", description)


class _Span(Observation):
    """An operation whose span is the current span inside the `with` block."""

    def __init__(self, tracer: Any, name: str, kind: str, attributes: Attributes) -> None:
        self._tracer, self._name, self._kind, self._attributes = tracer, name, kind, attributes
        self._outcome: str | None = None
        self._is_expected = False
        self._error: BaseException | None = None

    def note(self, outcome: str | None, *, is_expected: bool = False) -> None:
        self._outcome, self._is_expected = outcome, is_expected

    def failed(self, error: BaseException | None) -> None:
        self._error = error

    def __enter__(self) -> Self:
        self._span = self._tracer.start_span(
            self._name, kind=trace.SpanKind[self._kind], attributes=self._attributes
        )
        self._token = context.attach(trace.set_span_in_context(self._span))
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        try:
            self._finish(self._error if error is None else error)
            if "error.type" in self._attributes:
                self._span.set_status(trace.Status(trace.StatusCode.ERROR))
        finally:
            context.detach(self._token)
            self._span.end()

    def _finish(self, error: BaseException | None) -> None:
        """Add the final attributes, while the span is still the current span."""
        if isinstance(error, Exception) and not self._is_expected:
            self._attributes["error.type"] = type(error).__qualname__
        outcome = self._outcome or _outcome_of(error)
        self._span.set_attributes({**self._attributes, "kvraft.outcome": outcome})


def _outcome_of(error: BaseException | None) -> str:
    if error is None:
        return "OK"
    return "FAILED" if isinstance(error, Exception) else "CANCELLED"


class _Call(_Span):
    """A call or a lock wait. Its attempts are counted, and its duration goes into a histogram."""

    def __init__(
        self, tracer: Any, histogram: Any, operation: str, cluster: str, details: Mapping[str, Any]
    ) -> None:
        attributes = {"db.system.name": "kvraft", "db.operation.name": operation}
        if cluster:
            attributes["db.namespace"] = cluster
        super().__init__(tracer, f"{operation} {cluster}".strip(), "CLIENT", attributes)
        self._histogram = histogram
        self._details = {**details, "kvraft.retries": 0}
        """Attributes of the span that have too many possible values for a histogram."""

    def answered(self, response: Any) -> None:
        if _is_unmet(response):
            self.note("CONDITION_FAILED")

    def attempted(self, address: str) -> None:
        self._attributes |= _server(address)

    def retried(self, failure: Failure) -> None:
        self._details["kvraft.retries"] += 1
        cause = {"db.response.status_code": failure.reason or failure.code}
        self._span.add_event("kvraft.retry", _server(failure.endpoint) | cause)

    def __enter__(self) -> Self:
        self._begun = perf_counter()
        current.set(self)
        try:
            return super().__enter__()
        except BaseException:
            current.set(None)
            raise

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        try:
            super().__exit__(kind, error, traceback)
        finally:
            current.set(None)

    def _finish(self, error: BaseException | None) -> None:
        if isinstance(error, KvraftError):
            self._outcome = self._outcome or error.outcome.name
            if error.reason:
                self._attributes["db.response.status_code"] = error.reason
        super()._finish(error)
        self._span.set_attributes(self._details)
        self._histogram.record(perf_counter() - self._begun, self._attributes)


def _is_unmet(response: Any) -> bool:
    """Return whether a response reports that the request's condition was false."""
    if hasattr(response, "succeeded"):
        return not response.succeeded
    return hasattr(response, "unmet") and bool(response.HasField("unmet"))


def _server(address: str) -> Attributes:
    found = _ADDRESS.fullmatch(address)
    if found is None:
        return {"server.address": address}
    return {"server.address": found["host"], "server.port": int(found["port"])}


def of_call(path: str, cluster: str) -> Observation:
    """Return the observation for one call of the gRPC method with the given path."""
    found = _instruments() if API in modules and current.get() is None else None
    if found is None:
        return UNOBSERVED
    return _Call(found.tracer, found.calls, _operation(path), cluster, {})


def of_lock_wait(names: tuple[bytes, ...], cluster: str) -> Observation:
    """Return the observation for acquiring the locks with the given names."""
    found = _instruments() if API in modules and current.get() is None else None
    if found is None:
        return UNOBSERVED
    details = {"kvraft.lock.name": ", ".join(map(_text, names))}
    return _Call(found.tracer, found.lock_waits, "lock.acquire", cluster, details)


def of_run(name: str | bytes) -> Observation:
    """Return the observation for one run of an idempotent function, a request or a job."""
    found = _instruments() if API in modules else None
    if found is None:
        return UNOBSERVED
    # The name is only an attribute, because the name of a request contains the request's path.
    text = _text(name if isinstance(name, bytes) else name.encode(errors="backslashreplace"))
    return _Span(found.tracer, "idempotent.run", "INTERNAL", {"kvraft.run.name": text})


def _text(name: bytes) -> str:
    return name.decode(errors="backslashreplace")


@cache
def _operation(path: str) -> str:
    """Return an operation's name, such as `compare_and_set` or `lease.grant`, for a gRPC path."""
    service, _, method = path.rpartition(".")[2].partition("Service/")
    name = re.sub("(?<=.)(?=[A-Z])", "_", method).lower()
    return name if service in ("KV", "Watch") else f"{service.lower()}.{name}"


def _instruments() -> _Instruments | None:
    """Return the instruments of the global providers, which may be set after the first call."""
    return _instruments_of(trace.get_tracer_provider(), metrics.get_meter_provider())


@lru_cache(maxsize=1)
def _instruments_of(*providers: Any) -> _Instruments | None:
    placeholders = (API, "opentelemetry.metrics")  # The API's own providers record nothing.
    if all(type(each).__module__.startswith(placeholders) for each in providers):
        return None
    if "kvraft" in map(str.strip, os.environ.get(DISABLED, "").split(",")):
        return None
    return _Instruments(*providers)


def start_rpc[Result](start: Callable[..., Result], *arguments: Any, **options: Any) -> Result:
    """Start a gRPC call with OpenTelemetry's gRPC instrumentation suppressed.

    That instrumentation would replace a stream by a generator, which cannot be cancelled. It would
    also attach the stream that all calls share to the trace of the first call.
    """
    instrumentation = modules.get("opentelemetry.instrumentation.utils")
    if instrumentation is None or not hasattr(instrumentation, "suppress_instrumentation"):
        return start(*arguments, **options)
    with instrumentation.suppress_instrumentation():
        return start(*arguments, **options)
