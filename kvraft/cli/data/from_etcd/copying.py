"""The second and the third pass of an import: writes the keys, and verifies them."""

from collections.abc import Callable, Iterator, Sequence

from kvraft.cli.data.batches import batches
from kvraft.cli.data.from_etcd.comparison import Comparison, Keys
from kvraft.cli.data.from_etcd.connection import ImportFailed
from kvraft.cli.data.from_etcd.reading import Pair
from kvraft.cli.ui.output import count_of_keys
from kvraft.etcd import kv_pb2

OPERATIONS = 128
"""Maximum keys per transaction, which is the limit of etcd's API."""


class Copier:
    """Writes to kvraft what the comparison finds to be missing."""

    def __init__(self, comparison: Comparison, metadata: Sequence[tuple[str, str]]) -> None:
        """`metadata` is sent with every write."""
        self._comparison, self._metadata = comparison, metadata
        self.loaded = self.deleted = 0
        self.is_writing = False
        """Whether a transaction is in flight, or ended without a response."""

    def copy(self, advance: Callable[[], None]) -> None:
        for batch in self._batches(advance):
            self.is_writing = True
            # The comparisons fail if an earlier attempt was applied, or if another client has
            # changed a key. `verify` tells these cases apart.
            self._comparison.target.txn(_transaction(batch), self._metadata)
            self.is_writing = False
            deleted = sum(pair.source is None for pair in batch)
            self.loaded += len(batch) - deleted
            self.deleted += deleted

    def verify(self, advance: Callable[[], None]) -> None:
        """Read both stores again. Raise ImportFailed unless all values and leases are equal."""
        wrong = Keys()
        for pair, kind in self._comparison.pairs(advance):
            if not self._comparison.is_accepted(kind):
                wrong.add(pair.key)
        if wrong:
            raise ImportFailed(
                f"the verification found a difference in {count_of_keys(wrong.count)} ({wrong}): "
                "stop the other programs that write to kvraft"
            )

    def _batches(self, advance: Callable[[], None]) -> Iterator[list[Pair]]:
        queued: list[tuple[int, Pair]] = []

        def sized() -> Iterator[tuple[Pair, int]]:
            for pair, kind in self._comparison.pairs(advance):
                if not self._comparison.needs_write(kind):
                    continue
                key, source, _ = pair
                if source is not None and _is_in_queue(key, source.lease):
                    queued.append((source.create_revision, pair))
                else:
                    yield pair, 2 * len(key) + (0 if source is None else len(source.value))

        yield from batches(sized(), OPERATIONS)
        for _, pair in sorted(queued):
            yield [pair]


def _is_in_queue(key: bytes, lease_id: int) -> bool:
    """Return whether a key belongs to a lock or an election, whose keys end with their lease ID.

    The oldest of these keys holds the lock. They must therefore be created one by one, in their
    original order, or a waiter would become a second holder.
    """
    return bool(lease_id) and key.endswith((b"/%x" % lease_id, b"/%d" % lease_id))


def _transaction(batch: Sequence[Pair]) -> kv_pb2.TxnRequest:
    """Build a transaction that applies only if kvraft's keys are as the comparison saw them."""
    request = kv_pb2.TxnRequest()
    for key, source, target in batch:
        seen = 0 if target is None else target.mod_revision
        request.compare.add(key=key, target=kv_pb2.Compare.MOD, mod_revision=seen)
        if source is None:
            request.success.add().request_delete_range.key = key
        else:
            put = request.success.add().request_put
            put.key, put.value, put.lease = key, source.value, source.lease
    return request
