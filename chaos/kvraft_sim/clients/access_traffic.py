"""Random changes of users, roles, credentials and quotas, for the simulator and property tests."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import pairwise

from kvraft.core.format import access_commands as a
from kvraft.core.format.access_commands import AccessCommand, Grant, Mode, Verb
from kvraft_sim.model.access import BUILT_IN
from kvraft_sim.model.store import Model
from kvraft_sim.runtime.randomness import RandomStream

ADMIN = "admin"
"""The administrator's user name, which is also its role name and its certificate name."""
USERS = ("ann", "bob", "cy")
ROLES = ("north", "south", "west")
MODES = (*(Mode.ON,) * 6, Mode.DRY_RUN, Mode.OFF)
GRANTED = 0.8
"""Probability that a new role gets a given permission (read, write or lock) on a given range of
keys or lock names.
"""
SECRETS = 40
"""Number of different tokens and passwords. It is small, so that some are issued again."""


@dataclass(slots=True)
class AccessCommands:
    """Draws valid commands that are likely to concern the users and roles of `model`."""

    rng: RandomStream
    model: Model
    keys: Sequence[bytes]
    locks: Sequence[bytes]
    users: Sequence[str] = USERS
    """The users that may be changed."""
    roles: Sequence[str] = ROLES

    def missing(self) -> AccessCommand | None:
        """Return a command that adds a missing role or user, starting with the administrator.
        Return None if none is missing.
        """
        access = self.model.access
        if ADMIN not in access.users:
            return a.AddUser(ADMIN, (ADMIN,), (ADMIN,))
        roles = [a.SetRole(name, self.grants()) for name in ROLES if name not in access.roles]
        users = [
            a.AddUser(name, (role,), (name,))
            for name, role in zip(USERS, ROLES, strict=True)
            if name not in access.users and role in access.roles
        ]
        absent: list[AccessCommand] = [*roles, *users]
        return self.rng.pick(absent) if absent else None

    def change(self) -> AccessCommand:
        """Return a random change of users, roles, credentials, quotas or the access mode. Most
        changes succeed, and leave access control on.
        """
        rng = self.rng
        if rng.happens(0.8) and (absent := self.missing()):
            return absent
        if self.model.access.mode != Mode.ON and rng.happens(0.3):
            return a.SetAccess(Mode.ON, for_root=rng.happens(0.2))
        draws: tuple[Callable[[], AccessCommand], ...] = (
            *(self._set_role, self._change_role) * 4,
            *(self._change_roles_of_user, self._change_credentials) * 3,
            self._enable,
            self._add_or_delete,
            self._set_quota,
            lambda: a.SetAccess(rng.pick(MODES)),
        )
        return rng.pick(draws)()

    def grants(self) -> tuple[Grant, ...]:
        """Return adjacent grants that cover most keys and lock names, with some gaps."""
        rng, grants = self.rng, []
        for verb, names in (Verb.READ, self.keys), (Verb.WRITE, self.keys), (Verb.LOCK, self.locks):
            edges: list[bytes | None] = [b"", *sorted(rng.sample(names, 2)), None]
            parts = [Grant(verb, start or b"", end) for start, end in pairwise(edges)]
            grants += [part for part in parts if rng.happens(GRANTED)]
        return tuple(grants)

    def _grant(self) -> Grant:
        rng = self.rng
        if rng.happens(0.1):
            return Grant(rng.pick((Verb.SEE, Verb.OPERATE, Verb.OPERATE, Verb.ADMIN)))
        verb = rng.pick((Verb.READ, Verb.WRITE, Verb.LOCK))
        name = rng.pick(self.locks if verb == Verb.LOCK else self.keys)
        others = Grant(verb, name), Grant(verb, b"\0", name)
        return rng.pick((Grant.of_key(verb, name), Grant.of_prefix(verb, name), *others))

    def _set_role(self) -> a.SetRole:
        return a.SetRole(self.rng.pick(self.roles), self.grants(), self.rng.happens(0.05))

    def _change_role(self) -> a.ChangeRole:
        rng, name = self.rng, self.rng.pick(self.roles)
        present = sorted(self.model.access.roles.get(name, ()), key=repr)
        revoked = rng.pick(present) if present and rng.happens(0.8) else self._grant()
        return a.ChangeRole(name, (self._grant(),) * rng.below(2), (revoked,))

    def _change_roles_of_user(self) -> a.ChangeUser:
        rng, name = self.rng, self.rng.pick(self.users)
        user = self.model.access.users.get(name)
        granted = rng.pick(sorted(BUILT_IN) if rng.happens(0.15) else self.roles)
        held = sorted(user.roles) if user and rng.happens(0.95) else self.roles
        revoked = rng.sample(held, min(len(held), rng.integer(1, 2)))
        return a.ChangeUser(name, grant_roles=(granted,), revoke_roles=tuple(revoked))

    def _change_credentials(self) -> AccessCommand:
        rng, name = self.rng, self.rng.pick(self.users)
        user = self.model.access.users.get(name)
        ids = [proof.credential_id for proof in user.proofs] if user else []
        digest = a.token_digest(b"secret %d" % rng.below(SECRETS))
        certificate = (name if rng.happens(0.9) else rng.pick(self.users),)
        changes: tuple[AccessCommand, ...] = (
            *(a.AddToken(name, digest),) * 2,
            *(a.RevokeToken(rng.pick(ids[1:] or [1])),) * 2,
            a.ChangeUser(name, password=a.Password(b"salt", digest)),
            a.ChangeUser(name, remove_password=True),
            a.ChangeUser(name, remove_certificates=certificate),
            a.ChangeUser(name, add_certificates=certificate),
            a.ChangeUser(name, add_certificates=certificate, remove_certificates=certificate),
        )
        return rng.pick(changes)

    def _enable(self) -> a.ChangeUser:
        users = self.model.access.users
        disabled = [name for name in self.users if name in users and not users[name].enabled]
        return a.ChangeUser(self.rng.pick(disabled or self.users), enabled=bool(disabled))

    def _add_or_delete(self) -> AccessCommand:
        rng = self.rng
        name, role = rng.pick(self.users), rng.pick(self.roles)
        changes = a.AddUser(name, (role,), (name,)), a.DeleteUser(name), a.DeleteRole(role)
        return changes[rng.below(len(changes))]

    def _set_quota(self) -> a.SetQuota:
        rng, present = self.rng, sorted(self.model.quotas.limits)
        if present and rng.happens(0.4):
            return a.SetQuota(rng.pick(present))
        max_keys, max_bytes = rng.pick((None, 0, 1, 2, 4)), rng.pick((None, 8, 20, 90))
        return a.SetQuota(rng.pick((b"", *self.keys)), max_keys, max_bytes)
