"""Scripted tests of the commands of etcd's API, and of the retries that nodes make for them."""

from kvraft.core.commands import LeaseRevoke, Mutation, Outcome, Reason
from kvraft.core.conditions import Operator, Target
from kvraft.core.etcd_commands import (
    Compact,
    Compare,
    EtcdDelete,
    EtcdLeaseGrant,
    EtcdPut,
    EtcdRange,
    EtcdTxn,
)
from kvraft.core.results import EtcdResult
from kvraft.core.versions import NEWEST_VERSION
from kvraft.replica.outcomes import Answer, RequestFailure
from kvraft_chaos.simulation.etcd_frontend import ETCD_SINCE, EtcdFrontend
from kvraft_chaos.simulation.etcd_traffic import YEAR_MS
from kvraft_chaos.simulation.model_watch import ModelWatch
from kvraft_chaos.simulation.schedule import Findings, findings, schedule
from kvraft_chaos.simulation.schedules.clients import DEADLINE, REPLICA, machine, restarted
from kvraft_chaos.simulation.world import World

LARGE_VALUE_BYTES = 3 << 19
EVERYTHING = EtcdRange(b"\0", b"\0")
PUT = EtcdPut(b"k", b"v")

BEFORE_RESTART: tuple[Mutation, ...] = (
    EtcdLeaseGrant(YEAR_MS, 7),
    EtcdLeaseGrant(60_000, 8),
    EtcdPut(b"a", b"1", 7),  # revision 2
    EtcdPut(b"b", b"2"),
    EtcdPut(b"a", b"3", ignore_lease=True),
    EtcdPut(b"a", b"", 7, ignore_value=True),
    EtcdPut(b"absent", b"", ignore_value=True),
    EtcdTxn((Compare(b"a", Target.VALUE, Operator.EQ, b"3", b"c"),), (PUT,)),
    EtcdTxn(
        (),
        (
            EtcdPut(b"c", b"4"),
            EVERYTHING,
            EtcdTxn((Compare(b"c", Target.VERSION, Operator.EQ, 0),), (PUT,)),
            EtcdDelete(b"b", prev_kv=True),
            EtcdRange(b"a", b"\0", revision=2),
        ),
    ),
    Compact(3),
    EtcdTxn((), (PUT, EtcdRange(b"a", revision=2))),
)
AFTER_RESTART: tuple[Mutation, ...] = (
    Compact(3),
    LeaseRevoke(8),
    LeaseRevoke(7),
    EtcdTxn((), (EtcdRange(b"a", b"\0", revision=3),)),
)


class Store:
    """A cluster led by A, whose log and replies are compared with the reference model."""

    def __init__(self, world: World, version: int = NEWEST_VERSION) -> None:
        self._world = world
        watch = ModelWatch(world.shared.applied_log)
        world.shared.applied_log.listeners.append(watch.on_applied)
        self._frontend = EtcdFrontend(world.shared, watch.model)
        self.model = watch.model
        world["C"].command_version = version
        world.boot("A")
        self.await_version(version)

    def await_version(self, version: int) -> None:
        """Wait until all nodes use a cluster version."""
        world = self._world
        world.until(lambda: {machine(world, name).version for name in world.names} == {version})

    def begin(self, mutation: Mutation, seconds: float = DEADLINE) -> list[Answer | RequestFailure]:
        """Submit a mutation to B. Return a list that receives the outcome."""
        node = self._world["B"]
        told: list[Answer | RequestFailure] = []
        deadline = node.local_time() + seconds
        node.post(lambda: self._frontend.write(node, mutation, deadline, told.append))
        return told

    def write(self, mutation: Mutation) -> Answer | RequestFailure:
        """Submit a mutation to B, and wait for the outcome."""
        told = self.begin(mutation)
        self._world.until(lambda: told)
        return told[0]

    def write_all(self, mutations: tuple[Mutation, ...]) -> bool:
        """Run mutations in order, and wait for their reads. Return whether all checks passed."""
        world = self._world
        for mutation in mutations:
            assert isinstance(self.write(mutation), Answer)
            if world.invariants.violations:
                return False
        world.until(lambda: not self._frontend.unfinished)
        return not world.invariants.violations

    def lose_the_answer(self, seconds: float) -> list[Answer | RequestFailure]:
        """Let A apply a write from B, and then kill A before B has heard of the write again."""
        world = self._world
        self.write(EtcdPut(b"opens the session", b""))
        world.network.cut("A", "B")
        told = self.begin(PUT, seconds)
        world.until(lambda: PUT.key in self.model.entries)
        world.crash("A")
        world.reset("A", "B")
        return told


def _is_applied(outcome: Answer | RequestFailure) -> bool:
    return isinstance(outcome, Answer) and isinstance(outcome.result, EtcdResult)


@schedule(settings=REPLICA)
def etcd_commands_and_replies_match_the_model(world: World) -> Findings:
    """All nodes restart from snapshots between the two lists of commands."""
    store = Store(world)
    if store.write_all(BEFORE_RESTART):
        restarted(world)
        store.write_all(AFTER_RESTART)
    return set()


@schedule(settings=REPLICA)
def etcd_commands_wait_for_the_upgrade(world: World) -> Findings:
    """After the upgrade, a follower also accepts a value as large as etcd's limit."""
    store = Store(world, ETCD_SINCE - 1)
    early = store.write(PUT)
    if not isinstance(early, RequestFailure) or early.reason is not Reason.UPGRADE_PENDING:
        return {"not-refused"}
    world.crash("C")
    world["C"].command_version = NEWEST_VERSION
    world.restart("C")
    store.await_version(NEWEST_VERSION)
    large = store.write(EtcdPut(b"large", bytes(LARGE_VALUE_BYTES)))
    return findings(large_value_refused=not _is_applied(large))


@schedule(settings=REPLICA)
def an_etcd_write_outlives_its_leader(world: World) -> Findings:
    """B must learn the result from the next leader."""
    told = Store(world).lose_the_answer(DEADLINE)
    world.until(lambda: told)
    return findings(failover_noticed=not _is_applied(told[0]))


@schedule(settings=REPLICA)
def an_etcd_write_without_a_result_stays_unknown(world: World) -> Findings:
    """No leader follows, so all of B's later attempts are rejected before they are proposed."""
    told = Store(world).lose_the_answer(1.0)
    world.crash("C")
    world.until(lambda: told)
    is_unknown = isinstance(told[0], RequestFailure) and told[0].outcome is Outcome.UNKNOWN
    return findings(not_unknown=not is_unknown)
