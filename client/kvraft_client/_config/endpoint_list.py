"""Splits a list of endpoints, and handles their optional schemes `http://` and `https://`.

A scheme never switches TLS on or off. It only has to agree with the client's TLS settings.
"""

import re
from collections.abc import Iterable

from kvraft_client._arguments.wording import worded
from kvraft_client.errors import InvalidRequest

SEPARATOR = re.compile(r"[,\s]+")
_URL = re.compile(r"(?P<scheme>https?)://(?P<address>[^/?#]+)/?", re.IGNORECASE | re.ASCII)


def listed(endpoints: str | Iterable[str]) -> list[str]:
    """Return the endpoints of a sequence, or of a string separated by commas or spaces."""
    if not isinstance(endpoints, Iterable):
        raise TypeError(f"endpoints must be 'HOST:PORT,...', not {type(endpoints).__name__}")
    given = [endpoints] if isinstance(endpoints, str) else list(endpoints)
    for each in given:
        if not isinstance(each, str):
            raise TypeError(
                f"an endpoint must be a str of the form 'HOST:PORT', not {type(each).__name__}"
            )
    return [part for each in given for part in SEPARATOR.split(each) if part]


def address_of(endpoint: str) -> str:
    """Return an endpoint without its scheme and final slash. Other URLs are returned unchanged."""
    url = _URL.fullmatch(endpoint)
    return url["address"] if url else endpoint


def addresses_in(endpoints: str | Iterable[str]) -> list[str]:
    """Return the addresses in a list of endpoints, without validating them."""
    return [address_of(each) for each in listed(endpoints)]


def scheme_of(endpoints: str | Iterable[str]) -> str:
    """Return "http", "https", or "" if no endpoint has a scheme. Mixed schemes are an error."""
    schemes = {url["scheme"].lower() for url in map(_URL.fullmatch, listed(endpoints)) if url}
    if len(schemes) > 1:
        raise InvalidRequest(
            "the endpoints mix schemes, but TLS is used for all of them or for none: use either "
            "http:// or https:// in all URLs"
        )
    return next(iter(schemes), "")


def check_scheme(endpoints: str | Iterable[str], *, has_tls: bool) -> None:
    """Raise InvalidRequest if the endpoints' scheme contradicts the TLS settings."""
    scheme = scheme_of(endpoints)
    if scheme == "https" and not has_tls:
        raise InvalidRequest(
            worded(
                "the endpoints start with https://, but TLS is not configured: set KVRAFT_TLS_CA "
                "or pass ca=, with the CA of the nodes' certificates"
            )
        )
    if scheme == "http" and has_tls:
        raise InvalidRequest(
            worded(
                "the endpoints start with http://, but TLS is configured: write https://, or "
                "remove ca=, cert=, key= and the KVRAFT_TLS_ variables"
            )
        )
