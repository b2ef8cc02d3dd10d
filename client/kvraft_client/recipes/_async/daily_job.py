"""A daily job that many processes schedule, but only one process runs."""

from collections.abc import Awaitable, Callable
from datetime import timedelta

from kvraft_client import AsyncClient, AsyncOnce
from kvraft_client.errors import LockTimeout
from kvraft_client.recipes.toolkit import check_has_run, checked_client

Work = Callable[[AsyncOnce], Awaitable[object]]
"""The function of a daily job. It should pass its argument as `fence=` to every write, so that the
store rejects writes from a process that has lost the job's lock.
"""


class AsyncDailyJob:
    """A job that runs under a lock, and stores a run record for each day.

    The caller passes the day as an argument, so the job does not depend on synchronized clocks.
    Every process can call `run` periodically. For each day, one call runs the job, and the other
    calls return False immediately.

    Args:
        kv: The client.
        name: The name of the job and of its lock.
        ttl: Seconds until the lock of a dead process is released.
        retry: Whether the next call repeats a run that failed or crashed. With True the job runs at
            least once a day. With False it runs at most once a day, and later calls log the
            failure.
    """

    def __init__(
        self, kv: AsyncClient, name: str, *, ttl: float | timedelta = 10.0, retry: bool = False
    ) -> None:
        self._kv = checked_client(kv, AsyncClient, "DailyJob")
        self._name, self._ttl, self._retry = name, ttl, retry

    async def run(self, day: str, work: Work) -> bool:
        """Run the job for a day, unless the job has already run for that day or is running.

        Args:
            day: Any text that identifies the day, such as "2026-03-01".
            work: The function to run. Its argument is the `Once` object of the run, for use as
                `fence=`. Exceptions from the function propagate to the caller.

        Returns:
            True if this call ran the job to completion, and recorded it as done.

        Raises:
            LockLost: The lock was lost before `work` started, or `work` has seen the loss.
            ProtectionLost: The lock was lost, but `work` has run to its end without noticing.
            Unavailable: An outage began before the lock was acquired, or lasted longer than the
                lock or than four minutes.
            OutcomeUnknown: After such an outage, the run record may have been written.
        """
        job = self._kv.once(self._name, key=day, ttl=self._ttl, wait=0, retry=self._retry)
        begun = False
        try:
            async with job:
                begun = bool(job)
                if begun:
                    check_has_run(work, await work(job))
        except LockTimeout:
            # If the job had started, its own code raised the LockTimeout, so propagate the error.
            if begun:
                raise
        return job.ran
