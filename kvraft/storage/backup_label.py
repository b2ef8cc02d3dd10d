"""The label of a backup, which is the metadata in its file's header.

    (empty)       a backup of a release before 2.1
    incomplete    a backup of a node that had never caught up
    {...}         a JSON object, whose unknown fields are ignored

Release 2.0 accepts any label, and compares it with `incomplete` as a whole. That label can
therefore have no time, but the data of such a node belongs to no known time either.
"""

import json
from typing import NamedTuple

_INCOMPLETE = b"incomplete"


class Label(NamedTuple):
    """What a backup says about itself. A number is 0 if the backup does not state it."""

    unix_ms: int = 0
    """The time of the backup's state. The backup has no later write."""
    cluster_id: int = 0
    revision: int = 0
    has_history: bool = False
    is_incomplete: bool = False

    def encode(self) -> bytes:
        if self.is_incomplete:
            return _INCOMPLETE
        given = {name: value for name, value in self._asdict().items() if value}
        return json.dumps(given, separators=(",", ":")).encode()


def label_of(meta: bytes) -> Label:
    """Decode the metadata of a backup, or of a node's own snapshot."""
    if not meta.startswith(b"{"):
        return Label(is_incomplete=meta == _INCOMPLETE)
    fields = json.loads(meta)
    return Label(**{name: fields[name] for name in Label._fields if name in fields})
