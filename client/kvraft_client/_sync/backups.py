# Generated from _async/backups.py by scripts/generate_sync_client.py: do not edit.
"""Downloads a backup, with retries and failover."""

import os
from contextlib import closing
from typing import BinaryIO

from kvraft.v1 import cluster_pb2
from kvraft_client._sync.attempts import AttemptError
from kvraft_client._sync.caller import Caller
from kvraft_client._backends import threads as backend
from kvraft_client._policy.failures import OLDER_NODE, Effect, Failure
from kvraft_client._process.backup_files import target_of
from kvraft_client._results.cluster import SnapshotInfo
from kvraft_client._wire.rpc import SNAPSHOT
from kvraft_client.errors import Unavailable

NO_HISTORY = "the node runs a kvraft version before 2.1, which cannot back up the history"


def download_backup(
    caller: Caller,
    request: cluster_pb2.SnapshotRequest,
    file: str | os.PathLike[str] | BinaryIO,
    whole_s: float,
    retry_s: float,
) -> SnapshotInfo:
    """Save a backup. `ClusterMethods.snapshot` explains the time limits and the errors."""
    target, now = target_of(file), caller.now
    deadline, has_data = now() + whole_s, False

    def download(channel: backend.Channel, _retry_s: float) -> SnapshotInfo:
        nonlocal has_data
        target.restart()
        is_unconfirmed = request.with_history  # an older node ignores that field
        with closing(channel.stream(SNAPSHOT, request, deadline - now())) as parts:
            for part in parts:
                if is_unconfirmed and not part.has_history:
                    raise AttemptError(
                        Failure(
                            "UNIMPLEMENTED",
                            NO_HISTORY,
                            channel.address,
                            sent=True,
                            reason=OLDER_NODE,
                        )
                    )
                has_data, is_unconfirmed = True, False
                target.write(part)
        return backend.run_blocking(target.commit)

    run, left_s = caller.observed(SNAPSHOT, caller.run), whole_s
    try:
        while True:
            began, limit_s, has_data = now(), min(retry_s, left_s), False
            try:
                answer = run(Effect.READ, download, timeout=limit_s, attempt_s=limit_s)
            except Unavailable:
                left_s = deadline - now()
                if not (has_data and now() >= began + retry_s and left_s > 0):
                    raise
            else:
                return answer.result
    finally:
        target.abort()
