"""Builds clauses, and evaluates them against a dictionary of records."""

from kvraft.core.format.conditions import Clause, Operator, Target
from kvraft.core.format.json_value import JsonBudget
from kvraft.core.format.versions import NEWEST_VERSION


def clause(key, target, operator, *operands, pointer=""):
    return Clause(key.encode(), Target[target], Operator[operator], operands, pointer)


class Records:
    """The `Lookups` of an evaluator. A prefix counts as many keys as it has bytes."""

    def __init__(self, records, json_bytes=1 << 22, version=NEWEST_VERSION):
        self.get, self.json = records.get, JsonBudget(json_bytes, version)

    def count(self, start, _end):
        return len(start)
