"""Escapes user-supplied text, so that it cannot control a terminal or forge a log line."""


def printable(given: bytes | str) -> str:
    text = given.decode("utf-8", "backslashreplace") if isinstance(given, bytes) else given
    if text.isprintable():
        return text
    return "".join(
        each if each.isprintable() else each.encode("unicode_escape").decode() for each in text
    )
