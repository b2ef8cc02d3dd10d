"""Connects to both stores of an import or export, and checks that they are the intended ones."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from kvraft.cli.data.migration.access import Access
from kvraft.cli.data.migration.comparison import Comparison
from kvraft.cli.data.migration.connection import Connection, CopyFailed
from kvraft.cli.data.migration.journal import Journal
from kvraft.cli.data.migration.leases import LeaseKeeper, SourceLeases
from kvraft.cli.data.migration.lineage import forget_doubtful_records
from kvraft.cli.data.migration.options import Choices, EtcdOptions
from kvraft.cli.data.migration.reading import Source, count_of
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
    options: EtcdOptions,
    choices: Choices,
    *,
    metadata: Sequence[tuple[str, str]] = (),
) -> Comparison:
    """Choose the revision to copy, and read the journal. `metadata` is sent with every write."""
    count_of(target, choices.prefix)
    keys = Source(source, choices.prefix)
    if source.cluster_id == target.cluster_id:
        raise CopyFailed(
            f"{options.option} and --endpoints name the same cluster: {_direction(options)}"
        )
    leases = SourceLeases(source, _leases_of(kv, options))
    journal = Journal(keys, target, metadata)
    forget_doubtful_records(keys, target, journal)
    comparison = Comparison(keys, target, journal, choices, leases)
    if not choices.prefix:
        comparison.leases.add_all()
    return comparison


def _leases_of(kv: Client, options: EtcdOptions) -> list[LeaseSummary]:
    """Return kvraft's leases. Raise CopyFailed if `kv` reaches etcd instead."""
    try:
        return list(kv.leases.list())
    except KvraftError as error:
        if error.reason != OLDER_NODE:
            raise
        # The store has answered a call of etcd's API, but lacks kvraft's API.
        raise CopyFailed(f"--endpoints names an etcd cluster: {_direction(options)}") from error


def _direction(options: EtcdOptions) -> str:
    return f"give etcd's addresses to {options.option}, and kvraft's to --endpoints"
