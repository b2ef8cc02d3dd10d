"""How the members agree on the name of their cluster."""

from dataclasses import replace

from kvraft.consensus.interface import Hello
from kvraft.consensus.membership.names import ClusterName
from kvraft.problems import Code

PEER = Hello(0, 0, "n2", 1, 2, 1, 1, 4, "n2:1")


def test_an_agreed_name_is_adopted_and_saved_once():
    saved = []
    cluster = ClusterName("", saved.append)
    assert cluster.agree("") is None
    assert cluster.agree("shop") is None
    assert cluster.agree("shop") is None
    assert (cluster.name, saved) == ("shop", ["shop"])


def test_a_node_with_another_setting_stops_before_it_saves_anything():
    saved = []
    cluster = ClusterName("bank", saved.append)
    assert "--cluster is bank, but the cluster is named shop and cannot" in cluster.agree("shop")
    assert (cluster.name, saved) == ("bank", [])


def test_members_without_the_setting_are_named():
    cluster, named = ClusterName("shop", print), replace(PEER, name="n3", cluster_name="shop")
    assert cluster.lacking([PEER, named]) == [
        Code.CLUSTER_NAME_PENDING.of(cluster="shop", members="n2")
    ]
    assert cluster.lacking([named]) == cluster.lacking([]) == []
    assert ClusterName("", print).lacking([PEER, named]) == []
    cluster.agree("shop")
    assert cluster.lacking([PEER, named]) == []
