"""One APScheduler with a persistent job store beside several on kvraft, on a simulated clock.

The schedulers, triggers and thread pools are real. The simulation takes the place of the timers: it
moves the clock, and calls the scheduler's and the dispatcher's loop bodies.
"""

import pickle
import random
import threading
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from functools import cache
from itertools import pairwise
from unittest.mock import patch
from zoneinfo import ZoneInfo

import time_machine
from apscheduler import events
from apscheduler.executors.pool import ThreadPoolExecutor
from apscheduler.job import Job
from apscheduler.jobstores.memory import MemoryJobStore
from apscheduler.schedulers.base import BaseScheduler
from apscheduler.triggers.cron import CronTrigger

from kvraft_client import shared
from kvraft_client.apscheduler import OnceExecutor
from kvraft_client.testing import MemoryStore
from tests.support.frameworks.beat_differential import EVE_OF_CLOCK_CHANGE, HOUR

NEVER = datetime.max.replace(tzinfo=UTC)
REPORTED = {
    events.EVENT_JOB_EXECUTED: "executed",
    events.EVENT_JOB_ERROR: "failed",
    events.EVENT_JOB_MISSED: "missed",
    events.EVENT_JOB_MAX_INSTANCES: "skipped",
}


@dataclass
class Deployment:
    """The jobs that the program has from `start` to `stop`; no process runs between deployments."""

    start: datetime
    stop: datetime
    jobs: dict
    processes: int
    actions: list = field(default_factory=list)
    """Times, each with what the program does then and the job that it concerns."""


def advances(given, zone, now):
    """Return False for a trigger with which APScheduler itself hangs in a repeated hour."""
    fields = {key: given[key] for key in ("day_of_week", "hour", "minute") if key in given}
    trigger = CronTrigger(**fields, jitter=given.get("jitter"), timezone=zone)
    with patch("random.uniform", return_value=1):
        times = [trigger.get_next_fire_time(None, now)]
        for _ in range(30):
            times.append(trigger.get_next_fire_time(times[-1], times[-1]))
    return all(one.timestamp() < other.timestamp() for one, other in pairwise(times))


def draw_job(rng, zone, now):
    """Return the arguments of `add_job`."""
    jitter = rng.choice([None, None, 60, 2 * HOUR])
    hour = rng.choice([0, 1, 2, 3, 12, "*/6", "1-3"])
    anchor = (now + timedelta(hours=rng.randint(-30, 30))).replace(microsecond=0)
    trigger = rng.choice(
        [
            {"trigger": "interval", "seconds": rng.randint(3 * HOUR, 9 * HOUR), "jitter": jitter},
            {"trigger": "interval", "seconds": rng.randint(20 * HOUR, 60 * HOUR), "jitter": jitter},
            {"trigger": "interval", "hours": 7, "start_date": anchor},
            {"trigger": "cron", "hour": hour, "minute": rng.choice([0, 30]), "jitter": jitter},
            {"trigger": "cron", "hour": hour, "minute": 15, "end_date": now + timedelta(days=2)},
            {"trigger": "cron", "day_of_week": "sun", "hour": 2, "minute": 30},
        ]
    )
    if trigger["trigger"] == "cron" and not advances(trigger, zone, now - timedelta(days=4)):
        return draw_job(rng, zone, now)
    return trigger | {
        "misfire_grace_time": rng.choice([1, 2 * HOUR, None, None]),
        "coalesce": rng.random() < 0.6,
        "max_instances": rng.choice([1, 1, 2]),
    }


def offset(at, zone):
    return at.astimezone(ZoneInfo(zone)).utcoffset()


@cache
def draw(seed):
    """Return the time zone and the deployments of about four days."""
    rng = random.Random(seed)
    zone = rng.choice(list(EVE_OF_CLOCK_CHANGE))
    now = datetime.fromisoformat(rng.choice(EVE_OF_CLOCK_CHANGE[zone])).replace(tzinfo=UTC)
    end, deployments = now + timedelta(days=4), []
    known = {f"job{number}": draw_job(rng, zone, now) for number in range(3)}
    active, longest_s = set(known), rng.choice([8, 30, 70]) * HOUR
    while now < end:
        now += timedelta(seconds=rng.choice([5, 600, 6 * HOUR, 30 * HOUR]) * rng.random() + 1)
        name = rng.choice(list(known))
        if rng.random() < 0.3:
            active ^= {name}
        elif rng.random() < 0.2:
            known[name] = draw_job(rng, zone, now)
        length = timedelta(seconds=rng.uniform(60, longest_s))
        actions = [(now + length * rng.random(), "restart", None) for _ in range(2)]
        for name in sorted(active):
            # `resume_job` draws the jitter again, starts an interval on this process's grid, and
            # can undo APScheduler's skipping of the day after a clock change. On kvraft it cannot
            # bring a run forward: a deliberate difference.
            given = known[name]
            is_fixed = given["trigger"] == "cron" or "start_date" in given
            if is_fixed and not given.get("jitter") and now.month in (6, 7) and rng.random() < 0.6:
                pause, resume = sorted(now + length * rng.random() for _ in range(2))
                actions += [(pause, "pause_job", name), (resume, "resume_job", name)]
        jobs = {name: known[name] for name in sorted(active)}
        deployments.append(Deployment(now, now + length, jobs, rng.randint(1, 3), sorted(actions)))
        now += length
    return zone, deployments


