# Generated from _async/caller.py by scripts/generate_sync_client.py: do not edit.
"""Sends calls: chooses an endpoint, and retries until a response arrives.

This module does the I/O; `_policy.retry` makes the decisions.
"""
# ruff: noqa: ASYNC109 - `timeout` spans all attempts and travels to the server

import logging
import os
from collections.abc import Callable
from contextlib import nullcontext
from dataclasses import dataclass, replace
from math import inf
from sys import is_finalizing, modules
from typing import Any, cast
from weakref import WeakMethod

import grpc
from google.protobuf.message import Message

from kvraft.v1 import kv_pb2
from kvraft_client._sync.attempts import (
    AttemptError,
    attempt_failed,
    session_expired,
)
from kvraft_client._sync.call_limit import CallLimit
from kvraft_client._sync.channel_pool import ChannelPool, close_later
from kvraft_client._sync.connecting import Connector
from kvraft_client._sync.discovery import Discovery
from kvraft_client._sync.liveness import Liveness
from kvraft_client._sync.login import Login
from kvraft_client._sync.monitor import EndpointMonitor, Source
from kvraft_client._backends import threads as backend
from kvraft_client._backends.client_state import ClientState
from kvraft_client._config import redirection
from kvraft_client._config.connection import CLOSE_TIMEOUT_S, ClientConfig, check_timeout
from kvraft_client._policy.failures import OTHER_CLUSTER, Effect, Failure, Outcome, may_retry
from kvraft_client._policy.links import SLOW_REQUEST_S
from kvraft_client._policy.retry import Attempts, RetryBudget, RetrySettings
from kvraft_client._process import telemetry
from kvraft_client._process.forks import detect_fork, notify_of_forks
from kvraft_client._process.thread_checks import check_not_finalizing
from kvraft_client._wire.requests import check_size
from kvraft_client._wire.rpc import Method
from kvraft_client.errors import DeadlineExceeded, KvraftError, error_for

_LOG = logging.getLogger("kvraft_client")
_UNREPEATABLE, _IDENTIFIED, _READ = Effect.MUTATION, Effect.IDENTIFIED, Effect.READ


def _final_error(failure: Failure, attempts: Attempts) -> KvraftError:
    error = error_for(failure, attempts.outcome)
    error._is_permanent = attempts.is_futile
    return error


@dataclass(slots=True)
class Answered[Result]:
    """A response, together with the send time of the first attempt that may have taken effect."""

    result: Result
    sent_at: float
    is_repeated: bool = False
    """Whether an earlier attempt of the call has an unknown outcome."""


