# Generated from _async/once.py by scripts/generate_sync_client.py: do not edit.
"""Jobs that run once: under a lock, with a run record that is written with the lock's fence."""

import logging
from collections.abc import Callable
from contextlib import ExitStack, suppress
from dataclasses import replace
from datetime import timedelta
from functools import partial
from types import TracebackType
from typing import Self

from kvraft_client._arguments.conversions import as_switch
from kvraft_client._sync.caller import Caller
from kvraft_client._sync.keys import KeyMethods
from kvraft_client._sync.locks import LOCK_TTL_S, Lock, LockMethods
from kvraft_client._sync.losses import protection_lost
from kvraft_client._backends import threads as backend
from kvraft_client._process import telemetry
from kvraft_client._process.pickling import ProcessLocal
from kvraft_client._process.reentry import BlockGuard
from kvraft_client._results.keys import Entry
from kvraft_client._wire.fences import Fence, as_lock_name
from kvraft_client._wire.interruptions import pass_identity
from kvraft_client._wire.requests import Data, as_key
from kvraft_client.errors import (
    Conflict,
    InvalidRequest,
    KvraftError,
    LockLost,
    NoSpace,
    OutcomeUnknown,
    PermissionDenied,
    is_outage,
)
lazy from kvraft_client._sync.lock_wait import RETRY_S
lazy from kvraft_client._records.needed_grants import add_grants, of_marker
lazy from kvraft_client._records.run_records import (
    RunRecord,
    as_keep,
    failed_record,
    lock_of,
    marker_of,
    new_record,
    record_from,
)
lazy from kvraft_client._results.locks import JobState
lazy from kvraft_client.access import Grant

_LOG = logging.getLogger("kvraft_client")
OUTAGE_MAX_S = 240.0
"""Seconds for which a job repeats a request for its run record, if its lock lasts that long."""


