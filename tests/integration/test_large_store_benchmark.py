"""The comparison of large stores runs and reports its figures. Their values do not matter here."""

import subprocess
import sys
from pathlib import Path

import pytest

from benchmarks.peers.etcd import find_etcd

pytestmark = pytest.mark.long

ROOT = Path(__file__).resolve().parents[2]


@pytest.mark.skipif(find_etcd() is None, reason="etcd is not installed")
@pytest.mark.timeout(300)
def test_both_stores_are_measured_and_each_goal_is_judged():
    command = [sys.executable, "-m", "benchmarks.large_store", "--keys", "1001", "--seconds", "1"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)

    assert done.returncode == 0, done.stderr
    cells = [[it.strip() for it in line.split("|")[1:-1]] for line in done.stdout.splitlines()[4:]]
    judged = {name: (float(own), float(peer)) for name, own, peer, _, goal in cells if goal}
    assert list(judged) == [
        "put p99, ms",
        "restart of a follower, s",
        "catch-up of an empty follower, s",
        "backup, s",
        "resident memory, MiB",
        "peak memory, MiB",
    ]
    assert all(own > 0 and peer >= 0 for own, peer in judged.values())
    assert cells[-1][:2] == ["unprovoked elections", "0"]
