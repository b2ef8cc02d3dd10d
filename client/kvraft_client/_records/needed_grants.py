"""The grants that jobs, elections and the integrations need for their records under `kvraft/`.

A permission error from the store mentions only one key or lock, whose name is often random. The
client therefore adds the complete list of required grants to the error.
"""

from collections.abc import Iterable

from kvraft_client.errors import PermissionDenied
lazy from kvraft_client.access import Grant

RUNS_PREFIX = "kvraft/runs/"
"""The prefix of the locks by which processes show that their runs are still in progress."""


class RunsLockDenied(PermissionDenied):
    """The user may not take a lock under `RUNS_PREFIX`, so no run of any name can start."""


def of_runs_locks() -> Grant:
    """Return the grant for the locks under `RUNS_PREFIX`."""
    return Grant.of_prefix("lock", RUNS_PREFIX.encode())


def of_records(*prefixes: bytes) -> list[Grant]:
    """Return the grants for reading and writing all keys under the given prefixes."""
    return [Grant.of_prefix(verb, each) for each in prefixes for verb in ("read", "write")]


def of_marker(marker: bytes) -> list[Grant]:
    """Given the key of one run record, `kvraft/once/NAME/KEY`, return the grants for reading and
    writing all run records with that NAME.
    """
    return of_records(marker[: marker.rindex(b"/") + 1])


def listed(grants: Iterable[Grant]) -> str:
    """Format grants as quoted command-line arguments for `kvraft role grant`."""
    return " ".join(f'"{each}"' for each in grants)


def add_grants(error: PermissionDenied, subject: str, grants: Iterable[Grant]) -> None:
    """Append "`subject` needs the grants ..." to the message of a permission error."""
    error.args = (f"{error}; {subject} needs the grants {listed(grants)}",)
