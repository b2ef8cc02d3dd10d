"""Opens or creates a node's data directory."""

import contextlib
import dataclasses
import hashlib
import logging
import secrets
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

from kvraft.config.server import ServerConfig
from kvraft.consensus.log.journal import Journal
from kvraft.consensus.log.pickles import NO_OP, payload_of
from kvraft.consensus.log.records import FIRST_INDEX, Entry
from kvraft.consensus.membership.diagnostics import REMOVED_ADVICE, STOPPED_ADVICE
from kvraft.core.format.access_commands import Mode
from kvraft.core.format.commands import Bootstrap, Command
from kvraft.core.format.encoding import decode_entry
from kvraft.core.format.layouts import CodecError, UnknownCommandError
from kvraft.core.machine import StateMachine
from kvraft.core.snapshot import StateLoader, restored
from kvraft.formats import etcd_snapshot
from kvraft.formats.text_file import COMPRESSED
from kvraft.problems import COPY_ADVICE, INCOMPLETE_BACKUP
from kvraft.replica.cluster.restores import clock_problem
from kvraft.storage.directory import DataDirectory, identity_of
from kvraft.storage.disk import Disk, OsDisk, Reader
from kvraft.storage.errors import (
    AlreadyLocked,
    DamagedFile,
    DiskFull,
    Removed,
    StorageError,
    WrongDirectory,
)
from kvraft.storage.read_only import ReadOnlyDisk
from kvraft.storage.snapshot_file import SnapshotFile, verify_backup
from kvraft.storage.snapshots import SnapshotStore, remove_snapshots
from kvraft.storage.wal import WriteAheadLog

logger = logging.getLogger("kvraft")

RESTORED_INDEX = 2
"""Log index given to a restored snapshot. An empty log already has a placeholder at index 1."""
ANOTHER_BACKUP = "use another backup"
UNPACKED_OR_ANOTHER = (
    f"if the file is packed or encrypted, unpack or decrypt it; otherwise {ANOTHER_BACKUP}"
)
"""Advice shown for a damaged backup file, in place of the usual advice to rejoin the cluster."""
GONE = (
    "the data in %s is gone: it was deleted, moved or unmounted while the node was running; put "
    "it back, or start the node with --rejoin if other members have the data"
)
"""Logged when a node exits and its data directory has disappeared."""
NAMES_ADVICE = (
    "list the original names in --peers (addresses may change; replace a lost machine under its "
    "old name with --rejoin); to change the names, use `kvraft member` once all nodes run this "
    "version, or save a backup and start a new cluster with --restore"
)
GROWING = "--single (to add members, set --peer-listen and run `kvraft member add`)"


@dataclass(frozen=True, slots=True)
class OpenDisk:
    disk: Disk
    directory: DataDirectory
    wal: WriteAheadLog
    snapshots: SnapshotStore

    def free_bytes(self) -> int:
        return self.disk.free_bytes(self.directory.path)

    def idle_s(self) -> float:
        """Return the wall-clock seconds since this node last recorded a commit."""
        return time.time() - Path(self.directory.path, "committed").stat().st_mtime

    def prepare_for_the_next_start(self) -> None:
        """Before exit, report a missing data directory, and free reserved space if needed."""
        # The node is already exiting, and an error here must not hide the original cause.
        with contextlib.suppress(Exception):
            try:
                identity_of(self.disk, self.directory.path)
            except WrongDirectory:
                logger.critical(GONE, self.directory.path)
            if self.free_bytes() == 0:
                self.directory.release_after_enospc()

    def close(self) -> None:
        self.directory.close()


def open_disk(config: ServerConfig) -> OpenDisk:
    """Open or create a data directory. Raises StorageError with advice for the operator."""
    disk = OsDisk()
    path = str(config.data_dir)
    directory = DataDirectory.open(
        disk,
        path,
        config.name,
        rejoin=config.rejoin,
        new_disk_id=secrets.randbits(63) | 1,
        restore=config.restore is not None,
    )
    with contextlib.ExitStack() as on_failure:
        on_failure.callback(directory.close)
        refuse_stopped(directory)
        check_name(directory, config.cluster)
        if config.join is None:
            names = config.peers or {config.name}
            check_members(disk, directory, names, has_port=config.peer_listen is not None)
        else:
            refuse_single(directory)
        if directory.has_unfinished_restore:
            _discard_unfinished_restore(disk, directory, config)
        if config.rejoin:
            prepare_rejoin(disk, directory)
        opened = _using_reserve(directory, lambda: open_contents(disk, directory))
        is_disposable = config.disposable_data
        _using_reserve(directory, lambda: directory.detect_copy(is_disposable=is_disposable))
        if config.restore is not None:
            restore(opened, str(config.restore), config.restore_offset_s)
        directory.end_restore()
        if not directory.ensure_ballast():
            logger.warning("not enough free disk space to create the reserve file in %s", path)
        on_failure.pop_all()
    return opened


