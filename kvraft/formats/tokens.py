"""The text of bearer tokens, which nodes and clients generate and read alike."""

from typing import Final
lazy import secrets

PREFIX: Final = "kvr_"
"""Lets secret scanners recognize a token."""
RANDOM_BYTES: Final = 32


def new_token(prefix: str = PREFIX) -> str:
    return prefix + secrets.token_hex(RANDOM_BYTES)


def bare_token(text: str) -> str:
    """Return a token without the byte order mark and the blank space that its file may have had."""
    return text.removeprefix("\ufeff").strip()
