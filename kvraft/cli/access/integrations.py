"""Derives the grants that each Python integration needs from the route or name that it uses."""

import re
from urllib.parse import unquote

from kvraft_client._async.elections import LEADER_PREFIX
from kvraft_client._records.needed_grants import of_marker, of_records, of_runs_locks
from kvraft_client._records.run_records import MARKER_PREFIX, marker_of
from kvraft_client._scheduling.records import Schedule
from kvraft_client._wire.fences import as_lock_name
from kvraft_client.access import Grant
from kvraft_client.errors import InvalidRequest
from kvraft_client.idempotency.requests import NO_KEY, SAFE, run_name

_ROUTE = re.compile(r"\s*([A-Za-z-]+)\s+(/.*?)\s*", re.DOTALL)
_PATTERN = re.compile(r"[{<*]|(?<=/):")
"""Matches the start of a parameter or wildcard in the routes of the usual web frameworks."""


def of_middleware(route: str) -> list[Grant]:
    """Return the grants that the Idempotency-Key middleware needs for a route.

    A route looks like `POST /orders` or `POST /orders/*`. The middleware stores each request's
    record under a key in which the path is followed by a slash and a hexadecimal hash. The keys for
    `/orders/7` therefore lie within the key range for `/orders`, and no grant can separate them.
    """
    found = _ROUTE.fullmatch(route)
    if found is None or re.search("[?#]", route):
        raise InvalidRequest(
            f"cannot parse the route {route!r}: write a method and a path without a query as one "
            "quoted argument, for example 'POST /orders'"
        )
    method, path = found[1].upper(), found[2]
    if method in SAFE:
        raise InvalidRequest(f"the middleware ignores {method} requests: leave out {route!r}")
    is_prefix = path.endswith("/*")
    path = path.removesuffix("*") if is_prefix else path
    if pattern := _PATTERN.search(path):
        parent = path[: path.rindex("/", 0, pattern.start())]
        raise InvalidRequest(
            f"cannot grant the route {route!r}, because a grant cannot match a part of a path: "
            f"write '{method} {parent}/*' to allow every path below {parent}/"
        )
    # ASGI servers decode a path as UTF-8, and WSGI servers as Latin-1.
    raw = unquote(path, errors="surrogateescape").encode(errors="surrogateescape")
    grants = [of_runs_locks()]
    for each in raw.decode(errors="replace"), raw.decode("latin-1"):
        if is_prefix:
            grants += of_records(MARKER_PREFIX + f"{method} {each}".encode())
        else:
            grants += _of_requests(as_lock_name(run_name(method, each)))
    return grants


def of_idempotent(name: str) -> list[Grant]:
    """Return the grants of a function with `@idempotent(name)`."""
    return [of_runs_locks(), *_of_runs(name)]


def of_once(name: str) -> list[Grant]:
    """Return the grants of `kv.once(name)`."""
    return [Grant.of_key("lock", as_lock_name(name)), *_of_runs(name)]


def of_election(name: str) -> list[Grant]:
    """Return the grants of a candidate in `kv.election(name)`."""
    lock = as_lock_name(name)
    announcement = (Grant.of_key(verb, LEADER_PREFIX + lock) for verb in ("read", "write"))
    return [Grant.of_key("lock", lock), *announcement]


def of_celery_beat(name: str) -> list[Grant]:
    """Return the grants of Celery beat with a schedule name."""
    return _of_schedule("beat", name)


def of_apscheduler(name: str) -> list[Grant]:
    """Return the grants of `OnceExecutor(name)` and `AsyncIOOnceExecutor(name)`."""
    return _of_schedule("apscheduler", name)


def _of_schedule(scheduler: str, name: str) -> list[Grant]:
    if not name:
        raise InvalidRequest("the name of a schedule cannot be empty")
    return Schedule(f"{scheduler}/{name}").grants()


def _of_requests(name: bytes) -> list[Grant]:
    hashes = [
        Grant(verb, marker_of(name, start), marker_of(name, end))
        for start, end in ((b"0", b":"), (b"a", b"g"))
        for verb in ("read", "write")
    ]
    return [*hashes, *of_records(marker_of(name, NO_KEY.encode()))]


def _of_runs(name: str) -> list[Grant]:
    return of_marker(marker_of(as_lock_name(name), b""))
