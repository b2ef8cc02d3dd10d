"""Runs jobs of `once`, and compares their bodies and results with the run records."""

import asyncio
import json
from contextlib import suppress

from kvraft_client import (
    AsyncOnce,
    InvalidRequest,
    KvraftError,
    LockTimeout,
    NotApplied,
    Unavailable,
)
from kvraft_client._policy.locks import Phase
from kvraft_client.errors import is_outage
from kvraft_sim.scenarios.coordination.holders import check_lock, times
from kvraft_sim.scenarios.coordination.process import Process, owner

PERIOD_S = 0.7
"""Interval at which a job gets a new key."""


class JobFailedError(Exception):
    """The failure of a job's body."""


async def once(process: Process) -> None:
    """Enter the job of this or the previous period, sometimes twice, as a retry loop does."""
    rng = process.rng
    retry, period = rng.happens(0.5), int(process.world.now / PERIOD_S) - rng.below(2)
    name = "repeatable" if retry else "unique"
    options = times(process) | {"cancel_on_loss": rng.happens(0.3)}
    job = process.kv.once(name, key=str(period), retry=retry, **options)
    for _ in range(rng.integer(1, 2)):
        with suppress(JobFailedError, Unavailable, LockTimeout):
            await _enter(process, job, retry=retry)


async def _enter(process: Process, job: AsyncOnce, *, retry: bool) -> None:
    begun, owners = process.world.now, process.timeline.owners
    earlier = max(owners, default=0)

    def own_state() -> str | None:
        """Return the state of the run record, if this block has written the record."""
        state, token = _record(process.timeline.value(job.marker))
        return state if token > earlier and owners[token] == owner() else None

    process.disturb(0.05, within_s=0.06)
    try:
        async with job:
            if job:
                await _work(process, job, retry=retry)
    except InvalidRequest as error:
        process.require(job, "job-state", f"an object that started no job raised {error!r}")
        return
    except KvraftError as error:
        gave_up = is_outage(error) and job.lock.phase is Phase.RELEASED
        detail = f"{job.marker!r} was left running while its lock was held: {error!r}"
        is_open = own_state() == "running"
        process.require(not (gave_up and is_open), "job-abandoned", detail)
        is_denied = own_state() == "done" and isinstance(error, NotApplied)
        detail = f"{job.marker!r} is {own_state()} with ran={job.ran}, but raised {error!r}"
        process.require(not (job.ran or is_denied), "job-state", detail)
        raise
    records = [_record(each) for each in process.timeline.values_since(job.marker, begun)]
    if job or job.ran:
        is_true = job.ran and own_state() == "done"
    elif job.state == "crashed":
        is_true = records[-1][0] == "running" and records[-1][1] not in process.timeline.holders
    else:
        is_true = job.state is not None and job.state in dict(records)
    detail = f"{job.marker!r} is {job.state} with ran={job.ran}, but its records were {records}"
    process.require(is_true, "job-state", detail)


async def _work(process: Process, job: AsyncOnce, *, retry: bool) -> None:
    starts, record = process.records.job_starts, _record(process.timeline.value(job.marker))
    starts[job.marker] += 1
    process.world.shared.count("jobs_started")
    is_due = job.lock.held and record == ("running", job.lock.token)
    detail = f"start {starts[job.marker]} of {job.marker!r}, whose record is {record}"
    process.require(is_due and (retry or starts[job.marker] == 1), "job-not-due", detail)
    check_lock(process, job.lock)
    process.disturb(0.1)
    await asyncio.sleep(process.rng.spread(0.01, 0.2))
    if process.rng.happens(0.2):
        raise JobFailedError


def _record(value: bytes | None) -> tuple[str | None, int]:
    """Return the state and the fencing token of a run record."""
    fields = json.loads(value or b"{}")
    return fields.get("state"), fields.get("token", 0)
