"""Raises the target's revision above every source revision that a client may remember."""

from typing import NamedTuple

from kvraft.core.format.limits import REVISION_LEAP
from kvraft.etcd import migration_pb2
from kvraft.migration.comparison import Comparison
from kvraft.migration.connection import (
    COMPACTED,
    FUTURE,
    PERMISSION_DENIED,
    Connection,
    Rejected,
)
from kvraft.migration.plan import Plan
from kvraft.migration.reading import range_of
from kvraft_client.errors import KvraftError
lazy from kvraft_client import Client


class Separation(NamedTuple):
    is_raised: bool
    """Whether the revision was raised, which needs the right `operate`."""
    is_compacted: bool
    """Whether a watch that resumes from one of etcd's revisions gets an error."""


def separate(kv: Client, comparison: Comparison, plan: Plan) -> Separation:
    """Raise kvraft's revision, and compact its history if that cannot disturb other programs.

    The new revision exceeds etcd's by `REVISION_LEAP`. That margin covers the revisions that etcd
    issues until the final import, so that a later import need not rewrite the unchanged keys.
    """
    revision, compacts = comparison.source.revision + REVISION_LEAP, _may_compact(comparison, plan)
    try:
        kv.raise_revision(revision)
    except KvraftError as error:
        if error.reason != "PERMISSION_DENIED":
            raise
        return Separation(is_raised=False, is_compacted=False)
    if compacts:
        comparison.target.compact(revision)
    return Separation(is_raised=True, is_compacted=compacts or _has_compacted(comparison))


def hides_deletions(comparison: Comparison, plan: Plan) -> bool:
    """Return whether a watch could resume from one of etcd's revisions after `separate`.

    Such a watch would miss the deletions that etcd has made since that revision.
    """
    return not (_may_compact(comparison, plan) or _has_compacted(comparison))


def takes_versions(target: Connection) -> bool:
    """Return whether this user may write versions and revisions, as only administrators may."""
    try:
        target.import_keys(migration_pb2.ImportKeysRequest(), ())
    except Rejected as error:
        if error.text != PERMISSION_DENIED:
            raise
        return False
    return True


def bump_for_etcd(comparison: Comparison) -> int | None:
    """Return the amount by which `etcdutl` must raise etcd's revision, or None if it has done so.

    The amount includes a margin for the revisions that kvraft issues until its last client has
    switched to etcd.
    """
    return None if _has_compacted(comparison) else comparison.source.revision + REVISION_LEAP


def _may_compact(comparison: Comparison, plan: Plan) -> bool:
    return not comparison.source.prefix or comparison.choices.compact or not plan.is_target_in_use()


def _has_compacted(comparison: Comparison) -> bool:
    """Return whether the target refuses a watch that resumes from the source's revision."""
    request = range_of(comparison.source.prefix)
    request.revision, request.count_only = comparison.source.revision + 1, True
    try:
        comparison.target.range(request)
    except Rejected as error:
        if error.text not in (COMPACTED, FUTURE):
            raise
        return error.text == COMPACTED
    return False
