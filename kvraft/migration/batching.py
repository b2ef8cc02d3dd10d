"""Divides a plan's puts into requests, and builds the requests."""

from collections.abc import Iterable, Iterator, Sequence
from itertools import groupby
from operator import attrgetter

from kvraft.core.format.limits import IMPORTED_KEYS, RequestLimits
from kvraft.etcd import kv_pb2, migration_pb2
from kvraft.migration.batches import BYTES
from kvraft.migration.comparison import Step
from kvraft.migration.journal import OPERATIONS
from kvraft.migration.revision_map import RevisionMap

TIED_KEYS = IMPORTED_KEYS - 1
TIED_BYTES = RequestLimits().key_bytes + RequestLimits().value_bytes
"""Limits on the imported keys that share a revision. They leave room for the journal's key."""
NESTED_OPERATIONS = 64
NESTED_KEYS = 32 * NESTED_OPERATIONS
"""Maximum keys in a transaction. etcd's limit of 128 applies to the sum of its two list lengths."""


def revision_batches(puts: Iterable[Step], max_keys: int) -> Iterator[list[Step]]:
    """Group puts that are sorted by `rank`, and keep those of one rank together.

    A rank that exceeds the limits of a request is divided into batches of its own.
    """
    batch: list[Step] = []
    total = 0
    for _, rank in groupby(puts, attrgetter("rank")):
        parts = list(_parts(rank))
        steps, size = parts[0]
        if batch and (len(parts) > 1 or len(batch) + len(steps) > max_keys or total + size > BYTES):
            yield batch
            batch, total = [], 0
        if len(parts) > 1:
            yield from (part for part, _ in parts)
        else:
            batch += steps
            total += size
    if batch:
        yield batch


def _parts(rank: Iterable[Step]) -> Iterator[tuple[list[Step], int]]:
    part: list[Step] = []
    total = 0
    for step in rank:
        size = step.size - len(step.key)
        if part and (len(part) == TIED_KEYS or total + size > TIED_BYTES):
            yield part, total
            part, total = [], 0
        part.append(step)
        total += size
    yield part, total


def untied(puts: Iterable[Step]) -> Iterator[Step]:
    """Yield the puts that do not fit into the first request of their rank."""
    for _, rank in groupby(puts, attrgetter("rank")):
        for part, _ in list(_parts(rank))[1:]:
            yield from part


def import_request(
    batch: Sequence[Step], values: Iterator[bytes], revisions: RevisionMap, *, is_untied: bool
) -> migration_pb2.ImportKeysRequest:
    """Build the request for a batch. `is_untied` means that the batch's revision is used up."""
    request = migration_pb2.ImportKeysRequest(base=revisions.of(revisions.end))
    for key, source, target, *_ in batch:
        assert source is not None
        request.keys.add(
            key=key,
            value=next(values),
            lease=source.lease,
            create_revision=revisions.of(source.create_revision),
            mod_revision=revisions.of(source.mod_revision) + is_untied,
            version=source.version,
            seen_revision=0 if target is None else target.mod_revision,
        )
    return request


def transaction(batch: Sequence[Step], values: Iterator[bytes]) -> kv_pb2.TxnRequest:
    """Build a transaction that applies only if the target's keys were not written since being read.

    A key that has expired meanwhile does not fail it.
    """
    request = kv_pb2.TxnRequest()
    if len(batch) > OPERATIONS:
        for start in range(0, len(batch), NESTED_OPERATIONS):
            part = batch[start : start + NESTED_OPERATIONS]
            request.success.add(request_txn=transaction(part, values))
        return request
    for key, source, target, *_ in batch:
        seen = 0 if target is None else target.mod_revision
        compare = request.compare.add(key=key, target=kv_pb2.Compare.MOD)
        compare.result, compare.mod_revision = compare.LESS, seen + 1
        if source is None:
            request.success.add().request_delete_range.key = key
        else:
            put = request.success.add().request_put
            put.key, put.value, put.lease = key, next(values), source.lease
    return request
