"""Sends calls: chooses an endpoint, connects, and retries until a response arrives."""
# ruff: noqa: ASYNC109 - `timeout` spans all attempts and travels to the server

import logging
import os
from collections.abc import Awaitable, Callable, Collection
from dataclasses import dataclass, replace
from functools import partial
from math import inf
from sys import is_finalizing, modules
from typing import Any, Generic, TypeVar, cast

import grpc

from kvraft.v1 import access_pb2, cluster_pb2, kv_pb2
from kvraft_client._async.discovery import Discovery
from kvraft_client._async.recovery import Recovery
from kvraft_client._async.redial import NodeSearch
from kvraft_client._backends import aio as backend
from kvraft_client._config import redirection
from kvraft_client._config.connection import ClientConfig, check_timeout
from kvraft_client._config.credential import Credential
from kvraft_client._policy.retry import (
    OLDER_NODE,
    OTHER_CLUSTER,
    Attempts,
    Effect,
    Endpoints,
    Failure,
    Outcome,
    RetryBudget,
    RetrySettings,
    may_retry,
)
from kvraft_client._process import telemetry
from kvraft_client._process.forks import belongs_here, check_grpc, detect_fork
from kvraft_client._process.thread_checks import check_python
from kvraft_client._process.uwsgi import is_uwsgi_master
from kvraft_client._results.metrics import Metrics
from kvraft_client._wire.pipeline import CallFailed
from kvraft_client._wire.requests import check_size
from kvraft_client._wire.responses import failure_from
from kvraft_client._wire.rpc import LOGIN, STATUS, Method, Request, Response
from kvraft_client.errors import ClientClosed, KvraftError, error_for

# -- Probes: calls that need the same endpoint's status share one request.
# Before a call uses an idle endpoint, the client checks the endpoint with a status request (a
# probe). Concurrent calls share one probe, because hundreds of calls may start at once.


class AttemptError(Exception):
    """One attempt of a call failed. The call may still be retried."""

    def __init__(self, failure: Failure) -> None:
        super().__init__(failure.message)
        self.failure = failure


def attempt_failed(error: grpc.RpcError, address: str) -> AttemptError:
    """Convert a gRPC error to an AttemptError."""
    sent = not isinstance(error, CallFailed) or error.sent
    failed = AttemptError(failure_from(error, address, sent=sent))
    failed.__cause__ = error
    return failed


def session_is_over(address: str) -> AttemptError:
    """Return the error for a request whose session was opened before the cluster was restored or
    recreated.

    The request must not be sent, because the new cluster may give the same session ID to another
    client.
    """
    text = "the session belongs to a cluster that has since been restored or recreated"
    return AttemptError(
        Failure(
            "FAILED_PRECONDITION",
            text,
            address,
            sent=True,
            reason="SESSION_EXPIRED",
            outcome=Outcome.NOT_APPLIED,
        )
    )


def _final_error(failure: Failure, attempts: Attempts) -> KvraftError:
    error = error_for(failure, attempts.outcome)
    error.is_permanent = attempts.is_futile
    return error


def _without_quorum(address: str) -> Failure:
    """Return the failure for a node whose status shows that it has no quorum."""
    text = "the node cannot reach a majority of the cluster"
    return Failure("UNAVAILABLE", text, address, sent=False, reason="NO_QUORUM")


class _PendingProbe:
    """A status request in flight to one endpoint, whose result other calls can wait for."""

    def __init__(self, limit_s: float) -> None:
        self.limit_s = limit_s
        self.over = backend.Event()
        self.answered = False
        self.error: AttemptError | None = None


