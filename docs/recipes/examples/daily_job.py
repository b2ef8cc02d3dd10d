"""Three processes try to run a nightly job on two days. Only one process runs it each day."""

import os

from kvraft_client import Client, Once, actions
from kvraft_client.recipes import DailyJob

ENDPOINTS = os.environ.get("KVRAFT_ENDPOINTS", "127.0.0.1:4379,127.0.0.1:4389,127.0.0.1:4399")


def count(run: Once) -> None:
    """Count this run. The store rejects the write if this process has lost the lock."""
    kv.update("example/nightly/runs", actions.add(1), fence=run)


with Client(ENDPOINTS) as kv:
    kv.delete_prefix("example/nightly/")
    kv.delete_prefix("kvraft/once/example/nightly/")  # delete the records of earlier runs
    for day in ("2026-11-20", "2026-11-21"):
        for process in ("one", "two", "three"):
            job = DailyJob(kv, "example/nightly")
            done = job.run(day, count)
            print(day, "process", process, "did it" if done else "had nothing to do")
    runs = kv.get("example/nightly/runs")
    print("runs:", runs.value.decode() if runs else 0)

# Output:
# 2026-11-20 process one did it
# 2026-11-20 process two had nothing to do
# 2026-11-20 process three had nothing to do
# 2026-11-21 process one did it
# 2026-11-21 process two had nothing to do
# 2026-11-21 process three had nothing to do
# runs: 2
