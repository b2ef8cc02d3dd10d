"""Tests of archives: a replay of the archived entries must give the nodes' own state."""

from collections.abc import Sequence
from contextlib import closing, suppress

from kvraft.archive.log_file import Batch
from kvraft.archive.replay import replay
from kvraft.consensus.interface import OLDEST_VERSION, EntriesGoneError
from kvraft.consensus.log.reader import JournalReader
from kvraft.core.format.commands import Action, ActionKind, Delete, Put, Update
from kvraft.core.format.etcd_commands import EtcdPut, EtcdRange, EtcdTxn
from kvraft.core.format.prefixes import prefix_end
from kvraft.core.format.results import KeyValue
from kvraft.core.format.versions import NEWEST_VERSION
from kvraft.core.frozen import state_hash
from kvraft.core.snapshot import StateLoader
from kvraft.core.view import StoreView
from kvraft.replica.backup_views import BackupView, BackupViews
from kvraft_sim.cluster.world import World
from kvraft_sim.runtime.patches import Patch, edited
from kvraft_sim.schedules.clients import (
    REPLICA,
    Submission,
    answered,
    digests,
    machine,
    put,
    replica,
)
from kvraft_sim.schedules.locks import lease, take
from kvraft_sim.schedules.scripting import Findings, findings, mutant, schedule
from kvraft_sim.schedules.upgrades import versions

POLL_S = 0.02
NO_LAST_INDEX = 1 << 62


class _Archiver:
    """Takes a base, and then asks every node for as much log as it will give, without a barrier."""

    def __init__(self, world: World, name: str) -> None:
        self._world = world
        view = replica(world, name).open_backup(with_history=True)
        assert isinstance(view, BackupView), view
        with closing(view):
            self._base, self._after = list(view.blocks()), view.index
        self._entries: list[bytes] = []
        self._poll()

    def _poll(self) -> None:
        for node in self._world.running():
            reader, index = replica(self._world, node.name).log_reader(), self._last()
            with suppress(EntriesGoneError):
                self._entries += reader.read(index + 1, NO_LAST_INDEX)
        self._world.scheduler.after(POLL_S, self._poll)

    def _last(self) -> int:
        return self._after + len(self._entries)

    def compare(self) -> Findings:
        """Compare a replay with the nodes, whose stores must be idle."""
        world = self._world
        theirs = set(digests(world))
        store = machine(world, "A").store
        world.until(lambda: self._last() >= store.index)
        loader = StateLoader()
        for block in self._base:
            loader.feed(block)
        replayed = loader.finish()
        for _ in replay(replayed, [Batch(self._after, self._entries, 0, 0)], store.index):
            pass
        *_, ours = state_hash(replayed.freeze())
        return findings(
            hashes_differ=theirs != {ours}, keys_differ=_keys(store) != _keys(replayed.store)
        )


def _keys(store: StoreView) -> Sequence[KeyValue]:
    return store.keys.page(b"", prefix_end(b""), limit=100, max_bytes=1 << 20).entries


@schedule(settings=REPLICA)
def an_archive_replays_a_transaction_that_reads_the_history(world: World) -> Findings:
    """An etcd transaction reads a revision from before the base, and writes a key."""
    world.boot("A")
    answered(world, "A", put("k", 1))
    revision = machine(world, "A").store.revision
    answered(world, "A", Delete(b"k"))
    archiver = _Archiver(world, "A")
    answered(world, "B", EtcdTxn((), (EtcdRange(b"k", b"", revision), EtcdPut(b"copy", b"2"))))
    assert machine(world, "A").store.keys.entry(b"copy") is not None
    return archiver.compare()


@schedule(settings=REPLICA, seeds=(0, 1))
def an_archive_has_no_entry_of_a_deposed_leader(world: World) -> Findings:
    """An isolated leader appends a write that never commits. Leaders then change twice."""
    world.boot("A")
    archiver = _Archiver(world, "A")
    take(world, b"holder", b"lock", lease_id=lease(world))
    answered(world, "A", Put(b"expiring", b"1", ttl_ms=1_000))
    world.cut_off("A")
    Submission(world, "A", put("never", 2))
    world.until(lambda: world.leads("B") or world.leads("C"))
    answered(world, second := "B" if world.leads("B") else "C", put("k", 3))
    world.heal()
    world.run(1.0)
    world.crash(second, power=True)
    world.restart(second)
    world.until(lambda: any(map(world.leads, world.names)))
    world.run(3.0)
    answered(world, "A", put("k", 4))
    return archiver.compare()


@schedule(settings=REPLICA)
def an_archive_replays_the_switch_of_the_cluster_version(world: World) -> Findings:
    """The base has the old version. An update's result depends on the version in use."""
    world["C"].command_version = OLDEST_VERSION
    world.boot("A")
    world.run(5.0)
    assert versions(world) == {OLDEST_VERSION}
    archiver = _Archiver(world, "A")

    def write(key: bytes) -> None:
        answered(world, "B", Update(key, (Action(ActionKind.SET, b'{"price":0.10}'),)))
        answered(world, "B", Update(key, (Action(ActionKind.JSON_ADD, 1, "/n"),)))

    write(b"before")
    world.crash("C")
    world["C"].command_version = NEWEST_VERSION
    world.restart("C")
    world.until(lambda: versions(world) == {NEWEST_VERSION})
    write(b"after")
    return archiver.compare()


# -- Mutants


@mutant(an_archive_replays_a_transaction_that_reads_the_history, "keys-differ")
def base_lacks_the_history() -> Patch:
    """Bug: the base of an archive is an ordinary backup."""
    return edited(BackupViews, "open", "if with_history", "if False")


@mutant(an_archive_has_no_entry_of_a_deposed_leader, "keys-differ")
def uncommitted_entry_is_archived() -> Patch:
    """Bug: a node gives an archiver entries that are not committed."""
    return edited(JournalReader, "read", "journal.commit", "journal.last_index")
