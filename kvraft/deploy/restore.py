"""Hands a backup to a node in a container, which restores the backup at its next start.

The container's start script deletes the file as it passes it to the node, so the restore never
recurs. One restored node is enough, because the empty members copy its data.
"""

import os
import shutil
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import BinaryIO, Final

from kvraft.config.values import CLOCK_OFFSET, ConfigError
from kvraft.core.format.access_commands import Mode
from kvraft.core.snapshot import restored
from kvraft.datadir.open_disk import read_backup
from kvraft.deploy.site import DeployError
from kvraft.replica.cluster.restores import clock_problem
from kvraft.storage.directory import identity_of
from kvraft.storage.disk import OsDisk
from kvraft.storage.errors import StorageError

STAGED: Final = Path("/var/lib/kvraft/restore.kvraft")
_OFFSET: Final = "KVRAFT_RESTORE_OFFSET_S"


def check(backup: BinaryIO, variables: Mapping[str, str]) -> int:
    """Verify that this node could restore a backup once it is empty; return the number of keys."""
    with _refusals(backup), NamedTemporaryFile() as received:
        return _receive(backup, Path(received.name), variables)


def stage(
    backup: BinaryIO, data_dir: Path, variables: Mapping[str, str], staged: Path = STAGED
) -> int:
    """Verify and store a backup for a node without data; return the number of its keys."""
    with _refusals(backup):
        identity = identity_of(OsDisk(), str(data_dir))
        if identity.cluster_id or identity.origin:
            raise DeployError(
                f"{identity.node_name} has data; a restore needs empty volumes on all nodes"
            )
        received = staged.with_suffix(".part")
        try:
            received.touch(0o600)
            keys = _receive(backup, received, variables)
            received.replace(staged)
        finally:
            received.unlink(missing_ok=True)
    return keys


@contextmanager
def _refusals(backup: BinaryIO) -> Iterator[None]:
    try:
        yield
    except (ConfigError, DeployError, StorageError) as error:
        raise DeployError(f"nothing was restored: {error}") from error
    finally:
        while backup.read(1 << 20):  # `kubectl exec` can hang until all its input has been read
            pass


def _receive(backup: BinaryIO, received: Path, variables: Mapping[str, str]) -> int:
    """Write a backup to a file, and refuse it if the node must not or would not restore it.

    `variables` is the environment of the node's container, which holds its settings.
    """
    with received.open("wb") as file:
        shutil.copyfileobj(backup, file)
        file.flush()
        os.fsync(file.fileno())
    _, state = read_backup(OsDisk(), str(received))
    store = restored(state).store
    if store.access.mode is Mode.ON and not variables.get("KVRAFT_PEER_TLS_CA"):
        raise DeployError(
            "the backup has access control on, and this node's peer port has no TLS, so anybody "
            "could copy the data; restore it into the closed Compose project or the chart with "
            "secure=true, or set KVRAFT_PEER_TLS_CA, KVRAFT_PEER_TLS_CERT and KVRAFT_PEER_TLS_KEY"
        )
    assert CLOCK_OFFSET.read is not None
    offset_s = CLOCK_OFFSET.read(variables.get(_OFFSET) or "0", option=_OFFSET)
    if problem := clock_problem("this node", store, int(time.time() * 1000), offset_s):
        raise DeployError(f"{problem.fact}; {problem.advice}")
    return len(store.keys)
