"""Warns of expiring tokens before they lock out an application or the last administrator.

Every user can read a node's warnings, and anybody can read its metrics, so neither names a user or
a token.
"""

from collections.abc import Iterator
from typing import Final, NamedTuple

from kvraft.core.format.access_commands import Mode
from kvraft.core.tables.access import Access, Credential, User, administrators
from kvraft.formats.printable import printable_time
from kvraft.problems import Code, Problem

NOTICE_MS: Final = 14 * 86_400_000
"""A node warns this long before a token expires, but for at most half of the token's lifetime."""
LONG_LIFETIME_MS: Final = 360 * 86_400_000
LONG_NOTICE_MS: Final = 90 * 86_400_000
"""The notice for a token of `LONG_LIFETIME_MS` or more, whose replacement is rarely automated."""


class ExpiringToken(NamedTuple):
    user: User
    token: Credential

    def is_due(self, unix_ms: int) -> bool:
        """Return whether the token is still valid, and its expiry is near enough for a warning."""
        expires = self.token.expires_unix_ms
        lifetime_ms = expires - self.token.created_unix_ms
        is_long = lifetime_ms >= LONG_LIFETIME_MS
        notice_ms = LONG_NOTICE_MS if is_long else min(NOTICE_MS, lifetime_ms // 2)
        return 0 < expires - unix_ms <= notice_ms


class Expiries:
    """The expiry times of credentials, computed from one revision of the access control state."""

    def __init__(self, access: Access) -> None:
        self._access, self._revision = access, access.revision
        users = [user for user in access.users.values() if user.enabled]
        found = (ExpiringToken(user, token) for user in users for token in _latest_tokens(user))
        self.tokens = sorted(
            (each for each in found if each.token.expires_unix_ms),
            key=lambda each: each.token.expires_unix_ms,
        )
        """The expiring tokens of enabled users, the earliest first. A token is omitted if a newer
        token with the same label lasts at least as long.
        """
        admins = (user for user in administrators(access.users, access.roles) if user.enabled)
        ends = [each.expires_unix_ms for user in admins for each in user.credentials]
        self.has_permanent_admin = 0 in ends
        """Whether an enabled administrator has a credential that never expires."""
        self.admin_unix_ms = max(ends) if ends and all(ends) else None
        """Time at which the last administrator credential expires; None if any never expires."""

    def of(self, access: Access) -> Expiries:
        """Return this object if it is up to date with `access`, or else recompute the expiries."""
        is_current = access is self._access and access.revision == self._revision
        return self if is_current else Expiries(access)

    def due(self, unix_ms: int) -> list[ExpiringToken]:
        """Return the tokens that expire soon, the earliest first."""
        return [each for each in self.tokens if each.is_due(unix_ms)]

    def problems(self, unix_ms: int) -> Iterator[Problem]:
        """Yield warnings about expiring credentials, unless access control is off."""
        if self._access.mode is Mode.OFF:
            return
        if (last := self.admin_unix_ms) is not None and last - unix_ms <= NOTICE_MS:
            code = Code.ADMIN_EXPIRING if unix_ms < last else Code.ADMIN_EXPIRED
            yield code.of(time=printable_time(last))
        if due := self.due(unix_ms):
            first = printable_time(due[0].token.expires_unix_ms)
            yield Code.TOKENS_EXPIRING.of(count=len(due), time=first)


def _latest_tokens(user: User) -> list[Credential]:
    """Return a user's tokens, except those superseded by a newer token.

    A token is superseded if a newer one has the same label and lasts at least as long.
    """
    found: list[Credential] = []
    lasts: dict[str, float] = {}
    for token in reversed(user.tokens):
        until = token.expires_unix_ms or float("inf")
        if until > lasts.get(token.name, 0):
            lasts[token.name] = until
            found.append(token)
    return found
