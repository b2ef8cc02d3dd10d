"""A small client for etcd's API, used for both the source and the target of a migration.

Every call that a migration makes is safe to repeat, so the client retries any call at any endpoint.
"""

import time
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Self, cast

import grpc
from google.protobuf.message import Message

from kvraft.core.format.limits import RENEWED_LEASES
from kvraft.etcd import auth_pb2, kv_pb2, lease_pb2, migration_pb2
from kvraft.migration.access import Access
from kvraft_client._config.connection import DEFAULT_TIMEOUT_S
from kvraft_client._wire.grpc_errors import failure_from
from kvraft_client.errors import KvraftError

CALL_S = 30.0
"""Default time limit of a call, including retries. It leaves time for a restart of the store."""
ATTEMPTS = 3
"""Each attempt gets 1/ATTEMPTS of a call's time limit, so that a hung node cannot use all of it."""
RETRY_S = 0.05
CONCURRENT_CALLS = 32
MESSAGE_BYTES = 32 << 20
CHANNEL_OPTIONS = (
    ("grpc.max_receive_message_length", MESSAGE_BYTES),
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 1_000),
    ("grpc.use_local_subchannel_pool", 1),
    ("grpc.enable_http_proxy", 0),
)

# etcd's API identifies errors by their text.
COMPACTED = "etcdserver: mvcc: required revision has been compacted"
FUTURE = "etcdserver: mvcc: required revision is a future revision"
LEASE_EXISTS = "etcdserver: lease already exists"
NO_SPACE = "etcdserver: mvcc: database space exceeded"
NO_USER = "etcdserver: user name is empty"
TOO_LARGE = "etcdserver: request is too large"
TOO_MANY_OPERATIONS = "etcdserver: too many operations in txn request"
PERMISSION_DENIED = "etcdserver: permission denied"
_NO_AUTHENTICATION = "etcdserver: authentication is not enabled"
_OLD_TOKEN = (
    "etcdserver: invalid auth token",
    "etcdserver: revision of auth store is old",
    NO_USER,
)
_PASSING_TEXTS = ("etcdserver: too many requests", "etcdserver: rpc not supported for learner")
_PASSING_CODES = ("UNAVAILABLE", "DEADLINE_EXCEEDED", "CANCELLED", "UNKNOWN", "INTERNAL")
_ADVICE = {
    ("etcd", NO_USER): "; log in with --etcd-user",
    ("etcd", PERMISSION_DENIED): "; log in as a user with the rights to all keys that are copied",
    ("etcd", NO_SPACE): "; raise etcd's --quota-backend-bytes, and run `etcdctl alarm disarm`",
    ("etcd", TOO_LARGE): "; start etcd with --max-request-bytes=2097152",
    ("etcd", TOO_MANY_OPERATIONS): "; start etcd with its default --max-txn-ops",
    ("kvraft", NO_SPACE): "; `kvraft status` names the limit that was reached",
    ("kvraft", PERMISSION_DENIED): "; check the user's rights, --fence, guards and invariants",
}

_Metadata = Sequence[tuple[str, str]]


class CopyFailed(Exception):  # noqa: N818 - named like the client's errors
    """The import or export cannot continue. The message is a single line."""


class Unanswered(CopyFailed):
    """No endpoint answered in time. A write may have been applied."""


class Rejected(CopyFailed):
    """A store has rejected a call."""

    def __init__(self, store: str, code: str, text: str) -> None:
        super().__init__(f"{store} rejected a request: {text}{_ADVICE.get((store, text), '')}")
        self.code, self.text = code, text
        self.is_unsupported = code == "UNIMPLEMENTED"
        """Whether the store lacks the method, as etcd lacks those of kvraft."""


