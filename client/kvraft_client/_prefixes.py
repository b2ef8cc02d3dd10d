"""Prefixes that end in a star, which is usually meant as a wildcard."""

from typing import Self

from kvraft_client._arguments.conversions import plain_bytes
from kvraft_client._arguments.wording import is_on_command_line
from kvraft_client.errors import InvalidRequest


class LiteralPrefix(bytes):
    """A prefix whose final `*` belongs to the keys: `kv.list(LiteralPrefix("rating/5*"))`.

    Prefixes have no wildcards, so the client refuses any other prefix that ends in `*`. Use this
    class also for a prefix that ends with a user's input.

    Args:
        prefix: The prefix, as bytes or str.
    """

    __slots__ = ()

    def __new__(cls, prefix: str | bytes) -> Self:
        plain = plain_bytes(prefix)
        if plain is None:
            raise TypeError(f"prefix must be bytes or str, not {type(prefix).__name__}")
        return super().__new__(cls, plain)


def without_wildcard(given: object, encoded: bytes) -> bytes:
    """Return an encoded prefix in a form that passes this check again. Refuse a prefix that ends in
    `*`, unless it was `given` as a `LiteralPrefix`.
    """
    if not encoded.endswith(b"*"):
        return encoded
    if isinstance(given, LiteralPrefix):
        return given
    text, meant = (each.decode(errors="replace") for each in (encoded, encoded.rstrip(b"*")))
    literal = (
        f"give the range from {text!r} to {text[:-1] + '+'!r}, or use LiteralPrefix in Python"
        if is_on_command_line()
        else f"pass LiteralPrefix({text!r})"
    )
    raise InvalidRequest(
        f"prefixes do not support wildcards, so {text!r} would match only keys with a literal "
        f"star: write {meant!r}. For a literal star, {literal}"
    )
