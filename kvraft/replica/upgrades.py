"""How a cluster comes to use a newer version, once every member knows it (`core.versions`)."""

from collections.abc import Callable, Mapping

from kvraft.consensus.interface import Consensus, Hello
from kvraft.core.commands import EMPTY_SLOT, Member, MemberDisk, Outcome, Reason, Upgrade
from kvraft.core.machine import StateMachine
from kvraft.core.versions import HELD, RELEASES, known_version
from kvraft.replica.leadership import MemberProposer
from kvraft.replica.limits import ReplicaLimits
from kvraft.replica.outcomes import Answer, BarrierDone, Caller, Deadlines, Denied

Submit = Callable[[MemberDisk | Upgrade, Callable[[Answer | Denied], None]], None]


class Upgrades:
    """Keeps the versions in the member table, and proposes the newest one that all know.

    A row gets the version of the process that runs with its disk, which may also be an older one:
    until the switch, members can go back. Only the leader does this, one step at a time, and never
    while a new disk joins: a row that was read before would undo that.
    """

    def __init__(
        self,
        consensus: Consensus,
        limits: ReplicaLimits,
        *,
        submit: Submit,
        membership: MemberProposer,
    ) -> None:
        self._consensus = consensus
        self._pause_s = limits.upgrade_pause_ms / 1000
        self._submit = submit
        self._membership = membership
        self._submitted = False
        self._hold: bool | None = None
        """Whether an operator wants it held; None: as the table says."""
        self.poll_at = 0.0
        """When to look at the members again."""
        self.deadlines: Deadlines[Caller[Denied | None]] = Deadlines()
        """Callers who wait until the table says what they want."""
        self._holders: list[Caller[Denied | None]] = []

    def step(self, machine: StateMachine, now: float) -> None:
        """Take the next step, if there is one; called on the leader of a cluster."""
        self.poll_at = now + self._pause_s
        if self._submitted or self._membership.is_joining:
            return
        hellos = present(self._consensus)
        too_late = self._too_late(machine) if self._hold else None
        if too_late is not None:
            self._settle(too_late)
        held = is_held(machine.members) if self._hold is None else self._hold
        for member in machine.members.values():
            version = self._version(member, hellos) | (HELD if held else 0)
            if member.disk_id != EMPTY_SLOT and member.command_version != version:
                # With the disk of the table, never with that of a HELLO.
                self._propose(MemberDisk(Member(member.name, member.disk_id, version)))
                return
        self._settle(None)
        if held or hellos.keys() != machine.members.keys():
            return
        newest = min(hello.command_version for hello in hellos.values())
        if newest > machine.version and not obstacles(machine.members, newest):
            self._propose(Upgrade(newest))

    def hold(
        self, machine: StateMachine, deadline: float, done: BarrierDone, *, held: bool
    ) -> None:
        """Keep the cluster from using a newer version, or let it; for an operator."""
        too_late = self._too_late(machine) if held else None
        if too_late is not None:
            done(too_late)
            return
        if self._hold is not None and self._hold != held:
            text = "somebody has asked for the opposite since"
            self._settle(
                Denied(Reason.UNKNOWN_RESULT, Outcome.UNKNOWN, text, advice="see `kvraft upgrade`")
            )
        self._hold = held
        caller: Caller[Denied | None] = Caller(deadline, done)
        self._holders.append(caller)
        self.deadlines.add(caller)
        self.poll_at = 0.0

    def stop(self) -> None:
        """Answer the waiting callers, because this node steps down."""
        text = "this node does not lead any more"
        self._settle(
            Denied(Reason.UNKNOWN_RESULT, Outcome.UNKNOWN, text, advice="see `kvraft status`")
        )

    def expire(self, now: float) -> None:
        """Answer the callers whose deadline has passed."""
        for caller in self.deadlines.take_due(now):
            text = "the deadline passed before it was stored"
            caller.finish(
                Denied(Reason.DEADLINE, Outcome.UNKNOWN, text, advice="see `kvraft status`")
            )

    def _settle(self, outcome: Denied | None) -> None:
        """Answer all who wait; from now on, the table says whether it is held."""
        self._hold = None
        for caller in self._holders:
            self.deadlines.discard(caller)
            caller.finish(outcome)
        self._holders.clear()

    def _too_late(self, machine: StateMachine) -> Denied | None:
        """Return the refusal to hold an upgrade that is over, or None."""
        known = [known_version(each.command_version) for each in machine.members.values()]
        known += [hello.command_version for hello in present(self._consensus).values()]
        if machine.version < max(known):
            return None
        text = f"there is nothing to hold: version {machine.version} is in use, the newest one"
        return Denied(Reason.INVALID, Outcome.NOT_APPLIED, text)

    def _propose(self, command: MemberDisk | Upgrade) -> None:
        self._submitted = True
        self._submit(command, self._answered)

    def _answered(self, _outcome: Answer | Denied) -> None:
        self._submitted = False
        self.poll_at = 0.0

    def _version(self, member: Member, hellos: Mapping[str, Hello]) -> int:
        hello = hellos.get(member.name)
        if hello is None or hello.disk_id != member.disk_id:
            return known_version(member.command_version)
        return hello.command_version


def waits_for(consensus: Consensus, machine: StateMachine, version: int) -> list[str]:
    """Return why the cluster does not use a version yet; on any node."""
    if machine.version >= version or not machine.cluster_id:
        return []
    heard = {name: hello.command_version for name, hello in present(consensus).items()}
    found = obstacles(machine.members, version, heard)
    away = [name for name in machine.members if name not in heard]
    return found or [f"{name} is not connected" for name in away]


def present(consensus: Consensus) -> dict[str, Hello]:
    """Return what the members say that are there now, this node included."""
    status = consensus.status()
    there = {status.name, *(peer.name for peer in status.peers if peer.connected)}
    return {name: hello for name, hello in consensus.known_peers().items() if name in there}


def is_held(members: Mapping[str, Member]) -> bool:
    """Return whether an operator holds the upgrade."""
    return any(member.command_version & HELD for member in members.values())


def obstacles(
    members: Mapping[str, Member], version: int, heard: Mapping[str, int] | None = None
) -> list[str]:
    """Return why the cluster does not use a version yet, one line of text each.

    `heard`: versions that members say they know, which may be newer than their rows.
    """
    found = ["an operator holds it (`kvraft upgrade go`)"] if is_held(members) else []
    for name, member in sorted(members.items()):
        known = (heard or {}).get(name, known_version(member.command_version))
        if member.disk_id == EMPTY_SLOT:
            found.append(f"{name} has not joined (start it, on an empty directory)")
        elif known < version:
            found.append(f"{name} runs kvraft {RELEASES.get(known, f'of version {known}')}")
    return found
