"""A node's data directory: whose it is, one process at a time, and its reserve of disk space."""

import json
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass

from kvraft.storage.disk import TEMPORARY, Closeable, Disk
from kvraft.storage.errors import (
    NEWER_ADVICE,
    DamagedFile,
    DiskFailed,
    DiskFull,
    MissingIdentity,
    StorageError,
    WrongDirectory,
)
from kvraft.storage.node_metadata import (
    METADATA_FILES,
    MetadataFiles,
    committed_index,
    read_metadata,
)
from kvraft.storage.record import read_file, replace_file
from kvraft.storage.set_aside import is_set_aside, set_aside, was_cut_short
from kvraft.storage.small_file import SmallFile

BALLAST_BYTES = 16 << 20
"""Given up after ENOSPC: enough to recover, take a snapshot's first steps and drop old segments."""

_IDENTITY = "identity"
_IDENTITY_KIND = 0x49
_CLUSTER = "cluster"
"""A file of its own: version 0.2 ignores it, but would call a new field in another file damage."""
_CLUSTER_KIND = 0x4E
_LOCK = "LOCK"
_BALLAST = "ballast"
_WAL = "wal"
_SNAPSHOTS = "snapshots"
_DATA = (_IDENTITY, _CLUSTER, *METADATA_FILES, _WAL, _SNAPSHOTS)
"""What is set aside. The identity goes first: without it, no version starts on the rest."""
_HARMLESS = frozenset({_LOCK, _IDENTITY + TEMPORARY, "lost+found"})
"""What a directory may hold and still be empty: leavings of a crash before its identity was
durable (nothing was promised then), and what mkfs puts at the root of a volume."""


@dataclass(frozen=True, slots=True)
class DirectoryIdentity:
    """Who a data directory belongs to; ids are 63-bit, 0 means not known yet."""

    node_name: str
    cluster_id: int
    disk_id: int
    rejoining: bool
    origin: int


class DataDirectory:
    """An open, locked data directory."""

    def __init__(self, disk: Disk, path: str, lock: Closeable, identity: DirectoryIdentity) -> None:
        """Use `open`."""
        self._disk = disk
        self._lock = lock
        self.path = path
        self.identity = identity
        self._identity = SmallFile(disk, path, _IDENTITY, _IDENTITY_KIND)
        self.facts = MetadataFiles(disk, path, identity.disk_id)
        """What it must not forget besides."""
        self._cluster = SmallFile(disk, path, _CLUSTER, _CLUSTER_KIND)
        self.small_files = (self._identity, self._cluster, *self.facts.files)
        self.wal_path = f"{path}/{_WAL}"
        self.snapshot_path = f"{path}/{_SNAPSHOTS}"
        self.ballast_path = f"{path}/{_BALLAST}"

    @classmethod
    def open(
        cls, disk: Disk, path: str, node_name: str, *, rejoin: bool, new_disk_id: int
    ) -> "DataDirectory":
        """Create or open, and lock.

        Raises AlreadyLocked, WrongDirectory (another node's, or not empty where it must be) or
        DamagedFile. A new directory's identity is durable on return, before anything else is.
        """
        disk.makedirs(path)
        lock = disk.lock(f"{path}/{_LOCK}")
        try:
            if was_cut_short(disk, path):
                _set_aside(disk, path)
            identity = _opened(disk, path, node_name, rejoin=rejoin, new_disk_id=new_disk_id)
            return cls(disk, path, lock, identity)
        except BaseException:
            lock.close()
            raise

    def save_identity(self, identity: DirectoryIdentity) -> None:
        """Replace the identity, atomically and durably (blocking)."""
        self._identity.replace(_encoded(identity))
        self.identity = identity

    @property
    def cluster_name(self) -> str:
        """The name that the members of its cluster have agreed on; empty: none yet."""
        return (self._cluster.payload or b"").decode()

    def save_name(self, name: str) -> None:
        """Save that name if it is new, atomically and durably (blocking)."""
        if name != self.cluster_name:
            self._cluster.replace(name.encode())

    def require_in_place(self) -> None:
        """Raise WrongDirectory if the path leads to no data any more, or to other data."""
        with suppress(DamagedFile, DiskFailed):  # there, but unreadable
            if identity_of(self._disk, self.path).disk_id != self.identity.disk_id:
                raise WrongDirectory(f"{self.path}: other data was put there while the node ran")

    def ensure_ballast(self, size: int = BALLAST_BYTES) -> bool:
        """Allocate the reserve if it is not there; False if there is no space for it.

        It leaves as much free: what a full disk was given back is not taken away again at once.
        """
        if self._disk.exists(self.ballast_path):
            if self._disk.size(self.ballast_path) == size:
                return True
            self._disk.remove(self.ballast_path)  # a crash cut its allocation short
        if self._disk.free_bytes(self.path) < 2 * size:
            return False
        try:
            self._disk.allocate(self.ballast_path, size)
        except DiskFull:
            self.release_after_enospc()
            return False
        self._disk.sync_dir(self.path)
        return True

    def release_after_enospc(self) -> bool:
        """Give the reserve back to the file system; False if there was none."""
        if not self._disk.exists(self.ballast_path):
            return False
        self._disk.remove(self.ballast_path)
        self._disk.sync_dir(self.path)
        return True

    def close(self) -> None:
        """Unlock."""
        self._lock.close()


