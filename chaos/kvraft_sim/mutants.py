"""All mutants: bugs that are injected into the real code, to prove that the tests detect them.

A mutant patches server or client code during a run (`runtime/patches.py`). Most mutants stand in
the file of the schedule that detects them. This module adds one mutant for each safety check of
consensus (`schedules/guards.py`).
"""

from functools import partial

from kvraft_sim.schedules import SCHEDULES
from kvraft_sim.schedules.guards import GUARDS, without
from kvraft_sim.schedules.scripting import MUTANTS, Mutant, register

__all__ = ["MUTANTS", "Mutant"]

COMBINED = {
    "link_epochs+ask_again": (
        "a_probe_never_asked_again",
        "Requests pending on a broken link are neither dropped nor repeated.",
    ),
    "rejoin_silence+disk_identity+hear_all": (
        "rejoined_empty_node_votes",
        "An empty disk with a known name immediately votes and acknowledges.",
    ),
}
"""Groups of safety checks that back each other up, with their mutant's name and description."""


def _register_guards() -> None:
    """Register each check and each group that a schedule covers, with the first such schedule."""
    single = {name: (name, mistake) for name, (mistake, *_) in GUARDS.items()}
    for off, (name, mistake) in (single | COMBINED).items():
        if first := next((it for it in SCHEDULES.values() if off in it.guards), None):
            register(Mutant(name, mistake, partial(without, off), first.name, first.guards[off]))


_register_guards()
