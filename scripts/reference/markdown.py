"""Formats Markdown blocks."""

import re
from collections.abc import Iterable, Sequence


def code(text: object) -> str:
    """Return inline code, or an empty string for an empty text."""
    return f"`{text}`" if str(text) else ""


def fenced(language: str, text: str) -> str:
    """Return a code block."""
    return f"```{language}\n{text.rstrip()}\n```"


def prose(text: str) -> str:
    """Escape the characters outside inline code that Markdown would read as markup."""
    parts = re.split(r"(`[^`]*`)", text)
    parts[::2] = [re.sub(r"([*\[\]])", r"\\\1", part).replace("<", "&lt;") for part in parts[::2]]
    return "".join(parts)


def line(text: str) -> str:
    """Return a text as one escaped line."""
    return prose(" ".join(text.split()))


def table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Return a table, or an empty string if there are no rows."""
    lines = [[cell.replace("|", r"\|") for cell in row] for row in rows]
    if not lines:
        return ""
    return "\n".join(f"| {' | '.join(row)} |" for row in (header, ["---"] * len(header), *lines))
