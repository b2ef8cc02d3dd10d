"""Validates `ImportKeys` before it is proposed, without reading the state."""

from collections.abc import Iterator

from kvraft.core.checks.field_checks import (
    below,
    invalid,
    name_refusal,
    not_within,
    too_large,
    too_many,
)
from kvraft.core.format.import_commands import ImportKeys
from kvraft.core.format.limits import IMPORTED_KEYS, RAISED_REVISION_MAX, RequestLimits
from kvraft.core.format.results import Refused


def import_refusal(command: ImportKeys, limits: RequestLimits, extra: int) -> Refused | None:
    """Return the first error in a command. `extra` is the size of the rest of its request."""
    return next(filter(None, _checks(command, limits, extra)), None)


def _checks(command: ImportKeys, limits: RequestLimits, size: int) -> Iterator[Refused | None]:
    keys, previous = command.keys, 1
    yield below(0, "base", command.base) or too_many("keys", len(keys), IMPORTED_KEYS)
    for each in keys:
        yield (
            name_refusal("key", each.key, limits.key_bytes)
            or too_large("value", len(each.value), limits.value_bytes)
            or below(0, "lease", each.lease_id)
            or below(previous, "mod_revision", each.mod_revision)
            or not_within("create_revision", each.create_revision, each.mod_revision)
            or below(0, "seen_revision", each.seen_revision)
        )
        is_backdated = each.mod_revision <= command.base
        if each.version or is_backdated:
            yield not_within("version", each.version, RAISED_REVISION_MAX)
        yield (
            invalid("seen_revision: must be 0 for a backdated key")
            if is_backdated and each.seen_revision
            else None
        )
        previous = each.mod_revision
        size += len(each.key) + len(each.value)
    yield too_large("request", size, limits.request_bytes)
    is_repeated = len({each.key for each in keys}) < len(keys)
    yield invalid("keys: each key may be given only once") if is_repeated else None
