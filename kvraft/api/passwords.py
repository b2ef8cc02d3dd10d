"""Derives tokens from passwords, and slows down the guessing of passwords.

A password's token is `scrypt(password, salt)`. The replicated state holds the salt and the token's
digest, and a login derives the token again. A login therefore writes nothing.

The logins from one address are checked one at a time, and a failure delays that address's next
login. Nothing blocks a name, so a stranger cannot lock a user out.
"""

import asyncio
import hashlib
import hmac
import secrets
from asyncio import sleep
from bisect import insort
from collections import deque
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from ipaddress import IPv6Address
from operator import attrgetter
from time import monotonic
from typing import Any, Final, NamedTuple
from urllib.parse import unquote

from kvraft.api.errors import CallError, invalid
from kvraft.core.access_commands import Password, token_digest
from kvraft.core.commands import Outcome, Reason

PASSWORD_BYTES: Final = 1_024
TOKEN_PREFIX: Final = b"kvr_login_"
SALT_BYTES: Final = 16
KEY_BYTES: Final = 32
QUEUED_HASHES: Final = 32
"""Maximum number of passwords that wait for the hashing thread."""
QUEUED_LOGINS: Final = 1_000
"""Maximum number of logins that wait in the queue of one address."""
TABLE_ROWS: Final = 4_096
"""Maximum size of each table of recent logins and failures."""
FREE_FAILURES: Final = 3
"""Number of recent failures of a name or an address that cause no delay."""
DELAYS_S: Final = (0.125, 0.25, 0.5, 1.0)
"""The delays after further failures. etcdctl waits only 2 s for a login that follows a failure."""
FORGET_S: Final = 600.0
"""The failures of a name or an address are forgotten after this long without another failure."""


class Cost(NamedTuple):
    """The parameters of scrypt. They start each salt, so that a later release can raise them."""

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
    host = unquote(caller).removeprefix("ipv4:").removeprefix("ipv6:").rpartition(":")[0]
    with suppress(ValueError):
        address = IPv6Address(host.strip("[]"))
        return str(address.ipv4_mapped or address.packed[:8].hex())
    return host


class _Attempt(NamedTuple):
    source: str
    name: bytes
    """A hash of the user name, because a stranger chooses the name's length."""
    password: bytes
    stored: Password
    token: "asyncio.Future[bytes | None]"


class _Job(NamedTuple):
    failures: int
    password: bytes
    salt: bytes
    token: "asyncio.Future[bytes]"


class _Hasher:
    """Hashes one password at a time on a thread. Addresses with fewer failures are served first."""

    def __init__(self) -> None:
        self._thread = ThreadPoolExecutor(1, "passwords")
        self._jobs: list[_Job] = []
        self._task: asyncio.Task[None] | None = None

    async def derive(self, password: bytes, salt: bytes, failures: int = 0) -> bytes:
        job = _Job(failures, password, salt, asyncio.get_running_loop().create_future())
        insort(self._jobs, job, key=attrgetter("failures"))
        if len(self._jobs) > QUEUED_HASHES:
            _fail(self._jobs.pop().token, _overloaded())
        self._task = self._task or asyncio.create_task(self._run())
        return await job.token

    async def _run(self) -> None:
        hash_on_thread = partial(asyncio.get_running_loop().run_in_executor, self._thread)
        while self._jobs:
            _, password, salt, token = self._jobs.pop(0)
            await _fulfil(token, partial(hash_on_thread, derive_token, password, salt))
        self._task = None


