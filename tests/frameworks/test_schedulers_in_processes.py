"""Real APScheduler and `celery beat` processes on a real cluster: deployments and outages."""

import os
import signal
import subprocess
import sys
from contextlib import ExitStack
from datetime import datetime
from itertools import pairwise

import pytest

from tests.harness.waiting import until

pytestmark = pytest.mark.tier("release")

NOTE = """
import os
def note(*words):
    with open("notes", "a") as notes:
        print(*words, os.environ["VERSION"], file=notes)
"""
APSCHEDULER = """
import asyncio, sys
from apscheduler.schedulers.asyncio import AsyncIOScheduler
from apscheduler.schedulers.background import BackgroundScheduler
from kvraft_client.apscheduler import AsyncIOOnceExecutor, OnceExecutor
from kvraft_client.idempotency import this_run

def job(name):
    note(name, this_run().marker.decode().rpartition("/")[2])

async def coroutine(name):
    job(name)

def start(kind, executor, function):
    defaults = {"misfire_grace_time": None, "max_instances": 9}
    scheduler = kind(executors={"default": executor(os.environ["NAME"])}, job_defaults=defaults)
    scheduler.add_job(function, "cron", second="*", args=["cron"], id="cron")
    scheduler.add_job(function, "interval", seconds=1, args=["interval"])
    scheduler.start()
    note("started", "-")
    return scheduler

async def main():
    scheduler = start(AsyncIOScheduler, AsyncIOOnceExecutor, coroutine)
    await asyncio.to_thread(sys.stdin.read)
    scheduler.shutdown()

if sys.argv[1] == "asyncio":
    asyncio.run(main())
else:
    scheduler = start(BackgroundScheduler, OnceExecutor, job)
    sys.stdin.read()
    if sys.argv[1] == "threads":
        scheduler.shutdown()
"""
CELERY = """
import signal, threading
from celery import Celery, signals

app = Celery(os.environ["NAME"], broker="memory://")
app.conf.beat_scheduler = "kvraft_client.celery:Scheduler"
app.conf.beat_schedule = {"interval": {"task": "interval", "schedule": 1.0}}
signals.beat_init.connect(lambda **_: note("started", "-"), weak=False)
signals.after_task_publish.connect(lambda sender, **_: note(sender, "-"), weak=False)

def stop():
    os.read(0, 1)
    os.kill(os.getpid(), signal.SIGTERM)

threading.Thread(target=stop, daemon=True).start()
app.start(["--quiet", "beat"])
"""
PROGRAMS = {
    "threads": APSCHEDULER,
    "asyncio": APSCHEDULER,
    "without-shutdown": APSCHEDULER,
    "celery": CELERY,
}


class Workers:
    """Processes of one program. Each ends in its regular way when its input is closed."""

    def __init__(self, folder, variables):
        self._folder, self._variables = folder, variables
        self.processes = []
        (folder / "notes").touch()

    def start(self, program, version):
        (self._folder / "program.py").write_text(NOTE + PROGRAMS[program])
        with (self._folder / "log").open("a") as log:
            process = subprocess.Popen(
                [sys.executable, "program.py", program],
                cwd=self._folder,
                env={**os.environ, **self._variables, "VERSION": version},
                stdin=subprocess.PIPE,
                stderr=log,
            )
        self.processes.append(process)
        return process

    def stop(self, *processes):
        for each in processes:
            each.stdin.close()
        assert [each.wait(40) for each in processes] == [0] * len(processes), self.log()

    def log(self):
        return (self._folder / "log").read_text()

    def runs(self, job, version=None):
        """Return the run times that the job has noted."""
        notes = [line.split() for line in (self._folder / "notes").read_text().splitlines()]
        return [at for name, at, by in notes if name == job and version in (None, by)]

    def wait_for(self, more, version=None):
        """Wait for more runs after all processes have started. Celery cannot stop before that."""
        until(lambda: len(self.runs("started")) == len(self.processes), 90)
        before = len(self.runs("interval", version))
        until(lambda: len(self.runs("interval", version)) >= before + more, 90)


@pytest.fixture
def workers(cluster, tmp_path):
    variables = {"KVRAFT_ENDPOINTS": cluster.endpoints, "NAME": tmp_path.name}
    found = Workers(tmp_path, variables)
    yield found
    for each in found.processes:
        each.send_signal(signal.SIGKILL)
        each.stdin.close()
        each.wait()


def claimed(cluster, name):
    """Return the times of the run records of each job of a schedule."""
    found = {}
    with cluster.client() as kv:
        for entry in kv.list("kvraft/once/"):
            job, _, at = entry.key.decode().rpartition("/")
            if f"/{name}/" in job:
                found.setdefault(job, []).append(datetime.fromisoformat(at).timestamp())
    return found


def assert_no_repeated_run(cluster, workers, name, program):
    records = claimed(cluster, name)
    jobs = ["interval"] if program == "celery" else ["interval", "cron"]
    assert len(records) == len(jobs), "all processes use the same record names"
    for times in records.values():
        assert min(later - at for at, later in pairwise(sorted(times))) > 0.999
    assert sum(len(workers.runs(job)) for job in jobs) <= sum(map(len, records.values()))
    assert len(set(workers.runs("cron"))) == len(workers.runs("cron"))


@pytest.mark.parametrize("program", ["threads", "celery"])
def test_a_rolling_deployment_repeats_no_run(cluster, workers, tmp_path, program):
    old = [workers.start(program, "old") for _ in range(2)]
    workers.wait_for(2, "old")
    new = [workers.start(program, "new") for _ in range(2)]
    workers.wait_for(8)
    workers.stop(*old)
    workers.wait_for(2, "new")
    workers.stop(*new)
    assert_no_repeated_run(cluster, workers, tmp_path.name, program)


@pytest.mark.parametrize("program", PROGRAMS)
def test_an_outage_neither_ends_a_scheduler_nor_prevents_its_exit(
    cluster, workers, tmp_path, program
):
    leaving, staying = (workers.start(program, "new") for _ in range(2))
    workers.wait_for(3)
    with ExitStack() as stack:
        for node in cluster.of("n1 n2"):
            node.pause()
            stack.callback(node.resume)
        until(lambda: workers.log().count("waiting for the store") >= 2, 60)
        workers.stop(leaving)
        assert staying.poll() is None
    workers.wait_for(3)
    workers.stop(staying)
    assert_no_repeated_run(cluster, workers, tmp_path.name, program)
    assert "Traceback" not in workers.log()
