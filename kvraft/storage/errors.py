"""Storage errors. They stop the node, and must never be retried or ignored.

Only damage found by the background file check is not fatal: the node repairs it from memory.
"""
# ruff: noqa: N818 - the exceptions are named after the problem, such as DamagedLog

_REJOIN = (
    "stop this node, keep the directory for inspection, and start the node on an empty directory "
    "with --rejoin"
)
NEWER_ADVICE = "start the version of kvraft that wrote it"
REJOIN_TAG = "[NEEDS_REJOIN]"
"""Tag on a node's last log line if its data is unusable and it must rejoin the cluster."""


class AdvisedError(Exception):
    """An error for operators, with separate fields for the problem and the suggested fix."""

    needs_rejoin = False
    """Whether the node's data is unusable, so that it must get the data from the other members."""

    def __init__(self, fact: str, advice: str = "") -> None:
        super().__init__(fact)
        self.fact = fact
        self.advice = advice

    def __str__(self) -> str:
        return f"{self.fact}; {self.advice}" if self.advice else self.fact


class StorageError(AdvisedError):
    """Base class of storage errors. The outcome of a write in progress is unknown until restart."""


class DamagedFile(StorageError):
    """File corruption that a crash cannot explain, with the file name and offset."""

    def __init__(self, file: str, offset: int, problem: str, advice: str = "") -> None:
        """The default `advice` tells the operator to rejoin with an empty data directory."""
        super().__init__(f"{file} is damaged at offset {offset}: {problem}", advice or _REJOIN)
        self.file = file
        self.offset = offset
        self.needs_rejoin = not advice


class DamagedLog(DamagedFile):
    """A damaged record or missing segment in the write-ahead log, other than a torn tail."""


class LogGap(DamagedLog):
    """The newest segment lacks a synced record at `offset`, but has later records.

    A file copy of a running node can have such a gap: the copy reads preallocated zeros, and the
    node then overtakes it. A write that the disk has lost looks the same.
    """


class DamagedSnapshot(DamagedFile):
    """A snapshot or backup file is missing, corrupt, or not the file that was expected."""


class UnreadableFile(DamagedFile):
    """The device cannot read a file, or the file system reports a checksum error."""

    def __init__(self, file: str, offset: int, reason: str) -> None:
        super().__init__(file, offset, f"the rest of the file cannot be read ({reason})")


class WrongDirectory(StorageError):
    """The data directory belongs to another node, or cannot be used with the given options."""


class MissingIdentity(WrongDirectory):
    """The data directory has files, but lacks the file that says which node owns it."""

    needs_rejoin = True


class AlreadyLocked(StorageError):
    """Another process has the data directory open."""


NO_BYTES = 16 << 20
"""If ENOSPC occurs with more free bytes than this, inodes or a quota are the likely cause."""


class DiskFull(StorageError):
    """A write failed because disk space, a quota or the file size limit is exhausted."""

    def __init__(self, path: str, free_bytes: int, operation: str) -> None:
        used_up = "the cause may be the inode limit (df -i), a quota or ulimit -f;"
        super().__init__(
            f"disk full: {operation} of {path} failed with {free_bytes} bytes free",
            f"{used_up if free_bytes > NO_BYTES else ''}free some space and start the node again",
        )
        self.path = path
        self.free_bytes = free_bytes


class DiskFailed(StorageError):
    """A file operation failed. After a failed fsync, the file's content on disk is uncertain."""

    def __init__(self, path: str, operation: str, reason: str) -> None:
        super().__init__(f"{operation} of {path} failed: {reason}")
        self.path = path
        self.operation = operation


class Removed(StorageError):
    """The data directory belongs to a node that was removed from its cluster."""
