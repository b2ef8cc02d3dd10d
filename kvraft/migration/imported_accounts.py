"""Plans the roles and users of an import, and checks them against kvraft's limits."""

from collections import Counter, defaultdict
from collections.abc import Iterator

from kvraft.core.checks.access_validation import access_refusal
from kvraft.core.format.access_commands import ROOT, AddUser, Grant, SetRole, Verb
from kvraft.core.format.limits import ROLE_BYTES, ROLES, ROLES_PER_USER, USERS, RequestLimits
from kvraft.core.tables.access import role_for_etcd
from kvraft.migration.access import Login
from kvraft.migration.accounts import (
    AccountPlan,
    Accounts,
    Fact,
    Part,
    described,
    read_accounts,
)
from kvraft.migration.comparison import Comparison
from kvraft.migration.connection import PERMISSION_DENIED, Rejected
lazy from kvraft_client import Client


class ImportedAccounts:
    def __init__(self, kv: Client, comparison: Comparison, *, has_logins: bool) -> None:
        """Read the accounts of both stores, if etcd requires logins."""
        self._plan: AccountPlan | None = None
        self._problems: list[str] = []
        if not has_logins:
            return
        store, prefix = comparison.source.connection, comparison.source.prefix
        try:
            whole = read_accounts(store)
            wanted = read_accounts(store, prefix) if prefix else whole
            store = comparison.target
            self._plan = plan = AccountPlan(wanted, store, comparison.journal, whole)
        except Rejected as error:
            if error.text != PERMISSION_DENIED:
                raise
            self._problems.append(
                f"roles and users were not copied, because this user is not an administrator of "
                f"{store.name}: run the command again as one, or create them in kvraft yourself"
            )
            return
        self._own_grants = [
            (name, grant)
            for role in kv.access.roles()
            if not role.built_in
            and role.name != ROOT
            and Fact(Part.ROLE, name := role_for_etcd(role.name)) in plan.expected
            for grant in role.grants
            if grant.verb not in ("read", "write")
        ]
        """The grants of kvraft's own verbs, which etcd's API does not show, with their roles."""

    def preview(self) -> Accounts:
        return self._completed(self._plan.preview() if self._plan else None)

    def apply(self, login: Login | None) -> Accounts:
        return self._completed(self._plan.apply(login) if self._plan else None)

    def _completed(self, accounts: Accounts | None) -> Accounts:
        if accounts is None:
            return Accounts(problems=self._problems)
        accounts.extra += [
            f"the permission `{it}` of the role {role}" for role, it in self._own_grants
        ]
        return accounts

    def obstacles(self) -> Iterator[str]:
        """Yield each reason why kvraft would reject a role or user."""
        if self._plan is None or not self._plan.missing:
            return
        facts = self._plan.expected
        counts = Counter(each.part for each in facts)
        for what, count, limit in (
            ("roles", counts[Part.ROLE], ROLES),
            ("users", counts[Part.USER], USERS),
        ):
            if count > limit:
                yield (
                    f"kvraft would have {count} {what}, but its limit is {limit}: delete unused "
                    f"{what}, or leave them out with --prefix"
                )
        for fact, reason in self._misfits(facts):
            yield f"kvraft cannot hold {described(fact)} ({reason}): change it in etcd"

    def _misfits(self, facts: set[Fact]) -> Iterator[tuple[Fact, str]]:
        grants: dict[str, list[Grant]] = defaultdict(list)
        permissions = [(it.role, it.grant()) for it in facts if it.part == Part.PERMISSION]
        for role, grant in permissions + self._own_grants:
            grants[role].append(Grant(Verb[grant.verb.upper()], grant.start, grant.end))
        roles = Counter(each.user for each in facts if each.part == Part.GRANT)
        for fact in sorted(it for it in facts if it.part in (Part.ROLE, Part.USER)):
            own = tuple(grants[fact.role])
            command = SetRole(fact.role, own) if fact.part == Part.ROLE else AddUser(fact.user)
            if refused := access_refusal(command, RequestLimits()):
                yield fact, refused.message
            elif sum(len(it.start) + len(it.end or b"") for it in own) > ROLE_BYTES:
                yield fact, f"its ranges have more than {ROLE_BYTES} bytes"
            elif roles[fact.user] > ROLES_PER_USER:
                yield fact, f"it has more than {ROLES_PER_USER} roles"
