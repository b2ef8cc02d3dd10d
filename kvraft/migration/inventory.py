"""Lists kvraft's data other than keys and leases, and whether an export can copy it to etcd."""

from collections.abc import Iterable, Sequence

from kvraft.core.format.access_commands import ROOT
from kvraft.core.tables.access import role_for_etcd, role_of_etcd
from kvraft.etcd.permission_pb2 import Permission
from kvraft.formats.printable import printable
from kvraft.migration.accounts import Fact, role_facts, user_facts
from kvraft_client.errors import KvraftError
lazy from kvraft_client import Client
lazy from kvraft_client.access import Role, User

_TYPES = {"read": Permission.READ, "write": Permission.WRITE}


class Inventory:
    def __init__(self, kv: Client, guarded: Sequence[bytes]) -> None:
        self.accounts: set[Fact] = set()
        self.with_password: list[str] = []
        self.problems: list[str] = []
        """Why the roles and users cannot be copied, if they cannot."""
        self.losses: dict[str, list[str]] = {}
        """The names of the objects that etcd cannot store, by kind, such as "locks" or "quotas"."""
        self._lose("locks", (each.name for each in kv.list_locks()))
        self._lose("guards", guarded)
        self._lose("invariants", (each.key for each in kv.invariants()))
        try:
            roles, users = kv.access.roles(), kv.access.users()
        except KvraftError as error:
            if error.reason != "PERMISSION_DENIED":
                raise
            self.problems.append(
                "roles and users were not copied, because this user is not an administrator of "
                "kvraft: run the command again as one, or create them in etcd yourself"
            )
            return
        self._lose("quotas", (each.prefix for each in kv.access.quotas()))
        self._lose("lease_quotas", (each.user for each in kv.access.lease_quotas()))
        self._lose("disabled_users", (each.name for each in users if not each.enabled))
        self._add_accounts(roles, [each for each in users if each.enabled])

    def _add_accounts(self, roles: list[Role], users: list[User]) -> None:
        granted = {role for user in users for role in user.roles}
        stored, names = {role.name for role in roles}, {}
        for role in roles:
            if role.built_in and role.name not in granted:
                continue
            name = role_for_etcd(role.name)
            if any(each.verb == "admin" for each in role.grants):
                name = ROOT
            else:
                if role.built_in and role_of_etcd(name) in stored:
                    name = f"kvraft:{name}"  # as in kvraft's answers to etcdctl
                lost = (f"{it} of {role.name}" for it in role.grants if it.verb not in _TYPES)
                self._lose("grants", lost)
            rights = [
                (_TYPES[it.verb], it.start, it.end) for it in role.grants if it.verb in _TYPES
            ]
            self.accounts |= role_facts(name, rights)
            names[role.name] = name
        for user in users:
            self.accounts |= user_facts(user.name, (names.get(each, each) for each in user.roles))
            others = (each for each in user.certificate_names if each != user.name)
            self._lose("certificate_names", (f"{each} of {user.name}" for each in others))
        self._lose("tokens_of_users", (each.name for each in users if each.tokens))
        self.with_password = [each.name for each in users if each.has_password]

    def _lose(self, kind: str, names: Iterable[str | bytes]) -> None:
        for name in names:
            self.losses.setdefault(kind, []).append(printable(name))
