"""Maps etcd's revisions to the revisions that an import has given them in kvraft."""

from bisect import bisect_left
from itertools import accumulate, pairwise

SEGMENTS = 1_000
"""Maximum number of segments in the journal. A later pass rewrites the keys of further segments."""


class RevisionMap:
    """A strictly increasing function, which therefore keeps the order of keys and their ties.

    Each segment of source revisions has one offset. A segment with a higher offset begins whenever
    kvraft has issued other revisions between two writes of the import.
    """

    def __init__(self, numbers: list[int] | None = None) -> None:
        """`numbers` is a result of `encoded`."""
        numbers = numbers or []
        self._ends = list(accumulate(numbers[::2]))
        self._offsets = list(accumulate(numbers[1::2]))

    def encoded(self) -> list[int]:
        segments = [(0, 0), *zip(self._ends[:SEGMENTS], self._offsets, strict=False)]
        return [new[at] - old[at] for old, new in pairwise(segments) for at in (0, 1)]

    @property
    def end(self) -> int:
        """The highest source revision that is mapped, or 0."""
        return self._ends[-1] if self._ends else 0

    def of(self, revision: int) -> int:
        """Return the target revision for a source revision. Above `end`, it is provisional."""
        if not self._ends:
            return revision
        return revision + self._offsets[bisect_left(self._ends, min(revision, self.end))]

    def extend(self, end: int, target_revision: int) -> None:
        """Map the further revisions up to `end`, which has become `target_revision`."""
        offset = target_revision - end
        if self._offsets[-1:] == [offset]:
            self._ends[-1] = end
        else:
            self._ends.append(end)
            self._offsets.append(offset)

    def truncate(self, end: int) -> None:
        """Forget the revisions above `end`, which must be mapped."""
        last = bisect_left(self._ends, end)
        self._ends[last:] = [end]
        del self._offsets[last + 1 :]