class Passwords:
    """Hashes and verifies the passwords of one node's callers."""

    def __init__(self, cost: Cost = COST) -> None:
        self._cost = cost
        self._hasher = _Hasher()
        self._secret = secrets.token_bytes(KEY_BYTES)
        self._nobody = Password(self._new_salt(), b"")
        self._tokens: dict[bytes, bytes] = {}
        """The tokens of recent successful logins and of new passwords, by their fingerprints."""
        self._regulars: dict[tuple[str, bytes], None] = {}
        """The addresses and names of recent successful logins. Each pair has its own queue."""
        self._failures: dict[str | bytes, tuple[int, float]] = {}
        """The number of failures and the time of the last one, by address and by name."""
        self._queues: dict[object, deque[_Attempt]] = {}
        self._tasks: set[asyncio.Task[None]] = set()

    async def hash(self, password: str) -> Password:
        """Return the data to store for a new password. Raise CallError if the password is empty or
        too long, or if too many passwords are waiting.
        """
        given, salt = password.encode(), self._new_salt()
        if not 0 < len(given) <= PASSWORD_BYTES:
            raise invalid(f"password: must have 1 to {PASSWORD_BYTES} bytes")
        token = await self._hasher.derive(given, salt)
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
        attempt = _Attempt(
            source_of(caller),
            hashlib.sha256(name.encode()).digest(),
            password.encode()[: PASSWORD_BYTES + 1],
            stored or self._nobody,
            asyncio.get_running_loop().create_future(),
        )
        self._enqueue(attempt)
        try:
            async with asyncio.timeout(wait_s):
                return await attempt.token
        except TimeoutError:
            raise _overloaded() from None

    def _enqueue(self, attempt: _Attempt) -> None:
        pair = attempt.source, attempt.name
        label = pair if pair in self._regulars else attempt.source
        if (queue := self._queues.get(label)) is None:
            queue = self._queues[label] = deque()
            task = asyncio.create_task(self._serve(label, queue))
            self._tasks.add(task)  # the event loop keeps only weak references to tasks
            task.add_done_callback(self._tasks.discard)
        if len(queue) == QUEUED_LOGINS:
            _fail(queue.popleft().token, _overloaded())
        queue.append(attempt)

    async def _serve(self, label: object, queue: deque[_Attempt]) -> None:
        """Check the logins of one queue, whether or not their callers still wait for the result.

        The newest login is first, so that a user overtakes the waiting guesses of a stranger at
        the same address.
        """
        while queue:
            attempt = queue.pop()
            await _fulfil(attempt.token, partial(self._check, attempt))
        del self._queues[label]

    async def _check(self, attempt: _Attempt) -> bytes | None:
        source, name, password, stored, _ = attempt
        fingerprint = self._fingerprint(password, stored.salt)
        try:
            token = self._tokens.get(fingerprint) or await self._hasher.derive(
                password, stored.salt, self._recent_failures(source)
            )
        except CallError:  # the error reveals that this is not a remembered password
            await sleep(DELAYS_S[-1])
            raise
        if hmac.compare_digest(token_digest(token), stored.digest):
            _remember(self._tokens, fingerprint, token)
            _remember(self._regulars, (source, name), None)
            return token
        if (excess := max(self._count(source), self._count(name)) - FREE_FAILURES) > 0:
            await sleep(DELAYS_S[min(excess, len(DELAYS_S)) - 1])
        return None

    def _recent_failures(self, subject: str | bytes) -> int:
        count, last = self._failures.get(subject, (0, 0.0))
        return count if monotonic() - last < FORGET_S else 0

    def _count(self, subject: str | bytes) -> int:
        """Record a failure, and return the number of recent failures."""
        count = self._recent_failures(subject) + 1
        _remember(self._failures, subject, (count, monotonic()))
        return count

    def _fingerprint(self, password: bytes, salt: bytes) -> bytes:
        return hmac.digest(self._secret, salt + password, "sha256")

    def _new_salt(self) -> bytes:
        return bytes(self._cost) + secrets.token_bytes(SALT_BYTES)


async def _fulfil(future: "asyncio.Future[Any]", work: Callable[[], Awaitable[object]]) -> None:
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


def _fail(future: "asyncio.Future[Any]", error: Exception) -> None:
    if not future.done():
        future.set_exception(error)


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
