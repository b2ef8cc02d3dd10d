"""Derives tokens from passwords, and slows down the guessing of passwords.

A password's token is `scrypt(password, salt)`. The replicated state holds the salt and the token's
digest, and a login derives the token again. A login therefore writes nothing.

The logins from one address are checked one at a time, and a failure delays that address's next
login. Nothing blocks a name, so a stranger cannot lock a user out.

A password that has been correct on this node needs no hash. Other passwords wait in the hashing
queue, which cannot keep up with a flood. It therefore starts with the newest login of an address
that has not been guessing. Both queues also give turns to their oldest login, which steady arrivals
would otherwise starve.
"""

import asyncio
import hashlib
import hmac
import secrets
from asyncio import sleep
from collections.abc import Awaitable, Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import lru_cache, partial
from ipaddress import IPv6Address
from math import inf
from time import monotonic
from typing import Any, Final, NamedTuple
from urllib.parse import unquote

from kvraft.api.common.errors import CallError, invalid
from kvraft.core.format.access_commands import Password, token_digest
from kvraft.core.format.commands import Outcome, Reason
from kvraft.scheduling.overtaking import Overtaking

PASSWORD_BYTES: Final = 1_024
TOKEN_PREFIX: Final = b"kvr_login_"
SALT_BYTES: Final = 16
KEY_BYTES: Final = 32
PENALTY_S: Final = 2.0
"""The hashing queue serves the newest login first. Each unsuccessful login from an address makes
that address's logins rank as if they were this much older. Unsuccessful logins from other addresses
in the same network add at most one such penalty.
"""
ABANDONED_S: Final = 15.0
"""Time for which a login stays in the hashing queue after its caller has left. On a busy machine, a
hash can take longer than a client waits, and the client's next attempt then finds the result.
"""
ABANDONED_JOBS: Final = 1_024
"""While this many passwords wait to be hashed, a login whose caller has left is removed from the
queue at once.
"""
QUEUED_LOGINS: Final = 1_000
"""Maximum number of logins that wait in the queue of one address."""
OVERTAKERS: Final = 3
"""Number of newer logins that may overtake the oldest login of a queue."""
TABLE_ROWS: Final = 4_096
"""Maximum size of each table of recent logins and failures."""
FREE_FAILURES: Final = 3
"""Number of recent failures of a name or an address that cause no delay."""
DELAYS_S: Final = (0.125, 0.25, 0.5, 1.0)
"""The delays after further failures. etcdctl waits only 2 s for a login that follows a failure."""
FORGET_S: Final = 600.0
"""The failures of a name or an address are forgotten after this long without another failure."""


class Cost(NamedTuple):
    """The parameters of scrypt. They are stored at the start of each salt, so that a later release
    can raise them.
    """

    log_n: int = 14
    r: int = 8
    p: int = 5


COST: Final = Cost()
"""One hash takes 16 MiB of memory and about a quarter of a second."""


def derive_token(password: bytes, salt: bytes) -> bytes:
    """Return a password's token. The function blocks, but releases the interpreter lock."""
    log_n, r, p = salt[: len(COST)]
    unpadded = hmac.digest(salt, password, "sha256")  # scrypt would ignore trailing zero bytes
    key = hashlib.scrypt(unpadded, salt=salt, n=1 << log_n, r=r, p=p, dklen=KEY_BYTES)
    return TOKEN_PREFIX + key.hex().encode()


def source_of(caller: str) -> str:
    """Return a caller's IP address, or its /64 network for IPv6, whose hosts choose addresses."""
    return _source_of_host(caller.rpartition(":")[0])


@lru_cache(maxsize=TABLE_ROWS)
def _source_of_host(host: str) -> str:
    """The cache key has no port, because each new connection would otherwise add an entry."""
    host = unquote(host).removeprefix("ipv4:").removeprefix("ipv6:")
    with suppress(ValueError):
        address = IPv6Address(host.strip("[]"))
        return str(address.ipv4_mapped or address.packed[:8].hex())
    return host


def _network_of(source: str) -> str:
    """Return the /24 or /48 network of a result of `source_of`."""
    return source.rpartition(".")[0] or source[:12]


_Counts = dict[str | bytes, tuple[int, float]]


class _Attempt(NamedTuple):
    source: str
    name: bytes
    """A hash of the user name, because an unauthenticated caller could send a very long name."""
    password: bytes
    stored: Password
    rank: float
    """The priority (lowest first): the address's penalty in seconds, minus the arrival time."""
    token: asyncio.Future[bytes | None]


class _Job(NamedTuple):
    password: bytes
    salt: bytes
    digest: bytes
    """The digest of the correct password's token; empty for a new password."""
    rank: Callable[[], float]
    is_suspect: Callable[[], bool]
    """Whether the caller's address has other recent logins that have not succeeded."""
    token: asyncio.Future[bytes]