def _using_reserve[T](directory: DataDirectory, step: Callable[[], T]) -> T:
    """Run a step of the startup. If the disk is full, delete the reserve file, and repeat it."""
    try:
        return step()
    except DiskFull:
        if not directory.release_after_enospc():
            raise
    logger.warning(
        "the disk of %s is full: deleted the reserve file so that the node can start",
        directory.path,
    )
    return step()


def _discard_unfinished_restore(disk: Disk, directory: DataDirectory, config: ServerConfig) -> None:
    """Remove what a restore has written, or refuse a start that could bootstrap an empty store.

    A rejoining node may start, because it serves nothing until it has data. In a container, the
    node must be running to be given the backup again.
    """
    if config.restore is None:
        fact = f"{directory.path}: the restore of a backup did not finish"
        if not config.rejoin:
            raise WrongDirectory(
                fact, "start the node with --restore again, or empty the directory for a new store"
            )
        logger.warning(
            "%s, so this node has no data; repeat the restore, unless another member has "
            "finished it",
            fact,
        )
    remove_snapshots(disk, directory.snapshot_path)


def refuse_stopped(directory: DataDirectory) -> None:
    """Refuse to start a node that was removed, or that halted to protect its data."""
    if directory.facts.metadata.is_removed:
        raise Removed(f"{directory.path}: {directory.identity.node_name} {REMOVED_ADVICE}")
    name, reason = directory.identity.node_name, directory.facts.metadata.stopped
    if reason:
        raise StorageError(f"{directory.path}: {name} stopped because {reason}", STOPPED_ADVICE)


def open_idle(disk: Disk, path: str, if_it_runs: str) -> DataDirectory:
    """Open a stopped node's data directory. Raises WrongDirectory if the node is running."""
    name = identity_of(disk, path).node_name
    try:
        if isinstance(disk, ReadOnlyDisk):
            return DataDirectory.open_to_read(disk, path)
        return DataDirectory.open(disk, path, name, rejoin=False, new_disk_id=0)
    except AlreadyLocked as error:
        raise WrongDirectory(f"{path}: {name} is running: {if_it_runs}") from error


def resume(path: str) -> str:
    """Allow a node that halted to protect its data to start again; return why it had halted.

    Raises WrongDirectory if the node had not halted for such a reason.
    """
    with closing(open_idle(OsDisk(), path, "there is nothing to resume")) as directory:
        metadata = directory.facts.metadata
        if metadata.is_removed:
            refuse_stopped(directory)
        if not metadata.stopped:
            name = directory.identity.node_name
            raise WrongDirectory(f"{path}: there is nothing to resume, as {name} did not halt")
        directory.facts.save(dataclasses.replace(metadata, stopped=""))
        return metadata.stopped


def check_name(directory: DataDirectory, cluster: str) -> None:
    """Reject a --cluster name that differs from the name stored in the data directory."""
    path, name = directory.path, directory.cluster_name
    if name and cluster not in ("", name):
        raise WrongDirectory(
            f"{path} has data of the cluster {name}, but --cluster is {cluster}; a cluster cannot "
            "be renamed",
            COPY_ADVICE,
        )


