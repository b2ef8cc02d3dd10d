"""The operator's choices for an import or export."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Choices:
    """Which keys to copy, and how to treat the keys that the target already has."""

    prefix: bytes = b""
    overwrite: bool = False
    skip_existing: bool = False
    keep_extra: bool = False
    delete_extra: bool = False
    dry_run: bool = False
    allow_open: bool = False
    allow_loss: bool = False
    compact: bool = False
    keep_journal: bool = False
