"""How long a start waits: for as long as its nodes get on."""

import pytest

from kvraft.cli.admin import readiness
from kvraft.cli.admin.local_cluster import LocalNode, describe
from kvraft_client import NodeStatus
from kvraft_client._results.cluster import NodeWarning

pytestmark = pytest.mark.tier("slow")

SILENT = NodeStatus("n1", error="UNAVAILABLE")


@pytest.fixture
def world(monkeypatch, tmp_path):
    """A clock and a processor, both to be moved by hand."""
    found = {"now": 0.0, "busy": 0.0}
    monkeypatch.setattr(readiness.time, "monotonic", lambda: found["now"])
    monkeypatch.setattr(readiness, "_processor_s", lambda _pid: found["busy"])
    node = describe(tmp_path, 3, None).nodes[0]
    wait = readiness.ProgressTimeout(30.0)

    def later(answer=SILENT, **moved):
        found.update({name: found[name] + by for name, by in moved.items()})
        return wait.is_over({node: answer})

    return later


@pytest.mark.parametrize(("code", "is_lost"), [("LOST_ENTRIES", True), ("JOINING", False)])
def test_a_node_that_has_lost_entries_is_not_awaited(monkeypatch, tmp_path, code, is_lost):
    monkeypatch.setattr(LocalNode, "pid", lambda _: 1)
    node = describe(tmp_path, 3, None).nodes[0]
    answer = NodeStatus("n1", warnings=(NodeWarning(code, "--rejoin"),))

    assert (readiness._failure(node, answer, {}, stalled_s=None) is not None) is is_lost


def test_a_node_that_reads_its_data_is_awaited_for_minutes(world):
    assert not any(world(now=29.0, busy=2.0) for _ in range(20))
    assert not world(now=29.0, busy=0.1)
    assert world(now=2.0, busy=0.1)


@pytest.mark.parametrize(
    "figures", [{"last_index": 1}, {"applied_index": 1}, {"counters": {"bytes_received": 2 << 20}}]
)
def test_a_node_that_is_given_its_data_is_awaited(world, figures):
    assert not world(NodeStatus("n1"), now=29.0)
    assert not world(NodeStatus("n1", **figures), now=0.5)
    assert not world(NodeStatus("n1", **figures), now=29.0)
    assert world(NodeStatus("n1", **figures), now=2.0)


def test_a_node_that_is_only_kept_alive_is_not(world):
    told = NodeStatus("n1", counters={"bytes_received": 100_000}, term=7)
    assert not world(told, now=29.0)
    assert world(told, now=2.0)
