"""The work queue's page, in a real Celery worker that enforces a soft time limit."""

import os
import signal
import subprocess
import sys

import pytest

from kvraft_client.recipes import WorkQueue
from tests.harness.paths import ROOT
from tests.harness.waiting import until
from tests.support.manual.doc_examples import blocks

APPLICATION = """
import time
from functools import cache

from celery import Celery, signals

from kvraft_client import Client
from kvraft_client.recipes import WorkQueue

app = Celery(broker="memory://")

@cache
def kv():
    return Client.from_env(timeout=60)

def handle(key, _body):
    kv().put(f"started/{key}", "")
    time.sleep(600 if key == "ann" else 0)

@signals.worker_ready.connect
def begin(**_):
    work_off.delay()

@signals.task_postrun.connect
def report(retval, **_):
    kv().put("ended", type(retval).__name__)
"""


@pytest.mark.tier("release")
def test_a_soft_time_limit_ends_the_work(cluster, tmp_path):
    _, task = blocks((ROOT / "docs/recipes/work_queue.md").read_text(), "python")
    assert "soft_time_limit=60" in task
    (tmp_path / "shop.py").write_text(APPLICATION + task.replace("limit=60", "limit=5"))
    command = [sys.executable, "-m", "celery", "-A", "shop", "worker", "--concurrency", "1"]
    environment = os.environ | {"KVRAFT_ENDPOINTS": cluster.endpoints}
    with cluster.client() as kv:
        queue = WorkQueue(kv, "example/work")
        queue.add("ann", b"")
        queue.add("bob", b"")
        worker = subprocess.Popen(command, cwd=tmp_path, env=environment, start_new_session=True)
        try:
            assert until(lambda: kv.get("ended"), 120) == "SoftTimeLimitExceeded"
        finally:
            os.killpg(worker.pid, signal.SIGKILL)
            worker.wait()

        assert kv.get("started/bob") is None
        assert len(queue.waiting()) == 2
