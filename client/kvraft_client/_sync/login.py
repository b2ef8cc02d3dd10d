# Generated from _async/login.py by scripts/generate_sync_client.py: do not edit.
"""Logs in with a password, and renews a token that a node has rejected."""

from dataclasses import replace
from math import inf

import grpc

from kvraft.v1 import access_pb2
from kvraft_client._sync.attempts import AttemptError, SharedAttempts
from kvraft_client._sync.channel_pool import ChannelPool, close_later
from kvraft_client._backends.client_state import ClientState
from kvraft_client._config.credential import Credential
from kvraft_client._policy.failures import Failure, Outcome
from kvraft_client._policy.links import SLOW_REQUEST_S
from kvraft_client._policy.retry import Attempts
from kvraft_client._wire.rpc import LOGIN
lazy from kvraft_client._wire.grpc_errors import failure_from


class Login:
    """Keeps the token of one `Caller` valid."""

    def __init__(self, state: ClientState, channels: ChannelPool) -> None:
        self._state, self._channels = state, channels
        self.is_needed = state.config.credential.needs_login
        """Whether the client must log in before its next call."""
        self.attempts = SharedAttempts(state, self._log_in)
        self._has_changed_token = False
        self._logged_in_at = -inf

    def ensure(self, address: str) -> None:
        """Log in if the client has a password but no token yet. Raises AttemptError."""
        while self.is_needed:
            self.attempts.ask(address, self.limit_s(address))

    def limit_s(self, address: str) -> float:
        """Return the timeout of a login, which opens a connection of its own."""
        is_slow = self._state.endpoints.links.is_slow_for_login(address)
        return SLOW_REQUEST_S if is_slow else self._state.config.retry.login_s

    def _log_in(self, address: str, limit_s: float) -> None:
        credential = self._state.config.credential
        request = access_pb2.LoginRequest(user=credential.user, password=credential.password)
        # The regular channel would be replaced at once, because it carries the old token.
        channel = self._channels.open_extra(address, for_login=True)
        try:
            response = channel.unary(LOGIN, request, limit_s)
        except grpc.RpcError as error:
            raise AttemptError(failure_from(error, address, sent=False)) from error
        finally:
            self._channels.close_extra(channel)
        self._use_credential(replace(credential, token=response.token))
        self.is_needed, self._logged_in_at = False, self._state.now()

    def renew_after(self, failure: Failure, attempts: Attempts) -> bool:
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
        return self.renew()

    def renew(self) -> bool:
        """Read the token or password file again and, if the client has a user name, require a new
        login. Return whether a retry may carry a different token.
        """
        self._use_credential(self._state.config.credential.reread())
        self.is_needed = bool(self._state.config.credential.user)
        return self.is_needed or self._has_changed_token

    def _use_credential(self, credential: Credential) -> None:
        """Switch to a credential. A new token needs new channels, because the streams of the
        present channels carry the old token.
        """
        with self._state.lock:
            is_new = credential.token != self._state.config.credential.token
            if not self._state.config.is_redirected:
                self._state.own_config = replace(self._state.own_config, credential=credential)
            self._state.config = replace(self._state.config, credential=credential)
            channels = self._channels.retire_main(drain=bool(credential.user)) if is_new else []
            self._has_changed_token |= is_new
        close_later(channels, "the token has changed")
