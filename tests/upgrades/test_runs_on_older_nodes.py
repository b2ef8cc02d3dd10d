"""This client lists all unfinished runs on nodes whose index omits the runs in progress."""

import pytest

from kvraft_client import Client
from kvraft_client.idempotency import Runs
from tests.harness.cluster import Cluster
from tests.support.client.run_records import UNFINISHED, store_runs

pytestmark = [pytest.mark.tier("release"), pytest.mark.usefixtures("forked_nodes")]


def test_runs_in_progress_are_listed(tmp_path):
    with Cluster(tmp_path, 1, release="2.0") as cluster:
        cluster.start()
        with Client(cluster.endpoints) as kv, kv.lock("charge") as lock:
            store_runs(kv, lock.token)
            assert [(job.key, job.state) for job in Runs(kv).list("charge")] == UNFINISHED