class _Hasher:
    """Hashes passwords in turn, starting with the job of the lowest rank.

    A hash cannot be interrupted, so one job that is not suspect may start beside a suspect job.
    """

    THREADS: Final = 2

    def __init__(self) -> None:
        self._threads = ThreadPoolExecutor(self.THREADS, "passwords")
        self._jobs: dict[_Job, None] = {}
        """The waiting jobs. The limits on calls, and `ABANDONED_JOBS`, bound their number."""
        self._running: dict[asyncio.Task[None], bool] = {}
        """The hashes in progress, and whether each was suspect when it started."""
        self._overtaking = Overtaking(OVERTAKERS)

    def derive(
        self,
        password: bytes,
        stored: Password,
        rank: Callable[[], float] = lambda: -inf,
        is_suspect: Callable[[], bool] = lambda: False,
    ) -> _Job:
        token = asyncio.get_running_loop().create_future()
        job = _Job(password, stored.salt, stored.digest, rank, is_suspect, token)
        self._jobs[job] = None
        job.token.add_done_callback(lambda _: self._jobs.pop(job, None))
        self._start_one_of([job])
        return job

    def abandon(self, job: _Job) -> None:
        """Fail a waiting job whose caller has left, after a grace period, unless hashing has begun
        by then.
        """
        if job in self._jobs:
            wait_s = ABANDONED_S if len(self._jobs) < ABANDONED_JOBS else 0
            asyncio.get_running_loop().call_later(wait_s, self._withdraw, job)

    def _withdraw(self, job: _Job) -> None:
        if job in self._jobs:
            del self._jobs[job]
            _fail(job.token, _overloaded())

    def _start_one_of(self, jobs: Iterable[_Job]) -> None:
        job = min(filter(self._may_start, jobs), key=lambda each: each.rank(), default=None)
        if job is not None:
            oldest = next(iter(self._jobs))
            if not (self._running or self._overtaking.is_allowed):
                job = oldest
            self._overtaking.on_served(was_oldest=job is oldest)
            del self._jobs[job]
            task = asyncio.create_task(_fulfil(job.token, partial(self._hash_and_share, job)))
            self._running[task] = job.is_suspect()
            task.add_done_callback(self._finish)

    def _may_start(self, job: _Job) -> bool:
        return not self._running or (all(self._running.values()) and not job.is_suspect())

    def _finish(self, task: asyncio.Task[None]) -> None:
        del self._running[task]
        if not task.cancelled():
            for _ in range(self.THREADS):
                self._start_one_of(self._jobs)

    async def _hash_and_share(self, job: _Job) -> bytes:
        """Hash a password. If it is correct, complete the waiting jobs for the same password."""
        token = await self._hash(job)
        if hmac.compare_digest(token_digest(token), job.digest):
            for other in self._jobs:
                is_same = other.salt == job.salt and hmac.compare_digest(
                    other.password, job.password
                )
                if is_same and not other.token.done():
                    other.token.set_result(token)
        return token

    async def _hash(self, job: _Job) -> bytes:
        loop = asyncio.get_running_loop()
        return await loop.run_in_executor(self._threads, derive_token, job.password, job.salt)


