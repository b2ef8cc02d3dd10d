"""Fills a simulated cluster with secret data, switches its access control on, and restores it from
a backup.
"""

from collections.abc import Sequence
from contextlib import closing
from typing import Final, NamedTuple

from kvraft.core.format import commands as c
from kvraft.core.format.access_commands import (
    AddToken,
    AddUser,
    Grant,
    Mode,
    SetAccess,
    SetQuota,
    SetRole,
    Verb,
    token_digest,
)
from kvraft.core.format.results import Refused
from kvraft.core.format.versions import NEWEST_VERSION
from kvraft.datadir.open_disk import open_contents, restore
from kvraft.replica.outcomes import Answer, RequestFailure
from kvraft.storage.directory import DataDirectory
from kvraft_sim.checks.serving import ADMIN_TOKEN, RECOVERY, ServingChecks
from kvraft_sim.checks.serving_reads import BACKUP, LEASE_ID, SECRET
from kvraft_sim.cluster.applied_log import AppliedEntry
from kvraft_sim.cluster.handlers import application
from kvraft_sim.cluster.node import Settings, SimulatedNode
from kvraft_sim.cluster.node_log import DATA
from kvraft_sim.cluster.world import World
from kvraft_sim.model.store import Model

CLOSE: Final = SetAccess(Mode.ON)
_NAME: Final = SECRET.decode()
_HOUR_MS: Final = 3_600_000
DATA_AND_USERS: Final[Sequence[c.Command]] = (
    c.LeaseGrant(_HOUR_MS, LEASE_ID),
    *(c.Put(SECRET + b"/%d" % number, SECRET * 50, LEASE_ID) for number in range(4)),
    c.Acquire(b"holder", (SECRET,), lease_id=LEASE_ID),
    c.Confirm(b"holder"),
    SetQuota(SECRET, max_keys=1_000),
    SetRole(_NAME, (Grant.of_prefix(Verb.READ, SECRET),)),
    AddUser(_NAME, ("admin",)),
    AddToken(_NAME, token_digest(ADMIN_TOKEN)),
    *(c.Put(SECRET + b"/%d" % number, SECRET * 50) for number in range(4, 24)),
)
"""The commands that create the data and users before access control is switched on. Replicating
them takes several AppendEntries messages.
"""
_BACKUP_FILE: Final = "/backup"


def apply(world: World, checks: ServingChecks, command: c.Command) -> None:
    """Submit a command to the leader of a healthy cluster, until the leader accepts it.

    After an attempt with an unknown outcome, the store may refuse the command as a duplicate.
    """
    outcomes: list[Answer | RequestFailure] = []
    failed: list[c.Outcome] = []

    def is_applied() -> bool:
        if not outcomes:
            return False
        if isinstance(last := outcomes.pop(), Answer):
            assert c.Outcome.UNKNOWN in failed or not isinstance(last.result, Refused), last
            return True
        failed.append(last.outcome)
        submit()
        return False

    def submit() -> None:
        checks.submit(world[world.leader() or world.names[0]], command, outcomes.append)

    submit()
    world.until(is_applied)


def await_newest_version(world: World) -> None:
    nodes = world.running()
    world.until(lambda: all(application(it).store.version == NEWEST_VERSION for it in nodes))


def fill(world: World, checks: ServingChecks) -> None:
    """Write the data and create the administrator, but leave access control off."""
    await_newest_version(world)
    for command in DATA_AND_USERS:
        apply(world, checks, command)


class Backup(NamedTuple):
    """The backup of a former cluster, and the log entries that it includes."""

    file: bytes
    entries: Sequence[AppliedEntry]

    def restore(self, node: SimulatedNode) -> None:
        """Prepare an empty disk as `--restore` does."""
        disk = node.disk
        with closing(disk.create(_BACKUP_FILE)) as file:
            file.write(self.file)
        new_disk_id = node.rng.below(1 << 52) | 1
        directory = DataDirectory.open(disk, DATA, node.name, rejoin=False, new_disk_id=new_disk_id)
        restore(open_contents(disk, directory), _BACKUP_FILE)
        directory.close()
        disk.kill()

    def restore_model(self, model: Model) -> None:
        """Bring a new model to the state of the restored cluster."""
        for applied in self.entries:
            model.apply(applied.index, applied.entry)
        model.restore()


def backup_of_a_former_cluster(*, is_closed: bool) -> Backup:
    """Simulate a filled single-node store, and take a backup before or after `access on`."""
    with World(1, 0, Settings(replica=True)) as world:
        checks = ServingChecks(world)
        world.boot()
        fill(world, checks)
        if is_closed:
            apply(world, checks, CLOSE)
        reply = checks.ask(world["A"], BACKUP, RECOVERY)
        world.until(lambda: reply.is_over)
        checks.close()
    assert reply.error is None, reply.error
    assert not world.violations, world.invariants.violations
    log, last = world.shared.applied_log, reply.messages[0].index
    file = b"".join(each.chunk for each in reply.messages)
    return Backup(file, [log.at[index] for index in log.indexes if index <= last])
