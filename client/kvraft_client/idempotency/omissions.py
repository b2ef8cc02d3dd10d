"""Helps to match a retry with its first call after a deployment has added parameters or fields.

Some run records do not show which parameters and model fields the first call had. The candidates
are then the retry's parameters and fields that have their default values. The search leaves out
each combination of candidates in turn, and compares the resulting hash with the recorded hash. A
combination is a bit mask with one bit per candidate. Work that is the same for all combinations is
done once.
"""

import json
from collections.abc import Iterator, Mapping, Sequence
from hashlib import sha256
from itertools import combinations, zip_longest
from typing import Any

from kvraft_client.idempotency.fingerprints import ModelReader, json_of

Omitted = Mapping[int, Sequence[str]]
"""The parameters and model fields to leave out of a hash. The key is the `id()` of the fields'
model, or of the argument dictionary for parameters.
"""

COMBINATIONS_MAX = 20_000
"""Maximum number of combinations of possibly new parameters and fields that are tried when a retry
is matched with its first call.
"""
BYTES_MAX = 400_000_000
"""Maximum number of bytes that are hashed when a retry is matched with its first call. With large
arguments, fewer combinations of possibly new parameters and fields are therefore tried.
"""
_START = "\0"
"""Marks the start of a JSON object's members. JSON text never contains this character."""


def likely_additions(groups: Sequence[Sequence[int]]) -> Iterator[int]:
    """Yield a bit mask for each set of parameters and fields that a deployment may have added,
    starting with the smallest sets.

    Each group holds the bits of one function's parameters or one model's fields, in declaration
    order. New parameters and fields are usually appended, so the results alternate between
    arbitrary sets and sets that are taken from the ends of the groups. A mask can be yielded twice.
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
    """A call's arguments as the text from which `Digests.request` is hashed. The text is split into
    pieces, so that parameters and model fields can be left out cheaply.

    Args:
        arguments: The call's arguments that a retry must match, by parameter name.
        choices: Maps each mask bit to the parameter or field that the bit leaves out.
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
        """Hash the text, leaving out the parameters and fields whose bits are set in the mask
        `combination`.
        """
        text = "".join([text for mask, text in self._pieces if not mask & combination])
        text = text.replace(f"{_START}, ", "").replace(_START, "")
        return sha256(text.encode()).hexdigest()[:32]

    def _add(self, mask: int, text: str) -> None:
        if self._pieces and self._pieces[-1][0] == mask:
            text = self._pieces.pop()[1] + text
        self._pieces.append((mask, text))

    def _split(self, mask: int, value: Any, variants: dict[int, Any]) -> None:
        """Append `value` as pieces of JSON text, each tagged with the mask bits that leave it out.

        `variants` maps each bit to the form that `value` has when that bit's field is left out.
        """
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
