"""The prefixes of each client's recipes, which must not nest."""

from collections import deque
from dataclasses import dataclass
from weakref import WeakKeyDictionary, WeakValueDictionary

from kvraft_client.errors import InvalidRequest

RECENT_MAX = 1_000
"""Number of recent recipes whose prefixes a client remembers even if the objects are gone. The
limit bounds the memory of a program that creates a recipe for each user or order.
"""


@dataclass(frozen=True, slots=True, weakref_slot=True, eq=False)
class _Level:
    """A recipe's prefix, or a part of it up to a slash. A level keeps its parents alive."""

    parent: _Level | None
    kind: str
    prefix: str
    """The whole prefix of the first recipe at or below this level."""


type _Levels = WeakValueDictionary[str, _Level]
_of_clients: WeakKeyDictionary[object, tuple[_Levels, deque[list[_Level | None]]]] = (
    WeakKeyDictionary()
)


def claim_prefix(kv: object, kind: str, prefix: str, *parts: str) -> object:
    """Refuse a recipe whose keys nest with those of another recipe of the same client.

    Args:
        kv: The client.
        kind: The recipe's name. Recipes of the same kind may share a prefix.
        prefix: The recipe's prefix, to which its keys add a slash.
        *parts: What follows that slash, if the recipe leaves the rest of its prefix free: a key's
            name, or a name with a final slash for the keys below it.

    Returns:
        An object that the recipe keeps, so that the client remembers the prefix.

    Raises:
        InvalidRequest: The prefix contains or is within another recipe's prefix, or belongs to a
            recipe of another kind.
    """
    starts = [f"{prefix}/{part}" for part in parts or [""]]
    return _claim(kv, kind, {start.removesuffix("/"): start for start in starts})


def claim_key(kv: object, kind: str, key: str) -> object:
    """Like `claim_prefix`, for a recipe with a single key, which must be outside other prefixes.

    Args:
        kv: The client.
        kind: The recipe's name.
        key: The recipe's key.
    """
    return _claim(kv, kind, {f"{key}": f"{key}"})


def _claim(kv: object, kind: str, starts_of_keys: dict[str, str]) -> list[_Level | None]:
    levels, recent = _of_clients.setdefault(kv, (WeakValueDictionary(), deque(maxlen=RECENT_MAX)))
    claimed = [_deepest_level(levels, kind, *each) for each in starts_of_keys.items()]
    recent.append(claimed)
    return claimed


def _deepest_level(levels: _Levels, kind: str, whole: str, start_of_keys: str) -> _Level | None:
    parent = None
    for end in (at for at, char in enumerate(start_of_keys) if char == "/"):
        path = whole[:end]
        level = parent = levels.setdefault(path, _Level(parent, kind, whole))
        if path in (whole, level.prefix) and (level.kind, level.prefix) != (kind, whole):
            raise InvalidRequest(
                f"the {kind} {whole!r} and the {level.kind} {level.prefix!r} could take each "
                "other's keys, because one prefix contains the other: give them separate "
                "prefixes, such as 'mail' and 'mail-sms'"
            )
    return parent