class Probes:
    """Lets concurrent calls share one health check (a status request) per endpoint."""

    def __init__(self, ask: Callable[[str, float], Awaitable[None]]) -> None:
        """`ask(address, timeout)` must send a status request to an endpoint, and raise AttemptError
        on failure.
        """
        self._ask = ask
        self._lock = backend.Lock()
        self._under_way: dict[str, _PendingProbe] = {}

    async def ask(self, address: str, limit_s: float) -> bool:
        """Check an endpoint with a status request. Concurrent callers share one request.

        Raises AttemptError if the check fails. Returns False if the endpoint must be checked again,
        because the caller that sent the request was cancelled or had a shorter timeout.
        """
        with self._lock:
            question = self._under_way.get(address)
            if question is None:
                mine = self._under_way[address] = _PendingProbe(limit_s)
        if question is not None:
            return await self._listen(question, address, limit_s)
        try:
            await self._ask(address, limit_s)
            mine.answered = True
        except AttemptError as error:
            mine.error = error
            raise
        finally:
            with self._lock:
                del self._under_way[address]
            mine.over.set()
        return True

    def is_asking(self, address: str) -> bool:
        """Return whether a status request to an endpoint is in flight."""
        return address in self._under_way

    async def _listen(self, question: _PendingProbe, address: str, limit_s: float) -> bool:
        if not await backend.wait(question.over, limit_s):
            text = "no node responded in time"
            raise AttemptError(Failure("DEADLINE_EXCEEDED", text, address, sent=False))
        error = question.error
        if error is None or question.limit_s < limit_s / 2:
            return question.answered
        raise AttemptError(error.failure) from error.__cause__


# -- The I/O of calls. `_policy.retry` makes the decisions.


Result = TypeVar("Result")
Sender = TypeVar("Sender", bound=Callable[..., Any])

_LOG = logging.getLogger("kvraft_client")

_NOT_HEARD = frozenset({"UNAVAILABLE", "DEADLINE_EXCEEDED", "CANCELLED"})
"""The gRPC status codes that mean that no node responded to a probe."""


@dataclass(slots=True)
class Answered(Generic[Result]):
    """A response, together with the send time of the first attempt that may have taken effect."""

    result: Result
    sent_at: float


