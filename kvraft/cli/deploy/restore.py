"""Hands a backup to a node in a container, which restores the backup at its next start.

The container's start script deletes the file as it passes it to the node, so the restore never
recurs. One restored node is enough, because the empty members copy its data.
"""

import os
import shutil
from pathlib import Path
from typing import BinaryIO, Final

from kvraft.cli.deploy.site import DeployError
from kvraft.core.format.access_commands import Mode
from kvraft.datadir.open_disk import read_backup
from kvraft.storage.directory import identity_of
from kvraft.storage.disk import OsDisk
from kvraft.storage.errors import StorageError

STAGED: Final = Path("/var/lib/kvraft/restore.kvraft")


def stage(backup: BinaryIO, data_dir: Path, staged: Path = STAGED, *, has_peer_tls: bool) -> int:
    """Verify and store a backup for a node without data; return the number of its keys."""
    received = staged.with_suffix(".part")
    try:
        identity = identity_of(OsDisk(), str(data_dir))
        if identity.cluster_id or identity.origin:
            raise DeployError(
                f"nothing was restored, because {identity.node_name} has data; a restore needs "
                "empty volumes on all nodes"
            )
        with received.open("wb") as file:
            shutil.copyfileobj(backup, file)
            file.flush()
            os.fsync(file.fileno())
        _, state = read_backup(OsDisk(), str(received))
        if state.store.access.mode is Mode.ON and not has_peer_tls:
            raise DeployError(
                "nothing was restored, because the backup has access control on, and this node's "
                "peer port has no TLS, so anybody could copy the data; restore it into the closed "
                "Compose project or the chart with secure=true, or set KVRAFT_PEER_TLS_CA, "
                "KVRAFT_PEER_TLS_CERT and KVRAFT_PEER_TLS_KEY"
            )
        received.replace(staged)
    except StorageError as error:
        raise DeployError(f"nothing was restored: {error}") from error
    finally:
        received.unlink(missing_ok=True)
        while backup.read(1 << 20):  # `kubectl exec` can hang until all its input has been read
            pass
    return len(state.store.keys)