class Connection:
    """The connections to one store. Several threads may make calls."""

    def __init__(self, access: Access, timeout_s: float | None) -> None:
        self.name, self._access, self._timeout_s = access.name, access, timeout_s
        self._channels = [
            grpc.insecure_channel(endpoint, CHANNEL_OPTIONS)
            if access.credentials is None
            else grpc.secure_channel(endpoint, access.credentials, CHANNEL_OPTIONS)
            for endpoint in access.endpoints
        ]
        self._current = 0
        self._renews_in_batches = access.name == "kvraft"
        self._token = access.token
        """The auth token: None before the first login, and empty if the store needs no token."""
        self.cluster_id: int | None = None
        """The ID in the store's first response, which all later responses must repeat."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_error: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the connections. Any thread may do so: a call in progress raises ValueError."""
        for channel in self._channels:
            channel.close()

    def range(self, request: kv_pb2.RangeRequest) -> kv_pb2.RangeResponse:
        return self._unary("KV/Range", request, kv_pb2.RangeResponse)

    def txn(self, request: kv_pb2.TxnRequest, metadata: _Metadata) -> kv_pb2.TxnResponse:
        return self._unary("KV/Txn", request, kv_pb2.TxnResponse, metadata)

    def ranges(self, requests: Iterable[kv_pb2.RangeRequest]) -> kv_pb2.TxnResponse:
        reads = [kv_pb2.RequestOp(request_range=each) for each in requests]
        return self._unary("KV/Txn", kv_pb2.TxnRequest(success=reads), kv_pb2.TxnResponse)

    def import_keys(
        self, request: migration_pb2.ImportKeysRequest, metadata: _Metadata
    ) -> migration_pb2.ImportKeysResponse:
        return self._unary(
            "Migration/ImportKeys", request, migration_pb2.ImportKeysResponse, metadata
        )

    def compact(self, revision: int) -> None:
        """Compact the store's history up to a revision, unless it is already compacted that far."""
        try:
            request = kv_pb2.CompactionRequest(revision=revision)
            self._unary("KV/Compact", request, kv_pb2.CompactionResponse)
        except Rejected as error:
            if error.text != COMPACTED:
                raise

    def auth(self, method: str, **fields: Any) -> Any:
        """Call a method of the Auth service, such as "UserGet"."""
        described = auth_pb2.DESCRIPTOR.services_by_name["Auth"].methods_by_name[method]
        request = getattr(auth_pb2, described.input_type.name)(**fields)
        return self._unary(f"Auth/{method}", request, getattr(auth_pb2, described.output_type.name))

    def requires_logins(self) -> bool:
        """Return whether the store has authentication enabled."""
        try:
            return bool(self.auth("AuthStatus").enabled)
        except Rejected as error:
            if error.code != "UNIMPLEMENTED":  # etcd 3.5 answers only an administrator
                return True
        try:  # etcd 3.4 has no AuthStatus
            self.auth("Authenticate")
        except Rejected as error:
            return error.text != _NO_AUTHENTICATION
        return True

    def grant(self, lease_id: int, ttl_s: int) -> None:
        request = lease_pb2.LeaseGrantRequest(ID=lease_id, TTL=ttl_s)
        self._unary("Lease/LeaseGrant", request, lease_pb2.LeaseGrantResponse)

    def lease(self, lease_id: int, *, keys: bool = False) -> lease_pb2.LeaseTimeToLiveResponse:
        """Describe a lease. Its `grantedTTL` is 0 if the lease does not exist."""
        request = lease_pb2.LeaseTimeToLiveRequest(ID=lease_id, keys=keys)
        return self._unary("Lease/LeaseTimeToLive", request, lease_pb2.LeaseTimeToLiveResponse)

    def lease_ids(self) -> list[int]:
        request = lease_pb2.LeaseLeasesRequest()
        response = self._unary("Lease/LeaseLeases", request, lease_pb2.LeaseLeasesResponse)
        return [each.ID for each in response.leases]

    def keep_alive(self, lease_ids: Sequence[int]) -> set[int]:
        """Renew leases, and return the IDs of those that no longer exist."""
        ended: set[int] = set()
        for start in range(0, len(lease_ids), RENEWED_LEASES):
            ended |= self._renew(lease_ids[start : start + RENEWED_LEASES])
        return ended

    def _renew(self, lease_ids: Sequence[int]) -> set[int]:
        if not self._renews_in_batches:
            return self._renew_on_stream(lease_ids)
        request = migration_pb2.RenewLeasesRequest(leases=lease_ids)
        try:
            response = self._unary(
                "Migration/RenewLeases", request, migration_pb2.RenewLeasesResponse
            )
        except Rejected as error:
            if not error.is_unsupported:
                raise
            self._renews_in_batches = False
            return self._renew_on_stream(lease_ids)
        skipped = response.skipped
        return {*response.missing, *(self._renew_on_stream(skipped) if skipped else ())}

    def _renew_on_stream(self, lease_ids: Sequence[int]) -> set[int]:
        requests = [lease_pb2.LeaseKeepAliveRequest(ID=each) for each in lease_ids]

        def send(channel: grpc.Channel, limit_s: float, metadata: _Metadata) -> set[int]:
            method = channel.stream_stream(
                "/etcdserverpb.Lease/LeaseKeepAlive",
                lease_pb2.LeaseKeepAliveRequest.SerializeToString,
                lease_pb2.LeaseKeepAliveResponse.FromString,
            )
            responses = method(iter(requests), limit_s, tuple(metadata))
            return {*lease_ids} - {each.ID for each in responses if each.TTL > 0}

        return self._retried(send)

    def _unary[Response: Message](
        self, name: str, request: Message, kind: type[Response], added: _Metadata = ()
    ) -> Response:
        def send(channel: grpc.Channel, limit_s: float, metadata: _Metadata) -> Response:
            method = _method(channel, name, kind)
            response: Response = method(request, limit_s, (*metadata, *added))
            return response

        response = self._retried(send)
        cluster_id = cast("Any", response).header.cluster_id  # every response has a header
        if self.cluster_id not in (None, cluster_id):
            raise CopyFailed(
                f"the endpoints of {self._access.name} belong to different clusters: give only "
                "the endpoints of one cluster"
            )
        self.cluster_id = cluster_id
        return response

    def _retried[Result](self, send: Callable[[grpc.Channel, float, _Metadata], Result]) -> Result:
        """Send a call to one endpoint after another, until it succeeds or its time is over."""
        access = self._access
        # A store that has never answered is probably misaddressed, so give up early.
        limit_s = self._timeout_s or (DEFAULT_TIMEOUT_S if self.cluster_id is None else CALL_S)
        end, attempt_s = time.monotonic() + limit_s, limit_s / ATTEMPTS
        failures: dict[str, str] = {}
        while time.monotonic() < end or len(failures) < len(self._channels):
            current = self._current
            endpoint, channel = access.endpoints[current], self._channels[current]
            try:
                token = self._logged_in(channel, attempt_s)
                return send(channel, attempt_s, (*access.metadata, ("hasleader", "true"), *token))
            except grpc.RpcError as error:
                failure = failure_from(error, endpoint, sent=True)
                code, text = failure.code, error.details() or ""
                if access.login is not None and text in _OLD_TOKEN:
                    self._token = None
                elif text in _OLD_TOKEN and self._renewed():
                    continue
                elif code not in _PASSING_CODES and text not in _PASSING_TEXTS:
                    raise Rejected(access.name, code, text) from error
            failures[endpoint] = f"{endpoint}: {failure.message}"
            self._current = (current + 1) % len(self._channels)
            time.sleep(RETRY_S)
        advice = "; check the addresses and the TLS options" if self.cluster_id is None else ""
        details = "; ".join(failures.values())
        raise Unanswered(f"{access.name} did not answer within {limit_s:g} s ({details}){advice}")

    def _logged_in(self, channel: grpc.Channel, limit_s: float) -> _Metadata:
        """Return the metadata with the user's token, after logging in if that is necessary."""
        login = self._access.login
        if self._token is None and login is not None:
            request = auth_pb2.AuthenticateRequest(name=login.user, password=login.password)
            method = _method(channel, "Auth/Authenticate", auth_pb2.AuthenticateResponse)
            try:
                self._token = method(request, limit_s).token
            except grpc.RpcError as error:
                if error.details() != _NO_AUTHENTICATION:
                    raise
                self._token = ""
        return [("token", self._token)] if self._token else []

    def _renewed(self) -> bool:
        """Replace a token that kvraft has refused, and return whether the new token differs."""
        if self._access.renew_token is None:
            return False
        refused = self._token
        try:
            self._token = self._access.renew_token()
        except KvraftError as error:
            raise CopyFailed(f"cannot log in to kvraft again: {error}") from error
        return self._token != refused


def concurrently[Item, Result](
    call: Callable[[Item], Result], items: Iterable[Item]
) -> list[Result]:
    """Make a call for each item, several at a time, and return the results in order."""
    with ThreadPoolExecutor(CONCURRENT_CALLS) as threads:
        return list(threads.map(call, items))


def _method(channel: grpc.Channel, name: str, kind: type[Message]) -> Any:
    package = "kvraft.etcd" if name.startswith("Migration/") else "etcdserverpb"
    return channel.unary_unary(
        f"/{package}.{name}", lambda request: request.SerializeToString(), kind.FromString
    )
