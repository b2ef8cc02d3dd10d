"""Handshake error messages that releases 0.1 to 0.3 match by their text. Never change them."""
# ruff: noqa: ISC004 - each tuple is a text and its pattern

import re
from dataclasses import replace
from typing import Final

from kvraft.formats.printable import printable
from kvraft.problems import SEPARATOR, Code, Problem

_FROZEN: Final = {
    Code.DUPLICATE_PROCESS: (
        "two processes run as {node}, with one disk: the one that says this of itself, and one at "
        "the address of {node} in --peers of {peer}; stop the wrong one, or correct the address",
        "two processes run as (?P<node>.*?), with one disk: .*",
    ),
    Code.LOST_ENTRIES: (
        "{node} has lost entries that it acknowledged, up to {index} (its log was cut short, or "
        "its directory is an old copy); start it with --rejoin on an empty directory",
        "(?P<node>.*) has lost entries that it acknowledged.*",
    ),
    Code.REMOVED: (
        "{node} was removed from this cluster",
        "(?P<node>.*) was removed from this cluster",
    ),
    Code.NOT_A_MEMBER: (
        "{node} is no member of this cluster, which is {members}",
        "(?P<node>.*?) is no member of this cluster.*",
    ),
}
"""For each error code: the text to send to old releases, and a regex for the text they send."""


def legacy_text(refusal: Problem) -> str:
    """Format a handshake error for a peer whose release is too old to support error codes."""
    if refusal.code in _FROZEN:
        return _FROZEN[refusal.code][0].format_map(refusal.fields)
    return str(refusal)


def read_refusal(text: str) -> Problem:
    """Parse the error with which a peer of any release has refused a handshake."""
    refusal = Problem.decode(text)
    if SEPARATOR not in text:
        for code, (_, pattern) in _FROZEN.items():
            if found := re.fullmatch(pattern, printable(text)):
                return replace(refusal, code=code, fields=found.groupdict())
    return refusal
