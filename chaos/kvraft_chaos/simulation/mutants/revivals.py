"""Injected bugs in the handling of an old machine that runs beside a member's new machine."""

from dataclasses import replace

from kvraft.consensus.membership.lifecycle import Membership
from kvraft_chaos.simulation.mutants.registry import Patch, mutant, replaced


@mutant("the_source_of_a_waiting_copy_completes_the_quorum", "does-not-serve")
def waiting_copy_keeps_the_name() -> Patch:
    """Bug: a copy that cannot vote yet keeps the member's name when its source connects."""
    hello = Membership.hello
    return replaced(Membership, "hello", lambda self: replace(hello(self), is_copy=False))
