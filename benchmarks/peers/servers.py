"""The processes and addresses of a store under test."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Servers:
    """The endpoints and process IDs of one store's servers, both in the same order."""

    endpoints: list[str]
    pids: list[int]
