"""Splits the writes of an import into transactions."""

from collections.abc import Iterable, Iterator

BYTES = 1 << 20
"""Maximum bytes per transaction, below the 1.5 MiB request limit. A larger entry is sent alone."""


def batches[T](sized: Iterable[tuple[T, int]], max_items: int) -> Iterator[list[T]]:
    """Group items, each given with its size in bytes, into lists that fit in one transaction."""
    batch: list[T] = []
    total = 0
    for item, size in sized:
        if batch and (len(batch) == max_items or total + size > BYTES):
            yield batch
            batch, total = [], 0
        batch.append(item)
        total += size
    if batch:
        yield batch
