"""The reference model of the permissions that a command requires, and the leases that it uses."""

from collections.abc import Iterator

from kvraft.core.format import commands as c
from kvraft.core.format import etcd_commands as etcd
from kvraft.core.format.access_commands import AccessCommand, Grant, Verb
from kvraft.core.format.conditions import Clause, Condition, Not, Target
from kvraft.core.format.import_commands import ImportKeys

READ, WRITE, LOCK = Verb.READ, Verb.WRITE, Verb.LOCK


def parts_of(command: object) -> Iterator[object]:
    """Yield a command and all its nested parts, such as operations and conditions.

    Both branches of a transaction are included.
    """
    yield command
    inner: tuple[object, ...] = ()
    match command:
        case c.Request(mutation, condition, identity, fences):
            inner = mutation, *_clauses(condition), identity, *fences, command.release
        case c.Txn(condition, then, orelse):
            inner = *_clauses(condition), *then, *orelse
        case etcd.EtcdTxn(compares, success, failure):
            inner = *compares, *success, *failure
        case c.Release():
            inner = (command.fence,)
        case c.Resolve(resolved):
            inner = (resolved,)
    for each in inner:
        yield from parts_of(each)


def _clauses(condition: Condition | None) -> Iterator[Clause]:
    if isinstance(condition, Clause):
        yield condition
    elif isinstance(condition, Not):
        yield from _clauses(condition.part)
    elif condition is not None:
        for each in condition.parts:
            yield from _clauses(each)


def grants_for(part: object) -> list[Grant]:  # noqa: C901, PLR0911, PLR0912 - one case for each command
    """Return the permissions that a command, or one operation or condition within it, requires.

    The permissions that nested operations and conditions require are not included.
    """
    match part:
        case c.Put():
            return _writing(part.key, b"", reads=part.return_previous or part.keep_lease)
        case c.Delete():
            return _writing(part.key, b"", reads=part.return_previous)
        case c.CompareAndSet() | c.Update():
            return _writing(part.key, b"", reads=True)
        case etcd.EtcdPut():
            return _writing(part.key, b"", reads=part.prev_kv or part.ignore_value)
        case etcd.EtcdDelete():
            return _writing(part.key, part.range_end, reads=part.prev_kv)
        case c.DeleteRange() | c.GetRange():
            return [Grant(READ if isinstance(part, c.GetRange) else WRITE, part.start, part.end)]
        case etcd.EtcdRange() | etcd.Compare():
            return [on_range(READ, part.key, part.range_end)]
        case Clause(key, Target.COUNT | Target.PREFIX_DIGEST):
            return [Grant.of_prefix(READ, key)]
        case Clause(name, Target.FENCE) | c.Fence(name):
            return [on_range(LOCK, name)]
        case Clause(key) | c.Get(key):
            return [on_range(READ, key)]
        case c.Acquire(mode=c.LockMode.TURN):
            return _writing(part.names[0], b"", reads=True)
        case c.Acquire():
            return [on_range(LOCK, name) for name in part.names]
    if isinstance(part, etcd.Compact | c.Configure | c.HashMarker | c.RaiseRevision | c.Upgrade):
        return [Grant(Verb.OPERATE)]
    is_setting = isinstance(part, AccessCommand | c.SetInvariant | c.GuardPrefix | c.SetLimits)
    return [Grant(Verb.ADMIN)] if is_setting or isinstance(part, ImportKeys) else []


def on_range(verb: Verb, key: bytes, range_end: bytes = b"") -> Grant:
    """Return the permission `verb` on one key, or on a range given by etcd's `range_end`."""
    return Grant(verb, key, None if range_end == b"\0" else range_end or key + b"\0")


def _writing(key: bytes, range_end: bytes, *, reads: bool) -> list[Grant]:
    return [on_range(verb, key, range_end) for verb in ((WRITE, READ) if reads else (WRITE,))]


def attached_lease(part: object) -> int | None:
    """Return the ID of the lease to which an operation attaches its key or lock, or None."""
    attaches = isinstance(part, c.Put | c.CompareAndSet | c.Update | etcd.EtcdPut | c.Acquire)
    return getattr(part, "lease_id", None) if attaches else None
