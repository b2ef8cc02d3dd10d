"""Real nodes that may use 180 MiB stay below it while full, restarted or sent a new state.

The limit is `ulimit -m`, which a node heeds and Linux does not enforce: so it needs no rights, and
what would have been killed shows in the peak of the resident memory instead.
"""

import os
from pathlib import Path

import pytest

from kvraft_client import Client, NoSpace, operations
from tests.harness.cluster import Cluster
from tests.harness.waiting import until
from tests.support.processes.command_line import kvraft
from tests.support.processes.node_memory import allowed, peak

pytestmark = [
    pytest.mark.tier("slow"),
    pytest.mark.skipif(not Path("/proc/self/status").exists(), reason="no peak is shown"),
    pytest.mark.usefixtures("forked_nodes"),
]

MIB = 1 << 20
LIMIT = 180 * MIB
SIZE, MIB_KEYS = 4_000, 250
"""Bytes of a value, and how many of them are about 1 MiB. Small values leave more memory free."""
MOST = 100 * MIB
"""Nothing under test accepts so much."""
LIMIT_S = 120.0
"""For a node that loads a whole state on a busy machine."""


def write(client: Client, first: int) -> int:
    """Write about 1 MiB from key `first` on; return the next one's number."""
    numbers = range(first, first + MIB_KEYS)
    client.txn(then=[operations.put(f"user/{each:09d}", os.urandom(SIZE)) for each in numbers])
    return numbers.stop


def fill(cluster: Cluster) -> int:
    """Write keys until the store has no space; return how many it took.

    What reads, frees or keeps alive goes on then.
    """
    count, refusal = 0, ""
    with Client(cluster.endpoints, timeout=LIMIT_S) as client:
        lease, lock = client.leases.grant(600.0), client.lock("job").acquire()
        while not refusal:
            assert count * SIZE < MOST, "there was space for everything"
            try:
                count = write(client, count)
            except NoSpace as error:
                refusal = str(error)
        assert f"may use {LIMIT // MIB} MiB" in refusal
        status = kvraft("status", "--endpoints", cluster.endpoints, "--timeout", str(LIMIT_S))
        assert " 100% " in status.stdout
        assert len(client.get("user/000000000").value) == SIZE
        assert client.delete("user/000000000")
        client.leases.keep_alive(lease.lease_id)
        client.leases.revoke(lease.lease_id)
        lock.release()
    return count


def overwrite(cluster: Cluster, count: int, mebibytes: int) -> None:
    """Make room for a little, and write that many MiB over what is there."""
    with Client(cluster.endpoints, timeout=LIMIT_S) as client:
        for first in (count - 2 * MIB_KEYS, count - MIB_KEYS):
            freed = range(first, first + MIB_KEYS)
            client.txn(then=[operations.delete(f"user/{each:09d}") for each in freed])
        first = 0
        for _ in range(mebibytes):
            first = write(client, first) % (count - 3 * MIB_KEYS)


@pytest.mark.tier("release")
def test_small_nodes_hold_a_state_that_larger_ones_wrote(machines: Cluster) -> None:
    cluster, nodes = machines, machines.nodes
    cluster.limit_s = LIMIT_S
    small, *large = nodes
    with allowed(LIMIT):
        cluster.start()
    cluster.kill(large)
    with allowed(2 * LIMIT):
        cluster.start()
    with Client(cluster.endpoints) as client:
        client.transfer_leadership("n2")
    count = fill(cluster)
    assert cluster.running == nodes
    assert peak(small) < LIMIT

    cluster.kill(nodes)
    with allowed(LIMIT):
        cluster.start()
        small.kill()
        overwrite(cluster, count, 30)
        cluster.start()  # with its old state it needs more than a node that rejoins
        until(lambda: len({node.status().revision for node in nodes}) == 1, LIMIT_S)
        assert "receiving snapshot" in small.log
        assert max(map(peak, nodes)) < LIMIT
