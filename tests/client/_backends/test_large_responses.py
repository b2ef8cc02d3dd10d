"""The socket stream receives large values without faulting new memory in for each of them."""

import os

import pytest

from tests.harness.cluster import Cluster
from tests.harness.commands import run_python

pytestmark = pytest.mark.tier("slow")

VALUE_BYTES, GETS = 1_000_000, 50
PROGRAM = f"""
import os, resource, sys
from kvraft_client import Client
value = os.urandom({VALUE_BYTES})
with Client(sys.argv[1]) as kv:
    kv.put("large", value)
    for _ in "warm", "measured":
        before = resource.getrusage(resource.RUSAGE_SELF).ru_minflt
        assert all(kv.get("large").value == value for _ in range({GETS}))
    print(resource.getrusage(resource.RUSAGE_SELF).ru_minflt - before)
"""


def test_repeated_gets_of_a_large_value_reuse_their_memory(tmp_path):
    with Cluster(tmp_path, size=1) as cluster:
        ended = run_python("-c", PROGRAM, cluster.start().endpoints, timeout=120, check=True)

    assert int(ended.stdout) / GETS < VALUE_BYTES / os.sysconf("SC_PAGE_SIZE") / 4
