"""What all parts of the state machine share while they apply a command."""

from collections.abc import Mapping
from dataclasses import dataclass

from kvraft.core.checks.rights import Rights
from kvraft.core.format.access_commands import ANONYMOUS, Caller
from kvraft.core.format.commands import Configure, Member
from kvraft.core.format.limits import ApplyLimits


@dataclass(slots=True)
class ApplyContext:
    index: int
    """The index of the current log entry, or of the last one."""
    revision: int
    cluster_time_ms: int
    limits: ApplyLimits
    version: int
    """The cluster version in effect for the current log entry."""
    cluster_id: int
    cluster_name: str
    members: Mapping[str, Member]
    configuration: Configure | None
    unix_ms: int = 0
    """The wall-clock time of the current log entry, or 0."""
    caller: Caller = ANONYMOUS
    user: str = ""
    """The user of the current command; empty if it has no valid caller."""
    user_id: int = 0
    blind: Rights | None = None
    """The caller's rights, if the command writes keys that the caller may not read."""
