"""Validates the commands of `access_commands` before they are proposed."""

import re
from collections.abc import Iterable, Iterator

from kvraft.core.checks.field_checks import (
    below,
    invalid,
    not_within,
    range_refusal,
    too_large,
    too_many,
)
from kvraft.core.checks.rights import UNRANGED
from kvraft.core.format.access_commands import (
    DIGEST_BYTES,
    AccessCommand,
    AddEtcdUser,
    AddLogin,
    AddToken,
    AddUser,
    ChangeRole,
    ChangeUser,
    CreateToken,
    DeleteRole,
    DeleteUser,
    EndLogin,
    Grant,
    GrantEtcdRole,
    LoginCommand,
    Password,
    RevokeEtcdRole,
    RevokeToken,
    SetLeaseQuota,
    SetQuota,
    SetRole,
)
from kvraft.core.format.limits import (
    CERTIFICATE_NAME_BYTES,
    CREDENTIALS_PER_USER,
    GRANTS_PER_ROLE,
    ROLES_PER_USER,
    USER_NAME_BYTES,
    RequestLimits,
)
from kvraft.core.format.results import Refused

_SALT_BYTES = 255
_RESERVED = re.compile(r"\(.*\)").fullmatch  # the form of the names of `RECOVERY` and `NODE`


def access_refusal(command: AccessCommand | LoginCommand, limits: RequestLimits) -> Refused | None:
    """Return the first error in a command, or None."""
    return next(filter(None, _checks(command, limits)), None)


def _checks(  # noqa: C901, PLR0912 - one case for each command
    command: AccessCommand | LoginCommand, limits: RequestLimits
) -> Iterator[Refused | None]:
    match command:
        case AddUser(name, roles, certificates, password):
            yield _text("name", name)
            if _RESERVED(name):
                yield invalid("name: a name in parentheses is reserved; choose another name")
            yield from _of_user([roles], [certificates], password)
        case AddEtcdUser(name, password):
            yield from _checks(AddUser(name, password=password), limits)
        case GrantEtcdRole(user, role) | RevokeEtcdRole(user, role):
            yield _text("name", user) or _text("role", role)
        case ChangeUser():
            yield _text("name", command.name)
            yield from _of_user(
                [command.grant_roles, command.revoke_roles],
                [command.add_certificates, command.remove_certificates],
                command.password,
            )
        case DeleteUser(name) | DeleteRole(name):
            yield _text("name", name)
        case AddToken(user, digest, label, expires_unix_ms):
            yield _text("user", user) or _digest(digest) or below(0, "expires", expires_unix_ms)
            yield _text("label", label) if label else None
        case CreateToken(user, digest, label, ttl_ms):
            yield below(0, "ttl_ms", ttl_ms)
            yield from _checks(AddToken(user, digest, label), limits)
        case AddLogin(digest, expires_unix_ms):
            yield _digest(digest) or below(0, "expires", expires_unix_ms)
        case EndLogin(digest):
            yield _digest(digest)
        case SetLeaseQuota(user, max_leases):
            yield _text("user", user) or below(0, "max_leases", max_leases)
        case RevokeToken(token_id):
            yield below(1, "token_id", token_id)
        case SetRole(name, grants):
            yield _text("name", name) or _grants(grants, limits)
        case ChangeRole(name, grant, revoke):
            yield _text("name", name) or _grants(grant, limits) or _grants(revoke, limits)
        case SetQuota(prefix, max_keys, max_bytes):
            yield too_large("prefix", len(prefix), limits.key_bytes)
            yield below(0, "max_keys", max_keys) or below(0, "max_bytes", max_bytes)


def _of_user(
    roles: Iterable[tuple[str, ...]],
    certificates: Iterable[tuple[str, ...]],
    password: Password | None,
) -> Iterator[Refused | None]:
    for names in roles:
        yield too_many("roles", len(names), ROLES_PER_USER)
        yield from (_text("role", name) for name in names)
    for names in certificates:
        yield too_many("certificate names", len(names), CREDENTIALS_PER_USER)
        yield from (_text("certificate", name, CERTIFICATE_NAME_BYTES) for name in names)
    if password is not None:
        yield not_within("salt", len(password.salt), _SALT_BYTES, " bytes")
        yield _digest(password.digest)


def _text(field: str, text: str, limit: int = USER_NAME_BYTES) -> Refused | None:
    """Names appear in logs and terminals, so they must not contain control characters.

    The state machine does not call this function, as its answer depends on the Unicode version.
    """
    if not text.isprintable():
        return invalid(f"{field}: must contain only printable characters, got {text[:64]!a}")
    return not_within(field, len(text.encode()), limit, " bytes")


def _digest(digest: bytes) -> Refused | None:
    if len(digest) == DIGEST_BYTES:
        return None
    return invalid(f"digest: must be {DIGEST_BYTES} bytes, got {len(digest)}")


def _grants(grants: tuple[Grant, ...], limits: RequestLimits) -> Refused | None:
    refused = too_many("grants", len(grants), GRANTS_PER_ROLE)
    return refused or next(filter(None, (_grant(grant, limits) for grant in grants)), None)


def _grant(grant: Grant, limits: RequestLimits) -> Refused | None:
    verb, start, end = grant
    if verb in UNRANGED and (start or end is not None):
        return invalid(f"grant: {verb.name.lower()} applies to the whole store, and takes no range")
    if start == end:
        return invalid("grant: the range is empty, because its end equals its start")
    return range_refusal(start, end, limits)
