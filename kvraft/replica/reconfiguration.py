"""Membership changes on the leader: one voter at a time, learners first (Raft thesis, ch. 4).

Operators add learners and remove members. The leader promotes learners and records addresses
automatically. A configuration takes effect as soon as it is in a log, so all safety checks run
before it is proposed.
"""

from collections import deque
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from functools import partial
from typing import Final

from kvraft.consensus.interface import Consensus, ConsensusStatus
from kvraft.core.commands import EMPTY_SLOT, Configure, Outcome, Reason, version_of
from kvraft.core.machine import StateMachine
from kvraft.core.members import successor, voters
from kvraft.problems import Code, Problem
from kvraft.replica.leadership import LeadershipTransfer, MemberProposer
from kvraft.replica.outcomes import Answer, Denied, Done
from kvraft.replica.upgrades import Upgrades

POLL_S: Final = 0.1
"""Interval between the leader's checks of the members."""
NEAR_POLLS: Final = 3
"""A member is up to date if it has all entries that were committed this many polls ago."""
CONTACT_MS: Final = 300
"""To count as up to date, a member must have acknowledged a heartbeat sent within this time."""
STEADY_S: Final = 1.0
"""A learner is promoted once it has been up to date for this long."""
RETRY_MS: Final = 50
BUSY: Final = Denied(
    Reason.OVERLOAD,
    Outcome.NOT_APPLIED,
    "another membership change is in progress",
    retry_after_ms=RETRY_MS,
)
NOT_THERE: Final = "start it with --join, or see its log"


