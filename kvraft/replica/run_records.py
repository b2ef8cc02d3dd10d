"""The location of the run records that clients keep for jobs and idempotent calls."""

from typing import Final

RUNS: Final = b"kvraft/once/"
"""The prefix of the keys of all run records."""
