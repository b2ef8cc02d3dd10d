"""What all parts of the state machine share while they apply a command."""

from dataclasses import dataclass

from kvraft.core.checks.rights import Rights
from kvraft.core.format.access_commands import ANONYMOUS, Caller
from kvraft.core.format.limits import ApplyLimits


@dataclass(slots=True)
class ApplyContext:
    revision: int
    cluster_time_ms: int
    limits: ApplyLimits
    version: int
    """The cluster version in effect for the current log entry."""
    unix_ms: int = 0
    """The wall-clock time of the current log entry, or 0."""
    caller: Caller = ANONYMOUS
    user: str = ""
    """The user of the current command; empty if it has no valid caller."""
    user_id: int = 0
    blind: Rights | None = None
    """The caller's rights, if the command writes keys that the caller may not read."""
