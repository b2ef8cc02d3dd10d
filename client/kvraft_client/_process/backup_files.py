"""Backup files: written under another name until complete and synced."""

import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import BinaryIO
lazy import secrets

from kvraft.v1 import cluster_pb2
from kvraft_client._process import platforms
from kvraft_client.errors import InvalidRequest, Unavailable
lazy from kvraft_client._results.cluster import SnapshotInfo


class SnapshotFile:
    """Writes a backup to `FILE.*.partial`, and renames it on `commit`. An existing FILE stays
    intact until then.
    """

    def __init__(self, path: str | os.PathLike[str]) -> None:
        """Open the temporary file that receives the backup until it is complete."""
        if not os.fspath(path):
            raise InvalidRequest("the backup path is empty: pass the path of a file")
        self.path = Path(path)
        # Look for a trailing slash in the original string, because `Path` removes trailing slashes.
        if platforms.names_a_directory(os.fspath(path)):
            raise InvalidRequest(f"cannot write {path}: the path names a directory, not a file")
        if not self.path.name or (self.path.exists() and not self.path.is_file()):
            # The path must be a regular file. Otherwise, renaming the finished backup to this path
            # could replace a device such as /dev/null.
            raise InvalidRequest(f"cannot write {self.path}: it exists and is not an ordinary file")
        # Resolve symbolic links, so that the backup replaces the link's target rather than the
        # link. The temporary file gets a random name, so that concurrent backups do not share a
        # file.
        self._target = Path(os.path.realpath(path))
        name = f"{self._target.name}.{secrets.token_hex(4)}.partial"
        self._partial = self._target.with_name(name)
        self._first, self._written = cluster_pb2.SnapshotResponse(), 0
        try:
            # Make the backup readable only by its owner, because it contains all keys and values.
            private = os.open(self._partial, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
            self._file: BinaryIO = os.fdopen(private, "wb")
        except FileNotFoundError as error:
            text = f"cannot write {self.path}: directory {self._target.parent} does not exist"
            raise InvalidRequest(text) from error
        except OSError as error:
            raise InvalidRequest(f"cannot write {self._partial}: {error.strerror}") from error

    def restart(self) -> None:
        """Discard the partial download before a retry, which receives a different snapshot."""
        self._file.seek(0)
        self._file.truncate()
        self._written = 0

    def write(self, part: cluster_pb2.SnapshotResponse) -> None:
        """Append one chunk. The first chunk carries the snapshot's metadata."""
        if self._written == 0:
            self._first = part
        with self._naming_the_file():
            self._file.write(part.chunk)
        self._written += len(part.chunk)

    def commit(self) -> SnapshotInfo:
        """Verify the length, fsync the file, and rename it. Blocks on disk I/O."""
        first, written = self._first, self._written
        if written == 0 or (first.total_bytes and written != first.total_bytes):
            raise Unavailable(
                f"the backup is incomplete: only {written} of {first.total_bytes} bytes were "
                "received"
            )
        with self._naming_the_file():
            self._file.flush()
            platforms.sync_file(self._file.fileno())
            self._file.close()
        self._partial.replace(self._target)
        platforms.sync_directory(self._target.parent)
        return SnapshotInfo(
            str(self.path), first.index, first.revision, written, first.is_incomplete
        )

    @contextmanager
    def _naming_the_file(self) -> Iterator[None]:
        """Add the backup's file name to any OSError that is raised in the `with` block."""
        try:
            yield
        except OSError as error:
            raise OSError(error.errno, error.strerror, str(self._partial)) from error

    def abort(self) -> None:
        """Remove the incomplete backup file. Does nothing if the backup was committed."""
        # Ignore errors, because closing flushes the buffer, which fails again if the disk is still
        # full.
        with suppress(OSError):
            self._file.close()
        self._partial.unlink(missing_ok=True)


class SnapshotStream:
    """Writes a backup to a stream such as a pipe, which cannot be rewound."""

    def __init__(self, stream: BinaryIO) -> None:
        """Write to `stream`, which stays open."""
        self._stream = stream
        self._info = SnapshotInfo("-", 0, 0, 0)
        self._total = 0

    def restart(self) -> None:
        """Raise Unavailable if a download is retried after data was already written to the
        stream.
        """
        if self._info.size_bytes:
            raise Unavailable(f"{self._broken_off()}; save it again")

    def write(self, part: cluster_pb2.SnapshotResponse) -> None:
        """Write one chunk. The first chunk carries the snapshot's metadata."""
        if not self._info.size_bytes:
            self._info = SnapshotInfo("-", part.index, part.revision, 0, part.is_incomplete)
            self._total = part.total_bytes
        self._stream.write(part.chunk)
        size_bytes = self._info.size_bytes + len(part.chunk)
        self._info = replace(self._info, size_bytes=size_bytes)

    def commit(self) -> SnapshotInfo:
        """Verify the length and flush the stream."""
        if not self._info.size_bytes or (self._total and self._info.size_bytes != self._total):
            raise Unavailable(f"{self._broken_off()}; save it again")
        self._stream.flush()
        return self._info

    def _broken_off(self) -> str:
        written = f"{self._info.size_bytes} of {self._total or 'all'} bytes"
        return f"the backup is incomplete: the connection was lost after {written}"

    def abort(self) -> None:
        """Do nothing, because data written to a stream cannot be removed."""


def target_of(file: str | os.PathLike[str] | BinaryIO) -> SnapshotFile | SnapshotStream:
    """Return the backup writer for a path or a stream."""
    return SnapshotFile(file) if isinstance(file, str | os.PathLike) else SnapshotStream(file)
