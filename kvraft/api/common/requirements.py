"""The permissions that an API method or an individual read can require of its caller."""

from enum import Enum, auto
from typing import Final

from kvraft.core.checks.rights import Rights
from kvraft.core.format.access_commands import Grant, Mode, Verb
from kvraft.core.view import StoreView
from kvraft.replica.access.credentials import Check, all_of


def _any_user(_store: StoreView, _rights: Rights) -> None:
    """Allow every valid caller."""


def _public(_store: StoreView, _rights: Rights) -> None:
    """Allow everybody. The node does not even look at the credential."""


ADMIN: Final = Grant(Verb.ADMIN)
OPERATE: Final = Grant(Verb.OPERATE)
BACKUP: Final = Grant(Verb.BACKUP)
START: Final = all_of([OPERATE])
"""The permission for calls that let a node without a quorum start voting. It needs the same grant
as OPERATE, but is checked against the local state even on a node that has never caught up.
"""
ANY_USER: Final[Check] = _any_user
"""The request needs a valid credential, but no grant."""
PUBLIC: Final[Check] = _public
"""The request needs no credential."""


class Unchecked(Enum):
    """The reasons why a method has no permission check at the start of a call."""

    PER_REQUEST = auto()
    """Each command, read and watch of the call is authorized instead. A read that states no
    requirement needs ADMIN.
    """
    PROBE = auto()
    """The method reports only the node's health, even while the node serves nothing else."""


PER_REQUEST: Final = Unchecked.PER_REQUEST
PROBE: Final = Unchecked.PROBE


class Visibility:
    """The permission check of a listing: any user may call, but sees only the names that the user
    has permissions for.

    The check records the caller's rights, so create one object for each request.
    """

    __slots__ = ("rights",)

    def __init__(self) -> None:
        self.rights: Rights | None = None
        """The caller's rights in the state that is being read; None if access control is not on."""

    def __call__(self, store: StoreView, rights: Rights) -> None:
        self.rights = rights if store.access.mode is Mode.ON else None

    def hides(self, verb: Verb) -> bool:
        """Return whether a listing of keys (READ) or locks (LOCK) may be incomplete.

        The answer depends only on the rights, so it does not reveal whether hidden names exist.
        """
        rights = self.rights
        return rights is not None and not (rights.allows(Verb.SEE) or rights.allows(verb))

    def sees_key(self, key: bytes) -> bool:
        return self.rights is None or self.rights.sees_key(key)

    def sees_lock(self, name: bytes) -> bool:
        return self.rights is None or self.rights.sees_lock(name)

    def sees_rule(self, key: bytes, *, is_prefix: bool) -> bool:
        """Return whether an invariant or a guard covers a key that the caller may use or see."""
        if self.rights is None:
            return True
        _, start, end = (Grant.of_prefix if is_prefix else Grant.of_key)(Verb.SEE, key)
        return any(
            (end is None or each.start < end) and (each.end is None or start < each.end)
            for each in self.rights.grants()
            if each.verb in (Verb.SEE, Verb.READ, Verb.WRITE)
        )

    def sees_lease(self, store: StoreView, lease_id: int) -> bool:
        """Return whether the caller owns a lease, or may see all keys."""
        rights = self.rights
        is_own = rights is not None and store.leases.owner_of(lease_id) == rights.user_id
        return is_own or not self.hides(Verb.READ)
