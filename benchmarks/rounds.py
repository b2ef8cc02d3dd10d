"""Runs a part on several stores in alternating rounds, and pairs their figures."""

import os
import sys
import traceback
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field

from benchmarks.part import OWN, Figure, Kept, Part, Store, Trial


@dataclass(slots=True)
class Results:
    """The results of one part. Stores are identified by their names."""

    stores: list[str]
    rounds: list[dict[str, list[Figure]]] = field(default_factory=list)
    errors: dict[str, str] = field(default_factory=dict)
    """The latest error of each store that did not complete a round."""
    load_before: float = field(default_factory=lambda: os.getloadavg()[0])

    def names(self) -> list[str]:
        """Return the names of the figures, in the order of their first measurement."""
        found = (figure.name for each in self.rounds for it in each.values() for figure in it)
        return list(dict.fromkeys(found))

    def figures(self, name: str, store: str) -> list[Figure]:
        return [figure for each in self.rounds for figure in each[store] if figure.name == name]

    def ratios(self, name: str, other: str) -> list[float]:
        """Divide this code's values by those that the other store had in the same round."""
        ratios = []
        for each in self.rounds:
            values = ([it.value for it in each[s] if it.name == name] for s in (OWN.name, other))
            ratios += [ours / theirs for ours, theirs in zip(*values, strict=False) if theirs]
        return ratios

    def failures(self) -> list[str]:
        """Describe the faults and errors of this code. The other stores may fail under a load."""
        own = (figure for each in self.rounds for figure in each[OWN.name])
        found = [f"{each.name}: {each.value:,}" for each in own if each.is_fault and each.value]
        return [*found, self.errors[OWN.name]] if OWN.name in self.errors else found


def run(
    part: Part,
    stores: Sequence[Store],
    *,
    rounds: int,
    cases: list[str],
    sizes: Mapping[str, float],
) -> Results:
    """Measure every store in every round. The order alternates, so that drift favours no store."""
    results = Results([store.name for store in stores])
    with ExitStack() as stack:
        trials = [Trial(store, cases, sizes, stack.enter_context(Kept())) for store in stores]
        for number in range(rounds):
            results.rounds.append({name: [] for name in results.stores})
            for trial in reversed(trials) if number % 2 else trials:
                print(f"round {number + 1} of {rounds}, {trial.store.name}", file=sys.stderr)
                _measure(part, trial, results)
    return results


def _measure(part: Part, trial: Trial, results: Results) -> None:
    try:
        with ExitStack() as on_error:
            on_error.push(trial.kept)
            for figure in part.measure(trial):
                results.rounds[-1][trial.store.name].append(figure)
                print(f"  {figure.name}: {figure.value:,.2f}", file=sys.stderr)
            on_error.pop_all()
    except Exception as error:  # noqa: BLE001 - hours of other results must not be lost
        traceback.print_exc()
        trial.kept.value = None
        results.errors[trial.store.name] = f"{type(error).__name__}: {error}"
