"""Records the final state hashes of all nodes as events of the history."""

import time

from kvraft_chaos.checkers.probes import STATE_HASH
from kvraft_chaos.cluster.observer import NodeError, ObservedCluster
from kvraft_chaos.history.events import Recorder
from kvraft_chaos.machine import POLL_SECONDS

REPORT_SECONDS = 10.0
"""Timeout for collecting the state hashes. A restarted node may first have to load a snapshot."""
CALL_SECONDS = 2.0


def record_states(cluster: ObservedCluster, recorder: Recorder) -> None:
    """Record each node's state hash in the history, retrying until all respond or time is up."""
    deadline = time.monotonic() + REPORT_SECONDS
    digests: dict[str, str] = {}
    missing = list(cluster.names)
    with cluster.client(cluster.names[0]) as client:
        while missing and time.monotonic() < deadline:
            try:
                digests, missing = client.state_hashes(CALL_SECONDS)
            except NodeError:
                time.sleep(POLL_SECONDS)
    process = recorder.process()
    for node, digest in sorted(digests.items()):
        recorder.record(process, "invoke", STATE_HASH, node=node)
        recorder.record(process, "ok", STATE_HASH, value={"digest": digest}, node=node)