class Once(ProcessLocal):
    """A job that runs at most once per key. Returned by `kv.once()`.

    Python always executes the body of `with kv.once(...) as job:`, even if the job has already run.
    You must therefore put the work under `if job:`. If you omit this check, leaving the `with`
    block raises `InvalidRequest`.

    Pass `fence=job` to the job's writes. If the block raises an exception, the job is recorded as
    failed. If the lock is lost, the job counts as crashed, and the end of the block raises
    `ProtectionLost`, or `LockLost` if the program has already seen the loss.

    Entering and leaving the block each write the run record. In an outage, both keep trying while
    the lock is held, for up to four minutes, and then raise the outage's error.

    The object can be entered again only if it has not started the job.

    Attributes:
        lock: The lock under which the job runs. `job.lock.withdraw()` ends the wait for it.
        marker: The key of the job's run record. Delete this key to let the job run again.
    """

    _instead_of_pickling = "Pass job.fences instead, which other processes can use as fence="

    ran: bool = False
    """Whether the job ran in this `with` block, succeeded, and is recorded as done."""
    state: JobState | None = None
    """The last known state of the job: "running", "done", "failed" or "crashed". None means that
    the job has not started. If `if job:` is false, the state shows why the job should not run.
    """

    def __init__(
        self,
        client: OnceMethods,
        caller: Caller,
        new_lock: Callable[[], Lock],
        marker: bytes,
        *,
        retry: bool,
        keep: float | None,
    ) -> None:
        self._caller, self._new_lock = caller, new_lock
        self.lock, self.marker = new_lock(), marker
        self.lock._is_warning_suppressed = True
        self._block = BlockGuard()
        """Stays entered once the job has started, so that `fence=job` never means another run."""
        self._patience_s = OUTAGE_MAX_S
        self._client, self._retry, self._keep = client, retry, keep
        self._due = self._asked = self._is_entered = False
        self._mark = RunRecord("running", 0)
        self._replaced: Entry | None = None
        self._is_starting = False
        """Set by `kvraft once`, whose record says `starting` until `_record_started`."""
        self._is_withdrawn = False
        """Set by `kvraft once` if its command could not start, to restore the earlier record."""
        self._observation = telemetry.UNOBSERVED
        self._observing = ExitStack()
        """Holds the job's OpenTelemetry span, from entering the `with` block until leaving it."""

    def __bool__(self) -> bool:
        if not self._is_entered:
            raise TypeError(
                "the job has no truth value, because its `with` block was not entered: move the "
                "check inside the `with kv.once(...) as job:` block"
            )
        self._asked = True
        return self._due

    @property
    def fences(self) -> tuple[Fence, ...]:
        """The lock name and fencing token that are sent with a write that passes `fence=job`.
        Raises `LockLost` if the lock was lost, or if the job should not run.
        """
        # Code that passes `fence=job` to its writes is safe without an `if job:` check, so do not
        # raise the error for a missing check.
        self._asked = True
        return self.lock.fences

    def stale(self) -> None:
        """Mark the job's lock as lost, because its fencing token was rejected."""
        self.lock.stale()

    def _stop_retrying(self) -> None:
        """Let a request for the run record fail in an outage, instead of repeating it."""
        self._patience_s = 0.0

    def __enter__(self) -> Self:
        self._block.enter(
            f"the object of job {self.marker!r} is in a `with` block, or has already started the "
            "job: call kv.once() for each block"
        )
        try:
            self._reset()
            self._begin_observed()
        except BaseException:
            self._block.leave()
            raise
        return self

    def _reset(self) -> None:
        """Forget an earlier block, so that only the run record decides whether the job is due."""
        if self._is_entered:
            self.lock = self._new_lock()
            self.lock._is_warning_suppressed = True
            self._asked = False
            self.state = None
        self._is_entered = True

    def _begin_observed(self) -> None:
        with ExitStack() as observing:
            self._observation = observing.enter_context(telemetry.of_run(self.lock.names[0]))
            self._observation.note("NOT_STARTED")
            try:
                self._begin()
            except PermissionDenied as error:
                lock = Grant.of_key("lock", self.lock.names[0])
                add_grants(error, "this job", [lock, *of_marker(self.marker)])
                raise
            if self._due:
                self._observation.note(None)
                self._observing = observing.pop_all()

    def _begin(self) -> None:
        found = self._client.get(self.marker)
        if not self._may_run(found):
            self._find_obstacle(found)
            return
        self.lock.__enter__()
        hold = self.lock._current_hold
        assert hold is not None, "the lock was acquired"
        try:
            # Only the body is cancelled, because a cancelled write would hide its outcome.
            scope, hold.scope = hold.scope, None
            found = self._persist(partial(self._client.get, self.marker))
            if self._persist(partial(self._may_run, found)):
                begun = self._client._new_run_record(self.lock.token)  # noqa: SLF001 - same module
                self._mark = replace(
                    begun, permanent=self._keep is None, starting=self._is_starting
                )
                self._replaced = found
                self._persist(partial(self._record_start, found))
                # The response can be a replay or arrive late, after another client has taken the
                # lock and finished the job.
                self._persist(self.lock.check)
                _ = self.lock.fences  # Raises LockLost.
                hold.scope = scope
                self._due, self.state = True, "running"
        except BaseException as error:
            self.lock.__exit__(type(error), error, None)
            raise
        if not self._due:
            self.lock.__exit__(None, None, None)
            self._find_obstacle(found)

    def _record_start(self, found: Entry | None) -> None:
        try:
            self._client.cas(
                self.marker, self._mark.text, expect=found, keep_lease=False, fence=self.lock
            )
        except Conflict as conflict:
            # The record contains the fencing token, so an equal one is from an earlier attempt.
            if conflict.current is None or conflict.current.value != self._mark.text:
                raise

    def _record_started(self) -> None:
        """Let other machines stop waiting for the start. After a failure, they only wait longer."""
        started = replace(self._mark, starting=False).text
        with suppress(KvraftError):
            self._client.cas(
                self.marker, started, expect_value=self._mark.text, fence=self.lock
            )

    def _restore_record(self) -> None:
        if (found := self._replaced) is None:
            self._client.delete(self.marker, fence=self.lock)
        else:
            keep = self._keep if found.lease_id else None
            self._client.put(self.marker, found.value, ttl=keep, fence=self.lock)

    def _persist[Result](self, request: Callable[[], Result]) -> Result:
        """Repeat an idempotent request through an outage, while the lock is held.

        If any attempt may have been applied, a failure is OutcomeUnknown.
        """
        begun = self._caller.now()
        unknown: OutcomeUnknown | None = None
        level = logging.WARNING
        while True:
            try:
                return request()
            except OutcomeUnknown as error:
                if unknown is not None:
                    error.identity = None  # No single request ID decides the outcome.
                failure: KvraftError = error
                unknown = error
            except KvraftError as error:
                failure = error
            # Wait for space only if giving up could leave the record "running" behind.
            awaits_space = isinstance(failure, NoSpace) and (self._due or unknown is not None)
            if (
                not (is_outage(failure) or awaits_space)
                or self._caller.now() >= begun + self._patience_s
            ):
                break
            _LOG.log(level, "job %r is waiting for the store: %s", self.marker, failure)
            level = logging.DEBUG
            backend.sleep(RETRY_S)
            if not self.lock.held:
                break
        raise unknown or failure

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        """Record the job as done or failed, or report the loss of its lock."""
        was_asked = self._asked
        if self._due:
            with self._observing:
                self._observation.failed(error)
                self._end(kind, error, trace)
        else:
            self._block.leave()
        if error is None and not was_asked:
            raise InvalidRequest(
                "the `with kv.once(...) as job:` block never checked `if job:`. Add that check, "
                "because the block is entered even if the job has already run"
            )

    def _end(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        try:
            if (hold := self.lock._current_hold) is not None and hold.end_scope(error):
                _ = self.lock.fences  # Raises LockLost.
            self._record_end(error)
        except BaseException as failure:
            pass_identity(error, failure)
            kind, error, trace = type(failure), failure, failure.__traceback__
            raise
        finally:
            self.lock.__exit__(kind, error, trace)

    def _record_end(self, error: BaseException | None) -> None:
        if not isinstance(error, Exception | None):  # a cancellation, Ctrl-C or an exit
            self._stop_retrying()
        if self._is_withdrawn:
            self._persist(self._restore_record)
            return
        hold = self.lock._current_hold
        assert hold is not None, "the lock was acquired"
        # Ask before the write, whose rejection would count as a loss that the program has seen.
        is_known = self.lock._is_end_known(hold)  # noqa: SLF001 - same package
        try:
            mark = RunRecord("done", self.lock.token)
            if error is not None:
                mark = failed_record(replace(self._mark, starting=False), error)
            self._persist(
                partial(self._client.put, self.marker, mark.text, ttl=self._keep, fence=self.lock)
            )
            self.ran, self.state = (True, "done") if error is None else (False, "failed")
        except KvraftError as failed:
            if error is None:
                if isinstance(failed, LockLost) and not is_known:
                    what, advice = f"lock {hold.options.label}", "The job counts as crashed"
                    raise protection_lost(what, hold.why, advice) from failed
                raise
            _LOG.warning("could not record job %r as failed: %s", self.marker, failed)

    def _may_run(self, marker: Entry | None) -> bool:
        if marker is None:
            return True
        mark = record_from(marker)
        if not self._retry or mark.state == "done":
            return mark.state == "again"
        # Do not retry the job while an idempotent function with the same name is running. Such a
        # function shares the job's record in the store, but does not take the job's lock.
        return not mark.lock or state_of(self._client, marker) != "running"

    def _find_obstacle(self, marker: Entry | None) -> None:
        """Find out why the job should not run, and store the reason in `state`. Log a warning if an
        earlier run failed or crashed.
        """
        self.state = None if marker is None else state_of(self._client, marker)
        if self.state in ("crashed", "failed"):
            _LOG.warning(
                "job %r has %s and will not run again automatically. To run it again, pass "
                "retry=True, or delete the job's key from the store",
                self.marker,
                self.state,
            )


def state_of(client: OnceMethods, marker: Entry) -> JobState | None:
    """Return the state of a job from its record in the store, or None if the job should run
    again.
    """
    mark = record_from(marker)
    if mark.state == "running" and mark.token:
        if client.check_fence(lock_of(marker.key, mark), mark.token):
            return "running"
        # The job may have finished and released its lock since the record was read.
        now = client.get(marker.key)
        if now is None or now.mod_revision != marker.mod_revision:
            return None if now is None else state_of(client, now)
        return "crashed"
    return None if mark.state == "again" else mark.state


class OnceMethods(LockMethods, KeyMethods):
    """Jobs that run once."""

    def once(
        self,
        name: Data,
        *,
        key: Data,
        ttl: float | timedelta = LOCK_TTL_S,
        wait: float | None = None,
        retry: bool = False,
        keep: float | None = None,
        cancel_on_loss: bool = False,
    ) -> Once:
        """Create a job that runs at most once for each key, across all processes.

        The client records the job in the store before the job starts. By default, a job that failed
        or crashed therefore does not run again.

        Write `with kv.once(...) as job:`, and put the work under `if job:`.

        Args:
            name: The name of the job and of its lock. Jobs with the same name run one at a time.
            key: Identifies one run of the job, for example a date.
            ttl: TTL of the lock's lease in seconds. The client renews the lease in the background.
                If the holder dies, the lock is released after this time.
            wait: Maximum time in seconds that entering the block waits for the lock before raising
                `LockTimeout`. None waits forever. An outage has the same effect as for `lock`.
            retry: Run the job again if an earlier run failed or crashed.
            keep: Seconds to keep the run record after the job finishes, at most 86,400. After that,
                the job can run again. None keeps the record forever. The record of a crashed run
                never expires.
            cancel_on_loss: Cancel the task that runs the `with` block when the lock is lost, and
                raise `LockLost`. Threads cannot be cancelled, so the synchronous client rejects
                this option.

        Returns:
            A context manager that is truthy inside its block if the job is due.
        """
        keep_s = as_keep(keep)
        # The fenced write of the run record reports a loss, and a later loss is harmless.
        new_lock = partial(
            self.lock, name, ttl=ttl, wait=wait, cancel_on_loss=cancel_on_loss, raise_on_loss=False
        )
        marker = marker_of(as_lock_name(name), as_key(key))
        return Once(
            self, self._caller, new_lock, marker, retry=as_switch("retry", retry), keep=keep_s
        )

    def _new_run_record(self, token: int) -> RunRecord:
        """Return the record of a job that starts now. The simulator overrides this method."""
        return new_record(token, backend.owner())