class Caller(ClientState):
    """Sends a client's calls with retries. Its collaborators see it only as a `ClientState`."""

    def __init__(self, config: ClientConfig) -> None:
        super().__init__(config, backend.QUIET_S)
        self.nesting = backend.Nesting()
        self.channels = ChannelPool(self, self.nesting)
        self._login = Login(self, self.channels)
        self.monitor = EndpointMonitor(self, self.channels, self._login)
        self.recovery = self.monitor.recovery
        self._connector = Connector(self.monitor)
        self.liveness = Liveness(self.monitor)
        self.channels.on_overdue = WeakMethod(self.liveness.check)
        self._spare: Caller | None = None
        self.served_by = ""
        """The endpoint that answered the last successful call."""
        self._budget = RetryBudget()
        self._reads, self._others = CallLimit(), CallLimit()
        self._local_reads = CallLimit()
        """Takes serializable reads while `_reads` is full, whose calls may wait for a quorum."""
        self.sessionless = CallLimit()
        """Limits lock requests and writes without a session. Opening sessions paces the rest."""
        self.before_close: Callable[[], None] | None = None
        """Cleanup to run if the client is garbage-collected, before its connections are closed."""
        self._discovery = Discovery(self.monitor) if self.config.discover else None
        if self._discovery is not None:
            self.channels.on_open = self._discovery.start
        notify_of_forks(self.channels)
        redirection.register(self)

    def call[Request: Message, Response: Message](
        self,
        method: Method[Request, Response],
        request: Request,
        *,
        timeout: float | None = None,
        attempt_s: float | None = None,
    ) -> Answered[Response]:
        """Send a request, retrying until it succeeds, cannot be retried, or times out.

        `attempt_s` is the timeout of one attempt of a retryable request. Raises a KvraftError.
        """
        check_size(request)
        limit_s, caller = self.limit_s(timeout), self.for_current_thread()
        before = caller.nesting.enter()
        try:
            exchange = caller.exchange
            if telemetry.API in modules:
                exchange = self.observed(method, exchange)
            effect = method.effect
            call_limit = caller._reads if effect is _READ else caller._others  # noqa: SLF001 - same class
            return exchange(
                method, request, effect, limit_s, attempt_s=attempt_s, call_limit=call_limit
            )
        finally:
            caller.channels.end_call(before)

    def ask[Request: Message, Response: Message](
        self, address: str, method: Method[Request, Response], request: Request, timeout_s: float
    ) -> Response | Failure:
        """Send a request to one specific endpoint, which gets the whole timeout to respond."""
        if timeout_s > self.config.retry.attempt_s and address not in self.channels.main:
            with self.lock:
                self.endpoints.links.allow_for(address)  # The request has no second attempt.
        with self.liveness.pinned(address):
            return self.monitor.ask(address, method, request, timeout_s)

    def observed[Sender: Callable[..., Any]](
        self, method: Method[Any, Any], send: Sender
    ) -> Sender:
        """Wrap a function that returns an `Answered`, so that OpenTelemetry records the call."""
        observation = telemetry.of_call(method.path, self.config.cluster)
        if observation is telemetry.UNOBSERVED:
            return send

        def observe(*arguments: Any, **options: Any) -> Any:
            with observation:
                answer = send(*arguments, **options)
                observation.answered(answer.result)
                return answer

        return cast("Sender", observe)

    def for_current_thread(self) -> Caller:
        """Return the `Caller` object that the current thread must use to send a request.

        This is normally `self`. However, a signal handler may call the client in the middle of
        another client call. Such a nested call gets a second `Caller` with its own connections.
        """
        if is_finalizing():
            check_not_finalizing()
        detect_fork()
        if not self.nesting.inside:
            return self
        with self.lock:
            if self._spare is None:
                self._spare = Caller(self.own_config)
                self._spare.metrics, self._spare.lock = self.metrics, self.lock
                self._spare.is_closed = self.is_closed
                self._spare.endpoints.recall(self.endpoints)
            return self._spare.for_current_thread()

    def exchange[Request: Message, Response: Message](
        self,
        method: Method[Request, Response],
        request: Request,
        effect: Effect,
        limit_s: float,
        *,
        attempt_s: float | None = None,
        of_cluster: int = 0,
        call_limit: CallLimit | None = None,
    ) -> Answered[Response]:
        """Send a request with retries. The request's size is not checked.

        Call this method on the result of `for_current_thread()`, after `nesting.enter()`.

        A nonzero `of_cluster` is the ID of the only cluster for which the request is valid. If the
        client's cluster has a different ID, the method raises SessionExpired and sends nothing.

        The wait for the `call_limit` counts towards `limit_s`, but not towards any attempt.
        """

        def send(channel: backend.Channel, left_s: float) -> Response:
            if self.cluster_id and of_cluster not in (0, self.cluster_id):
                raise session_expired(channel.address)
            return channel.unary(method, request, left_s)

        settings = self.config.retry if attempt_s is None else self._settings(attempt_s)
        begun = self.now()
        try:
            if call_limit is not None and not (call_limit.enter(send) or self.is_closed):
                is_local = getattr(request, "consistency", None) == kv_pb2.CONSISTENCY_SERIALIZABLE
                call_limit = self._local_reads if is_local else call_limit
                with self.lock:
                    self.metrics.calls += 1
                attempts = self._attempts_since(effect, begun, limit_s, settings)
                self._await_slot(call_limit, send, attempts)
                return self._until_answered(send, attempts)
            with self.lock:
                self.metrics.calls += 1
                is_known = limit_s > 0 and of_cluster in (0, self.cluster_id)
                ready = self._ready_channel(effect, begun) if is_known else None
                self.metrics.attempts += ready is not None
            if ready is None:
                return self._until_answered(
                    send, self._attempts_since(effect, begun, limit_s, settings)
                )
            address, channel = ready
            # Fast path: the first attempt almost always succeeds, so the retry state is created
            # only after a failure.
            try:
                limit = settings.attempt_limit(effect, limit_s)
                result = channel.unary(method, request, limit)
                self.monitor.learn(address, result.header)  # type: ignore[attr-defined]  # always has a header
            except grpc.RpcError as error:
                failed = attempt_failed(error, address)
            except AttemptError as error:
                failed = error
            else:
                if address != self.served_by:
                    self._note_failover(address)
                return Answered(result, begun)
            attempts = self._attempts_since(effect, begun, limit_s, settings)
            attempts.limit(begun)
            wait_s = self._attempt_failed(failed, attempts)
            return self._until_answered(send, attempts, wait_s)
        finally:
            if call_limit is not None:
                call_limit.admitted.discard(send)
                call_limit.admit_waiting()

    def _await_slot(self, call_limit: CallLimit, call: object, attempts: Attempts) -> None:
        attempts.has_queued = True
        is_admitted = call_limit.wait(call, attempts.retry_deadline - self.now())
        if not is_admitted or self.now() >= attempts.retry_deadline:
            raise DeadlineExceeded(
                "the request was not sent, because its timeout expired while it waited for the "
                "client's earlier calls: start fewer calls at once, or use a longer timeout"
            )

    def run[Result](
        self,
        effect: Effect,
        send: Callable[[backend.Channel, float], Result],
        *,
        timeout: float | None = None,
        attempt_s: float | None = None,
        interrupt: Callable[[], None] | None = None,
        is_limited: bool = False,
    ) -> Answered[Result]:
        """Call `send(channel, timeout)` with the same retries and failover as an ordinary
        request. `interrupt` is called before each attempt, and can raise to end the call.
        With `is_limited`, the call first waits for a slot of the call limit.
        """
        limit_s, caller = self.limit_s(timeout), self.for_current_thread()
        # Confirmations have a deadline, so they must not wait behind new lock requests.
        call_limit = caller.sessionless if effect is _IDENTIFIED else caller._others  # noqa: SLF001 - same class
        before = caller.nesting.enter()
        try:
            with self.lock:
                self.metrics.calls += 1
            settings = self.config.retry if attempt_s is None else self._settings(attempt_s)
            attempts = caller.attempts(effect, limit_s, settings)
            attempts.interrupt = interrupt
            if is_limited and not (call_limit.enter(send) or caller.is_closed):
                self._await_slot(call_limit, send, attempts)
            return caller._until_answered(send, attempts)  # noqa: SLF001 - same class
        finally:
            if is_limited:
                call_limit.admitted.discard(send)
                call_limit.admit_waiting()
            caller.channels.end_call(before)

    def _until_answered[Result](
        self,
        send: Callable[[backend.Channel, float], Result],
        attempts: Attempts,
        wait_s: float = 0.0,
    ) -> Answered[Result]:
        while True:
            if wait_s > 0:
                backend.sleep(wait_s)
            try:
                return self._send(send, self.choose_endpoint(attempts), attempts)
            except AttemptError as failed:
                wait_s = self._attempt_failed(failed, attempts)

    def _attempt_failed(self, failed: AttemptError, attempts: Attempts) -> float:
        """Like `retry_delay`, but first decide whether the node or the client is at fault."""
        if attempts.excuses(failed.failure, self.now()):
            failed.failure = replace(failed.failure, is_excused=True)
        self.liveness.call_failed(failed.failure)
        return self.retry_delay(failed, attempts)

    def _settings(self, attempt_s: float) -> RetrySettings:
        return replace(self.config.retry, attempt_s=attempt_s)

    def limit_s(self, timeout: float | None) -> float:
        """Validate a call's `timeout` argument. Return the client's default timeout if the argument
        is None.
        """
        if timeout is None:
            return self.config.timeout_s
        return check_timeout(timeout)

    def attempts(self, effect: Effect, limit_s: float, settings: RetrySettings) -> Attempts:
        """Create the object that tracks the retries of a new call. All calls of the client share
        one rate limit for retries.
        """
        return Attempts(effect, self.now(), limit_s, settings, shared=self._budget)

    def _attempts_since(
        self, effect: Effect, now: float, limit_s: float, settings: RetrySettings
    ) -> Attempts:
        return Attempts(effect, now, limit_s, settings, shared=self._budget)

    def retry_delay(self, failed: AttemptError, attempts: Attempts) -> float:
        """Handle a failed attempt. Return the seconds to wait before retrying, or raise the call's
        final error.
        """
        failure, observation = failed.failure, telemetry.current.get() or telemetry.UNOBSERVED
        observation.attempted(failure.endpoint)
        wait_s = self._pause_after(failed, attempts)
        observation.retried(failure)
        _LOG.debug(
            "retrying in %.3f s, because an attempt at %s failed: %s: %s",
            wait_s,
            failure.endpoint,
            failure.reason or failure.code,
            failure.message,
        )
        return wait_s

    def _pause_after(self, failed: AttemptError, attempts: Attempts) -> float:
        if self._login.renew_after(failed.failure, attempts):
            return 0.0
        if self._is_from_earlier_outage(failed.failure, attempts):
            return 0.0
        if self._discovery is not None:
            self._discovery.note(failed.failure)
        with self.lock:
            if not failed.failure.is_excused:
                self.monitor.failed(failed.failure, Source.CALL)
            wait_s = attempts.failed(failed.failure, self.endpoints, self.now(), self.uniform)
            if wait_s is not None and not self.is_closed:
                unknown = failed.failure.outcome_of(attempts.effect) is Outcome.UNKNOWN
                if attempts.effect is _IDENTIFIED and unknown:
                    self.metrics.retried_unknown += 1
                self.metrics.waited_s += wait_s
                return wait_s
            if attempts.outcome is Outcome.UNKNOWN:
                self.metrics.unknown += 1
            foreign = self.endpoints.foreign_endpoints()
        last = attempts.last or failed.failure
        if foreign and last.reason != OTHER_CLUSTER and may_retry(last, Effect.READ):
            last = replace(last, message=f"{last.message}; {foreign}")
        raise _final_error(last, attempts) from failed.__cause__

    def _is_from_earlier_outage(self, failure: Failure, attempts: Attempts) -> bool:
        """Return whether a call to an in-memory store joined a stream or a health check that an
        outage had broken before the call began. The store has not received the request. Other
        clients recover through their retries, which such a client lacks.
        """
        memory = self.config.memory
        if memory is None or failure.reason is not None or failure.code != "UNAVAILABLE":
            return False
        healed_at = memory.healed_at(failure.endpoint, self.config.clock)
        return healed_at <= attempts.begun_at and self.now() < attempts.retry_deadline

    def _ready_channel(self, effect: Effect, now: float) -> tuple[str, backend.Channel] | None:
        """Return the best endpoint and its channel, or None if the endpoint needs a health check
        before it can be used. A write without a request ID also gets None, because `_send` must
        pin its connection.

        Must be called with `self.lock` held.
        """
        address = self.endpoints.choose(now)
        channel = None if address is None else self.channels.main.get(address)
        if address is None or channel is None or self._login.is_needed or effect is _UNREPEATABLE:
            return None
        asks_first = self.endpoints.wants_probe(
            address, now, ready=channel.is_ready(), mutation=channel.needs_idle_check(effect)
        )
        return None if asks_first else (address, channel)

    def choose_endpoint(self, attempts: Attempts, until: float = inf) -> str:
        """Choose an endpoint for the next attempt, and check that the endpoint is alive.

        The check is a status request, and is skipped if the endpoint is connected and has responded
        recently. It keeps the client from sending a non-retryable request over a dead connection.

        During an outage, the call first waits for the nodes to return, at most until the time
        `until`.
        """
        before = self.nesting.enter()
        try:
            if self.recovery.outage.failures and (
                cause := self.recovery.hold(attempts, until)
            ):
                raise AttemptError(cause)
            return self._choose_endpoint(attempts)
        finally:
            self.nesting.leave(before)

    def _choose_endpoint(self, attempts: Attempts) -> str:
        asked: set[str] = set()
        while True:
            if attempts.interrupt is not None:
                attempts.interrupt()
            now = self.now()
            with self.lock:
                address = attempts.endpoint(self.endpoints, now)
            if self._login.is_needed:
                attempts.has_fresh_token = True
                limit_s = attempts.request_limit(now, self._login.limit_s(address))
                attempts.due_at = now + limit_s
                with self._connector.cancellable(address):
                    self._login.attempts.ask(address, limit_s)
                continue
            channel = self.channels.get(address)
            ready, needs_check = channel.is_ready(), channel.needs_idle_check(attempts.effect)
            with self.lock:
                if address in asked or not self.endpoints.wants_probe(
                    address, now, ready=ready, mutation=needs_check
                ):
                    return address
                self.endpoints.probing(address, now)
                limit_s = attempts.probe_limit(now, self.endpoints.patience(self.uniform()))
                if len(self.addresses) == 1 and self.endpoints.links.is_distant:
                    limit_s = max(limit_s, attempts.request_limit(now, SLOW_REQUEST_S))
            attempts.due_at = now + limit_s
            with nullcontext() if ready else self._connector.cancellable(address):
                if ready or len(self.addresses) == 1 or not self.checks_in_background:
                    reached = address if self.monitor.probes.ask(address, limit_s) else None
                else:
                    reached = self._connector.reach(address, limit_s, attempts)
            if reached == address:
                asked.add(address)
            elif reached is not None:
                return reached

    def _send[Result](
        self,
        send: Callable[[backend.Channel, float], Result],
        address: str,
        attempts: Attempts,
    ) -> Answered[Result]:
        sent_at = self.now()
        limit_s = attempts.limit(sent_at)
        if limit_s <= 0:
            text = "the deadline passed before the request was sent"
            late = Failure("DEADLINE_EXCEEDED", text, address, sent=False, reason="DEADLINE")
            raise AttemptError(attempts.last or late)
        with self.lock:
            self.metrics.attempts += 1
        try:
            if attempts.effect is _UNREPEATABLE:
                with self.liveness.pinned(address):
                    result = send(self.channels.get(address), limit_s)
            else:
                result = send(self.channels.get(address), limit_s)
        except grpc.RpcError as error:
            raise attempt_failed(error, address) from error
        if isinstance(header := getattr(result, "header", None), kv_pb2.ResponseHeader):
            self.monitor.learn(address, header)
        if address != self.served_by:
            self._note_failover(address)
        if attempts.effect is _IDENTIFIED and attempts.maybe_applied_at is not None:
            # The mutation may already have been applied by an earlier attempt, so report the send
            # time of that attempt.
            sent_at = attempts.maybe_applied_at
        return Answered(result, sent_at, attempts.maybe_applied_at is not None)

    def _note_failover(self, address: str) -> None:
        before, self.served_by = self.served_by, address
        if before:
            _LOG.debug("failover: calls now go to %s instead of %s", address, before)

    def reconfigure(self) -> None:
        """Switch to or from the store or cluster of a test fixture, and discard all knowledge of
        the previous cluster.
        """
        if self.is_closed or (config := redirection.redirected(self.own_config)) == self.config:
            return
        with self.lock:
            self.config, self.now, self.uniform = config, config.clock, config.random.random
            self.endpoints = self.endpoints.successor(config.endpoints)
            self._login.is_needed = config.credential.needs_login
            self._budget = RetryBudget()
            self.recovery.served()
            channels = self.channels.remove_all()
        close_later(channels, "the client was redirected")

    def __del__(self) -> None:
        """Close the connections of a client that is garbage-collected without having been
        closed.
        """
        channels = self.channels.all()
        if self.before_close is not None and channels and self.channels.pid == os.getpid():
            backend.later((self.before_close, self.close), channels)

    def close(self) -> None:
        """Close every connection. Calls in progress fail, and later calls raise ClientClosed."""
        self.channels.prepare_for_fork()
        with self.lock:
            self.is_closed = True
            channels = self.channels.remove_all()
        for channel in channels:
            channel.close()
        if self.channels.inherited is None:
            self.liveness.stop()
            self._connector.stop()
            self.recovery.stop()
            if not (self.nesting.inside or is_finalizing()):
                self.monitor.probes.stop()
                self._login.attempts.stop()
            if self._discovery is not None:
                self._discovery.stop()
            self.channels.strays.wait(CLOSE_TIMEOUT_S)
        if self._spare is not None:
            self._spare.close()
