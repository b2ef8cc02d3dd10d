"""The records in the store that let scheduler processes agree on which process runs a job.

A job has up to three kinds of keys:

    kvraft/last/SCHEDULE/JOB         the time of the last run, in ISO 8601
    kvraft/jobs/SCHEDULE/JOB         other scheduler state, as JSON
    kvraft/once/SCHEDULE/JOB/TIME    the record of one run

One transaction claims a run and writes all three keys. Release 0.3.0 stored only the `last` and
`once` keys.
"""

import json
import logging
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import datetime
from threading import Lock
from typing import Any
from urllib.parse import quote

from kvraft_client import operations, shared
from kvraft_client._policy.request_ids import Identity
from kvraft_client._records.needed_grants import add_grants, of_records, of_runs_locks
from kvraft_client._records.run_records import ended, marker_of
from kvraft_client._results.keys import Entry
from kvraft_client._sync.client import Client
from kvraft_client._sync.once import state_of
from kvraft_client._sync.runs import Run
from kvraft_client.access import Grant
from kvraft_client.conditions import Condition, exists, mod_revision, value
from kvraft_client.errors import KvraftError, OutcomeUnknown, PermissionDenied
from kvraft_client.operations import Operation

_LOG = logging.getLogger("kvraft_client")
CLOCKS_S = 60.0
"""Clock skew between machines that is tolerated without a warning."""
RETRY_S = 1.0
"""The pause between two attempts while the store is unavailable."""
LAST_PREFIX = "kvraft/last/"
STATE_PREFIX = "kvraft/jobs/"

State = dict[str, Any]


@dataclass(frozen=True, slots=True)
class Stored:
    """A key and its entry as last read from the store. The entry is None if the key did not
    exist.
    """

    key: str
    entry: Entry | None

    @property
    def text(self) -> str | None:
        """The value as text, or None if the key did not exist."""
        return None if self.entry is None else self.entry.value.decode()

    def is_unchanged(self) -> Condition:
        """Return the condition that the key has not changed since it was read."""
        if self.entry is None:
            return ~exists(self.key)
        return mod_revision(self.key) == self.entry.mod_revision

    def restore(self) -> Operation:
        """Return the operation that resets the key to the state saved in this object."""
        if self.entry is None:
            return operations.delete(self.key)
        return operations.put(self.key, self.entry.value)


@dataclass(frozen=True, slots=True)
class Record:
    """The stored last run time and scheduler state of one job."""

    job: str
    last_key: Stored
    state_key: Stored

    @property
    def last(self) -> datetime | None:
        """The time of the last run, with a fixed UTC offset."""
        text = self.last_key.text
        return None if text is None else datetime.fromisoformat(text)

    @property
    def state(self) -> State:
        """The scheduler's stored state for the job, or an empty dictionary if nothing is stored."""
        state: State = json.loads(self.state_key.text or "{}")
        return state

    def is_unchanged(self) -> Condition:
        """Return the condition that the job's record has not changed since it was read."""
        return self.last_key.is_unchanged() & self.state_key.is_unchanged()

    def changes(self, last: datetime | None, state: State | None) -> Iterator[Operation]:
        """Yield the writes that update a job's last run time and scheduler state. Pass None to
        leave either one unchanged.
        """
        if last is not None:
            yield operations.put(self.last_key.key, last.isoformat())
        if state is not None:
            yield operations.put(self.state_key.key, json.dumps(state))


@dataclass(eq=False, slots=True)
class Claim:
    """A reservation that lets only this process execute one scheduled run of a job."""

    run: Run
    before: Record
    at: datetime
    request_id: Identity | None = None
    """The request ID of the transaction that reserved the run. It is set only if the transaction's
    outcome is unknown.
    """