class PersistentJobStore(MemoryJobStore):
    """Keeps its jobs as pickles across a restart, as APScheduler's database stores do."""

    def __init__(self, disk):
        super().__init__()
        self._disk = disk

    def start(self, scheduler, alias):
        super().start(scheduler, alias)
        for state in self._disk:
            job = Job.__new__(Job)
            job.__setstate__(pickle.loads(state))
            job._scheduler, job._jobstore_alias = scheduler, alias
            self.add_job(job)

    def shutdown(self):
        self._disk[:] = [pickle.dumps(each.__getstate__()) for each in self.get_all_jobs()]


class Scheduler(BaseScheduler):
    """A scheduler without a thread."""

    wake_at = None

    def wakeup(self):
        self.wake_at = datetime.now(UTC)

    def process(self):
        """Submit the due jobs. Before 3.11.3, the returned pause is wrong at a clock change."""
        if self.wake_at <= datetime.now(UTC):
            self._process_jobs()
            times = [each.next_run_time for each in self.get_jobs() if each.next_run_time]
            self.wake_at = min((each.astimezone(UTC) for each in times), default=NEVER)

    def shutdown(self, wait=True):
        super().shutdown(wait)


class Counting:
    """Makes an executor tell the simulation how many of its threads are at work."""

    def _do_submit_job(self, job, run_times):
        Simulation.current.count(+1)
        super()._do_submit_job(job, run_times)

    def _run_job_success(self, job_id, found):
        super()._run_job_success(job_id, found)
        Simulation.current.count(-1)


class OriginalExecutor(Counting, ThreadPoolExecutor):
    """APScheduler's executor."""


class KvraftExecutor(Counting, OnceExecutor):
    """The executor under test, without the dispatcher's thread."""

    wake_at = NEVER

    def _start_thread(self):
        self._thread = threading.Thread()
        self._thread.start()


def job(name):
    """Take a seeded amount of simulated time, and fail now and then."""
    Simulation.current.work(name)


