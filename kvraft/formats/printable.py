"""Text of users as it may be printed: it neither controls a terminal nor begins a line."""


def printable(given: bytes | str) -> str:
    """Return a text with everything escaped that is no visible character."""
    text = given.decode("utf-8", "backslashreplace") if isinstance(given, bytes) else given
    if text.isprintable():
        return text
    return "".join(
        each if each.isprintable() else each.encode("unicode_escape").decode() for each in text
    )
