"""One replica on a scripted consensus, with a clock that the test controls."""

from collections.abc import Callable

import pytest

from kvraft.consensus.interface import (
    Applied,
    ConsensusStatus,
    Failure,
    Hello,
    PeerStatus,
    Role,
    ServingFloor,
    Space,
)
from kvraft.core.format.commands import Attach, Bootstrap, Confirm, Entry, Member, Upgrade
from kvraft.core.format.encoding import decode_entry, encode_entry
from kvraft.core.format.limits import ApplyLimits, RequestLimits
from kvraft.core.format.versions import NEWEST_VERSION
from kvraft.replica.limits import ReplicaLimits
from kvraft.replica.replica import Replica
from kvraft.storage.gauge import DiskUsage
from tests.support.frameworks.scheduling import ManualLoop
from tests.support.nodes.lock_hub_harness import LockHubHarness, acquire
from tests.support.nodes.snapshot_source import Source


class FakeSink:
    """The test makes the snapshot CURRENT by `committed()`, or drops it by `dropped()`."""

    def __init__(self, consensus: FakeConsensus) -> None:
        self.consensus, self.index = consensus, consensus.applied_index
        self.blocks: list[bytes] = []
        self.backlog = consensus.backlog
        self.committed: Callable[[], None] | None = None
        self.dropped: Callable[[], None] | None = None
        self.aborted = self.has_failed = False

    def write(self, block: bytes) -> None:
        self.blocks.append(block)

    def backlog_bytes(self) -> int:
        return self.backlog

    def commit(self, done: Callable[[], None]) -> None:
        def current() -> None:
            self.consensus.snapshot_index = max(self.consensus.snapshot_index, self.index)
            done()

        self.committed, self.dropped = current, done

    def abort(self) -> None:
        self.aborted = True


class FakeConsensus:
    """Commits on demand, and records requests."""

    def __init__(self, name: str, peers: tuple[str, ...]) -> None:
        self.name, self.peers = name, peers
        self.role = Role.FOLLOWER
        self.term = 1
        self.serving_floor = ServingFloor()
        self.reachable = True
        self.round_trip_s = 0.0
        self.takes_messages = True
        self.connected = True
        self.behind = ""
        self.full = False
        self.proposed: list[tuple[bytes, Callable]] = []
        self.barriers: list[Callable] = []
        self.sent: list[tuple[str, bytes]] = []
        self.members: tuple[int, dict[str, int]] | None = None
        self.sinks: list[FakeSink] = []
        self.applied_index = 1
        self.snapshot_index = 0
        self.backlog = 0
        self.log_room = self.awaited = self.kept_free = 0
        self.usage: DiskUsage | None = None
        self.lacking: dict[str, int] = {}
        self.known = {name: self.hello(name)}
        self.transfers: list[tuple[str | None, Callable]] = []
        self.application: Replica

    def hello(self, name: str) -> Hello:
        return Hello(
            0, 0, name, 100 + len(name) + ord(name[-1]), 7, 1, 1, NEWEST_VERSION, f"{name}:1"
        )

    def propose(self, payload: bytes, done) -> None:
        self.proposed.append((payload, done))

    def entries(self) -> list[Entry]:
        """Return the proposed entries, without the nonce in the first entry of a term."""
        nonce = Attach((self.known[self.name].boot_id,))
        found = (decode_entry(payload) for payload, _ in self.proposed)
        return [Entry(e.stamp_ms, tuple(c for c in e.commands if c != nonce)) for e in found]

    def commit(self, number: int | None = None) -> None:
        """Apply the oldest proposals, as consensus would."""
        for _ in range(len(self.proposed) if number is None else number):
            payload, done = self.proposed.pop(0)
            self.applied_index += 1
            done(Applied(self.applied_index, self.application.apply(self.applied_index, payload)))

    def fail(self, failure: Failure) -> None:
        proposed, self.proposed = self.proposed, []
        for _, done in proposed:
            done(failure)

    def raise_floor(self, index: int, *, is_caught_up: bool, is_closed: bool) -> None:
        self.serving_floor = ServingFloor(is_caught_up, is_closed, index)

    def read_barrier(self, done) -> None:
        self.barriers.append(done)

    def status(self) -> ConsensusStatus:
        at = self.applied_index
        peers = tuple(
            PeerStatus(peer, self.connected, at - (peer == self.behind), 0) for peer in self.peers
        )
        snapshot = self.snapshot_index
        return ConsensusStatus(
            self.name, self.role, self.term, None, at, at, at, at, snapshot, peers
        )

    def has_recent_quorum(self) -> bool:
        return self.quorum_reachable()

    def quorum_reachable(self) -> bool:
        return self.reachable

    def set_configuration(self, members, *, is_recorded: bool) -> None:
        pass

    def addresses(self):
        return {}

    def set_members(self, cluster_id: int, disks, version: int = 0, name: str = "") -> None:
        self.members = (cluster_id, dict(disks))
        self.cluster_name = name

    def known_peers(self):
        return self.known

    def disk_usage(self):
        return self.usage

    def awaited_disk_bytes(self):
        return self.awaited

    def keep_disk_free(self, size: int) -> None:
        self.kept_free = size

    def keep_log(self, limit_bytes: int) -> None:
        self.log_room = limit_bytes

    def storing_peers(self):
        reported = {peer: self.application.fitness(peer) for peer in self.peers if self.connected}
        return {
            peer: self.lacking.get(peer, 0)
            for peer, it in reported.items()
            if it.is_active and not it.is_hung and it.space is not Space.FULL
        }

    def lagging_followers(self):
        return self.lacking

    def begin_snapshot(self):
        self.sinks.append(FakeSink(self))
        return self.applied_index, self.sinks[-1]

    def send_to_peer(self, peer: str, payload: bytes, *, bulk: bool = False) -> bool:
        takes = self.takes_messages and not (bulk and self.full)
        if takes:
            self.sent.append((peer, payload))
        return takes

    def successor(self) -> None:
        return None

    def transfer_leadership(self, to, done) -> None:
        self.transfers.append((to, done))