class Passwords:
    """Hashes and verifies the passwords of one node's callers."""

    def __init__(self, cost: Cost = COST) -> None:
        self._cost = cost
        self._hasher = _Hasher()
        self._secret = secrets.token_bytes(KEY_BYTES)
        self._dummy_password = Password(self._new_salt(), b"")
        self._tokens: dict[bytes, bytes] = {}
        """The tokens of recent successful logins and of new passwords, by their fingerprints."""
        self._regulars: dict[tuple[str, bytes], None] = {}
        """The (address, user name) pairs that have logged in recently. Each pair has its own login
        queue.
        """
        self._failures: _Counts = {}
        """The number of failures and the time of the last one, by address and by name."""
        self._unproven: _Counts = {}
        """Like `_failures`, but by address and by network, and also counting the logins that are
        still in progress.
        """
        self._queues: dict[object, dict[_Attempt, None]] = {}
        self._tasks: set[asyncio.Task[None]] = set()

    async def hash(self, password: str) -> Password:
        """Return the data to store for a new password. Raise CallError if the password is empty or
        too long, or if too many passwords are waiting.
        """
        given, salt = password.encode(), self._new_salt()
        if not 0 < len(given) <= PASSWORD_BYTES:
            raise invalid(f"password: must have 1 to {PASSWORD_BYTES} bytes")
        token = await self._hasher.derive(given, Password(salt, b"")).token
        _remember(self._tokens, self._fingerprint(given, salt), token)
        return Password(salt, token_digest(token))

    async def verify(
        self, caller: str, name: str, password: str, stored: Password | None, wait_s: float
    ) -> bytes | None:
        """Return the token of a correct password, or None for a wrong password.

        `caller` is the client's network address. `stored` is None if the user `name` does not exist
        or cannot log in, which takes as long as a wrong password. Raises CallError (OVERLOAD) if
        the password could not be checked within `wait_s` seconds.
        """
        self._count_unproven(source := source_of(caller), 1)
        attempt = _Attempt(
            source,
            hashlib.sha256(name.encode()).digest(),
            password.encode()[: PASSWORD_BYTES + 1],
            stored or self._dummy_password,
            _recent(self._unproven, source) * PENALTY_S - monotonic(),
            asyncio.get_running_loop().create_future(),
        )
        queue = self._enqueue(attempt)
        try:
            async with asyncio.timeout(wait_s):
                return await attempt.token
        except TimeoutError:
            raise _overloaded() from None
        finally:
            queue.pop(attempt, None)

    def _enqueue(self, attempt: _Attempt) -> dict[_Attempt, None]:
        pair = attempt.source, attempt.name
        label = pair if pair in self._regulars else attempt.source
        if (queue := self._queues.get(label)) is None:
            queue = self._queues[label] = {}
            task = asyncio.create_task(self._serve(label, queue))
            self._tasks.add(task)  # the event loop keeps only weak references to tasks
            task.add_done_callback(self._tasks.discard)
        if len(queue) == QUEUED_LOGINS:
            del queue[oldest := next(iter(queue))]
            _fail(oldest.token, _overloaded())
        queue[attempt] = None
        return queue

    async def _serve(self, label: object, queue: dict[_Attempt, None]) -> None:
        """Check the logins of one queue, whether or not their callers still wait for the result.

        The newest login is first, so that a user overtakes the waiting guesses of a stranger at
        the same address.
        """
        overtaking = Overtaking(OVERTAKERS)
        while queue:
            oldest = next(iter(queue))
            attempt = next(reversed(queue)) if overtaking.is_allowed else oldest
            overtaking.on_served(was_oldest=attempt is oldest)
            del queue[attempt]
            await _fulfil(attempt.token, partial(self._check, attempt))
        del self._queues[label]

    async def _check(self, attempt: _Attempt) -> bytes | None:
        source, name, password, stored, *_ = attempt
        fingerprint = self._fingerprint(password, stored.salt)
        try:
            token = self._tokens.get(fingerprint) or await self._derive(attempt)
        except CallError:  # the error reveals that this is not a remembered password
            await sleep(DELAYS_S[-1])
            raise
        if hmac.compare_digest(token_digest(token), stored.digest):
            _remember(self._tokens, fingerprint, token)
            _remember(self._regulars, (source, name), None)
            self._count_unproven(source, -1)
            return token
        failures = max(_count(self._failures, subject, 1) for subject in (source, name))
        if (excess := failures - FREE_FAILURES) > 0:
            await sleep(DELAYS_S[min(excess, len(DELAYS_S)) - 1])
        return None

    async def _derive(self, attempt: _Attempt) -> bytes:
        """Hash a login's password. Raise CallError if the login is abandoned for too long."""
        job = self._hasher.derive(
            attempt.password,
            attempt.stored,
            partial(self._rank, attempt),
            lambda: _recent(self._unproven, attempt.source) > 1,
        )
        attempt.token.add_done_callback(lambda _: self._hasher.abandon(job))
        return await job.token

    def _rank(self, attempt: _Attempt) -> float:
        own = _recent(self._unproven, attempt.source)
        has_guessing_neighbours = _recent(self._unproven, _network_of(attempt.source)) > own
        return attempt.rank + has_guessing_neighbours * PENALTY_S

    def _count_unproven(self, source: str, change: int) -> None:
        for subject in {source, _network_of(source)}:
            _count(self._unproven, subject, change)

    def _fingerprint(self, password: bytes, salt: bytes) -> bytes:
        return hmac.digest(self._secret, salt + password, "sha256")

    def _new_salt(self) -> bytes:
        return bytes(self._cost) + secrets.token_bytes(SALT_BYTES)


async def _fulfil(future: asyncio.Future[Any], work: Callable[[], Awaitable[object]]) -> None:
    """Pass the outcome of `work` to a future. Work that has begun outlasts a cancellation."""
    if future.done():
        return
    try:
        result = await work()
    except Exception as error:  # noqa: BLE001 - the future's owner raises it
        _fail(future, error)
    else:
        if not future.done():
            future.set_result(result)


def _fail(future: asyncio.Future[Any], error: Exception) -> None:
    if not future.done():
        future.set_exception(error)


def _recent(table: _Counts, subject: str | bytes) -> int:
    count, last = table.get(subject, (0, 0.0))
    return count if monotonic() - last < FORGET_S else 0


def _count(table: _Counts, subject: str | bytes, change: int) -> int:
    """Add `change` to the recent count of an address, a network or a name, and return the new
    count.
    """
    count = max(_recent(table, subject) + change, 0)
    _remember(table, subject, (count, monotonic()))
    return count


def _remember(table: dict[Any, Any], key: object, value: object) -> None:
    """Store a row, and drop the least recently stored row if the table is full."""
    table.pop(key, None)
    table[key] = value
    if len(table) > TABLE_ROWS:
        del table[next(iter(table))]


def _overloaded() -> CallError:
    text = "the password was not checked in time, because too many logins are waiting"
    advice = "retry later, or use a token"
    return CallError(
        Reason.OVERLOAD, Outcome.NOT_APPLIED, text, advice=advice, retry_after_ms=1_000
    )
