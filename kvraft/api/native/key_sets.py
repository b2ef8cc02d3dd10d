"""A set of key ranges that a request names."""

from bisect import bisect_right
from collections.abc import Sequence
from typing import Final

from kvraft.api.common.errors import require
from kvraft.core.checks.field_checks import not_within, range_refusal
from kvraft.core.checks.rights import compile_grants
from kvraft.core.format.access_commands import Grant, Verb
from kvraft.core.format.limits import RequestLimits
from kvraft.replica.access.credentials import all_of
from kvraft.v1 import kv_pb2

RANGES_MAX: Final = 256


class KeySet:
    """The keys that a request reads. Raises CallError if the ranges are malformed."""

    def __init__(self, ranges: Sequence[kv_pb2.KeyRange], limits: RequestLimits) -> None:
        require(not_within("ranges", len(ranges), RANGES_MAX))
        grants = [
            Grant(Verb.READ, each.start, each.end if each.HasField("end") else None)
            for each in ranges
        ]
        self.requirement = all_of(grants)
        """The permission to read all keys of the set."""
        for _, start, end in grants:
            require(range_refusal(start, end, limits))
        filled = (each for each in grants if each.end is None or each.start < each.end)
        self.edges = compile_grants(filled)[Verb.READ]
        """The sorted keys at which the merged ranges alternately start and end."""

    def __contains__(self, key: bytes) -> bool:
        return bisect_right(self.edges, key) & 1 == 1

    def spans(self, first: bytes) -> list[tuple[bytes, bytes | None]]:
        """Return the start and end of each merged range, without the keys below `first`."""
        ends: list[bytes | None] = [*self.edges[1::2], None]
        return [
            (max(start, first), end)
            for start, end in zip(self.edges[::2], ends, strict=False)
            if end is None or first < end
        ]
