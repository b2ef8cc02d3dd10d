"""The `distance` scenario: the default clients and faults, with long and uneven network delays.

Such delays widen the windows of log entries and read barriers, so leaders change and connections
break while many of them are in flight.
"""

from dataclasses import replace

from kvraft_sim.clients.lifecycle import Clients
from kvraft_sim.cluster.nemesis import PlannedFault
from kvraft_sim.cluster.node import Settings
from kvraft_sim.runtime.randomness import RandomStream
from kvraft_sim.scenarios.campaign import Campaign

DISTANCE = "distance"
SHORTEST_DELAYS = (0.01, 0.02, 0.03)
"""Choices for the shortest one-way delay between two nodes, in seconds."""
SPREADS = (1.1, 1.5, 2.0)
"""Choices for the ratio of the longest delay to the shortest. Each message draws its own delay."""


class DistanceCampaign(Campaign):
    def __init__(self, seed: int, size: int, plan: list[PlannedFault] | None = None) -> None:
        super().__init__(seed, size, plan, DISTANCE)

    def _settings(self, drawn: Settings) -> Settings:
        rng = RandomStream(self._seed, DISTANCE)
        shortest = rng.pick(SHORTEST_DELAYS)
        return replace(drawn, delay=(shortest, shortest * rng.pick(SPREADS)), has_pauses=True)

    def _clients(self) -> Clients:
        return Clients(self._world, self._seed, self._horizon)