def check_members(
    disk: Disk, directory: DataDirectory, peers: Collection[str], *, has_port: bool = True
) -> None:
    """Reject a --peers list that differs from the stored members, which could cause split brain.

    This also prevents turning a single-node store into a cluster with --peers. The check is skipped
    for a node that listens for peers and already has the addresses of several members on disk.
    """
    facts = directory.facts
    if directory.identity.cluster_id and not facts.metadata.members:
        # A directory written by kvraft 0.1 has no member list in its node metadata.
        found = _members_on_disk(open_contents(disk, directory))
        facts.save(dataclasses.replace(facts.metadata, members=found))
    recorded, rejoins = facts.metadata.addresses, directory.identity.rejoining
    sizes = len(recorded), len(facts.metadata.members), 1 + len(facts.metadata.given)
    has_had_peers = recorded and max(sizes) > 1
    if has_port and (has_had_peers or (rejoins and len(peers) > 1)):
        return  # skip the check, because the members may have changed since they were stored
    members = recorded or facts.metadata.members
    if len(peers) == 1 and not members and directory.has_log:
        raise WrongDirectory(
            f"cannot use --single: the node in {directory.path} was rejoining a larger cluster",
            "start the node with --join and the peer address of a member",
        )
    if not members or set(members) == set(peers):
        return
    names = ", ".join(sorted(members))
    # A single node can commit writes on its own, so check it even if it has no cluster ID yet.
    if 1 in (len(members), len(peers)):
        option = GROWING if len(members) == 1 else "--peers, --join or --peer-listen"
        raise WrongDirectory(
            f"{directory.path} has data of a cluster with the members {names}",
            f"start the node as before, with {option}. Alternatively, save a backup and load it "
            "into a new directory with --restore",
        )
    if directory.identity.cluster_id:
        raise WrongDirectory(
            f"--peers lists {', '.join(sorted(peers))}, but the members of this cluster are "
            f"{names}",
            NAMES_ADVICE,
        )


def refuse_single(directory: DataDirectory) -> None:
    """Reject --join if the directory belongs to a single-node store, which would never join."""
    metadata = directory.facts.metadata
    if (
        len(metadata.members) == 1
        and len(metadata.addresses) <= 1
        and not directory.identity.rejoining
    ):
        raise WrongDirectory(
            f"cannot use --join: {directory.path} holds the data of a single-node store",
            "start the node with --single, or join with an empty directory",
        )


def _members_on_disk(opened: OpenDisk) -> Mapping[str, int]:
    current = opened.snapshots.current
    members = [] if current is None else [*load_state(current).store.members.values()]
    if not members:
        journal = Journal(opened.wal)
        for entry in journal.read_range(0, len(journal)):
            commands = [] if entry.command == NO_OP else _commands(entry)
            members = [m for each in commands if isinstance(each, Bootstrap) for m in each.members]
            if members:
                break
    return {member.name: member.disk_id for member in members}


def _commands(entry: Entry) -> Sequence[Command]:
    return decode_entry(bytes(payload_of(entry.command))).commands


def prepare_rejoin(disk: Disk, directory: DataDirectory) -> None:
    """Mark an empty data directory as having lost its data, so that the node copies it from peers.

    A marked node does not vote. A node that has begun to bootstrap a cluster is therefore never
    marked. Otherwise, if all nodes crashed during bootstrap, no voters would be left.
    """
    identity = directory.identity
    if identity.rejoining:
        return
    if not (identity.cluster_id or identity.origin or directory.facts.metadata.members):
        log = Journal(open_contents(disk, directory).wal)
        if log.last_index == FIRST_INDEX:
            directory.save_identity(dataclasses.replace(identity, rejoining=True))


def open_contents(disk: Disk, directory: DataDirectory) -> OpenDisk:
    """Open the log and the snapshots, and repair the effects of a crash."""
    snapshots = SnapshotStore.open(disk, directory.snapshot_path)
    wal = WriteAheadLog.open(disk, directory.wal_path, disk_id=directory.identity.disk_id)
    if directory.identity.cluster_id and not wal.sequence:
        # An empty log on a cluster member means that votes and acknowledged entries were lost.
        raise DamagedFile(
            directory.wal_path, 0, "the log is missing, but the node is a cluster member"
        )
    return OpenDisk(disk, directory, wal, snapshots)