class Schedule:
    """Reads and writes the job records of one schedule in the store.

    During an outage, the methods raise KvraftError, and the caller must retry.
    """

    def __init__(self, name: str, endpoints: str | None = None) -> None:
        self.name, self._endpoints = name, endpoints
        self._state_prefix = f"{STATE_PREFIX}{quote(name, safe='')}/"
        self._unused: list[Claim] = []
        """Reservations of job runs that must be undone. The transaction that made each reservation
        had an unknown outcome, so this process did not start the run.
        """
        self._withdrawing = Lock()
        self.is_unavailable = False

    @property
    def kv(self) -> Client:
        """The kvraft client that this process shares between its integrations."""
        return shared.runs(self._endpoints).kv

    def read(self, job: str, now: datetime) -> Record:
        """Return a job's record from the store. Log a warning if its last run is in the future."""
        # First release any runs that this process may have reserved but never started. Otherwise
        # those runs would appear to be done.
        self._withdraw_unused()
        keys = f"{LAST_PREFIX}{self.name}/{job}", self._state_prefix + job
        record = Record(job, *(Stored(key, self.kv.get(key)) for key in keys))
        if record.last is not None and record.last.timestamp() > now.timestamp() + CLOCKS_S:
            _LOG.warning(
                "key %r records a job's last run at %s, which is in the future by this machine's "
                "clock, so the job will not run before then. Check the clocks of all schedulers; "
                "if the recorded time is wrong, delete the key",
                keys[0],
                record.last,
            )
        return record

    def states(self) -> Iterator[tuple[str, Stored]]:
        """Yield the name and the stored state entry of every job in this schedule."""
        for entry in self.kv.list(self._state_prefix):
            key = entry.key.decode()
            yield key.removeprefix(self._state_prefix), Stored(key, entry)

    def write(
        self, record: Record, *, last: datetime | None = None, state: State | None = None
    ) -> bool:
        """Update a job's record without reserving a run. Return False if the record has changed
        since it was read.
        """
        return self.kv.txn(when=record.is_unchanged(), then=record.changes(last, state)).succeeded

    def claim(self, record: Record, at: datetime, state: State | None = None) -> Claim | None:
        """Reserve a job's run for this process. Return None if another process has reserved it.

        If it is unknown whether the reservation succeeded, the run is not started. The next call to
        `read` releases the reservation, so that the run becomes due again.
        """
        run = shared.runs(self._endpoints).prepare(f"{self.name}/{record.job}", at.isoformat())
        claim = Claim(run, record, at)
        try:
            won = self.kv.txn(
                when=record.is_unchanged(),
                then=[operations.put(run.marker, run.mark.text), *record.changes(at, state)],
                fence=run,
            )
        except OutcomeUnknown as unknown:
            claim.request_id = unknown.identity
            self._unused.append(claim)
            raise
        except KvraftError:
            run.discard()
            raise
        if not won:
            run.discard()
        return claim if won else None

    def withdraw(self, claim: Claim) -> None:
        """Undo the reservation of a run that was not started, so that another process can run
        it.
        """
        run, before = claim.run, claim.before
        if claim.request_id is not None:
            # The reservation may still be in flight.
            self.kv._invalidate(claim.request_id)  # noqa: SLF001 - same package
        restore = operations.txn(
            when=value(before.last_key.key) == claim.at.isoformat(),
            then=[before.last_key.restore(), before.state_key.restore()],
        )
        is_stored = value(run.marker) == run.mark.text
        self.kv.txn(when=is_stored, then=[operations.delete(run.marker), restore])
        run.discard()

    def _withdraw_unused(self) -> None:
        with self._withdrawing:
            for claim in list(self._unused):
                self.withdraw(claim)
                self._unused.remove(claim)

    def begin(self, job: str, at: datetime) -> Run:
        """Record the start of a run that makes up for a missed one. The caller must already have
        reserved the job's most recent due run.
        """
        run = shared.runs(self._endpoints).prepare(f"{self.name}/{job}", at.isoformat())
        try:
            self.kv.put(run.marker, run.mark.text)
        except KvraftError as error:
            # Run the job anyway. This process holds the reservation, so no other process can run
            # it.
            _LOG.warning(
                "could not record the start of a job in key %r; the job runs anyway: %s",
                run.marker,
                error,
            )
        return run

    def is_running(self, job: str, at: str) -> bool:
        """Return whether the run for the time `at` is in progress in a live process."""
        marker = self.kv.get(marker_of(f"{self.name}/{job}".encode(), at.encode()))
        return marker is not None and state_of(self.kv, marker) == "running"

    def grants(self) -> list[Grant]:
        """Return the grants that the schedule needs while access control is on."""
        last, runs = f"{LAST_PREFIX}{self.name}/".encode(), marker_of(self.name.encode(), b"")
        return [of_runs_locks(), *of_records(last, self._state_prefix.encode(), runs)]

    def report(self, error: KvraftError | None) -> None:
        """Log when an outage starts or ends. `error` is the last attempt's error, or None."""
        if error is not None and not self.is_unavailable:
            if isinstance(error, PermissionDenied):
                add_grants(error, "this schedule", self.grants())
            _LOG.warning(
                "schedule %r cannot start jobs, and is waiting for the store: %s", self.name, error
            )
        elif error is None and self.is_unavailable:
            _LOG.warning("schedule %r has resumed: the store is available again", self.name)
        self.is_unavailable = error is not None


def end(run: Run, error: BaseException | None) -> None:
    """Record a run as done, or as failed with `error`. Errors from the store are only logged."""
    if error is None:
        try:
            run.done(ended(run.mark, None))
        except KvraftError as refused:
            _LOG.error("could not record run %r as completed: %s", run.marker, refused)
            error = refused
    if error is not None and not run.is_over:
        run.failed(error)
