# Generated from _async/attempts.py by scripts/generate_sync_client.py: do not edit.
"""The error of one attempt of a call, and attempts that concurrent calls share."""

from collections.abc import Callable
from functools import partial

import grpc

from kvraft_client._backends import threads as backend
from kvraft_client._backends.client_state import ClientState
from kvraft_client._config.connection import CLOSE_TIMEOUT_S
from kvraft_client._policy.failures import Failure, Outcome
from kvraft_client._wire.pipeline import CallFailed
lazy from kvraft_client._wire.grpc_errors import failure_from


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


def no_node_responded(address: str) -> AttemptError:
    """Return the error of a call that has stopped waiting for a probe or a login."""
    text = "no node responded in time"
    return AttemptError(Failure("DEADLINE_EXCEEDED", text, address, sent=False))


def session_expired(address: str) -> AttemptError:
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


class _PendingAttempt:
    """A request in flight to one endpoint, whose result other calls can wait for."""

    def __init__(self, limit_s: float) -> None:
        self.limit_s = limit_s
        self.over = backend.Event()
        self.is_running = self.answered = False
        self.error: AttemptError | None = None


class SharedAttempts:
    """Lets concurrent calls share one probe or one login per endpoint, because hundreds of calls
    may start at once.
    """

    def __init__(self, state: ClientState, ask: Callable[[str, float], None]) -> None:
        """`ask(address, timeout)` must send a request to an endpoint, and raise AttemptError
        on failure.
        """
        self._state, self._ask = state, ask
        self._lock = backend.Lock()
        self._under_way: dict[str, _PendingAttempt] = {}

    def ask(self, address: str, limit_s: float) -> bool:
        """Send the request to an endpoint. Concurrent callers share one request.

        The request continues if its sender is cancelled. A caller that loops under a short timeout
        would otherwise restart the request forever, while all other calls wait for it.

        Raises AttemptError if the attempt fails. Returns False if the endpoint must be asked again,
        because the request was interrupted or had a shorter timeout.
        """
        mine = None
        try:
            with self._lock:
                if address not in self._under_way:
                    mine = self._under_way[address] = _PendingAttempt(limit_s)
                question = self._under_way[address]
            if mine is None:
                return self._wait_for(question, address, limit_s)
            send = partial(self._send, mine, address)
            # In-memory and simulated stores send inline, which keeps their order of events stable.
            error = (backend.shielded(send) if self._state.checks_in_background else send())
        finally:
            # `_send` skips its cleanup if it is cancelled before it starts, or a signal aborts it.
            if mine is not None and not mine.is_running:
                self._end(mine, address)
        if error is not None:
            raise error
        return True

    def _send(self, attempt: _PendingAttempt, address: str) -> Exception | None:
        """Send a request. Return its error, because a cancelled sender cannot catch it."""
        try:
            attempt.is_running = True
            self._ask(address, attempt.limit_s)
            attempt.answered = True
        except Exception as error:  # noqa: BLE001 - the sender raises it
            if isinstance(error, AttemptError):
                attempt.error = error
            return error
        finally:
            attempt.is_running = False
            self._end(attempt, address)
        return None

    def _end(self, attempt: _PendingAttempt, address: str) -> None:
        """Wake the callers that wait for an attempt. A repetition has no effect."""
        with self._lock:
            if self._under_way.get(address) is attempt:
                del self._under_way[address]
        attempt.over.set()

    def stop(self) -> None:
        """Wait briefly for the requests of a closed client, which outlive a cancelled sender."""
        for attempt in self._under_way.copy().values():
            backend.wait(attempt.over, CLOSE_TIMEOUT_S)

    def is_asking(self, address: str) -> bool:
        """Return whether a request to an endpoint is in flight."""
        return address in self._under_way

    def _wait_for(self, question: _PendingAttempt, address: str, limit_s: float) -> bool:
        if not backend.wait(question.over, limit_s):
            raise no_node_responded(address)
        error = question.error
        if error is None or question.limit_s < limit_s / 2:
            return question.answered
        raise AttemptError(error.failure) from error.__cause__