class Simulation:
    """Runs the deployments of a seed with one original process."""

    current = None

    def __init__(self, seed):
        self.seed, self.rng = seed, random.Random(seed)
        self.zone, self.deployments = draw(seed)
        self.log, self.processes, self.disk, self.deployed = [], [], [], {}
        self.now = self.deployments[0].start
        self.salt = None
        """Changes the random jitter of a scheduler whose own fire times must not matter."""
        self._sleepers, self._working, self._changed = {}, 0, threading.Condition()
        self._is_stopping = False

    def run(self):
        """Return each start of a job and each event, with its job and time."""
        Simulation.current = self
        clock = time_machine.travel(self.now, tick=False)
        with clock as self._clock, patch("random.uniform", self.jitter):
            for deployment in self.deployments:
                self.deploy(deployment)
        return sorted(self.log)

    def jitter(self, low, high):
        return random.Random(f"{self.seed} {self.now} {self.salt}").randint(low, high)

    def count(self, change):
        with self._changed:
            self._working += change
            self._changed.notify_all()

    def work(self, name):
        self.log.append((name, self.now, "started"))
        rng, wakeup = random.Random(f"{self.seed} {name} {self.now}"), threading.Event()
        seconds = rng.choice([0, 1, 600, 3 * HOUR, 15 * HOUR]) * rng.random()
        if not self._is_stopping and seconds:
            self._sleepers[wakeup] = self.now + timedelta(seconds=seconds)
            self.count(-1)
            assert wakeup.wait(120)
        if rng.random() < 0.1:
            raise ZeroDivisionError

    def note(self, event):
        times = getattr(event, "scheduled_run_times", None) or [event.scheduled_run_time]
        self.log += [(event.job_id, at.astimezone(UTC), REPORTED[event.code]) for at in times]

    def deploy(self, deployment):
        self.move_to(deployment.start)
        self.start_all(deployment)
        self.deployed, actions = deployment.jobs, list(deployment.actions)
        while True:
            self.settle()
            times = [*self._sleepers.values(), *self.timers(), *(each[0] for each in actions)]
            self.move_to(min([deployment.stop, *times]))
            if self.now == deployment.stop:
                break
            self.wake_jobs(self.now)
            while actions and actions[0][0] == self.now:
                self.act(deployment, *actions.pop(0)[1:])
        self._is_stopping = True
        self.wake_jobs(NEVER)
        while self.processes:
            self.processes.pop().shutdown()
        self._is_stopping = False

    def move_to(self, now):
        self.now = now
        self._clock.move_to(now)
        assert datetime.now(UTC) == now

    def wake_jobs(self, until):
        for wakeup, at in list(self._sleepers.items()):
            if at <= until:
                del self._sleepers[wakeup]
                self.count(+1)
                wakeup.set()
        self.wait_for_jobs()

    def wait_for_jobs(self):
        with self._changed:
            assert self._changed.wait_for(lambda: not self._working, 120)

    def timers(self):
        return [each.wake_at for each in self.processes]

    def settle(self):
        """Let the processes do all that is due at the present time."""
        for each in self.processes:
            each.process()
        self.wait_for_jobs()

    def act(self, deployment, action, name):
        for each in self.processes:
            if name is not None and each.get_job(name) is not None:
                getattr(each, action)(name)

    def start(self, **options):
        scheduler = Scheduler(timezone=self.zone, **options)
        scheduler.add_listener(self.note, sum(REPORTED))
        self.processes.append(scheduler)
        return scheduler

    def start_all(self, deployment):
        """Bring the persistent store up to date with the program, without touching other jobs."""
        jobstores = {"default": PersistentJobStore(self.disk)}
        scheduler = self.start(jobstores=jobstores, executors={"default": OriginalExecutor()})
        scheduler.start()
        for name in self.deployed.keys() - deployment.jobs.keys():
            if scheduler.get_job(name):
                scheduler.remove_job(name)
        for name, given in deployment.jobs.items():
            options = {key: given[key] for key in JOB_OPTIONS}
            if self.deployed.get(name, {}) | options != given:
                scheduler.add_job(job, args=[name], id=name, replace_existing=True, **given)
            elif scheduler.get_job(name):
                scheduler.modify_job(name, **options)


JOB_OPTIONS = ("misfire_grace_time", "coalesce", "max_instances")


class KvraftSimulation(Simulation):
    """Runs the same deployments with several processes, which keep their jobs in memory."""

    def __init__(self, seed, endpoints, executor=KvraftExecutor):
        super().__init__(seed)
        self._endpoints, self._kind, self._executors = endpoints, executor, {}

    def start_all(self, deployment):
        removed = {name: self.deployed[name] for name in self.deployed.keys() - deployment.jobs}
        for _ in range(deployment.processes):
            self.start_one(deployment, removed)

    def start_one(self, deployment, removed):
        executor = self._kind("shop", endpoints=self._endpoints)
        scheduler = self.start(executors={"default": executor})
        self._executors[scheduler] = executor
        for name, given in (deployment.jobs | removed).items():
            scheduler.add_job(job, args=[name], id=name, **given)
        scheduler.start(paused=True)
        for name in removed:
            scheduler.remove_job(name)
        scheduler.resume()

    def timers(self):
        return super().timers() + [self._executors[each].wake_at for each in self.processes]

    def settle(self):
        self.rng.shuffle(self.processes)
        for number, each in enumerate(self.processes):
            self.salt = number
            each.process()
        self.salt = None
        for executor in (self._executors[each] for each in self.processes):
            while executor._wakeup.is_set() or executor.wake_at <= self.now:
                executor._wakeup.clear()
                executor.wake_at = self.now + timedelta(seconds=executor._dispatcher.step())
                self.wait_for_jobs()

    def act(self, deployment, action, name):
        """Replace an idle process while the others go on, as in a rolling deployment."""
        super().act(deployment, action, name)
        old = self.processes[0]
        is_idle = not any(self._executors[old]._instances.values())
        is_paused = any(each.next_run_time is None for each in old.get_jobs())
        if action == "restart" and is_idle and not is_paused:
            self.salt = "restarted"
            self.start_one(deployment, {})
            self.processes.remove(old)
            old.shutdown()


def difference(seed, executor=KvraftExecutor):
    """Return the number of runs of the original, and the first difference or None."""
    original = Simulation(seed).run()
    with MemoryStore() as store:
        ours = KvraftSimulation(seed, store.endpoints, executor).run()
        shared.close()
    runs = sum(what == "started" for _, _, what in original)
    for one, other in zip([*original, None], [*ours, None], strict=False):
        if one != other:
            return runs, f"seed {seed}: APScheduler has {one}, kvraft {other}"
    return runs, None
