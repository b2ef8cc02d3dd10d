"""Converts between access control's protobuf messages and the state machine's types."""

from collections.abc import Iterable, Sequence

from kvraft.api.common.errors import invalid, require
from kvraft.api.common.requests import no_choice
from kvraft.api.common.requirements import BACKUP
from kvraft.core.checks.field_checks import too_many
from kvraft.core.checks.rights import UNRANGED
from kvraft.core.format.access_commands import Grant, Verb
from kvraft.core.format.limits import GRANTS_PER_ROLE
from kvraft.core.format.prefixes import prefix_end
from kvraft.core.tables.access import BUILT_IN_ROLES, Credential, User
from kvraft.core.tables.quotas import LeaseQuota, Quota
from kvraft.v1 import access_pb2, kv_pb2

_VERBS = {each.value: each for each in Verb}


def grant_of(given: access_pb2.AccessGrant) -> Grant:
    """Convert a grant; raise CallError if it is malformed, or lacks its target."""
    if (verb := _VERBS.get(given.verb)) is None:
        raise no_choice("grant: verb", access_pb2.Verb.DESCRIPTOR, given.verb)
    match given.WhichOneof("target"):
        case "key" if given.key:
            return Grant.of_key(verb, given.key)
        case "key":
            raise invalid("grant: key: must not be empty; the empty `prefix` matches all keys")
        case "prefix":
            return Grant.of_prefix(verb, given.prefix)
        case "range":
            bounds = given.range
            return Grant(verb, bounds.start, bounds.end if bounds.HasField("end") else None)
    if verb not in UNRANGED:
        raise invalid(f"grant: {verb.name.lower()} needs one of `key`, `prefix` and `range`")
    return Grant(verb)


def grants_of(given: Sequence[access_pb2.AccessGrant]) -> tuple[Grant, ...]:
    """Convert grants. They are counted first, because converting too many would stall the node."""
    require(too_many("grants", len(given), GRANTS_PER_ROLE))
    return tuple(map(grant_of, given))


def grant_message(grant: Grant) -> access_pb2.AccessGrant:
    verb, start, end = grant
    message = access_pb2.AccessGrant(verb=f"VERB_{verb.name}")
    if verb in UNRANGED:
        return message
    if start and end == start + b"\0":
        message.key = start
    elif end == prefix_end(start):
        message.prefix = start
    else:
        message.range.CopyFrom(kv_pb2.KeyRange(start=start, end=end))
    return message


def grant_messages(grants: Iterable[Grant]) -> list[access_pb2.AccessGrant]:
    """Convert grants for a response. BACKUP is left out, because responses have a flag for it."""
    return [grant_message(each) for each in grants if each != BACKUP]


def role_message(name: str, grants: Sequence[Grant]) -> access_pb2.AccessRole:
    return access_pb2.AccessRole(
        name=name,
        grants=grant_messages(grants),
        built_in=name in BUILT_IN_ROLES,
        backup=BACKUP in grants,
    )


def token_message(token: Credential) -> access_pb2.TokenSummary:
    return access_pb2.TokenSummary(
        token_id=token.credential_id,
        label=token.name,
        created_unix_ms=token.created_unix_ms,
        expires_unix_ms=token.expires_unix_ms,
    )


def user_message(user: User, quota: LeaseQuota | None) -> access_pb2.User:
    message = access_pb2.User(
        name=user.name,
        enabled=user.enabled,
        roles=user.roles,
        certificate_names=user.certificates,
        common_names=user.common_names,
        has_password=user.password is not None,
        tokens=map(token_message, user.tokens),
    )
    if quota is not None:
        message.lease_quota.CopyFrom(
            access_pb2.LeaseQuota(max_leases=quota.max_leases, used_leases=quota.used)
        )
    return message


def quota_message(quota: Quota) -> access_pb2.Quota:
    return access_pb2.Quota(
        prefix=quota.limit.prefix,
        max_keys=quota.limit.max_keys,
        max_bytes=quota.limit.max_bytes,
        used_keys=quota.used_keys,
        used_bytes=quota.used_bytes,
        counting=quota.uncounted is not None,
    )
