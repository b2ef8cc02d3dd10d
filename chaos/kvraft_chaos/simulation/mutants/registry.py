"""The registry of all mutants by name."""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from dataclasses import dataclass, replace

from kvraft.consensus.settings import Switches

Patch = AbstractContextManager[None]


@dataclass(frozen=True, slots=True)
class Mutant:
    """One bug."""

    name: str
    mistake: str
    """The bug in one sentence."""
    apply: Callable[[], Patch] = nullcontext
    """Returns a context in which the bug is active."""
    off: str = ""
    """Guards that are turned off, joined by +."""
    schedule: str = ""
    """The schedule that finds it; empty: random seeds do."""
    finding: str = ""
    """The finding of that schedule."""

    @property
    def switches(self) -> Switches:
        """Return the switches with this mutant's guards turned off."""
        return replace(Switches(), **dict.fromkeys(filter(None, self.off.split("+")), False))


MUTANTS: dict[str, Mutant] = {}


def register(mutant: Mutant) -> None:
    """Add a mutant; names are unique."""
    assert mutant.name not in MUTANTS, mutant.name
    MUTANTS[mutant.name] = mutant


def mutant(
    schedule: str = "", finding: str = ""
) -> Callable[[Callable[[], Patch]], Callable[[], Patch]]:
    """Register a patch; its function's name and docstring become the mutant's."""

    def added(apply: Callable[[], Patch]) -> Callable[[], Patch]:
        name = getattr(apply, "__name__")  # noqa: B009 - a callable need not have one
        assert apply.__doc__, name
        register(Mutant(name, apply.__doc__.strip(), apply, schedule=schedule, finding=finding))
        return apply

    return added


@contextmanager
def replaced(owner: object, name: str, value: object) -> Iterator[None]:
    """Set `owner.name` to `value`, and restore the original at the end."""
    before = vars(owner)[name]
    setattr(owner, name, value)
    try:
        yield
    finally:
        setattr(owner, name, before)


@contextmanager
def together(*patches: Patch) -> Iterator[None]:
    """Combine several patches."""
    with ExitStack() as stack:
        for patch in patches:
            stack.enter_context(patch)
        yield
