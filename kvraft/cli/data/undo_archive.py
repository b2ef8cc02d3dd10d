"""The changes for `kvraft undo --archive`."""

from functools import cache
from pathlib import Path

from kvraft.api.native.watches import fill_event
from kvraft.archive.changes import read_changes
from kvraft.archive.timeline import Base, Timeline, timeline_paths
from kvraft.cli.ui.exit_status import print_stderr
from kvraft.core.tables.history import Revision
from kvraft.storage.disk import OsDisk
from kvraft.storage.errors import StorageError
from kvraft.v1 import watch_pb2
from kvraft_client import Event, History
from kvraft_client._records.period import reaches
from kvraft_client._text.moments import Moment, moment_text, unix_ms_of
from kvraft_client._wire.access_messages import time_from
from kvraft_client._wire.events import event_from


def timeline_of(directory: Path, cluster_id: int) -> Timeline:
    """Return the timeline of the cluster that the command has reached. Raises StorageError."""
    warn = cache(lambda text: print_stderr(f"warning: {text}"))
    for path in timeline_paths(OsDisk(), str(directory)):
        timeline = Timeline(OsDisk(), path, warn)
        if any(base.cluster_id == cluster_id for base in timeline.bases()):
            return timeline
    raise StorageError(
        f"{directory} holds no archive of this cluster, {cluster_id:016x}",
        "the revisions of another cluster mean nothing here, even after a restore from it",
    )


def archived_history(timeline: Timeline, live: History, since: Moment) -> History:
    """Complete `live`, the store's history from `since` on, with the older changes of the archive.

    Archived changes include the other keys of their revisions, so that the report can name the
    transactions that an undo reverses only in part. Raises StorageError if a change is missing.
    """
    start, end = live.start, live.end

    def precedes(point: Base | Revision) -> bool:
        if isinstance(since, int):
            return point.revision < since
        return point.unix_ms < unix_ms_of(since)

    def is_wanted(revision: Revision) -> bool:
        keys = (event.key for event in revision.events)
        return any(start <= key and (end is None or key < end) for key in keys)

    found = read_changes(timeline, precedes, is_wanted)
    oldest_time = time_from(found.oldest_unix_ms)
    if found.revision + 1 < live.oldest_revision:
        cause = found.obstacle or "the archiver has stopped, or lags behind"
        raise StorageError(
            f"nothing was written, because the archive ends at revision {found.revision}, and the "
            f"store's history begins only at revision {live.oldest_revision}: {cause}",
            "let the archiver catch up, or import the keys from `kvraft archive restore`",
        )
    if not reaches(found.oldest_revision, oldest_time, since):
        time = "" if oldest_time is None else f" ({moment_text(oldest_time)})"
        raise StorageError(
            "nothing was written, because the archive has all changes only from revision "
            f"{found.oldest_revision}{time} on",
            f"if the mistake is newer, pass --since rev:{found.oldest_revision}; otherwise, import "
            "the keys from `kvraft archive restore` or from a backup",
        )
    events = [each for each in live.events if each.revision > found.revision]
    while found.kept and not precedes(revision := found.kept.pop()):
        events += reversed(_events(revision, live.cluster_id))
    return History(
        tuple(events),
        more=False,
        oldest_revision=found.oldest_revision,
        oldest_time=oldest_time,
        start=start,
        end=end,
        revision=max(found.revision, live.revision),
        complete=True,
    )


def _events(revision: Revision, cluster_id: int) -> list[Event]:
    events = []
    for event in revision.events:
        message = watch_pb2.Event()
        change = revision.revision, event, (revision.user, revision.unix_ms)
        fill_event(message, change, previous=True)
        events.append(event_from(message, cluster_id))
    return events
