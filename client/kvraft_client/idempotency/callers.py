"""Decides how an HTTP request's caller appears in its run record, which operators can read."""

import re
from collections.abc import Iterator, Mapping, Sequence
from urllib.parse import parse_qsl

SHOWN_MAX = 200
"""Maximum number of characters of the HTTP client's ID that are stored in a run record."""
SECRET_MIN = 8
"""Minimum length for a substring match between a credential and an HTTP client's ID. Shorter
strings match only if they are equal.
"""
_CREDENTIAL = re.compile(
    r"authorization|authentication|auth$|bearer|cookie|credential|jwt|assertion|key|passw|secret"
    r"|session|signature|token",
    re.IGNORECASE,
)
"""Matches the names of headers and query parameters that usually carry a credential."""


def shown_caller(caller: str, headers: Mapping[str, Sequence[str]], query: bytes) -> str:
    """Return the HTTP client's ID as it is stored in a run record, where operators can read it.
    Return "" if the ID could reveal a credential from the request's headers or query string.
    """
    for credential in _credentials(headers, query):
        for part in (credential, *re.split(r'[\s;,="]+', credential)):
            has_part = len(part) >= SECRET_MIN and part in caller
            if part == caller or has_part or (len(caller) >= SECRET_MIN and caller in part):
                return ""
    return caller[:SHOWN_MAX].encode(errors="backslashreplace").decode()


def _credentials(headers: Mapping[str, Sequence[str]], query: bytes) -> Iterator[str]:
    named = [(name, ", ".join(values)) for name, values in headers.items()]
    for name, text in (*named, *parse_qsl(query.decode("latin-1"))):
        if name != "idempotency-key" and _CREDENTIAL.search(name):
            yield text
