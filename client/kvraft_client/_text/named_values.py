"""Named parameters for conditions and actions: `when="value = :who", values={"who": name}`.

The values are never parsed as part of the text, so they may contain untrusted input.
"""

from collections.abc import Iterator, Mapping
from typing import Any

from kvraft_client.errors import InvalidRequest

Values = Mapping[str, Any]
"""The values for `:name` placeholders, by name. A value can be text, bytes, a number, a bool or
None. A JSON action accepts anything that `json.dumps` accepts. A `Decimal` stays exact.
"""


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
