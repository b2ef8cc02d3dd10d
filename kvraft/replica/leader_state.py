"""The part of a replica that exists only while it may propose as the leader."""

from dataclasses import dataclass

from kvraft.core.machine import StateMachine
from kvraft.replica.batcher import Batcher
from kvraft.replica.cluster_name import ClusterNameProposer
from kvraft.replica.leadership import ClusterClock, MemberProposer, Ticker
from kvraft.replica.reconfiguration import Reconfiguration
from kvraft.replica.upgrades import Upgrades


@dataclass(frozen=True, slots=True)
class LeaderState:
    """Created once an entry of the leader's own term is applied, and dropped when it steps down.

    Before that entry, a change of an earlier leader could still appear beside this one's.
    """

    clock: ClusterClock
    ticker: Ticker
    members: MemberProposer
    upgrades: Upgrades
    naming: ClusterNameProposer
    reconfiguration: Reconfiguration

    def propose(self, batcher: Batcher, machine: StateMachine, now: float) -> None:
        """Propose the queued commands and the leader's own, or an empty entry if one is due."""
        stamp_ms = self.clock.advance(now)
        if not machine.cluster_id:
            self.members.step(machine, now)
        elif now >= self.upgrades.poll_at:
            self.upgrades.step(machine, now)
            self.naming.step(machine)
        elif now >= self.reconfiguration.poll_at:
            self.reconfiguration.step(machine, now)
        batcher.flush(now, stamp_ms)
        if self.ticker.due(machine, stamp_ms):
            batcher.tick(now, stamp_ms)
