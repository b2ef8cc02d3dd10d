"""Behind the manual's nginx and Caddy, clients with default options leave a failed node."""

import random
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial

import pytest

from kvraft_client import Client
from tests.harness.cluster import Cluster, Tls
from tests.harness.tiers import sampled
from tests.harness.waiting import LIMIT_S, until
from tests.support.net.certificate_files import certificates
from tests.support.net.grpc_proxies import PROXIES, grpc_proxy
from tests.support.net.peer_links import relayed_peers

pytestmark = [
    pytest.mark.tier("slow"),
    pytest.mark.exclusive,
    pytest.mark.usefixtures("forked_nodes"),
]
RESUME_S = 5.0
FAULTS = ("frozen follower", "frozen leader", "isolated follower", "isolated leader")


def with_streams_at(node, connect, stack):
    """Return a client whose pipeline the proxy has routed to a node."""

    def attempt():
        kv = stack.enter_context(connect())
        for _ in range(random.randrange(3)):  # Round robin would repeat its choice forever.
            kv.status()
        kv.put("connected", "", timeout=LIMIT_S)
        (channel,) = kv._caller.channels.main.values()
        return [kv] if channel.pipeline_stream.origin.pulse.node == node else kv.close()

    return until(attempt)[0]


def check_failover(node, connect, fail):
    with ThreadPoolExecutor() as pool, ExitStack() as stack:
        caller, holder, keeper, waiter = (with_streams_at(node, connect, stack) for _ in range(4))
        watcher, watches = stack.enter_context(connect()), []
        while not any(each._origin.pulse.node == node for each in watches):
            watches.append(stack.enter_context(watcher.watch("k")))
        held, kept = holder.lock("job").acquire(), keeper.lock("other").acquire()
        granted = pool.submit(waiter.lock("job", wait=LIMIT_S).acquire)
        until(lambda: holder.describe_lock("job").waiters)
        place = holder.describe_lock("job").waiters[0].place
        renewals = keeper._caller.monitor.responses

        fail()
        begun, released = time.monotonic(), pool.submit(held.release)
        assert caller.put("k", "news").version == 1
        assert all(each.next(RESUME_S).entry.value == b"news" for each in watches)
        released.result(LIMIT_S)
        lock = granted.result(LIMIT_S)
        took_s = time.monotonic() - begun

        assert took_s < RESUME_S
        assert holder.describe_lock("job").holders[0].place == place
        until(lambda: keeper._caller.monitor.responses > renewals, what="a renewal")
        for each in lock, kept:
            assert each.held
            each.release()


@pytest.mark.parametrize("fault", sampled(FAULTS, "frozen follower"))
@pytest.mark.parametrize("proxy", sampled(PROXIES, "current-nginx"))
def test_calls_grants_and_events_resume(tmp_path, proxy, fault):
    with ExitStack() as stack:
        cluster = Cluster(tmp_path / "nodes", http=True)
        isolate = "isolated" in fault and stack.enter_context(relayed_peers(cluster))
        leader = stack.enter_context(cluster).start().leader()
        node = next(it for it in cluster if (it is leader) == ("leader" in fault))
        address = stack.enter_context(grpc_proxy(proxy, cluster.endpoints, tmp_path))
        fail = partial(isolate, node) if isolate else node.pause

        check_failover(node.name, partial(Client, address), fail)


@pytest.mark.tier("release")
@pytest.mark.parametrize("proxy", PROXIES)
def test_they_resume_with_tls_and_access_control(tmp_path, proxy):
    files = certificates(tmp_path)
    with Cluster(tmp_path / "nodes", tls=Tls(**files), http=True) as cluster:
        with cluster.start().client(**files) as kv:
            kv.access.add_user("root", roles="admin")
            token = kv.access.create_token("root").secret
        with cluster.client(token=token, **files) as kv:
            kv.access.set_mode("on")
        with grpc_proxy(proxy, cluster.endpoints, tmp_path, cluster.tls) as address:
            leader, connect = cluster.leader(), partial(Client, address, token=token, **files)
            check_failover(leader.name, connect, leader.pause)
