"""A client with `discover=True` keeps up with the members, and the usual one does not try."""

import asyncio
import gc
import threading
import time

import grpc
import pytest

from kvraft_client import AsyncClient, Client
from kvraft_client._async.discovery import Discovery as AsyncDiscovery
from kvraft_client._policy import discovery
from tests.harness.waiting import until
from tests.support.client.fake_members import FakeCluster
from tests.support.client.fake_node import NO_QUORUM
from tests.support.client.fixtures import idle_until

pytestmark = pytest.mark.tier("slow")


@pytest.fixture(autouse=True)
def hurried(monkeypatch):
    monkeypatch.setattr(discovery, "REFRESH_S", 0.04)
    monkeypatch.setattr(discovery, "PAUSE_MIN_S", 0.01)


@pytest.fixture
def cluster():
    made = FakeCluster()
    for name in ("n1", "n2", "n3"):
        made.join(name)
    yield made
    made.stop()


@pytest.fixture
def other():
    made = FakeCluster(cluster_id=8)
    yield made
    made.stop()


def idle_until_it_uses(driver, *nodes):
    wanted = {each.endpoint for each in nodes}
    idle_until(driver, lambda: set(driver.kv._caller.addresses) == wanted)


def idle_for_two_looks(driver, cluster):
    def looks():
        return sum(len(each.named("Members")) for each in cluster.nodes.values())

    enough = looks() + 3
    idle_until(driver, lambda: looks() >= enough)


def replace_all(cluster, settle):
    """Replace one node after the other; `settle` gets the members after each step."""
    for number in (1, 2, 3):
        cluster.join(f"n{number + 3}")
        cluster.drop(f"n{number}")
        settle(*(cluster.nodes[name] for name in cluster.members))
        cluster.nodes[f"n{number}"].stop()


def threads(name="kvraft discovery"):
    return [each for each in threading.enumerate() if each.name == name]


def test_the_usual_client_never_asks_for_members(cluster, connect):
    kv = connect(cluster.nodes["n2"])

    kv.put("k", "v")

    assert [each.endpoint for each in kv.status()] == [cluster.nodes["n2"].endpoint]
    assert [each.named("Members") for each in cluster.nodes.values()] == [[], [], []]
    assert kv.kv._caller._discovery is None


def test_an_idle_client_outlives_all_nodes_that_it_was_given(cluster, connect):
    kv = connect(*cluster.nodes.values(), discover=True)
    kv.put("k", "1")
    calls = kv.metrics().calls

    replace_all(cluster, lambda *nodes: idle_until_it_uses(kv, *nodes))

    assert kv.metrics().calls == calls
    assert kv.put("k", "2").version == 2
    assert cluster.store.session_count == 1
    assert sorted(each.name for each in kv.status(timeout=30)) == ["n4", "n5", "n6"]
    idle_until(
        kv,
        lambda: (
            sorted(it.address for it in kv.kv._caller.channels.all())
            == sorted(kv.kv._caller.addresses)
        ),
    )


def test_an_idle_client_outlives_a_replacement_between_two_polls(cluster, connect, monkeypatch):
    """The event loop of the asyncio client does not even run meanwhile."""
    monkeypatch.setattr(discovery, "REFRESH_S", 3_600.0)
    cluster.announces, old = True, list(cluster.nodes.values())
    kv = connect(old[0], discover=True)
    kv.put("k", "1")
    idle_until(kv, lambda: all(each.named("WatchMembers") for each in old))

    for each in old[:2]:
        each.cut_off()  # Only the third node learns of the successors.
    for name in ("n4", "n5", "n6"):
        cluster.join(name)
    old[2].cut_off()
    for each in old:
        cluster.drop(each.name)
        each.leave()

    assert kv.put("k", "2", timeout=30).version == 2
    idle_until_it_uses(kv, *(cluster.nodes[name] for name in cluster.members))


