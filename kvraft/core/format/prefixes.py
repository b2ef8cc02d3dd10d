"""Key prefixes as ranges."""


def prefix_end(prefix: bytes) -> bytes | None:
    """Return the exclusive end of the key range that a prefix covers, or None if unbounded."""
    stem = prefix.rstrip(b"\xff")
    return stem[:-1] + bytes((stem[-1] + 1,)) if stem else None
