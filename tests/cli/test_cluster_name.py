"""Commands talk to the cluster that an option or the environment names, and to no other."""

import pytest

from kvraft.cli.ui.options import Settings

pytestmark = pytest.mark.tier("slow")


def test_a_node_that_cannot_say_its_name_is_refused(kvraft, node, monkeypatch):
    told = kvraft("--cluster", "shop", "put", "k", "v")
    assert (told.exit_code, "belongs to cluster shop" in told.stderr) == (1, True)
    monkeypatch.setenv("KVRAFT_CLUSTER", "bank")
    assert "belongs to cluster bank" in kvraft("put", "k", "v").stderr
    assert "belongs to cluster shop" in kvraft("put", "k", "v", "--cluster", "shop").stderr
    assert not node.named("Put")


@pytest.mark.parametrize("words", [["--cluster", ""], []])
def test_an_empty_name_is_refused(kvraft, monkeypatch, words):
    monkeypatch.setenv("KVRAFT_CLUSTER", " ")
    told = kvraft(*words, "put", "k", "v")
    assert (told.exit_code, "is empty: give a cluster name" in told.stderr) == (
        1,
        True,
    )


def test_child_commands_and_advice_name_the_same_cluster(monkeypatch):
    given = Settings("a:1", cluster="shop")
    assert given.variables == {"KVRAFT_ENDPOINTS": "a:1", "KVRAFT_CLUSTER": "shop"}
    monkeypatch.setenv("KVRAFT_CLUSTER", "'bank'\r")
    assert Settings("a:1").cluster_options == " --endpoints a:1 --cluster bank"
