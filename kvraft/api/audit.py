"""The events of the audit log: access changes, refusals, logins and backups.

The node that has received a request records it, and `apply` records nothing. Each event therefore
appears on one node, and a node that replays its log repeats no line.
"""

from collections.abc import Mapping, Sequence
from enum import StrEnum
from typing import Final, Protocol

Fields = Mapping[str, str | int | Sequence[str]]
TEXT_CHARACTERS: Final = 256
"""A longer name, key or reason is cut short, and ends with three dots."""


class Event(StrEnum):
    CHANGE = "change"
    """A request to change users, roles, credentials, quotas or the access mode."""
    REFUSAL = "refusal"
    """A request without a valid credential or without a right that it needs."""
    LOGIN = "login"
    BACKUP = "backup"


class AuditSink(Protocol):
    """The destination of the audit log."""

    @property
    def dropped(self) -> int:
        """The number of lines that were lost since the node started."""

    def put(self, fields: Fields, *, is_frequent: bool) -> None:
        """Accept a line without waiting. Frequent lines are the first to be dropped."""


class Audit:
    """Records the events of one node. Without a sink, it records nothing."""

    def __init__(self, sink: AuditSink | None = None) -> None:
        self._sink = sink

    @property
    def dropped(self) -> int:
        return 0 if self._sink is None else self._sink.dropped

    def record(
        self, event: Event, outcome: str, **given: str | bytes | int | Sequence[str] | None
    ) -> None:
        """Record an event, without the fields that are None. Never pass a value or a secret."""
        if self._sink is None:
            return
        fields: dict[str, str | int | Sequence[str]] = {"event": event.value, "outcome": outcome}
        for name, value in given.items():
            if isinstance(value, str | bytes):
                fields[name] = _text(value)
            elif isinstance(value, int):
                fields[name] = value
            elif value is not None:
                fields[name] = [_text(each) for each in value]
        self._sink.put(fields, is_frequent=event in (Event.REFUSAL, Event.LOGIN))


def _text(given: str | bytes) -> str:
    start = given[:TEXT_CHARACTERS]
    text = start.decode(errors="backslashreplace") if isinstance(start, bytes) else start
    return text if len(given) <= TEXT_CHARACTERS else f"{text}..."
