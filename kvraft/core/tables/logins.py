"""The logins: random tokens that were issued in exchange for a password."""

from collections import OrderedDict
from typing import NamedTuple

from kvraft.core.format.access_commands import Caller
from kvraft.core.format.limits import LOGINS, LOGINS_PER_USER, RESERVED_LOGINS
from kvraft.core.tables.keyspace import Table


class Login(NamedTuple):
    caller: Caller
    """The user, with the credential ID of its password."""
    expires_unix_ms: int
    """The wall-clock time from which the login is invalid, or 0 for never."""


class Logins:
    __slots__ = ("_by_password", "_next_number", "_numbers", "removals", "table")

    def __init__(self) -> None:
        self.table: Table[int, tuple[bytes, Login]] = Table()
        """The logins with their token digests, oldest first. The table's numeric keys are not part
        of the replicated state.
        """
        self.removals = 0
        """The number of logins that this object has removed. It is not part of the replicated
        state.
        """
        self._next_number = 0
        self._numbers: dict[bytes, int] = {}
        self._by_password: dict[int, OrderedDict[bytes, Login]] = {}

    def get(self, digest: bytes) -> Login | None:
        found = self.table.get(self._numbers.get(digest, -1))
        return None if found is None else found[1]

    def add(self, digest: bytes, login: Login) -> None:
        """Add a login with a new digest."""
        self.table.put(self._next_number, (digest, login))
        self._numbers[digest] = self._next_number
        self._next_number += 1
        self._by_password.setdefault(login.caller.credential, OrderedDict())[digest] = login

    def make_room(self, password_id: int, unix_ms: int) -> None:
        """Make room for a user's new login.

        Remove the user's oldest login if the user is at the limit, and then keep removing the
        oldest login while it has expired.
        """
        own = self._by_password.get(password_id, OrderedDict())
        if len(own) >= (LOGINS_PER_USER if len(self.table) < LOGINS else RESERVED_LOGINS):
            self.remove(next(iter(own)))
        while own and 0 < next(iter(own.values())).expires_unix_ms <= unix_ms:
            self.remove(next(iter(own)))

    def remove(self, digest: bytes) -> None:
        _, login = self.table.remove(self._numbers.pop(digest))
        self.removals += 1
        own = self._by_password[login.caller.credential]
        del own[digest]
        if not own:
            del self._by_password[login.caller.credential]

    def remove_all_of(self, password_id: int) -> None:
        for digest in list(self._by_password.get(password_id, ())):
            self.remove(digest)
