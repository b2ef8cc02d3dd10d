"""Limits and measures the memory of real nodes."""

import resource
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.harness.cluster import Node


@contextmanager
def allowed(limit: int) -> Iterator[None]:
    """Let nodes that are started meanwhile use so much memory."""
    soft, hard = resource.getrlimit(resource.RLIMIT_RSS)
    resource.setrlimit(resource.RLIMIT_RSS, (limit, hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_RSS, (soft, hard))


def peak(node: Node) -> int:
    """Return the most memory that a running node has used."""
    lines = Path(f"/proc/{node.pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) << 10 for line in lines if line.startswith("VmHWM:"))
