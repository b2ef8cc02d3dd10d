"""What one node has is not given out as the present state, where it may be old."""

from types import SimpleNamespace

import pytest

from kvraft.cli.ui.output import warn_if_stale
from kvraft_client._results.cluster import NodeStatus, PeerStatus

pytestmark = pytest.mark.tier("slow")


@pytest.mark.parametrize(
    ("ages_ms", "told"),
    [
        ((15_300, 99_000), "for 15 s"),
        ((None, 99_000), "for 99 s"),
        ((None, None), "since it started"),
        ((7_000, 8_000, 9_000, None), "for 8 s"),
    ],
)
def test_a_read_of_a_node_that_is_cut_off_says_since_when(capsys, ages_ms, told):
    peers = tuple(PeerStatus(f"n{age}", False, 0, age) for age in ages_ms)
    cut_off = NodeStatus("n1:1", name="n1", quorum_reachable=False, peers=peers)
    well = NodeStatus("n2:1", name="n2", quorum_reachable=True)
    down = NodeStatus("n4:1", error="UNAVAILABLE")
    line = f"kvraft: note: n1 has had no quorum {told}, so the result lacks later writes"

    warn_if_stale(SimpleNamespace(status=lambda: [cut_off, down]))
    assert capsys.readouterr().err == f"{line}\n"
    warn_if_stale(SimpleNamespace(status=lambda: [cut_off, well, down]))
    assert capsys.readouterr().err == f"{line} if this node served the read\n"
