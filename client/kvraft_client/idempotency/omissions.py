"""Searches for the parameters and fields that a call has gained, if its record does not name them.

The search hashes the call without each combination of the candidates. A combination is a bit mask,
and all work that does not depend on it is done once.
"""

import json
from collections.abc import Iterator, Mapping, Sequence
from hashlib import sha256
from itertools import combinations, zip_longest
from typing import Any

from kvraft_client.idempotency.fingerprints import ModelReader, json_of

Omitted = Mapping[int, Sequence[str]]
"""Names to leave out, by the `id()` of their model or of the dictionary of arguments."""

COMBINATIONS_MAX = 20_000
"""Maximum number of combinations that are tried for one call."""
BYTES_MAX = 400_000_000
"""Maximum number of bytes that are hashed for one call. Large arguments get fewer combinations."""
_START = "\0"
"""Marks the start of a JSON object's members. JSON text never contains this character."""


def likely_additions(groups: Sequence[Sequence[int]]) -> Iterator[int]:
    """Yield every combination of the bits, from the smallest to the largest.

    A deployment usually appends names to a declaration, so every second combination consists of the
    last bits of the groups.
    """
    bits = [bit for group in groups for bit in group]
    sizes = range(1, len(bits) + 1)
    anywhere = (sum(each) for size in sizes for each in combinations(bits, size))
    appended = (each for size in sizes for each in _ends(groups, size))
    for pair in zip_longest(anywhere, appended):
        yield from filter(None, pair)


def _ends(groups: Sequence[Sequence[int]], size: int) -> Iterator[int]:
    if not size:
        yield 0
    elif size <= sum(map(len, groups)):
        first, *others = groups
        for taken in range(min(size, len(first)), -1, -1):
            end = sum(first[len(first) - taken :])
            yield from (end | each for each in _ends(others, size - taken))


class RequestText:
    """The text that the `request` hash covers, split at the names that may be left out.

    Args:
        arguments: The arguments that are compared.
        choices: The name of each candidate, by its bit.
    """

    def __init__(self, arguments: dict[str, Any], choices: Mapping[int, Omitted]) -> None:
        self._pieces: list[tuple[int, str]] = []
        for name, value in sorted(arguments.items()):
            mask = sum(bit for bit, it in choices.items() if name in it.get(id(arguments), ()))
            whole = json.loads(json_of(value, ModelReader()))
            variants = {
                bit: json.loads(json_of(value, ModelReader(each)))
                for bit, each in choices.items()
                if id(arguments) not in each
            }
            self._add(mask, f"{name}=")
            self._split(mask, whole, variants)
            self._add(mask, "\n")
        self.size = sum(len(text) for _, text in self._pieces)

    def digest(self, combination: int) -> str:
        """Return the `request` hash without the names of a combination."""
        text = "".join([text for mask, text in self._pieces if not mask & combination])
        text = text.replace(f"{_START}, ", "").replace(_START, "")
        return sha256(text.encode()).hexdigest()[:32]

    def _add(self, mask: int, text: str) -> None:
        if self._pieces and self._pieces[-1][0] == mask:
            text = self._pieces.pop()[1] + text
        self._pieces.append((mask, text))

    def _split(self, mask: int, value: Any, variants: dict[int, Any]) -> None:
        """Add JSON data. `variants` holds the same data without each candidate."""
        variants = {bit: it for bit, it in variants.items() if type(it) is type(value)}
        variants = {bit: it for bit, it in variants.items() if it != value}
        if variants and isinstance(value, dict):
            self._add(mask, "{" + _START)
            for name, each in value.items():
                inner = mask | sum(bit for bit, it in variants.items() if name not in it)
                self._add(inner, f", {json.dumps(name)}: ")
                self._split(inner, each, {bit: it.get(name) for bit, it in variants.items()})
            self._add(mask, "}")
        elif variants and isinstance(value, list):
            variants = {bit: it for bit, it in variants.items() if len(it) == len(value)}
            self._add(mask, "[")
            for index, each in enumerate(value):
                self._add(mask, ", " if index else "")
                self._split(mask, each, {bit: it[index] for bit, it in variants.items()})
            self._add(mask, "]")
        else:
            self._add(mask, json.dumps(value))
