"""Commands that are refused for want of disk space or memory."""

from collections.abc import Mapping

from kvraft.core.commands import (
    Command,
    Outcome,
    Reason,
    SetLimits,
)
from kvraft.core.history import EVENT_BYTES
from kvraft.core.limits import Amounts, ApplyLimits, RequestLimits
from kvraft.core.machine import StateMachine
from kvraft.problems import Code, Problem
from kvraft.replica.limits import ReplicaLimits, log_tail_bytes
from kvraft.replica.outcomes import Denied, denied_by
from kvraft.replica.traits import takes_space

# -- Admission by space
#
# Commands that free space, or keep something alive, are always accepted.


class Admission:
    """Admits commands by the state's size, the members' memory and the leader's free disk."""

    def __init__(self, requests: RequestLimits, limits: ReplicaLimits) -> None:
        self._least_free = limits.free_disk_bytes
        self.state_limit = requests.state_bytes
        """Most bytes of keys and values: the cluster's limit, as far as it is known."""
        self.free_disk_bytes: int | None = None
        """Free bytes on this node's disk, measured by the driver; None: unknown, refuses
        nothing."""
        self.memory = MemoryMonitor(limits)

    def set_limits(self, state_bytes: int, memory: Mapping[str, int]) -> None:
        self.state_limit = state_bytes
        self.memory.update(memory)

    def set_free_disk(self, free_bytes: int | None) -> None:
        self.free_disk_bytes = free_bytes

    def check(self, command: Command, machine: StateMachine) -> Denied | None:
        """Return the refusal for a command that needs space which is not there, or None."""
        if isinstance(command, SetLimits):
            excess = too_low(command, machine) or self.memory.excess(command, machine)
            return None if excess is None else Denied(Reason.NO_SPACE, Outcome.NOT_APPLIED, excess)
        full = self.full(machine)
        if (full is None and self._has_disk) or not takes_space(command):
            return None
        if full is None:
            return denied_by(self._lack_of_disk, Reason.NO_SPACE)
        return denied_by(full, Reason.NO_SPACE, retry_after_ms=0)

    def full(self, machine: StateMachine) -> Problem | None:
        """Return why no member can hold more, or None."""
        if machine.state_bytes < self.state_limit:
            return self.memory.shortage(machine)
        return Code.STATE_LIMIT.of(used_bytes=machine.state_bytes, limit_bytes=self.state_limit)

    def problems_of_follower(self) -> list[Problem]:
        """Return why this node must not lead now, and could end soon."""
        if self._has_disk:
            return []
        free, least = ((each or 0) >> 20 for each in (self.free_disk_bytes, self._least_free))
        return [Code.DISK_LOW.of(free_mib=free, needed_mib=least)]

    def problems(self, machine: StateMachine) -> list[Problem]:
        """Return which writes a leader refuses now, and why."""
        full = self.full(machine)
        if full is None and not self._has_disk:
            full = self._lack_of_disk
        found = [] if full is None else [full.after("only deletes are accepted: ")]
        limits, amounts = machine.limits, machine.amounts()
        if amounts.outcome_bytes >= limits.outcome_bytes:
            found.append(Code.OUTCOME_LIMIT.of(used_bytes=amounts.outcome_bytes))
        if machine.session_count >= limits.sessions:
            found.append(Code.SESSION_LIMIT.of(sessions=machine.session_count))
        return found

    @property
    def _has_disk(self) -> bool:
        free = self.free_disk_bytes
        return free is None or free >= self._least_free

    @property
    def _lack_of_disk(self) -> Problem:
        free, least = self.free_disk_bytes, self._least_free
        return Code.LEADER_DISK_LOW.of(free_bytes=free, needed_bytes=least)


def too_low(command: SetLimits, machine: StateMachine) -> str | None:
    """Return why keys and values cannot be limited to so little, or None: all writes would end."""
    for limit in command.limits:
        if limit.name == "state_bytes" and limit.value <= machine.state_bytes:
            return f"state_bytes={limit.value}: the store holds {machine.state_bytes} bytes"
    return None


# -- Memory: whether the smallest member can hold the state
#
# Every member holds everything, so the smallest one decides. Counted is its highest need: while it
# runs, writes a snapshot, or loads one at the start. (A member without room for two states restarts
# to install a snapshot; see `housekeeping`.)


