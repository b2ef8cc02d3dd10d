"""Decides how an HTTP request's caller appears in its run record, which operators can read."""

import re
from collections.abc import Iterator, Mapping, Sequence
from urllib.parse import parse_qsl

SHOWN_MAX = 200
"""Maximum number of characters of a caller in a run record."""
SECRET_MIN = 8
"""A credential of at least this length is also recognized as a part of a longer text."""
_CREDENTIAL = re.compile(
    r"authorization|authentication|auth$|bearer|cookie|credential|jwt|assertion|key|passw|secret"
    r"|session|signature|token",
    re.IGNORECASE,
)
"""Matches the names of headers and query parameters that usually carry a credential."""


def shown_caller(caller: str, headers: Mapping[str, Sequence[str]], query: bytes) -> str:
    """Return the caller for a run record, or "" if it is or contains one of the request's
    credentials.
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
