"""Three hosts have one schedule, for APScheduler or Celery beat; leaders and hosts are killed."""
# ruff: noqa: E402 - the imports follow the check for their packages

import asyncio
import os
import signal
import sys
import time
from collections import Counter
from datetime import datetime, timedelta
from itertools import pairwise
from pathlib import Path
from random import Random

import pytest

from tests.harness.dependencies import import_or_skip

import_or_skip("apscheduler")
import_or_skip("celery")

from apscheduler.schedulers.blocking import BlockingScheduler
from celery import Celery

from kvraft_client._records.run_records import MARKER_PREFIX, names_of
from kvraft_client.apscheduler import OnceExecutor
from kvraft_client.idempotency import AsyncRuns, this_run
from tests.support.chaos.leader_faults import under_faults

pytestmark = pytest.mark.long

HOSTS, WORKERS = 3, 4
MINUTES = float(os.environ.get("KVRAFT_MINUTES", "1"))


class Hosts:
    """Each runs a program, and is killed now and then with all its processes."""

    def __init__(self, nodes, folder, program):
        self._nodes, self._folder, self._program, self.killed = nodes, folder, program, 0

    async def run(self, minutes):
        """Let them run while one leader after another is cut off or killed."""
        until, stop = time.monotonic() + minutes * 60, asyncio.Event()
        async with asyncio.TaskGroup() as group:
            for number in range(HOSTS):
                group.create_task(self._keep_up(number, stop))
            while time.monotonic() < until:
                await under_faults(self._nodes, self._watch, 1)
            stop.set()

    async def _watch(self, _kv, _number, stop):
        await stop.wait()

    async def _keep_up(self, number, stop):
        random = Random(number)
        while not stop.is_set():
            process = await asyncio.create_subprocess_exec(
                sys.executable, __file__, self._program.__name__, str(self._folder),
                env=os.environ | {"KVRAFT_ENDPOINTS": self._nodes.endpoints},
                start_new_session=True,
            )  # fmt: skip
            try:
                async with asyncio.timeout(random.uniform(15, 45)):
                    await stop.wait()
            except TimeoutError:
                pass
            finally:
                os.killpg(process.pid, signal.SIGKILL)
                await process.wait()
                self.killed += 1


async def listed(kv, job):
    """Return the due runs of a job that did not end well."""
    return [each.marker.key.decode() async for each in AsyncRuns(kv).list(job)]


# -- APScheduler


@pytest.mark.timeout(300 + MINUTES * 120)
def test_each_due_run_begins_at_most_once(recipes, tmp_path, progress):
    hosts = Hosts(recipes.nodes, tmp_path, workers)
    asyncio.run(hosts.run(MINUTES))
    begun, ended = noted(tmp_path, "*.begun"), noted(tmp_path, "*.ended")
    died = recipes.findings(lambda kv: listed(kv, "apscheduler/shop/second"))
    progress(f"{len(begun)} due runs, {hosts.killed} hosts killed, {len(begun - ended)} runs cut "
             f"short, {len(died)} listed")  # fmt: skip
    assert [run for run, times in begun.items() if times != 1] == []
    assert begun.keys() - ended.keys() <= set(died)
    assert len(begun) >= MINUTES * 10


def noted(folder, files):
    """Count the runs that the jobs have noted."""
    return Counter(line for each in folder.glob(files) for line in each.read_text().split())


def job():
    """Note the run, work for a while, and note its end."""
    note("begun")
    time.sleep(0.5)
    note("ended")


def note(what):
    """Write the run's name to a file of this process."""
    with Path(sys.argv[2], f"{os.getpid()}.{what}").open("a") as notes:
        notes.write(this_run().marker.decode() + "\n")


def workers():
    """Fork as gunicorn does; each worker starts the schedule."""
    for _ in range(WORKERS - 1):
        if not os.fork():
            break
    scheduler = BlockingScheduler(executors={"default": OnceExecutor("shop")})
    scheduler.add_job(job, "cron", second="*", id="second", misfire_grace_time=30, max_instances=9)
    scheduler.start()


# -- Celery beat


@pytest.mark.timeout(300 + MINUTES * 120)
def test_each_due_task_is_sent_at_most_once(recipes, tmp_path, progress):
    hosts = Hosts(recipes.nodes, tmp_path, beat)
    asyncio.run(hosts.run(MINUTES))
    sent = len([*tmp_path.glob("*.msg")])
    times = recipes.findings(due_times)
    died = recipes.findings(lambda kv: listed(kv, "beat/shop/poll"))
    progress(f"{len(times)} due times, {sent} tasks sent, {hosts.killed} hosts killed, "
             f"{len(died)} listed")  # fmt: skip
    assert [one for one, next_ in pairwise(times) if next_ - one < timedelta(seconds=1)] == []
    assert len(times) - len(died) <= sent <= len(times)
    assert sent >= MINUTES * 10


async def due_times(kv):
    """Return when the task was due and a beat claimed it."""
    marks = kv.list(MARKER_PREFIX + b"beat/shop/poll/")
    return [datetime.fromisoformat(names_of(each.key)[1].decode()) async for each in marks]


def beat():
    """Send a task each second, as a file."""
    folder = sys.argv[2]
    app = Celery("shop", broker="filesystem://")
    app.conf.update(
        beat_scheduler="kvraft_client.celery:Scheduler",
        beat_schedule={"poll": {"task": "poll", "schedule": 1.0}},
        broker_transport_options={
            "data_folder_in": folder,
            "data_folder_out": folder,
            "control_folder": f"{folder}/{os.getpid()}",
        },
    )
    app.start(["--quiet", "beat"])


if __name__ == "__main__":
    {"workers": workers, "beat": beat}[sys.argv[1]]()