class FakeRuntime:
    def __init__(self) -> None:
        self.time = 100.0
        self.woken = 0
        self.events: list[str] = []
        self.step = 0.0
        self.loop = ManualLoop(self.now)
        self.scheduler = self.loop.scheduler

    def now(self) -> float:
        self.time += self.step
        return self.time

    def unix_time(self) -> float:
        return 1_800_000_000.5

    def random(self) -> float:
        return 0.25

    def wake(self) -> None:
        self.woken += 1

    def wake_in(self, seconds: float) -> None:
        self.time += seconds
        self.woken += 1

    def event(self, text: str, *, warning: bool = False) -> None:
        self.events.append(text)

    def counters(self) -> dict[str, int]:
        return {"fsyncs": 7}


class Rig:
    """One replica, its consensus and its doors."""

    def __init__(
        self, name: str = "n1", limits: ReplicaLimits | None = None, state_mib: int = 512
    ) -> None:
        self.runtime = FakeRuntime()
        self.host_problems = []
        self.consensus = FakeConsensus(name, tuple({"n1", "n2", "n3"} - {name}))
        self.replica = Replica(
            name,
            self.runtime,
            self.consensus,
            host_problems=lambda: self.host_problems,
            election_ms=500,
            limits=limits,
            request_limits=RequestLimits(state_bytes=state_mib << 20),
        )
        self.consensus.application = self.replica
        self.replica.serving.on_barrier()  # otherwise the replica starts a barrier of its own

    @property
    def deadline(self) -> float:
        return self.runtime.time + 5.0

    def lead(self) -> None:
        self.consensus.role = Role.LEADER
        self.replica.on_leading(1)

    def bootstrap(self, version: int = NEWEST_VERSION) -> None:
        """Form the cluster, as the first leader's entry does."""
        members = tuple(
            Member(name, number, version) for number, name in enumerate(("n1", "n2", "n3"), 1)
        )
        self.consensus.applied_index += 1
        index = self.consensus.applied_index
        entry = Entry(None, (Bootstrap(42, members, ApplyLimits()), Upgrade(version)))
        self.replica.apply(index, encode_entry(entry))

    def load(self, other: Rig, index: int):
        """Load a snapshot of the state of `other`, without adopting it."""
        frozen = other.replica.machine.freeze()
        loading = self.replica.begin_load(Source(b"".join(frozen.blocks()), index))
        frozen.release()
        while not loading.step():
            pass
        return loading

    def install(self, other: Rig) -> None:
        index = self.consensus.applied_index = other.consensus.applied_index
        self.replica.adopt(self.load(other, index), index)

    def settle(self, kind) -> list:
        """Let the leader finish its own work; return the commands of a kind that it proposed."""
        seen = []
        for _ in range(10):
            self.tick(1.0)
            seen += [each for entry in self.consensus.entries() for each in entry.commands]
            self.consensus.commit()
        return [each for each in seen if isinstance(each, kind)]

    def set_disk(self, free_mib: int, files_mib: int = 0) -> None:
        self.consensus.usage = DiskUsage(free_mib << 20, files_mib << 20)
        self.replica.resources.check_disk()

    def submit(self, command) -> list:
        """Submit a command; return a list that gets the outcome."""
        outcomes: list = []
        self.replica.submit(command, self.deadline, outcomes.append)
        return outcomes

    def tick(self, seconds: float = 0.0) -> None:
        self.runtime.time += seconds
        self.replica.tick()
        self.replica.expire()
        self.runtime.loop.fire_timers()
        self.runtime.loop.iterate()


@pytest.fixture
def rig() -> Rig:
    """A replica that leads a formed cluster."""
    rig = Rig()
    rig.bootstrap()
    rig.lead()
    return rig


@pytest.fixture
def follower() -> Rig:
    """A replica that follows n2 in a formed cluster."""
    rig = Rig()
    rig.bootstrap()
    rig.replica.on_following("n2", 1, "heard n2")
    return rig


@pytest.fixture
def make_rig() -> type[Rig]:
    return Rig


@pytest.fixture
def harness() -> LockHubHarness:
    """A lock hub, driven by hand."""
    return LockHubHarness()


@pytest.fixture
def held(harness: LockHubHarness) -> LockHubHarness:
    """... whose lock is held by somebody elsewhere."""
    harness.apply(acquire(b"holder"))
    harness.apply(Confirm(b"holder"))
    return harness
