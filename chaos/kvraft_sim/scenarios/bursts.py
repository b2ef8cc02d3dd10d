"""The `bursts` scenario: the default clients and faults, with back-to-back writes at every fault.

Disks and links are as fast as on one machine, so each commit follows the previous one within the
delay of a commit notice. Leaders then postpone that notice, and followers apply in batches. Writing
all the time would make a seed too expensive, so the bursts surround the start and end of a fault.
"""

from dataclasses import replace
from itertools import count

from kvraft.core.format.commands import Put
from kvraft_sim.clients.lifecycle import Clients
from kvraft_sim.clients.mutations import MutationSender, UnresolvedRequests
from kvraft_sim.cluster.client_process import ClientProcess
from kvraft_sim.cluster.nemesis import PlannedFault
from kvraft_sim.cluster.node import POSTPONED, Settings
from kvraft_sim.cluster.world import World
from kvraft_sim.runtime.randomness import RandomStream
from kvraft_sim.scenarios.campaign import Campaign

BURSTS = "bursts"
WRITES = "burst_writes"
COUNTED = (WRITES, POSTPONED)
FAULTS_S = 8.0
"""Duration of the usual clients and faults."""
DELAY_S = (0.00005, 0.0003)
"""The range of a message's delay, between nodes and between a writer and a node."""
FSYNC_S = (0.0002, 0.001)
BEFORE_S, AFTER_S = 0.08, 0.04
"""The time for which a burst lasts before and after its event."""
WRITERS = (1, 1, 3)
"""Choices for the number of writers. Each sends a write as soon as its previous one has ended."""
CALL_S = 1.0


class BurstClients(Clients):
    """The default clients, and writers whose mutations get the same checks."""

    def __init__(self, world: World, seed: int, horizon: float, events: list[float]) -> None:
        """`events` has the time of each burst, in seconds after the clients' start."""
        super().__init__(world, seed, horizon)
        self._events = sorted(each for each in events if each < horizon)

    def start(self) -> None:
        super().start()
        world = self._world
        for number in range(RandomStream(self._seed, BURSTS).pick(WRITERS)):
            name = f"writer{number}"
            world.front.add_client(name)
            rng = RandomStream(self._seed, name)
            process = ClientProcess(name, world.scheduler, world.front, rng)
            process.begin(self._write(process))

    async def _write(self, process: ClientProcess) -> None:
        world, begun, values = self._world, self._world.now, count()
        window = world.settings.bounds.apply.session_window
        sender = MutationSender(
            process, self.tally, UnresolvedRequests(), now=lambda: world.now, window=window
        )
        key = f"~burst/{process.name}".encode()
        for event in self._events:
            await process.sleep(max(begun + event - BEFORE_S - world.now, 0.0))
            for node in world.names:
                world.front.links[process.name, node].delay = DELAY_S
            while world.now < begun + event + AFTER_S:
                if await sender.in_session(Put(key, b"%d" % next(values)), None, CALL_S):
                    world.shared.count(WRITES)
        self.tally.crash(sender.crash())  # the writer never asks for the unknown outcomes


class BurstCampaign(Campaign):
    def __init__(self, seed: int, size: int, plan: list[PlannedFault] | None = None) -> None:
        super().__init__(seed, size, plan, BURSTS, horizon=FAULTS_S)
        for node in self._world.nodes.values():
            node.speed.fsync = FSYNC_S

    def _settings(self, drawn: Settings) -> Settings:
        return replace(drawn, delay=DELAY_S, tick_delay=DELAY_S[1], has_pauses=True)

    def _clients(self) -> Clients:
        events = {BEFORE_S, *(it.time + after for it in self._plan for after in (0.0, it.seconds))}
        return BurstClients(self._world, self._seed, self._horizon, [*events])
