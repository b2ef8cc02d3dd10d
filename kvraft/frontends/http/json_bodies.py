"""Limits the work of parsing a JSON request body, for both APIs. JSON parsers cannot pause."""

import asyncio
import re
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Final

LARGE_BYTES: Final = 64 << 10
"""A JSON body or response above this size is converted in a thread or at a low priority, so that it
does not delay small requests.
"""
LARGE_VALUES: Final = 1_000
"""A smaller body also needs the thread if it may have more values, which take about 5 ms."""
VALUES_MAX: Final = 100_000
"""Maximum number of JSON values in a body. Parsing a million takes 0.7 s and holds the GIL."""

_STRING: Final = re.compile(r'"(?:[^"\\]++|\\.)*+"?', re.DOTALL)
"""The closing quote is optional, because failing matches would take quadratic time."""
_PARSER: Final = ThreadPoolExecutor(1, "kvraft-json")
"""There is one thread, because each further thread would lengthen the node's waits for the GIL."""


class TooManyValuesError(Exception):
    def __init__(self) -> None:
        super().__init__(
            f"the request body has more than {VALUES_MAX} JSON values; send several requests"
        )


def check_values(text: str) -> None:
    """Raise TooManyValuesError if a JSON text exceeds `VALUES_MAX`, without parsing the text."""
    if _separators(text) <= VALUES_MAX:
        return
    # A value has at most two strings, including its name, so further strings need no removal.
    if _separators(_STRING.sub("", text, count=2 * VALUES_MAX + 1)) > VALUES_MAX:
        raise TooManyValuesError


def _separators(text: str) -> int:
    """Count the characters that can begin an element of an array or a member of an object."""
    return sum(map(text.count, ",[{"))


def is_large(body: bytes) -> bool:
    """Return whether parsing a body on the node's thread could delay other requests."""
    return len(body) > LARGE_BYTES or sum(map(body.count, b",[{")) > LARGE_VALUES


async def parsed[T](parse: Callable[[], T], *, in_thread: bool) -> T:
    if in_thread:
        return await asyncio.get_running_loop().run_in_executor(_PARSER, parse)
    return parse()