class Reconfiguration:
    """Validates and proposes membership changes on the leader."""

    def __init__(
        self,
        consensus: Consensus,
        *,
        membership: MemberProposer,
        upgrades: Upgrades,
        handover: LeadershipTransfer,
        too_small: Callable[[str], str | None],
        event: Callable[[str], None],
    ) -> None:
        """`too_small` takes a member's name, and returns an error if it has too little memory."""
        self._consensus = consensus
        self._membership = membership
        self._upgrades = upgrades
        self._handover = handover
        self._too_small = too_small
        self._event = event
        self._commits = deque([consensus.status().commit_index] * NEAR_POLLS, maxlen=NEAR_POLLS)
        """The leader's commit index at each of the last few polls, oldest first."""
        self._steady_at: dict[str, float] = {}
        self.waits: Mapping[str, Problem | None] = {}
        """Why each learner has not been promoted yet; None if the learner is ready."""
        self.poll_at = 0.0

    # -- changes requested by operators
    def request(
        self, machine: StateMachine, wanted: Configure, deadline: float, done: Done
    ) -> None:
        """Propose a configuration that an operator has requested, or reject it."""
        status = self._consensus.status()
        is_next = wanted.generation == machine.configuration.generation + 1
        denied = self._unsafe(machine, wanted, status) if is_next and self._may_change() else BUSY
        if denied is not None:
            done(denied)
        elif machine.version < version_of(wanted):
            again = partial(self.request, machine, wanted, deadline, done)
            self._upgrades.prepare(machine, wanted, again, done)
        elif status.name in voters(wanted):
            self._propose(machine, wanted, done)
        else:
            self._hand_over(status, wanted, deadline, done)

    def _may_change(self) -> bool:
        """Return whether no change of the membership or of a member's disk ID is in progress."""
        membership = self._membership
        return not (membership.is_configuring or membership.is_joining)

    def _unsafe(
        self, machine: StateMachine, wanted: Configure, status: ConsensusStatus
    ) -> Denied | None:
        before, after = voters(machine.configuration), voters(wanted)
        if len(before ^ after) > 1:
            return Denied(Reason.INVALID, Outcome.NOT_APPLIED, "change only one voter at a time")
        if not status.peers and not self._consensus.addresses()[status.name]:
            text = f"no other node can reach {status.name}"
            advice = "first restart that node with --peer-listen set to an address of its machine"
            return Denied(Reason.INVALID, Outcome.NOT_APPLIED, text, advice=advice)
        lacking = None if before == after else self._lacking(after, status)
        if lacking is not None:
            return Denied(Reason.MEMBER_SILENT, Outcome.NOT_APPLIED, lacking)
        return None

    def _lacking(self, names: set[str], status: ConsensusStatus) -> str | None:
        behind = sorted(names - self._up_to_date(status))
        if 2 * len(behind) < len(names):
            return None
        return (
            f"after the change, the voters ({', '.join(sorted(names))}) would lack a quorum, "
            f"because these members are unreachable or lagging: {', '.join(behind)}"
        )

    def _up_to_date(self, status: ConsensusStatus) -> set[str]:
        return {status.name} | {
            peer.name
            for peer in status.peers
            if peer.connected
            and peer.match_index >= self._commits[0]
            and peer.contact_age_ms is not None
            and peer.contact_age_ms <= CONTACT_MS
        }

    def _hand_over(
        self, status: ConsensusStatus, wanted: Configure, deadline: float, done: Done
    ) -> None:
        """Transfer leadership before the leader is removed, and tell the client to retry."""

        def handed(denied: Denied | None) -> None:
            text = f"{status.name} is the leader, and must transfer leadership before it is removed"
            text += "" if denied is None else f": {denied.message}"
            done(Denied(Reason.NOT_LEADER, Outcome.NOT_APPLIED, text, retry_after_ms=RETRY_MS))

        able = voters(wanted) & self._up_to_date(status)
        roomy = self._handover.successor()
        self._handover.start(roomy if roomy in able else min(able), deadline, handed)

    # -- automatic changes
    def step(self, machine: StateMachine, now: float) -> None:
        """Promote a learner that is ready, or record changed peer addresses."""
        self.poll_at = now + POLL_S
        present, status = machine.configuration, self._consensus.status()
        self._commits.append(status.commit_index)
        self.waits = self._waiting(machine, status, now) if status.learners else {}
        if not self._may_change() or machine.version < version_of(present):
            return
        ready = next((name for name, why in self.waits.items() if not why), None)
        peers = [replace(p, is_learner=False) if p.name == ready else p for p in present.peers]
        wanted = self._with_addresses(successor(present, peers))
        if wanted.peers != present.peers:
            self._propose(machine, wanted, lambda _: None)

    def _waiting(
        self, machine: StateMachine, status: ConsensusStatus, now: float
    ) -> dict[str, Problem | None]:
        names = voters(machine.configuration)
        learners = sorted(machine.members.keys() - names)
        current = self._up_to_date(status).intersection(learners)
        self._steady_at = {name: self._steady_at.get(name, now + STEADY_S) for name in current}
        waits = {name: self._obstacle(machine, name, status, now) for name in learners}
        ready = [name for name in learners if not waits[name]]
        if len(names) == len(ready) == 1:
            waits[ready[0]] = Code.PROMOTION_NEEDS_LEARNER.of()
        return waits

    def _obstacle(
        self, machine: StateMachine, name: str, status: ConsensusStatus, now: float
    ) -> Problem | None:
        if not any(peer.name == name and peer.connected for peer in status.peers):
            address = self._consensus.addresses().get(name)
            refusal = next(
                (it for it in status.problems if it.fields.get("refused_by") == name), None
            )
            return Code.PROMOTION_NEEDS_CONNECTION.of(address=address, detail=refusal or NOT_THERE)
        if shortage := self._too_small(name):
            return Code.PROMOTION_NEEDS_MEMORY.of(detail=shortage)
        if machine.members[name].disk_id == EMPTY_SLOT or now < self._steady_at.get(name, now + 1):
            return Code.PROMOTION_NEEDS_DATA.of()
        lacking = self._lacking({name, *voters(machine.configuration)}, status)
        return None if lacking is None else Code.PROMOTION_NEEDS_QUORUM.of(detail=lacking)

    def problems(self) -> Iterable[Problem]:
        """Return a warning for each learner that cannot be promoted yet."""
        return [
            why.after(f"{name} is a learner, and waits for ", peer=name)
            for name, why in self.waits.items()
            if why
        ]

    # -- proposing
    def _with_addresses(self, wanted: Configure) -> Configure:
        known = self._consensus.addresses()
        peers = [replace(peer, address=known.get(peer.name, peer.address)) for peer in wanted.peers]
        return replace(wanted, peers=tuple(peers))

    def _propose(self, machine: StateMachine, wanted: Configure, done: Done) -> None:
        peers = tuple(
            peer if peer.name in machine.members else replace(peer, since=machine.index)
            for peer in self._with_addresses(wanted).peers
        )
        wanted, before = replace(wanted, peers=peers), machine.configuration

        def answered(outcome: Answer | Denied) -> None:
            if isinstance(outcome, Answer) and before.generation:
                self._event(f"the members are now: {_described(wanted)}")
            done(outcome)

        self._membership.configure(wanted, answered)


def _described(configuration: Configure) -> str:
    return ", ".join(
        f"{peer.name}={peer.address}".rstrip("=") + (" (learner)" if peer.is_learner else "")
        for peer in configuration.peers
    )
