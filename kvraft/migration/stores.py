"""Connects to both stores of an import or export, and checks that they are the intended ones."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from kvraft.migration.access import Access
from kvraft.migration.choices import Choices
from kvraft.migration.comparison import Comparison
from kvraft.migration.connection import Connection, CopyFailed
from kvraft.migration.journal import Journal
from kvraft.migration.leases import LeaseKeeper, SourceLeases
from kvraft.migration.lineage import forget_doubtful_records
from kvraft.migration.reading import Source, count_of
from kvraft.migration.reporter import Reporter
from kvraft_client._policy.failures import OLDER_NODE
from kvraft_client.errors import KvraftError
lazy from kvraft_client import Client
lazy from kvraft_client._results.leases import LeaseSummary


@contextmanager
def connected(
    source: Access, target: Access, timeout_s: float | None
) -> Iterator[tuple[Connection, Connection, LeaseKeeper]]:
    """Yield the connections to the source and the target, and a `LeaseKeeper` for the target."""
    with (
        Connection(source, timeout_s) as reading,
        Connection(target, timeout_s) as writing,
        Connection(target, timeout_s) as renewing,
        LeaseKeeper(writing, renewing) as keeper,
    ):
        yield reading, writing, keeper


def begin(
    kv: Client,
    source: Connection,
    target: Connection,
    choices: Choices,
    *,
    etcd_option: str,
    reporter: Reporter,
    metadata: Sequence[tuple[str, str]] = (),
) -> Comparison:
    """Choose the revision to copy, and read the journal.

    `etcd_option` names the source of etcd's addresses in messages. `metadata` is sent with every
    write.
    """
    count_of(target, choices.prefix)
    keys = Source(source, choices.prefix)
    if source.cluster_id == target.cluster_id:
        raise CopyFailed(
            f"{etcd_option} and --endpoints name the same cluster: {_direction(etcd_option)}"
        )
    leases = SourceLeases(source, _leases_of(kv, etcd_option))
    journal = Journal(keys, target, metadata)
    forget_doubtful_records(keys, target, journal)
    comparison = Comparison(keys, target, journal, choices, leases, reporter=reporter)
    if not choices.prefix:
        comparison.leases.add_all(reporter)
    return comparison


def _leases_of(kv: Client, etcd_option: str) -> list[LeaseSummary]:
    """Return kvraft's leases. Raise CopyFailed if `kv` reaches etcd instead."""
    try:
        return list(kv.leases.list())
    except KvraftError as error:
        if error.reason != OLDER_NODE:
            raise
        # The store has answered a call of etcd's API, but lacks kvraft's API.
        raise CopyFailed(f"--endpoints names an etcd cluster: {_direction(etcd_option)}") from error


def _direction(etcd_option: str) -> str:
    return f"give etcd's addresses to {etcd_option}, and kvraft's to --endpoints"
