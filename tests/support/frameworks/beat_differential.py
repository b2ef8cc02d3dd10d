"""Celery's PersistentScheduler beside several beats on kvraft, on a simulated clock."""

import random
import tempfile
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from functools import partial

from celery import Celery
from celery.beat import PersistentScheduler
from celery.schedules import crontab, schedule

from kvraft_client import shared
from kvraft_client.celery import Scheduler
from kvraft_client.testing import MemoryStore

HOUR = 3_600
FLOOD = 50
"""So many tasks within a second are a flood."""
EVE_OF_CLOCK_CHANGE = {
    "UTC": ["2026-06-01"],
    "Europe/Berlin": ["2026-03-27", "2026-10-23", "2026-06-29"],
    "America/New_York": ["2026-03-06", "2026-10-30"],
    "Australia/Lord_Howe": ["2026-04-02", "2026-10-01"],
}


@dataclass
class Deployment:
    """The entries that are configured from `start` to `stop`; no beat runs between deployments."""

    start: datetime
    stop: datetime
    entries: dict
    beats: int
    restarts: list = field(default_factory=list)
    """Times at which one of several beats is killed and started again."""


def draw_schedule(rng):
    """Return a function that makes a schedule; each beat needs an object of its own."""
    minute, hour = rng.choice([0, 15, 30, "0,30"]), rng.choice([0, 1, 2, 3, 12, 23])
    return rng.choice(
        [
            partial(schedule, timedelta(seconds=rng.randint(2 * HOUR, 9 * HOUR))),
            partial(schedule, timedelta(seconds=rng.randint(20 * HOUR, 70 * HOUR))),
            partial(crontab, minute, hour),
            partial(crontab, minute, hour),
            partial(crontab, rng.choice([0, 45]), rng.choice(["*/6", "1-3"])),
            partial(crontab, minute, hour, day_of_week=rng.choice(["sun", "sat,mon"])),
        ]
    )


def draw(seed):
    """Return Celery's settings and the deployments of about five days."""
    rng = random.Random(seed)
    zone = rng.choice(list(EVE_OF_CLOCK_CHANGE))
    settings = {
        "timezone": zone,
        "result_expires": rng.choice([None, 24 * HOUR]),
        "beat_cron_starting_deadline": rng.choice([None, None, HOUR]),
        "beat_max_loop_interval": HOUR,
    }
    now = datetime.fromisoformat(rng.choice(EVE_OF_CLOCK_CHANGE[zone])).replace(tzinfo=UTC)
    end, deployments = now + timedelta(days=5), []
    known = {f"task{number}": draw_schedule(rng) for number in range(4)}
    active, longest_s = set(known), rng.choice([8, 30, 90]) * HOUR
    while now < end:
        now += timedelta(seconds=rng.choice([5, 600, 6 * HOUR, 30 * HOUR]) * rng.random() + 1)
        name = rng.choice(list(known))
        if rng.random() < 0.4:
            active ^= {name}
        elif rng.random() < 0.2:
            known[name] = draw_schedule(rng)
        length = timedelta(seconds=rng.uniform(60, longest_s))
        beats = rng.randint(1, 3)
        restarts = sorted(now + length * rng.random() for _ in range(beats - 1))
        entries = {name: known[name] for name in sorted(active)}
        deployments.append(Deployment(now, now + length, entries, beats, restarts))
        now += length
    return settings, deployments


class Flood(BaseException):
    """A task is sent without pause. Celery's own scheduler can do that in a repeated hour."""


class Simulation:
    """Runs the deployments of a seed with one kind of scheduler."""

    def __init__(self, seed, kind, **settings):
        self.settings, self.deployments = draw(seed)
        self.settings |= settings
        self.rng, self.kind, self.sent = random.Random(seed), kind, []
        self.now = self.deployments[0].start

    def start(self, deployment, folder):
        simulation = self

        class App(Celery):
            def now(self):
                return simulation.now.astimezone(self.timezone)

            def send_task(self, name, *_given, **_named):
                sent = simulation.sent
                sent.append((name, simulation.now))
                if len(sent) > FLOOD and simulation.now - sent[-FLOOD][1] < timedelta(seconds=1):
                    raise Flood

        # It becomes the current application, whose clock the entries in the original's file use.
        app = App("shop", broker="memory://", backend=f"file://{folder}")
        app.conf.update(self.settings)
        app.conf.beat_schedule = {
            name: {"task": name, "schedule": make()} for name, make in deployment.entries.items()
        }
        return self.kind(app, schedule_filename=f"{folder}/schedule")

    def run(self):
        """Return the name and the time of each task that was sent."""
        with tempfile.TemporaryDirectory() as folder:
            for deployment in self.deployments:
                self.deploy(deployment, folder)
        return sorted(self.sent)

    def deploy(self, deployment, folder):
        is_original = self.kind is PersistentScheduler
        self.now, restarts = deployment.start, [] if is_original else list(deployment.restarts)
        count = 1 if is_original else deployment.beats
        wake = {self.start(deployment, folder): self.now for _ in range(count)}
        try:
            while (now := min(*wake.values(), *restarts, deployment.stop)) < deployment.stop:
                self.now = now
                if restarts and restarts[0] == self.now:
                    del restarts[0], wake[self.rng.choice(list(wake))]
                    wake[self.start(deployment, folder)] = self.now
                    continue
                beat = self.rng.choice([each for each in wake if wake[each] == self.now])
                # Celery wakes 10 ms early, and then spins.
                wake[beat] = self.now + timedelta(seconds=max(beat.tick(), 0.002))
            self.now = deployment.stop
        finally:
            for beat in wake:
                beat.close()


def difference(seed, kind=Scheduler):
    """Return the number of tasks that the original sent, and the first difference or None.

    If the original floods, the comparison ends there; kvraft must still finish without a flood.
    """
    simulation, end = Simulation(seed, PersistentScheduler), datetime.max.replace(tzinfo=UTC)
    try:
        simulation.run()
    except Flood:
        end = simulation.now - timedelta(seconds=5)
    with MemoryStore() as store:
        sent = Simulation(seed, kind, kvraft_endpoints=store.endpoints).run()
        shared.close()
    original = sorted(each for each in simulation.sent if each[1] < end)
    ours = [each for each in sent if each[1] < end]
    for one, other in zip([*original, None], [*ours, None], strict=False):
        is_equal = one == other or (
            one and other and one[0] == other[0] and abs(one[1] - other[1]).total_seconds() < 1
        )
        if not is_equal:
            return len(original), f"seed {seed}: Celery sent {one}, kvraft {other}"
    return len(original), None
