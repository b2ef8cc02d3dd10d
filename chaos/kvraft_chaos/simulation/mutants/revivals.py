"""Injected bugs in the handling of an old machine that runs beside a member's new machine."""

from dataclasses import replace

from kvraft.consensus.engine import RaftEngine
from kvraft.consensus.interface import Hello
from kvraft.consensus.membership.lifecycle import Membership
from kvraft_chaos.simulation.mutants.registry import Patch, mutant, replaced


@mutant("the_source_of_a_waiting_copy_completes_the_quorum", "does-not-serve")
def waiting_copy_keeps_the_name() -> Patch:
    """Bug: a copy that cannot vote yet keeps the member's name when its source connects."""
    hello = Membership.hello
    return replaced(Membership, "hello", lambda self: replace(hello(self), is_copy=False))


@mutant("a_copy_starts_before_its_source_stops", "never-joins")
def copy_inherits_acknowledgements() -> Patch:
    """Bug: the leader expects a copy to have every entry that its source has acknowledged."""
    greet = RaftEngine._greet  # noqa: SLF001 - the bug is injected here

    def as_the_source(self: RaftEngine, peer: str, hello: Hello) -> bool:
        return greet(self, peer, replace(hello, is_copy=False))

    return replaced(RaftEngine, "_greet", as_the_source)
