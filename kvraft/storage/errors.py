"""What storage can fail with. It stops the node: none of it may be retried or ignored.

Only what a running node fails to read again it can replace, as its memory has all of that.
"""
# ruff: noqa: N818 - the names say what was found ("a damaged log"), as operators read them

REJOIN_ADVICE = (
    "stop this node, keep the directory for inspection, and start the node on an empty directory "
    "with --rejoin"
)
NEWER_ADVICE = "start the version of kvraft that wrote it"


class StorageError(Exception):
    """Base of all storage failures. What was being written then is UNKNOWN until a restart."""

    @property
    def fact(self) -> str:
        """What was found, without the advice for a node that it stops."""
        return str(self)


class DamagedFile(StorageError):
    """Bytes on disk that no crash of this node can explain; names the file and the offset."""

    def __init__(
        self, file: str, offset: int, problem: str, what_to_do: str = REJOIN_ADVICE
    ) -> None:
        self._fact = f"{file} is damaged at offset {offset}: {problem}"
        super().__init__(f"{self._fact}; {what_to_do}")
        self.file = file
        self.offset = offset
        self.what_to_do = what_to_do

    @property
    def fact(self) -> str:
        """See `StorageError`."""
        return self._fact


class DamagedLog(DamagedFile):
    """A hole, a gap or a missing segment in the write-ahead log, other than a torn tail."""


class DamagedSnapshot(DamagedFile):
    """A snapshot or backup file (or CURRENT) that fails its checksums."""


class UnreadableFile(DamagedFile):
    """The device cannot read a file, or the file system finds its own checksum wrong."""

    def __init__(self, file: str, offset: int, reason: str) -> None:
        super().__init__(file, offset, f"it cannot be read from there on ({reason})")


class WrongDirectory(StorageError):
    """The data directory belongs to another node, or is not one that can be used this way."""


class AlreadyLocked(StorageError):
    """Another process has the data directory open."""


NO_BYTES = 16 << 20
"""With more free bytes than this, something else than space must be used up."""


class DiskFull(StorageError):
    """No space, quota or file size limit left; names the path and the free bytes."""

    def __init__(self, path: str, free_bytes: int, operation: str) -> None:
        used_up = "it may be the number of files (df -i), a quota or ulimit -f; "
        super().__init__(
            f"disk full: {operation} of {path} failed with {free_bytes} bytes free; "
            f"{used_up if free_bytes > NO_BYTES else ''}free some space and start the node again"
        )
        self.path = path
        self.free_bytes = free_bytes


class DiskFailed(StorageError):
    """The system refused an operation; after a failed fsync nothing on disk is certain."""

    def __init__(self, path: str, operation: str, reason: str) -> None:
        super().__init__(f"{operation} of {path} failed: {reason}")
        self.path = path
        self.operation = operation


class Removed(StorageError):
    """The data directory is that of a node that was removed from its cluster."""
