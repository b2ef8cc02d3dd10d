"""Switches the cluster to a newer version once every member supports it (`core.versions`)."""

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
    """Records each member's version, and raises the cluster version once all members support it.

    Members can be downgraded until the cluster version is raised. Version changes are proposed one
    at a time. They wait for any pending disk ID change, which they would otherwise overwrite
    because both are stored in the same member record.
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
        """An operator's pending request to hold (True) or allow (False) the upgrade, or None."""
        self.poll_at = 0.0
        self.deadlines: Deadlines[Caller[Denied | None]] = Deadlines()
        """Requests to pause or resume the upgrade that are waiting to be committed."""
        self._holders: list[Caller[Denied | None]] = []

    def step(self, machine: StateMachine, now: float) -> None:
        """Propose a member's changed version, or upgrade the cluster if all members are ready."""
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
                # Use the committed disk ID, because the ID in the handshake may be uncommitted.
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
        """Handle an operator's request to pause or resume the cluster's version upgrade."""
        too_late = self._too_late(machine) if held else None
        if too_late is not None:
            done(too_late)
            return
        if self._hold is not None and self._hold != held:
            text = "this request to pause or resume the upgrade was overridden by a later request"
            self._settle(
                Denied(Reason.UNKNOWN_RESULT, Outcome.UNKNOWN, text, advice="see `kvraft upgrade`")
            )
        self._hold = held
        caller: Caller[Denied | None] = Caller(deadline, done)
        self._holders.append(caller)
        self.deadlines.add(caller)
        self.poll_at = 0.0

    def stop(self) -> None:
        """Fail pending requests with the outcome UNKNOWN, because this node is stepping down."""
        text = "this node is no longer the leader"
        self._settle(
            Denied(Reason.UNKNOWN_RESULT, Outcome.UNKNOWN, text, advice="see `kvraft status`")
        )

    def expire(self, now: float) -> None:
        for caller in self.deadlines.take_due(now):
            text = "the deadline passed before the upgrade setting was stored"
            caller.finish(
                Denied(Reason.DEADLINE, Outcome.UNKNOWN, text, advice="see `kvraft status`")
            )

    def _settle(self, outcome: Denied | None) -> None:
        self._hold = None
        for caller in self._holders:
            self.deadlines.discard(caller)
            caller.finish(outcome)
        self._holders.clear()

    def _too_late(self, machine: StateMachine) -> Denied | None:
        """Return an error if no upgrade is pending, so that there is nothing to pause."""
        known = [known_version(each.command_version) for each in machine.members.values()]
        known += [hello.command_version for hello in present(self._consensus).values()]
        if machine.version < max(known):
            return None
        text = f"no upgrade is pending: the cluster uses the newest version, {machine.version}"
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
    """Return the reasons why the cluster does not use `version` yet. Works on any node."""
    if machine.version >= version or not machine.cluster_id:
        return []
    heard = {name: hello.command_version for name, hello in present(consensus).items()}
    found = obstacles(machine.members, version, heard)
    away = [name for name in machine.members if name not in heard]
    return found or [f"{name} is not connected" for name in away]


def present(consensus: Consensus) -> dict[str, Hello]:
    """Return the handshake message of each connected member, and of this node."""
    status = consensus.status()
    there = {status.name, *(peer.name for peer in status.peers if peer.connected)}
    return {name: hello for name, hello in consensus.known_peers().items() if name in there}


def is_held(members: Mapping[str, Member]) -> bool:
    """Return whether an operator has put the upgrade on hold."""
    return any(member.command_version & HELD for member in members.values())


def obstacles(
    members: Mapping[str, Member], version: int, heard: Mapping[str, int] | None = None
) -> list[str]:
    """Return the reasons why the cluster cannot upgrade to `version`, one line each.

    `heard` maps connected members to their current versions, which override the stored ones.
    """
    found = (
        ["the upgrade is on hold (resume it with `kvraft upgrade go`)"] if is_held(members) else []
    )
    for name, member in sorted(members.items()):
        known = (heard or {}).get(name, known_version(member.command_version))
        if member.disk_id == EMPTY_SLOT:
            found.append(f"{name} has not joined (start it, on an empty directory)")
        elif known < version:
            found.append(f"{name} runs kvraft {RELEASES.get(known, f'of version {known}')}")
    return found