def test_a_member_that_was_listed_before_it_responded_is_not_forgotten(cluster, connect):
    old, late = list(cluster.nodes.values()), cluster.join("n4")
    late.script["Status"] = [NO_QUORUM] * 100_000
    kv = connect(*old, discover=True)
    kv.put("k", "1")
    idle_until(kv, lambda: late.named("Status"))

    for each in old:
        each.stop()
        cluster.drop(each.name)
    late.script.clear()

    assert kv.put("k", "2", timeout=30).version == 2


def test_closing_ends_the_streams_of_announcements(cluster):
    cluster.announces = True
    with Client(cluster.nodes["n1"].endpoint, discover=True) as kv:
        kv.status()
        until(lambda: len(threads("kvraft members")) == 3)

    until(lambda: not threads("kvraft members"))


def test_the_next_event_loop_gets_no_error_from_a_closed_client(cluster, caplog, monkeypatch):
    cluster.announces, announced = True, []
    monkeypatch.setattr(AsyncDiscovery, "_announced", lambda _, each: announced.append(each))

    async def use():
        announced.clear()
        async with AsyncClient(cluster.nodes["n1"].endpoint, discover=True) as kv:
            await kv.status()
            # gRPC offers no way to await the end of a stream that is cancelled while it opens.
            await asyncio.to_thread(until, lambda: len(announced) >= 3)

    for _ in range(5):
        asyncio.run(use())

    assert [each for each in caplog.records if each.name == "asyncio"] == []


def test_one_node_of_an_old_list_is_enough(cluster, connect, closed_port):
    kv = connect(closed_port, cluster.nodes["n2"], discover=True)

    kv.status()

    idle_until_it_uses(kv, *cluster.nodes.values())


def test_a_node_without_a_majority_still_shows_the_way(cluster, connect):
    n1, n2, n3 = cluster.nodes.values()
    n1.cut_off()
    cluster.drop("n1")
    kv = connect(n1, discover=True)

    assert kv.get("k", timeout=10) is None
    idle_until_it_uses(kv, n2, n3)


def test_a_failure_triggers_a_poll_at_once(cluster, connect, monkeypatch):
    monkeypatch.setattr(discovery, "REFRESH_S", 3_600.0)
    kv = connect(*cluster.nodes.values(), discover=True)
    kv.put("k", "v")
    idle_until(kv, lambda: all(kv.kv._caller.endpoints.names().values()))
    cluster.join("n4")
    for name in ("n1", "n2", "n3"):
        cluster.nodes[name].cut_off()
        cluster.drop(name)

    assert kv.get("k", timeout=30) == "v"


def test_a_node_with_an_old_list_takes_no_endpoint_away(cluster, connect):
    n1, n2, n3 = cluster.nodes.values()
    n1.old_table = cluster.table()[:1]
    kv = connect(n1, n2, discover=True)
    kv.get("k")
    idle_until_it_uses(kv, n1, n2, n3)

    n2.old_table = n3.old_table = n1.old_table
    asked = len(n3.named("Members"))
    idle_until(kv, lambda: len(n3.named("Members")) >= asked + 6)

    assert len(kv.status()) == 3


def test_addresses_of_nobody_and_of_another_cluster_get_no_call(
    cluster, other, connect, closed_port
):
    stranger, dialled = other.join("n1"), set()
    cluster.record("n1", endpoint=stranger.endpoint)
    cluster.record("n3", endpoint=closed_port)
    cluster.record("n4", endpoint="no endpoint")
    cluster.record("n5", endpoint="memory:4379")

    def network(address, _credentials, options):
        dialled.add(address)
        kind = grpc.aio if isinstance(kv.kv, AsyncClient) else grpc
        return kind.insecure_channel(address, options)

    kv = connect(cluster.nodes["n2"], discover=True, network=network)
    kv.get("k")
    idle_for_two_looks(kv, cluster)

    kv.put("k", "v")
    assert {name for name, _ in stranger.calls} == {"Status"}
    assert dialled == {cluster.nodes["n2"].endpoint, stranger.endpoint, closed_port}
    assert [each.name for each in kv.status(timeout=30)] == ["n2"]


