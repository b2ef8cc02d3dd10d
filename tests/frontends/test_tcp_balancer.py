"""Behind the manual's TCP load balancer, a plain stub leaves a failed node."""

import re
from contextlib import ExitStack, closing, suppress
from http.client import HTTPConnection

import grpc
import pytest
import trustme

from kvraft.v1 import cluster_pb2, cluster_pb2_grpc, kv_pb2, kv_pb2_grpc
from tests.harness.cluster import Cluster, Tls
from tests.harness.tiers import sampled
from tests.harness.waiting import LIMIT_S, own_time, until
from tests.support.net.certificate_files import certificates
from tests.support.net.peer_links import relayed_peers
from tests.support.net.proxy_settings import PROTOCOLS, READY_FLAG, READY_METHODS, READY_PATH
from tests.support.net.tcp_balancer import tcp_balancer

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

(TLS_NAME,) = re.findall(r"TLS\s+server name to `(\w+)`", PROTOCOLS.text)
(LEAVE_S,) = map(int, re.findall(r"isolated or frozen node within (\d+) s", PROTOCOLS.text))
FAULTS = ("isolated follower", "isolated leader", "frozen follower", "frozen leader")


class Balanced:
    """Three nodes whose certificate has only the manual's TLS name, and their balancer."""

    def __init__(self, folder, stack):
        authority, self._stack = trustme.CA(), stack
        authority.issue_cert(TLS_NAME).private_key_and_cert_chain_pem.write_to_path(folder / "pem")
        self._trust = grpc.ssl_channel_credentials(authority.cert_pem.bytes())
        tls = [f"--client-tls-{part}={folder}/pem" for part in ("cert", "key")]
        self.cluster = Cluster(
            folder / "nodes", metrics=True, options=[*tls, "--client-tls-auth=none"]
        )
        self.isolate = stack.enter_context(relayed_peers(self.cluster))
        stack.enter_context(self.cluster).start()
        self.address = stack.enter_context(tcp_balancer(self.cluster, folder))

    def channel(self):
        """Return a channel with a connection of its own, and with gRPC's default timeouts."""
        options = [("grpc.use_local_subchannel_pool", 1), ("grpc.enable_http_proxy", 0)]
        options += [("grpc.ssl_target_name_override", TLS_NAME)]
        return self._stack.enter_context(grpc.secure_channel(self.address, self._trust, options))

    def channel_to(self, node):
        return until(lambda: node_of(channel := self.channel()) == node.name and channel)


@pytest.fixture
def balanced(tmp_path):
    with ExitStack() as stack:
        yield Balanced(tmp_path, stack)


def node_of(channel):
    """Return the name of a channel's node, or None if the call fails."""
    with suppress(grpc.RpcError):
        stub = cluster_pb2_grpc.ClusterServiceStub(channel)
        return stub.Status(cluster_pb2.StatusRequest(), timeout=LIMIT_S).header.node


def can_write(channel):
    with suppress(grpc.RpcError):
        return bool(kv_pb2_grpc.KVServiceStub(channel).Put(kv_pb2.PutRequest(key=b"k"), timeout=1))


@pytest.mark.parametrize("fault", sampled(FAULTS, "isolated follower"))
def test_a_stub_leaves_a_failed_node(balanced, fault):
    leader = balanced.cluster.leader()
    node = next(it for it in balanced.cluster if (it is leader) == ("leader" in fault))
    channel = balanced.channel_to(node)

    began = own_time()
    if "isolated" in fault:
        balanced.isolate(node)
    else:
        node.pause()
    until(lambda: can_write(channel) and node_of(channel) not in (node.name, None))

    assert own_time() - began < LEAVE_S


@pytest.mark.tier("release")
def test_the_balancer_accepts_connections_without_a_quorum(balanced):
    """A refused client would back off, and stay away long after the outage."""
    stranded, *others = balanced.cluster
    watched = [balanced.channel_to(node) for node in balanced.cluster]
    closed, idle = set(), grpc.ChannelConnectivity.IDLE
    for number, channel in enumerate(watched):
        channel.subscribe(lambda state, it=number: state is idle and closed.add(it))

    balanced.isolate(*balanced.cluster)
    until(lambda: len(closed) == len(watched), what="the balancer closes all connections")
    channel = balanced.channel_to(stranded)

    balanced.isolate(stranded)
    until(lambda: can_write(channel))
    assert node_of(channel) in [node.name for node in others]


def test_the_health_check_of_the_manual_works_without_tls(tmp_path):
    def statuses():
        for method in READY_METHODS:
            with closing(HTTPConnection(node.metrics, timeout=LIMIT_S)) as connection:
                connection.request(method, READY_PATH)
                yield connection.getresponse().status

    with Cluster(tmp_path, 1, tls=Tls(**certificates(tmp_path))) as cluster:
        node = cluster[0]
        node.start(READY_FLAG, node.metrics, "--rejoin")
        node.logged("serving clients")
        assert {*statuses()} == {503}
        with node.client(**cluster.tls._asdict()) as kv:
            kv.begin_cluster()
        until(lambda: {*statuses()} == {200})
