"""An operator's command may leave a process behind, such as the node that it has started."""

import os
from contextlib import nullcontext

import pytest

from kvraft_chaos.cluster.observer import ClusterError
from kvraft_chaos.run.external_cluster import Commands
from tests.harness.waiting import until

pytestmark = pytest.mark.tier("slow")


@pytest.mark.parametrize("status", [0, 3])
def test_the_process_is_not_awaited_and_can_still_write_its_output(tmp_path, status):
    gate, done = tmp_path / "gate", tmp_path / "done"
    os.mkfifo(gate)
    script = f"(cat {gate} && echo late >&2 && touch {done}) & echo no node >&2; exit {status}"
    commands = Commands([f"start=sh -c '{script}'", "kill=true"])
    try:
        with pytest.raises(ClusterError, match="status 3: no node") if status else nullcontext():
            commands.run("start", {"node": "n1"})
    finally:
        gate.write_text("go on")
    until(done.exists)
