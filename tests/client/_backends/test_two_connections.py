"""A sync client's two connections reach different nodes behind a TCP balancer, or fail alone."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, nullcontext

import pytest

from kvraft_client import Client
from kvraft_client._policy.retry import RetrySettings
from tests.harness.cluster import Cluster
from tests.harness.relay import Cut, Relay
from tests.harness.tiers import sampled
from tests.harness.waiting import LIMIT_S, until
from tests.support.client.fake_node import NO_QUORUM
from tests.support.client.fixtures import switch_pings_off
from tests.support.net.peer_links import relayed_peers

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]


@pytest.fixture(autouse=True)
def _without_pings(monkeypatch):
    """No keepalive ping ends a connection, so the client must leave it by its own verdict."""
    switch_pings_off(monkeypatch)


def split_client(stack, for_grpc, for_socket, **options):
    """Return a balancer and a connected client, whose connections lead to these endpoints."""
    relay = stack.enter_context(Relay(for_grpc))
    kv = stack.enter_context(Client(relay.endpoint, timeout=LIMIT_S, **options))
    until(lambda: kv.status()[0].name)
    relay.offer(for_socket)
    kv.put("k", "old")
    return relay, kv


@pytest.mark.parametrize(
    "fault",
    sampled(["frozen socket", "frozen grpc", "isolated socket", "isolated grpc"], "frozen grpc"),
)
def test_the_client_leaves_the_failed_node_of_either_connection(tmp_path, monkeypatch, fault):
    monkeypatch.setattr(RetrySettings, "attempt_limit", lambda _self, _effect, left_s: left_s)
    with ExitStack() as stack:
        cluster = Cluster(tmp_path)
        isolate = stack.enter_context(relayed_peers(cluster))
        leader = stack.enter_context(cluster).start().leader()
        failed, healthy = (node for node in cluster if node is not leader)
        pair = (failed, healthy) if "grpc" in fault else (healthy, failed)
        relay, kv = split_client(stack, *(node.endpoint for node in pair))
        other = stack.enter_context(Client(leader.endpoint, timeout=LIMIT_S))
        held, wanted = other.lock("job", ttl=600).acquire(), kv.lock("job", ttl=600)
        granted = stack.enter_context(ThreadPoolExecutor()).submit(wanted.acquire)
        until(lambda: other.describe_lock("job").waiters)
        watch = stack.enter_context(kv.watch("k"))

        relay.offer(healthy.endpoint, leader.endpoint)
        if "frozen" in fault:
            failed.pause()
            stack.callback(failed.resume)
        else:
            isolate(failed)
            stack.callback(isolate)
        other.put("k", "new")
        held.release()

        assert watch.next(LIMIT_S).entry.value == b"new"
        granted.result(LIMIT_S).release()
        assert kv.put("k", "newer").version == 3


@pytest.fixture
def split(start):
    """Return a function that connects a client to one fake node through two relays."""
    with ExitStack() as stack:

        def connect(**options):
            node = start()
            links = [stack.enter_context(Relay(node.endpoint)) for _ in range(2)]
            relay, kv = split_client(stack, *(each.endpoint for each in links), **options)
            relay.offer(node.endpoint)
            return kv, dict(zip(("grpc", "socket"), links, strict=True), balancer=relay), node

        yield connect


@pytest.mark.parametrize("has_watch", [True, False])
def test_a_call_leaves_a_silent_socket_although_grpc_works(split, has_watch):
    """While a watch is open, the probes use its connection."""
    kv, links, node = split()
    with kv.watch("k") if has_watch else nullcontext():
        links["socket"].silent.add(node.endpoint)

        assert kv.put("k", "new").version == 2


def test_a_probe_does_not_reopen_grpcs_connection(split):
    """A node at its limit of connections would refuse it."""
    kv, links, node = split()
    links["grpc"].cut(Cut.RESET)
    until(lambda: len(links["balancer"].open) == 1)

    assert kv.status()[0].name == node.name
    assert len(links["balancer"].dialed) == 2


def test_a_write_without_an_id_is_not_sent_into_a_silent_socket(split, monkeypatch):
    monkeypatch.setattr("kvraft_client._backends.threads.QUIET_S", 0.0)
    kv, links, node = split(exactly_once=False)
    with kv.watch("k"):
        links["socket"].silent.add(node.endpoint)

        assert kv.put("k", "a new value").version == 2
    assert b"a new value" not in links["socket"].dropped


def test_a_call_leaves_a_silent_grpc_connection_although_the_socket_works(split):
    kv, links, node = split()
    links["grpc"].silent.add(node.endpoint)

    assert kv.limits()


def test_a_call_leaves_a_node_without_a_quorum_that_has_never_named_itself(start):
    healthy, isolated = start(2)
    isolated.has_quorum, isolated.script["Get"] = False, [NO_QUORUM] * 10_000
    with Relay(healthy.endpoint) as relay, Client(relay.endpoint, timeout=LIMIT_S) as kv:
        relay.offer(healthy.endpoint, isolated.endpoint, healthy.endpoint)

        assert kv.get("k") is None