class Caller:
    """Sends a client's calls with retries. Owns the connections, and tracks the leader and the
    health of each endpoint.
    """

    def __init__(self, config: ClientConfig) -> None:
        self._own_config = config
        self.config = config = redirection.redirected(config)
        self.now = config.clock
        self._pid = os.getpid()
        self.uniform = config.random.random
        """Returns random numbers in [0, 1)."""
        self.metrics = Metrics()
        self.nesting = backend.Nesting()
        self._spare: Caller | None = None
        self.lock = backend.Lock()
        """Protects the state that concurrent calls share, in this class and in the rest of the
        client.
        """
        self._endpoints = Endpoints(config.endpoints, backend.QUIET_S)
        self._strangers = ""  # The last logged warning about endpoints of other clusters.
        self._served_by = ""  # The endpoint that answered the last call.
        self._probes = Probes(self._probe)
        self._logins = Probes(self._log_in)
        self._needs_login = config.credential.needs_login
        self._has_changed_token = False
        self._logged_in_at = -inf
        self._of_old_logins: list[backend.Channel] = []
        """The channels that still send the token of an earlier login. They stay open for their
        calls in progress, but get no new calls.
        """
        self._budget = RetryBudget()
        self.recovery = Recovery()
        self._channels: dict[object, backend.Channel] = {}
        """All open channels. An endpoint's main channel, which new calls use, is stored under the
        endpoint's address. An extra channel, which is being tested or drained, is stored with the
        channel object as its key.
        """
        self._parents: dict[object, backend.Channel] | None = None
        """The parent process's connections, kept referenced after a fork. Closing them in the child
        would also break them in the parent.
        """
        self._is_used = self._has_left = False
        self.before_close: Callable[[], Awaitable[None]] | None = None
        """Cleanup to run if the client is garbage-collected, before its connections are closed."""
        self._closed = False
        self._discovery = Discovery(self, self._endpoints) if config.discover else None
        belongs_here(self)
        redirection.register(self)

    async def call(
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
        limit_s, caller = self.limit_s(timeout), self.here()
        before = caller.nesting.enter()
        try:
            exchange = caller.exchange
            if telemetry.API in modules:
                exchange = self.observed(method, exchange)
            return await exchange(method, request, method.effect, limit_s, attempt_s=attempt_s)
        finally:
            caller.end_call(before)

    def observed(self, method: Method[Any, Any], send: Sender) -> Sender:
        """Wrap a function that returns an `Answered`, so that OpenTelemetry records the call."""
        observation = telemetry.of_call(method.path, self.config.cluster)
        if observation is telemetry.UNOBSERVED:
            return send

        async def observe(*arguments: Any, **options: Any) -> Any:
            with observation:
                answer = await send(*arguments, **options)
                observation.answered(answer.result)
                return answer

        return cast("Sender", observe)

    def end_call(self, before: bool) -> None:  # noqa: FBT001 - the result of `nesting.enter`
        """Record that this thread's call has finished. In uWSGI's master process, also close idle
        connections, because that process can fork at any time.
        """
        self.nesting.leave(before)
        self.prepare_for_fork()

    def prepare_for_fork(self) -> None:
        """Close idle connections in uWSGI's master process, which can fork at any time without
        running Python's fork hooks.
        """
        if is_uwsgi_master():
            backend.disconnect_if_idle(self.lock, self._channels, self.nesting)

    def here(self) -> "Caller":
        """Return the `Caller` object that the current thread must use to send a request.

        This is normally `self`. However, a signal handler may call the client in the middle of
        another client call. Such a nested call gets a second `Caller` with its own connections.
        """
        if is_finalizing():
            check_python()
        detect_fork()
        if not self.nesting.inside:
            return self
        with self.lock:
            if self._spare is None:
                self._spare = Caller(self._own_config)
                self._spare.metrics, self._spare.lock = self.metrics, self.lock
                self._spare._closed = self._closed  # noqa: SLF001 - same class
                self._spare._endpoints.recall(self._endpoints)  # noqa: SLF001
            return self._spare.here()

    async def exchange(
        self,
        method: Method[Request, Response],
        request: Request,
        effect: Effect,
        limit_s: float,
        *,
        attempt_s: float | None = None,
        of_cluster: int = 0,
    ) -> Answered[Response]:
        """Send a request with retries. The request's size is not checked.

        Call this method on the object that `here()` returns, after `nesting.enter()`.

        A nonzero `of_cluster` is the ID of the only cluster for which the request is valid. If the
        client's cluster has a different ID, the method raises SessionExpired and sends nothing.
        """

        def send(channel: backend.Channel, left_s: float) -> Awaitable[Response]:
            if self.cluster_id and of_cluster not in (0, self.cluster_id):
                raise session_is_over(channel.address)
            return channel.unary(method, request, left_s)

        settings = self.config.retry if attempt_s is None else self._settings(attempt_s)
        begun = self.now()
        with self.lock:
            self.metrics.calls += 1
            is_known = limit_s > 0 and of_cluster in (0, self.cluster_id)
            ready = self._ready(effect, begun) if is_known else None
            self.metrics.attempts += ready is not None
        if ready is None:
            return await self._until_answered(send, self._begun(effect, begun, limit_s, settings))
        address, channel = ready
        # Fast path: the first attempt almost always succeeds, so the retry state is created only
        # after a failure.
        try:
            limit = settings.attempt_limit(effect, limit_s)
            result = await channel.unary(method, request, limit)
            self.learn(address, result.header)  # type: ignore[attr-defined]  # always has a header
        except grpc.RpcError as error:
            failed = attempt_failed(error, address)
        except AttemptError as error:
            failed = error
        else:
            if address != self._served_by:
                self._note_failover(address)
            return Answered(result, begun)
        attempts = self._begun(effect, begun, limit_s, settings)
        attempts.limit(begun)
        wait_s = self.after(failed, attempts)
        if wait_s > 0:
            await backend.sleep(wait_s)
        return await self._until_answered(send, attempts)

    async def run(
        self,
        effect: Effect,
        send: Callable[[backend.Channel, float], Awaitable[Result]],
        *,
        timeout: float | None = None,
        attempt_s: float | None = None,
        interrupt: Callable[[], None] | None = None,
    ) -> Answered[Result]:
        """Call `send(channel, timeout)` with the same retries and failover as an ordinary
        request. `interrupt` is called before each attempt, and can raise to end the call.
        """
        limit_s, caller = self.limit_s(timeout), self.here()
        before = caller.nesting.enter()
        try:
            with self.lock:
                self.metrics.calls += 1
            attempts = caller.attempts(effect, limit_s, self._settings(attempt_s))
            attempts.interrupt = interrupt
            return await caller._until_answered(send, attempts)  # noqa: SLF001 - same class
        finally:
            caller.end_call(before)

    async def _until_answered(
        self,
        send: Callable[[backend.Channel, float], Awaitable[Result]],
        attempts: Attempts,
    ) -> Answered[Result]:
        while True:
            try:
                return await self._send(send, await self.reach(attempts), attempts)
            except AttemptError as failed:
                wait_s = self.after(failed, attempts)
            if wait_s > 0:
                await backend.sleep(wait_s)

    def _settings(self, attempt_s: float | None) -> RetrySettings:
        settings = self.config.retry
        return settings if attempt_s is None else replace(settings, attempt_s=attempt_s)

    @property
    def cluster_id(self) -> int:
        """The ID of the client's cluster, or 0 if not known yet. A restored cluster has a new
        ID.
        """
        return self._endpoints.cluster_id

    @property
    def addresses(self) -> tuple[str, ...]:
        """The addresses of the endpoints that the client currently uses."""
        return self._endpoints.addresses

    @property
    def preferred(self) -> str:
        """The endpoint that most probably belongs to the leader, even if it has failed recently."""
        with self.lock:
            return self._endpoints.choose(inf) or self.addresses[0]

    @property
    def is_closed(self) -> bool:
        """Whether the client was closed."""
        return self._closed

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
        return self._begun(effect, self.now(), limit_s, settings)

    def _begun(
        self, effect: Effect, now: float, limit_s: float, settings: RetrySettings
    ) -> Attempts:
        return Attempts(effect, now, limit_s, settings, shared=self._budget)

    def after(self, failed: AttemptError, attempts: Attempts) -> float:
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
        if self._refresh_token(failed.failure, attempts):
            return 0.0
        if self._discovery is not None:
            self._discovery.note(failed.failure)
        with self.lock:
            self.recovery.failed(failed.failure, self.now())
            wait_s = attempts.failed(failed.failure, self._endpoints, self.now(), self.uniform)
            if wait_s is not None and not self._closed:
                unknown = failed.failure.outcome_of(attempts.effect) is Outcome.UNKNOWN
                if attempts.effect is Effect.IDENTIFIED and unknown:
                    self.metrics.retried_unknown += 1
                self.metrics.waited_s += wait_s
                return wait_s
            if attempts.outcome is Outcome.UNKNOWN:
                self.metrics.unknown += 1
            strangers = self._endpoints.strangers()
        last = attempts.last or failed.failure
        if strangers and last.reason != OTHER_CLUSTER and may_retry(last, Effect.READ):
            last = replace(last, message=f"{last.message}; {strangers}")
        raise _final_error(last, attempts) from failed.__cause__

    def _ready(self, effect: Effect, now: float) -> tuple[str, backend.Channel] | None:
        """Return the best endpoint and its channel, or None if the endpoint needs a health check
        before it can be used.

        Must be called with `self.lock` held.
        """
        address = self._endpoints.choose(now)
        channel = None if address is None else self._channels.get(address)
        if address is None or channel is None or self._needs_login:
            return None
        asks_first = self._endpoints.wants_probe(
            address, now, ready=channel.is_ready(), mutation=channel.needs_idle_check(effect)
        )
        return None if asks_first else (address, channel)

    async def reach(self, attempts: Attempts, until: float = inf) -> str:
        """Choose an endpoint for the next attempt, and check that the endpoint is alive.

        The check is a status request, and is skipped if the endpoint is connected and has responded
        recently. It keeps the client from sending a non-retryable request over a dead connection.

        During an outage, the call first waits for the nodes to return, at most until the time
        `until`.
        """
        before = self.nesting.enter()
        try:
            if self.recovery.outage.failures and (
                cause := await self.recovery.hold(self, attempts, until)
            ):
                raise AttemptError(cause)
            return await self._reach(attempts)
        finally:
            self.nesting.leave(before)

    async def _reach(self, attempts: Attempts) -> str:
        asked: set[str] = set()
        while True:
            if attempts.interrupt is not None:
                attempts.interrupt()
            now = self.now()
            with self.lock:
                address = attempts.endpoint(self._endpoints, now)
            if self._needs_login:
                attempts.has_fresh_token = True
                await self._logins.ask(address, attempts.login_limit(now))
                continue
            channel = self.channel(address)
            ready, needs_check = channel.is_ready(), channel.needs_idle_check(attempts.effect)
            with self.lock:
                if address in asked or not self._endpoints.wants_probe(
                    address, now, ready=ready, mutation=needs_check
                ):
                    return address
                self._endpoints.probing(address, now)
                limit_s = attempts.probe_limit(now, self._endpoints.patience(self.uniform()))
            if await self._probes.ask(address, limit_s):
                asked.add(address)

    async def greet(self, address: str, patience: float = 1.0) -> None:
        """Ask an endpoint for its node name and cluster ID, and remember both. A failure is
        recorded for outage detection, and not raised. The usual timeout is multiplied by
        `patience`.
        """
        try:
            await self._authenticate(address)
            await self._probes.ask(address, self.config.retry.probe_s * patience)
        except AttemptError as failed:
            with self.lock:
                self.recovery.failed(failed.failure, self.now())

    async def _probe(self, address: str, limit_s: float) -> None:
        """Ask an endpoint for its node name and the leader's name. A node responds even without a
        quorum. If a call to the endpoint has failed, also try new connections, because the address
        may be a load balancer with a healthier node behind it.
        """
        redials = self._endpoints.redials(address)
        try:
            if redials.is_suspect and address in self._channels:
                status = await NodeSearch(self, address, redials).run(limit_s)
            else:
                request = cluster_pb2.StatusRequest()
                status = await self.channel(address).unary(STATUS, request, limit_s)
        except grpc.RpcError as error:
            failure = failure_from(error, address, sent=False)
            if failure.code in _NOT_HEARD or failure.reason == OTHER_CLUSTER:
                raise AttemptError(failure) from error
            # The node is reachable, although it rejected the status request.
            self.learn(address, kv_pb2.ResponseHeader())
            with self.lock:
                redials.trust()
            return
        wanted = self.config.cluster
        # Up-to-date nodes reject a status request that names the wrong cluster. This node accepted
        # the request, so a name mismatch means that it is too old to check cluster names.
        if wanted and status.cluster_name != wanted:
            text = (
                f"cannot verify that {address} belongs to cluster {wanted}, because the node is "
                "too old to report its cluster name: upgrade that node first"
            )
            older = Failure("FAILED_PRECONDITION", text, address, sent=False, reason=OLDER_NODE)
            raise AttemptError(older)
        self.learn(address, status.header, sent=False)
        with self.lock:
            if status.quorum_reachable:
                redials.trust()
                self.recovery.served()
            else:
                self.recovery.failed(_without_quorum(address), self.now())
            leader = status.leader if status.HasField("leader") else None
            self._endpoints.leader_is(
                leader or None, status.header.raft_term, status.leader_endpoint
            )

    async def _authenticate(self, address: str) -> None:
        """Log in if the client has a password but no token yet. Raises AttemptError."""
        while self._needs_login:
            await self._logins.ask(address, self.config.retry.login_s)

    async def _log_in(self, address: str, limit_s: float) -> None:
        credential = self.config.credential
        request = access_pb2.LoginRequest(user=credential.user, password=credential.password)
        # The regular channel would be replaced at once, because it carries the old token.
        channel = self.extra_channel(address)
        try:
            response = await channel.unary(LOGIN, request, limit_s)
        except grpc.RpcError as error:
            raise AttemptError(failure_from(error, address, sent=False)) from error
        finally:
            await self.close_extra(channel)
        self._use_credential(replace(credential, token=response.token))
        self._needs_login, self._logged_in_at = False, self.now()

    def _refresh_token(self, failure: Failure, attempts: Attempts) -> bool:
        """Try to obtain a new token if `failure` shows that a node rejected the current token. A
        call does not do so for two consecutive failures. Return whether a retry may carry a
        different token.
        """
        if not failure.is_unauthenticated:
            attempts.has_fresh_token = False  # A call can outlast a login while it is retried.
            return False
        if attempts.has_fresh_token or failure.outcome_of(attempts.effect) is Outcome.UNKNOWN:
            return False
        if self._logged_in_at > attempts.token_checked_at:  # Another call has logged in meanwhile.
            attempts.token_checked_at = self._logged_in_at
            return True
        attempts.has_fresh_token = True
        return self._renew_token()

    def _renew_token(self) -> bool:
        """Read the token or password file again and, if the client has a user name, require a new
        login. Return whether a retry may carry a different token.
        """
        self._use_credential(self.config.credential.reread())
        self._needs_login = bool(self.config.credential.user)
        return self._needs_login or self._has_changed_token

    def _use_credential(self, credential: Credential) -> None:
        """Switch to a credential. A new token needs new channels, because the streams of the
        present channels carry the old token.
        """
        with self.lock:
            is_new = credential.token != self.config.credential.token
            if not self.config.is_redirected:
                self._own_config = replace(self._own_config, credential=credential)
            self.config = replace(self.config, credential=credential)
            keys = [key for key in self._channels if is_new and isinstance(key, str)]
            channels = [self._channels.pop(key) for key in keys]
            self._has_changed_token |= is_new
            if is_new and credential.user:
                channels = self._retire(channels)
        if channels:
            why = CallFailed(grpc.StatusCode.UNAVAILABLE, "the token has changed", sent=False)
            backend.later([partial(each.close, why) for each in channels], channels)

    def _retire(self, channels: list[backend.Channel]) -> list[backend.Channel]:
        """After a new login, keep the previous login's `channels` open for their calls and streams
        in progress. Remove the idle channels of even older logins, and return them for closing.
        Must be called with `self.lock` held.
        """
        older = [each for each in self._of_old_logins if self.is_extra(each)]
        idle = [self._channels.pop(each) for each in older if not each.is_in_use]
        self._of_old_logins = [*filter(self.is_extra, older), *channels]
        self._channels.update((each, each) for each in channels)
        return idle

    async def _send(
        self,
        send: Callable[[backend.Channel, float], Awaitable[Result]],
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
            result = await send(self.channel(address), limit_s)
        except grpc.RpcError as error:
            raise attempt_failed(error, address) from error
        self._learn_from(result, address)
        if address != self._served_by:
            self._note_failover(address)
        if attempts.effect is Effect.IDENTIFIED and attempts.maybe_applied_at is not None:
            # The mutation may already have been applied by an earlier attempt, so report the send
            # time of that attempt.
            sent_at = attempts.maybe_applied_at
        return Answered(result, sent_at)

    def _note_failover(self, address: str) -> None:
        before, self._served_by = self._served_by, address
        if before:
            _LOG.debug("failover: calls now go to %s instead of %s", address, before)

    def _learn_from(self, result: object, address: str) -> None:
        header = getattr(result, "header", None)
        if isinstance(header, kv_pb2.ResponseHeader):
            self.learn(address, header)

    def learn(self, address: str, header: kv_pb2.ResponseHeader, *, sent: bool = True) -> None:
        """Update the endpoint's state from a response header. Raises AttemptError if the endpoint
        belongs to a different cluster. `sent` is false for the response to a health check.
        """
        if telemetry.API in modules and (observation := telemetry.current.get()) is not None:
            observation.attempted(address)
        with self.lock:
            if self._endpoints.is_of(address, header.cluster_id):
                self._endpoints.answered(address, header.node, header.raft_term, self.now())
                self.metrics.replayed += header.replayed
                if sent and self.recovery.outage.failures:
                    self.recovery.served()
                return
            strangers, before = self._endpoints.strangers(), self._strangers
            self._strangers = strangers
        if strangers != before:
            _LOG.warning("ignoring endpoints: %s", strangers)
        text = (
            f"{strangers}: list the endpoints of only one cluster. If the cluster was recreated, "
            "create a new client"
        )
        failure = Failure("UNAVAILABLE", text, address, sent=sent, reason=OTHER_CLUSTER)
        raise AttemptError(failure)

    def channel(self, address: str) -> backend.Channel:
        """Return the channel that calls to an endpoint use. Open it if necessary."""
        check_python()
        detect_fork()
        with self.lock:
            if self._parents is not None:
                raise ClientClosed(
                    "this client belongs to the parent process: create a new one after a fork"
                )
            if self._closed:
                raise ClientClosed("the client is closed: create a new one")
            channel = self._channels.get(address)
            if channel is None:
                check_grpc()
                self._is_used = True
                if self._discovery is not None and self.config.simulated is None:
                    self._discovery.start()
                made = backend.open_channel(address, self.config, self.nesting)
                channel = self._channels.setdefault(address, made)
            return channel

    def extra_channel(self, address: str) -> backend.Channel:
        """Open an additional channel to an endpoint. Calls do not use the new channel until it is
        passed to `adopt`.
        """
        with self.lock:
            self.channel(address)  # Raises an error if the client is closed.
            made = backend.open_channel(address, self.config, self.nesting, shuffle=True)
            return self._channels.setdefault(made, made)

    def adopt(self, channel: backend.Channel) -> None:
        """Make a channel from `extra_channel` the main channel of its endpoint, which new calls
        use. The previous main channel stays open as an extra channel.
        """
        with self.lock:
            if self._channels.pop(channel, None) is None:
                return  # The channel was closed, for example before a fork.
            previous = self._channels.get(channel.address)
            self._channels[channel.address] = channel
            if previous is not None:
                self._channels[previous] = previous
        _LOG.info("switched to a new connection to %s", channel.address)

    def is_extra(self, channel: backend.Channel) -> bool:
        """Return whether a channel is open, but not used for new calls."""
        return channel in self._channels

    async def close_extra(self, channel: backend.Channel) -> None:
        """Close a channel, unless it is the main channel that new calls to its endpoint use. The
        closed channel's streams resume on another channel.
        """
        await self._close(channel, "the connection was replaced")

    async def ask(
        self,
        address: str,
        method: Method[Request, Response],
        request: Request,
        timeout_s: float,
    ) -> Response | Failure:
        """Send a request to one specific endpoint. The request is retried only if the node rejects
        the client's token.
        """
        if problem := self.config.cleartext_problem(address):  # A member advertised the address.
            return Failure("UNAUTHENTICATED", problem, address, sent=False)
        answer = await self._ask_once(address, method, request, timeout_s)
        is_refused = isinstance(answer, Failure) and answer.sent and answer.is_unauthenticated
        if is_refused and self._renew_token():
            return await self._ask_once(address, method, request, timeout_s)
        return answer

    async def _ask_once(
        self, address: str, method: Method[Request, Response], request: Request, timeout_s: float
    ) -> Response | Failure:
        try:
            await self._authenticate(address)
            return await self.channel(address).unary(method, request, timeout_s)
        except AttemptError as failed:
            return failed.failure
        except grpc.RpcError as error:
            return failure_from(error, address, sent=True)

    async def close_all_but(self, kept: Collection[str]) -> None:
        """Close the connections to all addresses that are neither in `kept` nor in use. Calls that
        were using those connections are retried on another endpoint.
        """
        with self.lock:
            kept = {*kept, *self.addresses}  # a test may have redirected the client meanwhile
            unused = [key for key, each in self._channels.items() if each.address not in kept]
        for key in unused:
            await self._close(key, "the endpoint was removed")

    async def disconnect(self, address: str) -> None:
        """Close the channel to an endpoint, unless it is connected or a call is using it."""
        channel = self._channels.get(address)
        if channel is None or self._probes.is_asking(address):
            return
        if not (channel.is_ready() or channel.has_calls):
            await self._close(address, "the connection failed")

    async def _close(self, key: object, reason: str) -> None:
        with self.lock:
            channel = self._channels.pop(key, None)
        if channel is not None:
            why = CallFailed(grpc.StatusCode.UNAVAILABLE, reason, sent=False)
            await backend.shielded(partial(channel.close, why))

    def reconfigure(self) -> None:
        """Switch to or from the store or cluster of a test fixture, and discard all knowledge of
        the previous cluster.
        """
        if self._closed or (config := redirection.redirected(self._own_config)) == self.config:
            return
        with self.lock:
            self.config, self.now, self.uniform = config, config.clock, config.random.random
            self._endpoints = self._endpoints.successor(config.endpoints)
            self._needs_login = config.credential.needs_login
            self._budget = RetryBudget()
            self.recovery.served()
            channels = list(self._channels.values())
            self._channels.clear()
            if self._discovery is not None:
                self._discovery.endpoints = self._endpoints
        if channels:
            why = CallFailed(grpc.StatusCode.UNAVAILABLE, "the client was redirected", sent=False)
            backend.later([partial(each.close, why) for each in channels], channels)

    def leave(self) -> None:
        """Close the connections before a fork. Calls block until the fork has finished, and then
        reconnect.
        """
        self._has_left = backend.leave(self.lock, self._channels, self.nesting)

    def go_on(self) -> None:
        """Let calls continue after a fork."""
        if self._has_left:
            self._has_left = False
            self.lock.release()

    def disown(self) -> bool:
        """In a forked child, mark the client as closed if the parent has used it.

        Return whether the parent had an open connection during the fork.
        """
        # Create a new lock, because a thread of the parent process may have held the old lock
        # during the fork.
        self.lock = backend.Lock()
        self._pid, was_connected = os.getpid(), bool(self._channels)
        if self._is_used and self._parents is None:
            self._parents, self._channels = self._channels, {}
            self._closed = True
        return was_connected

    def __del__(self) -> None:
        """Close the connections of a client that is garbage-collected without having been
        closed.
        """
        if self.before_close is not None and self._channels and self._pid == os.getpid():
            backend.later((self.before_close, self.close), list(self._channels.values()))

    async def close(self) -> None:
        """Close every connection. Calls in progress fail, and later calls raise ClientClosed."""
        self.prepare_for_fork()
        with self.lock:
            self._closed = True
            channels = list(self._channels.values())
            self._channels.clear()
        for channel in channels:
            await channel.close()
        if self._parents is None:
            await self.recovery.stop(self)
            if self._discovery is not None:
                await self._discovery.stop()
        if self._spare is not None:
            await self._spare.close()