PROCESS_BYTES = 64 << 20
"""Memory of an empty node with some connections; 58 MiB were measured without any."""
KEY_BYTES = 280
"""Memory of a key besides itself and its value; 250 to 300 were measured."""
EVENT_MEMORY_BYTES = 255
"""Memory of an event in the history besides the value it replaced. `EVENT_BYTES` are accounted for
it, besides both values."""
USUAL_BYTES = 256
"""Assumed bytes of a key and its value, while there are none."""
LEASE_BYTES, PLACE_BYTES, ENDING_BYTES = 300, 1_500, 250
SMALL_ENTRY_FACTOR = 5
"""A log entry with one small command takes this many times its payload, which is all that is
counted."""
SPARE_SHARE = 16
"""This part (one in 16) of the memory is left for the kernel's share and for fragmentation."""


class MemoryMonitor:
    """The memory limits of the members, and what their state needs."""

    def __init__(self, limits: ReplicaLimits) -> None:
        self._limits = limits
        self._index = -1
        self._shortage: Problem | None = None
        self.smallest: tuple[int, str] | None = None
        """Bytes and name of the member with the lowest limit; None: unknown, refuses nothing."""

    def update(self, limits: Mapping[str, int]) -> None:
        """Update the members' limits in bytes, as far as they are known."""
        smallest = min([(limit, name) for name, limit in limits.items()], default=None)
        if smallest != self.smallest:
            self.smallest, self._index = smallest, -1

    def shortage(self, machine: StateMachine) -> Problem | None:
        """Return why the state must not grow, or None; computed once an entry."""
        if self.smallest is not None and machine.index != self._index:
            self._index, (allowed, name) = machine.index, self.smallest
            needed = self.needed_bytes(machine, allowed)
            self._shortage = None
            if needed > allowed:
                is_long = machine.limits.history_bytes > ApplyLimits().history_bytes
                way = "lower history_bytes (`kvraft limits`)" if is_long else "delete something"
                self._shortage = Code.MEMORY_LIMIT.of(
                    needed_mib=(needed >> 20) + 1, member=name, limit_mib=allowed >> 20, detail=way
                )
        return None if self.smallest is None else self._shortage

    def too_small(self, machine: StateMachine, allowed: int) -> str | None:
        """Return why a node that may use so many bytes (0: unknown) cannot hold the state."""
        needed = self.needed_bytes(machine, allowed)
        if not allowed or needed <= allowed:
            return None
        return f"it needs {(needed >> 20) + 1} MiB, and may use {allowed >> 20} MiB"

    def excess(self, command: SetLimits, machine: StateMachine) -> str | None:
        """Return why a longer history has no room, or None: it would end all growth at once."""
        values = {each.name: each.value for each in command.limits}
        changed = machine.limits.changed(values, machine.version)
        if self.smallest is None or isinstance(changed, str):
            return None
        allowed, name = self.smallest
        needed = self.needed_bytes(machine, allowed, changed.history_bytes)
        if needed <= allowed or changed.history_bytes <= machine.limits.history_bytes:
            return None
        return (
            f"with history_bytes={changed.history_bytes} a node needs {(needed >> 20) + 1} MiB of "
            f"memory, {name} may use {allowed >> 20} MiB"
        )

    def needed_bytes(self, machine: StateMachine, allowed: int, history: int | None = None) -> int:
        """Return the bytes needed by a member that may use `allowed` bytes (0: unknown).

        `history`: another limit of the history than the present one.
        """
        amounts = machine.amounts()
        log = max(self._limits.snapshot_log_bytes, amounts.state_bytes // 2)
        return (
            PROCESS_BYTES
            + allowed // SPARE_SHARE
            + log
            + log // 2  # the log that grows while a snapshot is written (measured)
            + SMALL_ENTRY_FACTOR * log_tail_bytes(allowed)
            + amounts.state_bytes
            + KEY_BYTES * amounts.keys
            + LEASE_BYTES * amounts.leases
            + PLACE_BYTES * amounts.places
            + ENDING_BYTES * amounts.endings
            + amounts.outcome_bytes
            + history_bytes(amounts, history or machine.limits.history_bytes)
        )


def history_bytes(amounts: Amounts, limit: int) -> int:
    """Return the memory of the history once it is full, as overwriting will make it.

    Otherwise a store would accept more data than it can overwrite, and deleting would not help, as
    the history keeps what is deleted. Events are assumed to be as large as the keys are now, unless
    the history shows otherwise.
    """
    keys, events = amounts.keys, amounts.events
    usual = amounts.state_bytes // keys if keys else USUAL_BYTES
    full = limit * (EVENT_MEMORY_BYTES + usual) // (EVENT_BYTES + 2 * usual)
    values = amounts.history_bytes - EVENT_BYTES * events
    replaced = EVENT_MEMORY_BYTES * events + values // 2
    return max(full, replaced * 3 // 4)  # events that replaced nothing take little
