"""Counts how often each requested fault took effect, failed or was skipped."""

from collections import Counter
from collections.abc import Sequence
from typing import Any

from kvraft_chaos.history.run_directory import Injection, Mark, outcomes
from kvraft_chaos.nemesis.plan import Plan


def tallies(plan: Plan, marks: Sequence[Mark]) -> dict[str, dict[str, Any]]:
    """Return the counts of each requested fault, and a `sentence` that states them."""
    results = Counter((it.name, it.value or Injection.INJECTED) for it in outcomes(marks).values())
    planned = Counter(step.fault for step in plan.steps)
    found = {}
    for name in sorted({*planned, *plan.omitted}):
        counts = {
            "took_effect": results[name, Injection.INJECTED],
            "failed": results[name, Injection.FAILED],
            "skipped": results[name, Injection.SKIPPED],
        }
        counts["not_reached"] = planned[name] - sum(counts.values())
        stated = ", ".join(f"{n} {it.replace('_', ' ')}" for it, n in counts.items() if n)
        found[name] = {**counts, "sentence": f"{name}: {stated or 'did not fit into the run'}"}
    return found


def ineffective(marks: Sequence[Mark]) -> dict[str, str]:
    """Return the faults that failed and never took effect, each with its first error."""
    results = outcomes(marks).values()
    effective = {it.name for it in results if not it.is_missed}
    failed = (it for it in reversed(results) if it.value == Injection.FAILED)
    return {it.name: it.detail for it in failed if it.name not in effective}


def reasons(marks: Sequence[Mark]) -> list[str]:
    """Return the first reason for the failures and for the skips of each of the other faults."""
    others = (it for it in reversed(outcomes(marks).values()) if it.is_missed)
    reported = ineffective(marks)
    first = {(it.name, it.value): it.detail for it in others if it.name not in reported}
    return [f"{name} {detail}" for (name, _), detail in sorted(first.items())]
