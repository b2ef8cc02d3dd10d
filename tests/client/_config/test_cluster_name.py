"""A client that names its cluster talks to no other."""

import pytest

from kvraft.formats.cluster_name import abbreviated
from kvraft_client import Client, InvalidRequest, KvraftError, OutcomeUnknown, Unavailable
from kvraft_client.errors import UpgradePending
from tests.harness.waiting import own_time
from tests.support.nodes.grpc_wire import FRONTENDS
from tests.support.nodes.named_node import NamedNodes

pytestmark = pytest.mark.tier("slow")


@pytest.fixture(scope="module", params=FRONTENDS)
def nodes(request):
    found = NamedNodes(request.param)
    yield found
    found.stop()


def test_the_right_cluster_is_served(nodes, connect):
    node = nodes.start("shop")
    kv = connect(node, cluster="shop")
    assert kv.put("k", "v").version == 1
    assert kv.get("k") == "v"
    assert [each.cluster_name for each in kv.status()] == ["shop"]
    assert kv.limits()


def test_a_long_name_matches_the_abbreviation_that_nodes_store(nodes, connect):
    name = f"kvraft.{'n' * 63}"
    kv = connect(nodes.start(abbreviated(name)), cluster=name)
    assert kv.put("k", "v").version == 1


@pytest.mark.parametrize(
    ("name", "says"), [("bank", "of the cluster bank"), ("", "without a name")]
)
def test_another_cluster_gets_nothing(nodes, connect, name, says):
    node = nodes.start(name)
    kv = connect(node, cluster="shop")
    begun = own_time()
    for call in (
        lambda: kv.put("k", "v"),
        lambda: kv.get("k"),
        lambda: kv.set_limits({"leases": 5}),
    ):
        with pytest.raises(Unavailable, match=f"{says}.* is meant for the cluster shop") as raised:
            call()
        assert raised.value.reason == "OTHER_CLUSTER"
    assert own_time() - begun < 4, "no time is lost on what cannot change"
    assert (node.submitted, node.barriers) == ([], [])


def test_an_older_node_is_refused_by_name(start, connect):
    """It would serve any call, as it knows no names."""
    node = start()
    kv = connect(node, cluster="shop")
    for call in (lambda: kv.put("k", "v"), lambda: kv.get("k")):
        with pytest.raises(UpgradePending, match=r"cannot verify that .* belongs to cluster shop"):
            call()
    assert not node.named("Put") + node.named("Get")


def test_the_right_node_is_found_among_others(nodes, start, connect):
    """As during an upgrade, or where an address is wrong."""
    ours = nodes.start("shop")
    kv = connect(start(), nodes.start("bank", 7), ours, cluster="shop")
    assert kv.put("k", "v").version == 1
    assert len(ours.submitted) > 0


@pytest.mark.tier("release")
def test_an_address_that_leads_elsewhere_later_gets_nothing(nodes, start, connect):
    ours, bank, older = nodes.start("shop"), nodes.start("bank"), start()
    address = nodes.address(ours.endpoint)
    kv = connect(address, cluster="shop", timeout=3.0)
    kv.put("k", "1")
    address.lead_to(bank.endpoint)
    with pytest.raises((OutcomeUnknown, Unavailable), match="meant for the cluster shop"):
        kv.put("k", "2")  # it may have reached the right node before the connection broke
    address.lead_to(older.endpoint)
    with pytest.raises(KvraftError):
        kv.put("k", "3")
    assert (bank.submitted, older.named("Put")) == ([], [])
    address.lead_to(ours.endpoint)
    assert kv.put("k", "4").version > 1


@pytest.mark.parametrize("name", ["", "Shop", "my shop"])
def test_an_impossible_name_is_refused(name):
    with pytest.raises(InvalidRequest, match="cluster: lower-case letters"):
        Client("127.0.0.1:1", cluster=name)
    with pytest.raises(TypeError, match="cluster must be a str"):
        Client("127.0.0.1:1", cluster=7)


def test_a_private_key_in_place_of_the_name_is_not_repeated():
    line = "MIGHAgEAMBMGByqGSM49AgEGCCqGSM49AwEHBG0wawIBAQQg"
    with pytest.raises(InvalidRequest, match="may be a private key") as refused:
        Client("127.0.0.1:1", cluster=f"-----BEGIN PRIVATE KEY-----\n{line}")
    assert line not in str(refused.value)
