"""A command that no node can apply: which one it is, and the ways back to service."""

import re
from contextlib import ExitStack, closing, contextmanager

import pytest

from kvraft.consensus.interface import ApplyError
from kvraft.core.format.commands import (
    KeyRequestId,
    Mutation,
    Put,
    Request,
    Resolve,
)
from kvraft.core.machine import StateMachine
from kvraft.datadir.offline import as_backup, stored_state
from kvraft.datadir.open_disk import open_contents, restore
from kvraft.replica.replica import OwnCommand
from kvraft.storage.directory import DataDirectory
from kvraft_sim.cluster.application import Store
from kvraft_sim.cluster.node import Settings
from kvraft_sim.cluster.node_log import DATA
from kvraft_sim.cluster.world import World
from kvraft_sim.runtime.disk import SimulatedDisk
from kvraft_sim.runtime.patches import replaced
from tests.support.nodes.samples import RIGHTS
from tests.support.nodes.scripted_node import BytesBackup

pytestmark = pytest.mark.tier("slow")

PLAIN = Settings(replica=True)
KEY = b"bad"
IDENTITY = KeyRequestId(b"id")
BAD = [each.command for each in RIGHTS]
LIMIT = 5.0
"""Seconds of simulated time within which clients are served again."""


@contextmanager
def bug(bad, only_on=None):
    """While it is active, no node can apply this command, or one node cannot."""
    with ExitStack() as stack:
        for name in ("_execute", "_decide"):
            works = getattr(StateMachine, name)

            def fails(machine, *given, works=works):
                command = getattr(given[-1], "mutation", given[-1])
                if command == bad and (only_on is None or machine is only_on.ledger.machine):
                    raise ZeroDivisionError("planted")
                return works(machine, *given)

            stack.enter_context(replaced(StateMachine, name, fails))
        yield


def served(world):
    """How long it takes until a write is acknowledged."""
    begun, tries = world.now, []

    def is_served():
        if world.leader() and (not tries or tries[-1].done):
            tries.append(world.write(world.leader()))
        return any(each.acknowledged for each in tries)

    world.until(is_served, LIMIT)
    return world.now - begun


@pytest.fixture
def world():
    with World(settings=PLAIN) as world:
        world.boot("A")
        yield world


def submit(leader, command):
    if isinstance(command, OwnCommand):
        leader.post(lambda: leader.ledger._submit_own(command, lambda _: None))
    else:
        deadline = leader.local_time() + 2.0
        leader.post(lambda: leader.ledger.submit(command, deadline, lambda _: None))


def fail_everywhere(world, bad):
    """Have a majority stop over this command, and stop again after a restart."""
    command = Request(bad, identity=IDENTITY) if isinstance(bad, Mutation) else bad
    submit(world["A"], command)
    for _ in range(2):
        world.until(lambda: len(world.running()) == 1)
        reasons = {node.refusal for node in world.nodes.values() if node.process is None}
        assert len(reasons) == 1
        (reason,) = reasons
        named = type(bad).__name__
        if isinstance(command, Request | Resolve):
            named += " with idempotency key 'id'"
        assert re.fullmatch(
            rf"entry \d+ of term \d+ cannot be applied: ZeroDivisionError: planted, in {named}",
            reason,
        )
        world.restart(*world.names)


def some_writes(world):
    writes = [world.write("A", key=f"k{number}") for number in range(5)]
    world.until(lambda: all(each.acknowledged for each in writes))


def require_equal_states(world):
    """All nodes have what was acknowledged, and the same hash."""
    world.until(world.converged)
    for node in world.nodes.values():
        assert [node.ledger.state.registers.get(f"k{number}") for number in range(5)] == [*"12345"]
        node.ledger.compare_state()


@pytest.mark.parametrize("bad", BAD, ids=lambda each: type(each).__name__)
def test_a_repaired_kvraft_goes_on_by_itself(world, bad):
    some_writes(world)
    with bug(bad):
        fail_everywhere(world, bad)
        world.crash(*world.names)
    world.restart(*world.names)
    assert served(world) < LIMIT
    require_equal_states(world)
    assert set(world.violations) == {"node-stopped"}


def test_a_node_that_alone_fails_comes_back_once_it_is_like_the_others(world):
    some_writes(world)
    bad = Put(KEY, b"1")
    with bug(bad, only_on=world["C"]):
        submit(world["A"], bad)
        for _ in range(2):
            world.until(lambda: world["C"].process is None)
            assert world["C"].refusal.endswith(
                "cannot be applied: ZeroDivisionError: planted, in Put"
            )
            assert served(world) < LIMIT
            world.restart("C")
        world.until(lambda: world["C"].process is None)
    world.restart("C")
    require_equal_states(world)


def restored_disk(name, backup):
    """The disk of a new node that was started with --restore."""
    disk, file = SimulatedDisk(), "backup.kvraft"
    with closing(disk.create(file)) as written:
        written.write(backup)
    directory = DataDirectory.open(disk, DATA, name, rejoin=False, new_disk_id=ord(name))
    with closing(directory):
        restore(open_contents(disk, directory), file)
    return disk


def require_restored(backup):
    """A cluster that begins with this backup serves soon, and has what was acknowledged."""
    with World(settings=PLAIN) as world:
        for node in world.nodes.values():
            node.insert(restored_disk(node.name, backup))
        world.restart(*world.names)
        assert served(world) < LIMIT
        require_equal_states(world)
        assert world.violations == []
        return world["A"].ledger.state.registers


@pytest.mark.parametrize("bad", BAD, ids=lambda each: type(each).__name__)
@pytest.mark.tier("release")
def test_the_state_before_the_entry_can_be_restored(world, bad):
    some_writes(world)
    with bug(bad):
        fail_everywhere(world, bad)
        world.crash(*world.names)
        backups = set()
        for node in world.nodes.values():
            with pytest.raises(ApplyError, match="planted") as told:
                stored_state(node.disk.clone(), DATA)
            stored = stored_state(node.disk.clone(), DATA, told.value.index)
            assert stored.left_out
            backups.add(b"".join(part.chunk for part in as_backup(stored.machine, 0)))
        (backup,) = backups
        require_restored(backup)


def test_a_leader_that_acknowledged_what_the_others_cannot_decode_has_it_in_its_backup(
    world, monkeypatch
):
    some_writes(world)
    decode = Store._decode

    def fails(store, payload):
        if KEY in payload:
            raise ZeroDivisionError("planted")
        return decode(store, payload)

    with monkeypatch.context() as patch:
        patch.setattr(Store, "_decode", fails)
        bad = world.write("A", key=KEY.decode())
        world.until(lambda: [node.name for node in world.running()] == ["A"])
        assert bad.acknowledged
        view = world["A"].ledger.open_backup()
        backup = BytesBackup(b"".join(view.blocks()), view.index, view.revision).file()
    assert require_restored(backup).get(KEY.decode()) == "6"
