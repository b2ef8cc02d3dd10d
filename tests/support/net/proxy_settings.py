"""The settings of proxies and load balancers that the manual prints, read from its pages."""

import re
from collections.abc import Sequence

from tests.support.manual.guide import Page

HTTP, PROTOCOLS = Page("http.md"), Page("reference/protocols.md")
LANGUAGES = ("nginx", "caddyfile", "haproxy")


def inline(page: Page, opening: str) -> list[str]:
    """Return the code spans of the paragraph that begins with these words."""
    (paragraph,) = (each for each in page.text.split("\n\n") if each.startswith(opening))
    return re.findall(r"`([^`]+)`", paragraph)


(NGINX_HTTP,) = HTTP.take("Behind a proxy", LANGUAGES)
NGINX_GRPC, CADDY = PROTOCOLS.take("gRPC proxies and paused clients", LANGUAGES)
(HAPROXY,) = PROTOCOLS.take("TCP load balancers", LANGUAGES)
BLOCKS = (NGINX_HTTP, NGINX_GRPC, CADDY, HAPROXY)
URL_PREFIX = inline(PROTOCOLS, "To serve kvraft under a URL prefix")[:3]
"""The head of a location block, and its directives."""
NGINX_TLS, CADDY_TLS = inline(PROTOCOLS, "With [TLS]")
READY_PATH, *READY_METHODS, READY_FLAG = inline(HTTP, "Load balancers should check")


def with_nodes(settings: str, addresses: Sequence[str]) -> str:
    """Replace the addresses of the manual's three machines."""
    return re.sub(r"10\.0\.0\.(\d):\d+", lambda found: addresses[int(found[1]) - 1], settings)


def replaced(settings: str, old: str, new: str) -> str:
    """Like `str.replace`, but fail if the manual no longer has the old text."""
    assert old in settings, f"the manual's configuration lacks {old!r}"
    return settings.replace(old, new)