def test_the_list_of_another_cluster_counts_for_nothing(cluster, other, connect):
    n1, n2, n3 = cluster.nodes.values()
    kv = connect(n1, discover=True)
    kv.get("k")
    idle_until_it_uses(kv, n1, n2, n3)

    other.record("n1", endpoint=n1.endpoint)
    with cluster.lock:
        n1.cluster, n1.store = other, other.store
    idle_for_two_looks(kv, cluster)

    assert {n2.endpoint, n3.endpoint} <= {*kv.kv._caller.addresses}


def test_a_given_endpoint_comes_back_when_it_alone_leads_to_the_cluster(cluster, connect):
    n1, n2, n3 = cluster.nodes.values()
    kv = connect(n1, discover=True)
    kv.put("k", "v")
    idle_until_it_uses(kv, n1, n2, n3)
    cluster.drop("n1")
    idle_until_it_uses(kv, n2, n3)

    n2.stop()
    n3.stop()
    n1.name = "n4"  # as a proxy that leads to another node now
    cluster.record("n4")

    assert kv.get("k", timeout=30) == "v"


@pytest.mark.usefixtures("frequent_renewals")
def test_a_watch_a_lease_and_a_lock_go_on(cluster):
    with Client(cluster.nodes["n1"].endpoint, discover=True) as kv:

        def settle(*nodes):
            until(lambda: {*kv._caller.addresses} == {each.endpoint for each in nodes})
            kv.put("k", nodes[-1].name)

        with kv.watch("k") as watch, kv.lease(ttl=60) as lease, kv.lock("job", ttl=60) as lock:
            replace_all(cluster, settle)
            renewed = lease.renewed_at
            until(lambda: lease.renewed_at != renewed)

            assert [watch.next(timeout=30).entry.value for _ in range(3)] == [b"n4", b"n5", b"n6"]
            lock.check()


def test_a_call_inside_a_call_knows_the_present_members(cluster):
    with Client(cluster.nodes["n1"].endpoint, discover=True) as kv:
        kv.put("k", "v")
        until(lambda: len(kv._caller.addresses) == 3)
        cluster.nodes["n1"].stop()

        before = kv._caller.nesting.enter()  # as when a finaliser interrupts a call
        try:
            assert kv.get("k") == "v"
        finally:
            kv._caller.nesting.leave(before)


def test_a_blocked_event_loop_keeps_its_lease_at_the_present_members(cluster):
    n1, n2, n3 = cluster.nodes.values()

    async def block():
        async with AsyncClient(n1.endpoint, discover=True) as kv, kv.lease(ttl=15):
            await asyncio.to_thread(until, lambda: len(kv._caller.addresses) == 3)
            n1.stop()
            until(lambda: n2.named("KeepAlive") or n3.named("KeepAlive"))

    asyncio.run(block())


def test_closing_ends_it_at_once(cluster, monkeypatch):
    monkeypatch.setattr(discovery, "REFRESH_S", 60.0)
    n1 = cluster.nodes["n1"]
    with Client(n1.endpoint, discover=True) as kv:
        assert threads() == []
        kv.get("k")
        until(lambda: len(kv._caller.addresses) == 3)
        begun = time.monotonic()

    assert (threads(), time.monotonic() - begun < 30) == ([], True)


def test_it_does_not_keep_a_forgotten_client_alive(cluster):
    Client(cluster.nodes["n1"].endpoint, discover=True).get("k")

    until(lambda: gc.collect() >= 0 and not threads())


def test_a_client_can_be_closed_after_its_event_loop(cluster):
    kv = AsyncClient(cluster.nodes["n1"].endpoint, discover=True)

    async def use():
        await kv.status()
        await asyncio.to_thread(until, lambda: len(kv._caller.addresses) == 3)

    asyncio.run(use())
    asyncio.run(kv.close())