def restore(opened: OpenDisk, path: str, offset_s: int = 0) -> None:
    """Install a backup as the initial state of a new cluster. `offset_s` is added to the clock."""
    identity = opened.directory.identity
    if identity.origin and identity.cluster_id == 0:
        # An earlier start restored the backup, but the new cluster has not been bootstrapped yet.
        try:
            is_another = identity.origin != _origin_of(verify_backup(opened.disk, path))
        except StorageError:
            logger.warning("cannot read %s to verify that it is the backup restored earlier", path)
            return
        if is_another:
            raise WrongDirectory(
                f"{opened.directory.path} was restored from a different backup than {path}, or by "
                "another release",
                "to restore this backup, start the node on an empty directory",
            )
        return
    if identity.cluster_id or opened.wal.sequence or opened.snapshots.current is not None:
        raise WrongDirectory(
            f"{opened.directory.path}: --restore needs an empty directory, but this one holds the "
            f"data of {identity.node_name}",
            "start without --restore, or choose an empty directory",
        )
    opened.directory.begin_restore()  # before loading, in which the node can run out of memory
    try:
        backup, state = read_backup(opened.disk, path)
    except DamagedFile as error:
        raise WrongDirectory(
            f"--restore: {error.fact}", f"{error.advice}; nothing was restored"
        ) from error
    revision = state.store.revision
    machine = restored(state, index=RESTORED_INDEX)
    unix_ms = int(time.time() * 1000)
    if problem := clock_problem(identity.node_name, machine.store, unix_ms, offset_s):
        raise StorageError(
            f"--restore: {problem.fact}",
            f"{problem.advice}. Then repeat the restore; nothing was restored",
        )
    writer = opened.snapshots.create(RESTORED_INDEX, 0, b"")
    frozen = machine.freeze()
    for block in frozen.blocks():
        writer.write(block)
    frozen.release()
    writer.commit()
    opened.directory.save_identity(dataclasses.replace(identity, origin=_origin_of(backup)))
    keys, mode = len(machine.store.keys), described_mode(machine)
    level = logging.INFO if machine.store.access.mode is Mode.ON else logging.WARNING
    logger.log(level, "restored %d keys, revision %d, from %s; %s", keys, revision, path, mode)
    if backup.label.is_incomplete:
        logger.warning("%s", INCOMPLETE_BACKUP)


def described_mode(state: StateMachine) -> str:
    """Return the access mode of a backup's state, and what it means for a restored cluster."""
    if (mode := state.store.access.mode) is Mode.ON:
        return "access control is on"
    return (
        f"access control is {'off' if mode is Mode.OFF else 'in a dry run'}, so a "
        "restored node serves anybody unless it runs with --require-access-control"
    )


def _origin_of(backup: SnapshotFile) -> int:
    """Return a non-zero fingerprint of a backup and of the procedure that restores it.

    Releases before 0.5 restore a different state from the same backup, so their fingerprint differs
    too.
    """
    digest = hashlib.blake2b(backup.digest, digest_size=8, person=b"restore 0.5").digest()
    return int.from_bytes(digest) >> 1 | 1


def read_backup(disk: Reader, path: str) -> tuple[SnapshotFile, StateMachine]:
    """Read a backup and its state. Raises DamagedFile if it is incomplete or not a backup."""
    head = disk.read(path, 0, max(etcd_snapshot.HEAD_BYTES, *map(len, COMPRESSED)))
    if etcd_snapshot.is_etcd_database(head):
        raise StorageError(f"{path} {etcd_snapshot.UNREADABLE}", etcd_snapshot.ADVICE)
    for start, program in COMPRESSED.items():
        if head.startswith(start):
            raise StorageError(f"{path} is compressed with {program}", "unpack it first")
    try:
        backup = verify_backup(disk, path)
        return backup, load_state(backup)
    except DamagedFile as error:
        if error.needs_rejoin:  # rejoining the cluster cannot repair a backup file
            error.needs_rejoin = False
            error.advice = ANOTHER_BACKUP if error.offset else UNPACKED_OR_ANOTHER
        raise


def load_state(backup: SnapshotFile) -> StateMachine:
    """Load a snapshot's state. Raises StorageError if it is damaged or needs a newer kvraft."""
    loader = StateLoader()
    try:
        for block in backup.blocks():
            loader.feed(block)
        return loader.finish()
    except UnknownCommandError as error:
        raise StorageError(f"{backup.path} needs a newer kvraft: {error}") from error
    except CodecError as error:
        problem = f"the content is not a valid kvraft state: {error}"
        raise DamagedFile(backup.path, 0, problem, ANOTHER_BACKUP) from error
