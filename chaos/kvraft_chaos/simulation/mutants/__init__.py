"""Bugs put into the real code on purpose, to prove that the checks find them.

A mutant turns off a switch of `kvraft.consensus.settings`, or patches product code during a run. A
named schedule, or a seed of the random campaign, must fail with it. Add mutants together with each
feature.
"""

from kvraft_chaos.simulation.mutants import consensus, damage, locks, members, service, state
from kvraft_chaos.simulation.mutants.registry import MUTANTS, Mutant

__all__ = ["MUTANTS", "Mutant", "consensus", "damage", "locks", "members", "service", "state"]
