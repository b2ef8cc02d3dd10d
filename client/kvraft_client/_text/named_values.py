"""Named parameters for conditions and actions: `when="value = :who", values={"who": name}`.

The values are never parsed as part of the text, so they may contain untrusted input.
"""

import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from kvraft_client.errors import InvalidRequest

Values = Mapping[str, Any]
"""The values for `:name` placeholders, by name. A value can be text, bytes, a number, a bool or
None. A JSON action accepts anything that `json.dumps` accepts. A `Decimal` stays exact.
"""

_INSIDE_TEXT = r"(?<![^\W_]):([^\W\d]\w*)"
"""A `:name` in a text. After a letter or a digit, as in `lock:owner`, a colon is a separator."""


def ambiguity_of(text: bytes, values: Values, *, is_argument: bool = False) -> str | None:
    """Return why a key or a string is refused if it contains a bound `:name`, and otherwise None.

    `is_argument` marks a key outside the text of a condition or an operation, which no value fills.
    """
    if b":" not in text:
        return None
    shown = text.decode(errors="backslashreplace")
    name = next((each for each in re.findall(_INSIDE_TEXT, shown) if each in values), None)
    if name is None:
        return None
    advice = (
        "pass the whole key, with the value in it"
        if is_argument
        else "bind the whole key or string"
    )
    return (
        f"{shown!r:.99} is ambiguous: :{name} could be literal text, or a placeholder for the "
        f"value {name}; to insert the value, {advice}; to keep the text, rename the value"
    )


def refuse_placeholders(keys: Iterable[bytes], values: Values) -> None:
    """Raise InvalidRequest if one of the keys that a call has as arguments has a bound `:name`."""
    for key in keys:
        if problem := ambiguity_of(key, values, is_argument=True):
            raise InvalidRequest(problem)


class NamedValues(Values):
    """The values for the `:name` placeholders of one call. Tracks which values the condition and
    actions have used.
    """

    def __init__(self, given: Values | None) -> None:
        if given is not None and not isinstance(given, Mapping):
            raise TypeError(
                f"values must be a dict of names and values, not {type(given).__name__}"
            )
        self._given = given or {}
        self._unused = set(self._given)

    def __getitem__(self, name: str) -> Any:
        found = self._given[name]
        self._unused.discard(name)
        return found

    def __iter__(self) -> Iterator[str]:
        return iter(self._given)

    def __len__(self) -> int:
        return len(self._given)

    def check_used(self) -> None:
        """Reject values without a matching placeholder, which usually indicate a misspelt name."""
        if self._unused:
            names = ", ".join(f":{each}" for each in sorted(map(str, self._unused)))
            raise InvalidRequest(
                "values were passed for placeholders, but no condition or action uses these "
                f"values: {names}"
            )
