"""The registry of all scripted simulator tests (schedules), by name."""

from kvraft_chaos.simulation.schedule import SCHEDULES
from kvraft_chaos.simulation.schedules import (
    absent,
    addresses,
    clients,
    copies,
    damage,
    elections,
    etcd,
    growth,
    locks,
    log,
    members,
    moves,
    names,
    rejoin,
    replacements,
    revivals,
    service,
)

__all__ = [
    "SCHEDULES",
    "absent",
    "addresses",
    "clients",
    "copies",
    "damage",
    "elections",
    "etcd",
    "growth",
    "locks",
    "log",
    "members",
    "moves",
    "names",
    "rejoin",
    "replacements",
    "revivals",
    "service",
]
