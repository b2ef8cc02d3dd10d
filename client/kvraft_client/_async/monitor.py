"""Learns the health of each endpoint, and the leader, from probes and from response headers.

A probe is a status request. The client sends one before a call uses an idle endpoint.
"""

import logging
from enum import Enum, auto
from sys import modules

import grpc
from google.protobuf.message import Message

from kvraft.v1 import cluster_pb2, kv_pb2
from kvraft_client._async.attempts import AttemptError, SharedAttempts
from kvraft_client._async.channel_pool import ChannelPool
from kvraft_client._async.login import Login
from kvraft_client._async.recovery import Recovery
from kvraft_client._async.redial import NodeSearch
from kvraft_client._backends.client_state import ClientState
from kvraft_client._policy.failures import OLDER_NODE, OTHER_CLUSTER, Failure
from kvraft_client._process import telemetry
from kvraft_client._wire.rpc import STATUS, Method
lazy from kvraft_client._wire.grpc_errors import failure_from

_LOG = logging.getLogger("kvraft_client")

_NO_RESPONSE = frozenset({"UNAVAILABLE", "DEADLINE_EXCEEDED", "CANCELLED"})
"""The gRPC status codes that mean that no node responded to a probe."""


class Source(Enum):
    """The kind of request that has produced evidence about an endpoint."""

    CALL = auto()
    """An attempt of one of the program's calls."""
    PROBE = auto()
    """A search for an endpoint that serves calls."""
    CHECK = auto()
    """A question about a silent node. It neither attracts calls nor starts an outage."""


def _without_quorum(address: str, cluster_id: int) -> Failure:
    """Return the failure for a node whose status shows that it has no quorum."""
    text = "the node cannot reach a majority of the cluster"
    if not cluster_id:
        text += "; if the cluster is new, start all its nodes and run `kvraft bootstrap`"
    return Failure("UNAVAILABLE", text, address, sent=False, reason="NO_QUORUM")