class DamagedDirectory:
    """A locked data directory that may be damaged, and what it still says of itself."""

    def __init__(self, disk: Disk, path: str) -> None:
        """Raises WrongDirectory, AlreadyLocked. What cannot be read is 0, or empty."""
        self._disk = disk
        self.path = path
        self.wal_path = f"{path}/{_WAL}"
        self.snapshot_path = f"{path}/{_SNAPSHOTS}"
        self.cluster_id = self.disk_id = self.committed_index = 0
        self.stopped = ""
        """Why its node must not run before an operator has decided."""
        with suppress(DamagedFile):
            identity = identity_of(disk, path)
            self.cluster_id, self.disk_id = identity.cluster_id, identity.disk_id
        self._lock = disk.lock(f"{path}/{_LOCK}")
        with suppress(DamagedFile):
            self.stopped = read_metadata(disk, path).stopped
        with suppress(DamagedFile):
            self.committed_index = committed_index(disk, path, self.disk_id or None)

    @property
    def lacks_bytes(self) -> int:
        """How much more free space its data would need a second time."""
        disk = self._disk
        folders = [each for each in (self.wal_path, self.snapshot_path) if disk.exists(each)]
        size = sum(disk.size(f"{each}/{name}") for each in folders for name in disk.listdir(each))
        return max(size - disk.free_bytes(self.path), 0)

    def set_aside(self) -> str:
        """Leave an empty directory, which rejoins; return where the data is now."""
        return _set_aside(self._disk, self.path)

    def close(self) -> None:
        """Unlock."""
        self._lock.close()


def _set_aside(disk: Disk, path: str) -> str:
    return set_aside(disk, path, (*_DATA, *(name + TEMPORARY for name in _DATA)))


def identity_of(disk: Disk, path: str) -> DirectoryIdentity:
    """Read whose directory this is without opening it; WrongDirectory where it is nobody's."""
    if not disk.exists(f"{path}/{_IDENTITY}"):
        raise WrongDirectory(f"{path}: this is not the data directory of a node")
    return _read(disk, path)


def _opened(
    disk: Disk, path: str, node_name: str, *, rejoin: bool, new_disk_id: int
) -> DirectoryIdentity:
    names = disk.listdir(path)
    if _IDENTITY not in names:
        return _created(disk, path, node_name, names, rejoin=rejoin, new_disk_id=new_disk_id)
    identity = _read(disk, path)
    if identity.node_name != node_name:
        raise WrongDirectory(
            f"{path}: this directory belongs to {identity.node_name}, not to {node_name}",
            "check --name and --data-dir",
        )
    # A process killed before its own directory fsync left a name that only the cache knows.
    disk.sync_dir(path)
    return identity


def _created(
    disk: Disk,
    path: str,
    node_name: str,
    names: Sequence[str],
    *,
    rejoin: bool,
    new_disk_id: int,
) -> DirectoryIdentity:
    if any(map(is_set_aside, names)):
        rejoin = True  # whatever the settings say now: its former data has voted
        names = [name for name in names if not is_set_aside(name) and name != _BALLAST]
    _refuse_a_folder_beside(disk, path, names)
    strange = [name for name in names if name not in _HARMLESS]
    if strange:
        raise MissingIdentity(
            f"{path}: no identity file, but the directory is not empty (it holds {strange[0]})",
            "if it was this node's, keep it for inspection and start on an empty directory with "
            "--rejoin",
        )
    identity = DirectoryIdentity(
        node_name=node_name, cluster_id=0, disk_id=new_disk_id, rejoining=rejoin, origin=0
    )
    replace_file(disk, path, _IDENTITY, kind=_IDENTITY_KIND, payload=_encoded(identity))
    return identity


def _refuse_a_folder_beside(disk: Disk, path: str, names: Sequence[str]) -> None:
    """A node that is told a folder too deep or too high would start empty, beside its data."""
    parent = path.rstrip("/").rpartition("/")[0]
    for other in (parent, *(f"{path}/{name}" for name in names)):
        owner = None
        with suppress(StorageError, ValueError):  # else it is somebody else's, as is lost+found
            if other and disk.exists(f"{other}/{_IDENTITY}"):
                owner = _read(disk, other).node_name
        if owner is not None:
            raise WrongDirectory(f"{path}: the data of {owner} is in {other}", "check --data-dir")


def _encoded(identity: DirectoryIdentity) -> bytes:
    return (json.dumps(asdict(identity), sort_keys=True, indent=1) + "\n").encode()


def _read(disk: Disk, path: str) -> DirectoryIdentity:
    file = f"{path}/{_IDENTITY}"
    fields = json.loads(read_file(disk, file, kind=_IDENTITY_KIND))
    try:
        return DirectoryIdentity(**fields)
    except TypeError as error:
        problem = f"its fields are not those of an identity ({error})"
        raise DamagedFile(file, 0, problem, NEWER_ADVICE) from error
