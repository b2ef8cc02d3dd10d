"""The grants that jobs, elections and the integrations need for their records under `kvraft/`.

The store's refusal names one key or lock, whose name is often random. The client therefore adds the
complete list of grants to the error.
"""

from collections.abc import Iterable

from kvraft_client.access import Grant
from kvraft_client.errors import PermissionDenied

RUNS_PREFIX = "kvraft/runs/"
"""The prefix of the locks by which processes show that their runs are still in progress."""
RUNS_LOCKS = Grant.of_prefix("lock", RUNS_PREFIX.encode())


def of_records(*prefixes: bytes) -> list[Grant]:
    """Return the grants for reading and writing the keys under prefixes."""
    return [Grant.of_prefix(verb, each) for each in prefixes for verb in ("read", "write")]


def of_marker(marker: bytes) -> list[Grant]:
    """Return the grants for the records of all runs that have the same name as this record."""
    return of_records(marker[: marker.rindex(b"/") + 1])


def listed(grants: Iterable[Grant]) -> str:
    """Return grants as arguments for `kvraft role grant`."""
    return " ".join(f'"{each}"' for each in grants)


def add_grants(error: PermissionDenied, subject: str, grants: Iterable[Grant]) -> None:
    """Append to a refusal which grants its subject needs."""
    error.args = (f"{error}; {subject} needs the grants {listed(grants)}",)
