"""Converts between the data classes of `kvraft_client.access` and their protobuf messages."""

from collections.abc import Iterable, Mapping
from datetime import UTC, datetime, timedelta
from functools import lru_cache

from kvraft.v1 import access_pb2, kv_pb2
lazy from kvraft_client.access import RANGED_VERBS, Grant, Mode, Quota, Refusal, Role, Token, User

MODES: Mapping[int, Mode] = {
    access_pb2.ACCESS_MODE_OFF: "off",
    access_pb2.ACCESS_MODE_DRY_RUN: "dry-run",
    access_pb2.ACCESS_MODE_ON: "on",
}
type Grants = Grant | str | Iterable[Grant | str]
"""One grant or several, each as a `Grant` or in the text form of `Grant.parse`."""
Names = str | Iterable[str]
"""One name or several."""


def names_of(what: str, given: Names) -> list[str]:
    names = [given] if isinstance(given, str) else list(given)
    if not all(isinstance(each, str) for each in names):
        raise TypeError(f"{what} must be a str or several of them")
    return names


def grant_protos(given: Grants) -> list[access_pb2.AccessGrant]:
    if isinstance(given, Grant):
        verb = f"VERB_{given.verb.upper()}"
        bounds = kv_pb2.KeyRange(start=given.start, end=given.end)
        has_range = given.verb in RANGED_VERBS
        return [access_pb2.AccessGrant(verb=verb, range=bounds if has_range else None)]
    parts = Grant.parse(given) if isinstance(given, str) else given
    if isinstance(parts, bytes) or not isinstance(parts, Iterable):
        raise TypeError(f"a grant must be a Grant or a str, not {type(given).__name__}")
    return [proto for each in parts for proto in grant_protos(each)]


def grant_from(message: access_pb2.AccessGrant) -> Grant:
    verb = access_pb2.Verb.Name(message.verb).removeprefix("VERB_").lower()
    if message.HasField("key"):
        return Grant.of_key(verb, message.key)
    if message.HasField("range"):
        bounds = message.range
        return Grant(verb, bounds.start, bounds.end if bounds.HasField("end") else None)
    return Grant.of_prefix(verb, message.prefix)


def grants_from(message: access_pb2.AccessRole | access_pb2.WhoAmIResponse) -> tuple[Grant, ...]:
    return (*map(grant_from, message.grants), *([Grant("backup")] if message.backup else []))


def role_from(message: access_pb2.AccessRole) -> Role:
    return Role(message.name, grants_from(message), message.built_in)


_EPOCH, _MILLISECOND = datetime.fromtimestamp(0, UTC), timedelta(milliseconds=1)


@lru_cache(maxsize=1)  # Consecutive events often have the same time.
def time_from(unix_ms: int) -> datetime | None:
    """Convert a Unix time in milliseconds, where 0 means unknown."""
    return _EPOCH + unix_ms * _MILLISECOND if unix_ms else None


def token_from(message: access_pb2.TokenSummary) -> Token:
    created, expires = time_from(message.created_unix_ms), time_from(message.expires_unix_ms)
    return Token(message.token_id, message.label, created, expires)


def user_from(message: access_pb2.User) -> User:
    return User(
        message.name,
        message.enabled,
        tuple(message.roles),
        tuple(message.certificate_names),
        message.has_password,
        tuple(map(token_from, message.tokens)),
        tuple(message.common_names),
    )


def refusal_from(node: str, message: access_pb2.AccessRefusal) -> Refusal:
    missing = grant_from(message.missing) if message.HasField("missing") else None
    missing = Grant("backup") if message.missing_backup else missing
    user = message.user or None
    return Refusal(node, user, message.address, message.message, missing, message.count)


def quota_from(message: access_pb2.Quota) -> Quota:
    return Quota(
        message.prefix,
        message.max_keys if message.HasField("max_keys") else None,
        message.max_bytes if message.HasField("max_bytes") else None,
        message.used_keys,
        message.used_bytes,
        message.counting,
    )
