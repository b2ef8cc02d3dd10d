"""Parses EDN, the data notation of Clojure (https://github.com/edn-format/edn).

Maps become dictionaries; vectors, lists and sets become lists; keywords, symbols and characters
become strings. Tags are ignored, so a record is read as its map.
"""

import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

_TOKEN = re.compile(
    r"""(?P<blank>[\s,]+|;.*)
    |\#?"(?P<string>(?:[^"\\]|\\.)*)"
    |(?P<open>\#?\{|[\[(])
    |(?P<close>[\])}])
    |(?P<discard>\#_)
    |(?P<word>\#<[^>\n]*>  # an object that old versions of Clojure could not print
        |(?:\\\S|\#[\#']|[^\s,\[\](){}";\#])[^\s,\[\](){}";]*)
    |(?P<tag>\#[^\s,\[\](){}";]+)""",
    re.VERBOSE,
)
_CLOSES = {"[": "]", "(": ")", "{": "}", "#{": "}"}
_CONSTANTS = {"nil": None, "true": True, "false": False}
_INTEGER = re.compile(r"[+-]?[0-9]{1,1000}N?")
_FLOAT = re.compile(r"[+-]?[0-9]+(\.[0-9]*)?([eE][+-]?[0-9]+)?M?")
_ESCAPE = re.compile(r"\\(u[0-9a-fA-F]{4}|.)")
_ESCAPES = {"n": "\n", "t": "\t", "r": "\r", "b": "\b", "f": "\f"}
_DEPTH_MAX = 200
"""Maximum nesting. Printing or comparing a much deeper value exceeds Python's recursion limit."""
_SHOWN = 20
"""Number of characters of invalid input that an error message shows."""


class EdnError(ValueError):
    """The text is not EDN; `line` is the number of the line with the problem."""

    def __init__(self, problem: str, text: str, position: int) -> None:
        super().__init__(problem)
        self.line = text.count("\n", 0, position) + 1


@dataclass(slots=True)
class _Collection:
    """A collection whose closing bracket has not been read yet."""

    bracket: str
    position: int
    items: list[Any] = field(default_factory=list)
    discards: int = 0
    """Number of following values to skip, because `#_` commented them out."""

    def add(self, value: Any) -> None:
        if self.discards:
            self.discards -= 1
        else:
            self.items.append(value)


def values(text: str) -> Iterator[Any]:
    """Yield the top-level values of `text`, reading only as far as the caller iterates.

    Raises EdnError if the text is malformed or truncated.
    """
    top = _Collection("", 0)
    stack = [top]
    position = 0
    while position < len(text):
        token = _TOKEN.match(text, position)
        if token is None:
            raise EdnError(f"not EDN: {text[position : position + _SHOWN]!r}", text, position)
        position = token.end()
        match token.lastgroup:
            case "string":
                stack[-1].add(_string(token["string"]))
            case "word":
                stack[-1].add(_word(token["word"]))
            case "discard":
                stack[-1].discards += 1
            case "open":
                stack.append(_opened(token, len(stack)))
            case "close":
                closed = _closed(stack.pop(), token)
                stack[-1].add(closed)
        if top.items:
            yield top.items.pop()
    if stack[-1] is not top:
        raise EdnError(f"truncated: {stack[-1].bracket} is never closed", text, stack[-1].position)


def _opened(token: re.Match[str], depth: int) -> _Collection:
    if depth > _DEPTH_MAX:
        raise EdnError(f"nested more than {_DEPTH_MAX} levels deep", token.string, token.start())
    return _Collection(token[0], token.start())


def _closed(collection: _Collection, token: re.Match[str]) -> Any:
    """Convert a finished EDN collection to a list or dictionary, checking its closing bracket."""
    if _CLOSES.get(collection.bracket) != token[0]:
        raise EdnError(f"{token[0]} has no matching opening bracket", token.string, token.start())
    items = collection.items
    if collection.bracket != "{":
        return items
    if len(items) % 2:
        raise EdnError("a map has a key without a value", token.string, collection.position)
    keys = (str(key) if isinstance(key, list | dict) else key for key in items[::2])
    return dict(zip(keys, items[1::2], strict=True))


def _string(body: str) -> str:
    if "\\" not in body:
        return body
    units = _ESCAPE.sub(_unescaped, body)
    # A character above U+FFFF is escaped as two UTF-16 code units.
    return units.encode("utf-16", "surrogatepass").decode("utf-16", "surrogatepass")


def _unescaped(escape: re.Match[str]) -> str:
    name = escape[1]
    return chr(int(name[1:], 16)) if len(name) > 1 else _ESCAPES.get(name, name)


def _word(word: str) -> Any:
    if word in _CONSTANTS:
        return _CONSTANTS[word]
    if _INTEGER.fullmatch(word):
        return int(word.removesuffix("N"))
    if _FLOAT.fullmatch(word):
        return float(word.removesuffix("M"))
    return word.removeprefix(":")
