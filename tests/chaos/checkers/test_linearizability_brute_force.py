"""Small random histories: the checker agrees with an exhaustive search."""

import random

import pytest

from kvraft_chaos.checkers.linearizability import check_key
from kvraft_chaos.checkers.verdict import Verdict
from kvraft_chaos.history.events import Operation

pytestmark = pytest.mark.tier("slow")

REVISIONS = range(1, 6)
VALUES = ("a", "b")
HISTORIES = 6_000


def left_out(rng, answer):
    """The answer without some of its parts, which constrain nothing then."""
    kept = {k: v for k, v in answer.items() if k == "succeeded" or rng.random() < 0.8}
    if kept.get("current"):
        kept["current"] = left_out(rng, kept["current"])
    return kept


def random_operation(rng, number, times):
    invoked, completed = sorted((times.pop(), times.pop()))
    f = rng.choice(("get", "get", "put", "cas", "delete"))
    unknown = rng.random() < 0.3
    revision = rng.choice(REVISIONS)
    entry = rng.choice(({"value": None}, {"value": rng.choice(VALUES), "mod_revision": revision}))
    expect = rng.choice(
        (
            {"absent": rng.random() < 0.7},
            {"value": rng.choice(VALUES)},
            {"mod_revision": rng.choice(REVISIONS)},
        )
    )
    current = entry if entry["value"] is not None else None
    swapped = {"succeeded": True, "mod_revision": revision}
    argument, result = {
        "get": (None, entry),
        "put": ({"value": rng.choice(VALUES)}, {"mod_revision": revision}),
        "cas": (
            {"value": rng.choice(VALUES), "expect": expect},
            rng.choice((swapped, {"succeeded": False, "current": current})),
        ),
        "delete": (None, {"deleted": rng.random() < 0.7, "revision": revision}),
    }[f]
    done = None if unknown else completed
    result = None if unknown else left_out(rng, result)
    return Operation(number, f, "k", argument, result, invoked, done)


def holds(value, revision, expect):
    if "absent" in expect:
        return expect["absent"] is (value is None)
    return value is not None and expect in ({"value": value}, {"mod_revision": revision})


def after(state, operation):
    """The plain specification: each state that the operation can leave, one for every revision."""
    value, revision, last = state
    f, argument, result = operation.f, operation.argument, operation.result or {}
    shown = {"value": None} if value is None else {"value": value, "mod_revision": revision}
    if f == "get":
        return [state] if result.items() <= shown.items() else []
    told = result.get("deleted" if f == "delete" else "succeeded")
    changes = value is not None if f == "delete" else True
    if f == "cas":
        changes = holds(value, revision, argument["expect"])
    if told not in (None, changes):
        return []
    if not changes:
        current = result.get("current", {})
        seen = value is None if current is None else current.items() <= shown.items()
        return [state] if seen else []
    above = range(last + 1, max(REVISIONS) + 5)
    known = result.get("mod_revision", result.get("revision"))
    new = None if f == "delete" else argument["value"]
    return [(new, 0 if new is None else r, r) for r in above if known in (None, r)]


def linearizable(left, state=(None, 0, 0)):
    ends = [operation.completed for operation in left if operation.completed is not None]
    return not ends or any(
        linearizable([other for other in left if other is not operation], then)
        for operation in left
        if operation.invoked < min(ends)
        for then in after(state, operation)
    )


def test_the_checker_agrees_with_an_exhaustive_search():
    rng = random.Random(20)
    counts = {Verdict.VALID: 0, Verdict.INVALID: 0}
    for number in range(HISTORIES):
        count = rng.randint(1, 4)
        times = rng.sample(range(2 * count), 2 * count)
        operations = [random_operation(rng, n, times) for n in range(count)]
        operations.sort(key=lambda op: op.invoked)
        verdict = check_key("k", operations).verdict
        expected = Verdict.VALID if linearizable(operations) else Verdict.INVALID
        assert verdict is expected, f"history {number}: {operations}"
        counts[verdict] += 1
    assert min(counts.values()) > HISTORIES // 10