class EndpointMonitor:
    """Sends requests to specific endpoints, and records what their responses show."""

    def __init__(self, state: ClientState, channels: ChannelPool, login: Login) -> None:
        self.state, self.channels, self._login = state, channels, login
        self.probes = SharedAttempts(state, self._send_probe)
        self.recovery = Recovery(state, channels.nesting, self.probe, self._disconnect)
        self._foreign = ""  # The last logged warning about endpoints of other clusters.
        self.responses = 0
        """The number of successful responses to calls, without probes."""

    async def probe(self, address: str, limit_s: float | None = None) -> None:
        """Ask an endpoint for its node name and cluster ID, and remember both. A failure is
        recorded for outage detection, and not raised. `limit_s` replaces the usual timeout.
        """
        try:
            await self._login.ensure(address)
            await self.probes.ask(address, limit_s or self.state.config.retry.probe_s)
        except AttemptError as failed:
            self.failed(failed.failure, Source.PROBE)

    async def _send_probe(self, address: str, limit_s: float) -> None:
        """Ask an endpoint for its node name and the leader's name. A node responds even without a
        quorum. If a call to the endpoint has failed, also try new connections, because the address
        may be a load balancer with a healthier node behind it.
        """
        redials, sent_at = self.state.endpoints.redials(address), self.state.now()
        try:
            if redials.is_suspect and address in self.channels.main:
                status = await NodeSearch(self.state, self.channels, address, redials).run(limit_s)
            else:
                request = cluster_pb2.StatusRequest()
                status = await self.channels.get(address).unary(STATUS, request, limit_s)
        except grpc.RpcError as error:
            failure = failure_from(error, address, sent=False)
            if failure.code in _NO_RESPONSE or failure.reason == OTHER_CLUSTER:
                raise AttemptError(failure) from error
            # The node is reachable, although it rejected the status request.
            self.learn(address, kv_pb2.ResponseHeader())
            with self.state.lock:
                redials.trust()
            return
        wanted = self.state.config.cluster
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
        self.status(address, status, sent_at, Source.PROBE)

    def failed(self, failure: Failure, source: Source) -> None:
        """Record a failed request."""
        state = self.state
        with state.lock:
            now = state.now()
            state.endpoints.links.failed(failure)
            if source is not Source.CHECK:
                self.recovery.failed(failure, now)
            elif failure.reason is not None:  # The node is alive, and has rejected the request.
                state.endpoints.on_response(failure.endpoint, now)
            if source is Source.CALL:
                state.endpoints.attempt_failed(failure, now, state.uniform)

    def status(
        self, address: str, status: cluster_pb2.StatusResponse, sent_at: float, source: Source
    ) -> bool:
        """Record a node's status. Return False if the node belongs to a different cluster."""
        with self.state.lock:
            endpoints, header, now = self.state.endpoints, status.header, self.state.now()
            if source is Source.CHECK:
                if not endpoints.is_of(address, header.cluster_id):
                    return False
                endpoints.observed(address, header.node, header.raft_term, now)
                if status.quorum_reachable and self.recovery.outage.failures:
                    self.recovery.served()
            elif status.quorum_reachable:
                endpoints.redials(address).trust()
                self.recovery.served()
            else:
                self.failed(_without_quorum(address, header.cluster_id), source)
            endpoints.pace(address).measured(sent_at, now)
            endpoints.links.measured(address, now - sent_at)
            endpoints.leader_is(status.leader or None, header.raft_term, status.leader_endpoint)
            return True

    def learn(self, address: str, header: kv_pb2.ResponseHeader, *, sent: bool = True) -> None:
        """Update the endpoint's state from a response header. Raises AttemptError if the endpoint
        belongs to a different cluster. `sent` is false for the response to a health check.
        """
        if telemetry.API in modules and (observation := telemetry.current.get()) is not None:
            observation.attempted(address)
        with self.state.lock:
            if self.state.endpoints.is_of(address, header.cluster_id):
                self.state.endpoints.answered(
                    address, header.node, header.raft_term, self.state.now()
                )
                self.state.metrics.replayed += header.replayed
                self.responses += sent
                if sent and self.recovery.outage.failures:
                    self.recovery.served()
                return
            foreign, before = self.state.endpoints.foreign_endpoints(), self._foreign
            self._foreign = foreign
        if foreign != before:
            _LOG.warning("ignoring endpoints: %s", foreign)
        text = (
            f"{foreign}: list the endpoints of only one cluster. If the cluster was recreated, "
            "create a new client"
        )
        failure = Failure("UNAVAILABLE", text, address, sent=sent, reason=OTHER_CLUSTER)
        raise AttemptError(failure)

    async def ask[Request: Message, Response: Message](
        self,
        address: str,
        method: Method[Request, Response],
        request: Request,
        timeout_s: float,
    ) -> Response | Failure:
        """Send a request to one specific endpoint. The request is retried only if the node rejects
        the client's token.
        """
        if problem := self.state.config.cleartext_problem(
            address
        ):  # A member advertised the address.
            return Failure("UNAUTHENTICATED", problem, address, sent=False)
        answer = await self._ask_once(address, method, request, timeout_s)
        is_refused = isinstance(answer, Failure) and answer.sent and answer.is_unauthenticated
        if is_refused and self._login.renew():
            return await self._ask_once(address, method, request, timeout_s)
        return answer

    async def _ask_once[Request: Message, Response: Message](
        self, address: str, method: Method[Request, Response], request: Request, timeout_s: float
    ) -> Response | Failure:
        try:
            await self._login.ensure(address)
            return await self.channels.get(address).unary(method, request, timeout_s)
        except AttemptError as failed:
            return failed.failure
        except grpc.RpcError as error:
            return failure_from(error, address, sent=True)

    async def _disconnect(self, address: str) -> None:
        """Close the channel to an endpoint, unless it is connected or a call is using it."""
        channel = self.channels.main.get(address)
        if channel is None or self.probes.is_asking(address):
            return
        if not (channel.is_ready() or channel.has_calls):
            await self.channels.close_main(address, "the connection failed")
