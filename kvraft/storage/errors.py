"""What storage can fail with. It stops the node: none of it may be retried or ignored.

Only what a running node fails to read again it can replace, as its memory has all of that.
"""
# ruff: noqa: N818 - the names say what was found ("a damaged log"), as operators read them

_REJOIN = (
    "stop this node, keep the directory for inspection, and start the node on an empty directory "
    "with --rejoin"
)
NEWER_ADVICE = "start the version of kvraft that wrote it"
REJOIN_TAG = "[NEEDS_REJOIN]"
"""Ends the last log line of a node that cannot start because of an error with `needs_rejoin`."""


class AdvisedError(Exception):
    """An error for operators: what was found (`fact`), and what to do about it (`advice`)."""

    needs_rejoin = False
    """Whether the node's data is unusable, so that it must get the data from the other members."""

    def __init__(self, fact: str, advice: str = "") -> None:
        super().__init__(fact)
        self.fact = fact
        self.advice = advice

    def __str__(self) -> str:
        return f"{self.fact}; {self.advice}" if self.advice else self.fact


class StorageError(AdvisedError):
    """Base of all storage failures. What was being written then is UNKNOWN until a restart."""


class DamagedFile(StorageError):
    """Bytes on disk that no crash of this node can explain; names the file and the offset."""

    def __init__(self, file: str, offset: int, problem: str, advice: str = "") -> None:
        """`advice`: what to do if rejoining is not the remedy."""
        super().__init__(f"{file} is damaged at offset {offset}: {problem}", advice or _REJOIN)
        self.file = file
        self.offset = offset
        self.needs_rejoin = not advice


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


class MissingIdentity(WrongDirectory):
    """The data directory has files, but no identity file."""

    needs_rejoin = True


class AlreadyLocked(StorageError):
    """Another process has the data directory open."""


NO_BYTES = 16 << 20
"""With more free bytes than this, something else than space must be used up."""


class DiskFull(StorageError):
    """No space, quota or file size limit left; names the path and the free bytes."""

    def __init__(self, path: str, free_bytes: int, operation: str) -> None:
        used_up = "it may be the number of files (df -i), a quota or ulimit -f; "
        super().__init__(
            f"disk full: {operation} of {path} failed with {free_bytes} bytes free",
            f"{used_up if free_bytes > NO_BYTES else ''}free some space and start the node again",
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
