"""The registry of mutants (deliberately injected bugs), and helpers for patching code."""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from dataclasses import dataclass, replace

from kvraft.consensus.settings import Switches

Patch = AbstractContextManager[None]


@dataclass(frozen=True, slots=True)
class Mutant:
    """A bug that can be injected, with the scripted test that must detect it."""

    name: str
    mistake: str
    """A one-sentence description of the bug."""
    apply: Callable[[], Patch] = nullcontext
    """Returns a context manager that injects the bug."""
    off: str = ""
    """Names of the safety checks to disable, joined by "+"."""
    schedule: str = ""
    """Name of the scripted test that detects the bug, or empty if only random seeds detect it."""
    finding: str = ""
    """The violation that the scripted test must report."""

    @property
    def switches(self) -> Switches:
        """The server's safety check settings, with the checks named in `off` disabled."""
        return replace(Switches(), **dict.fromkeys(filter(None, self.off.split("+")), False))


MUTANTS: dict[str, Mutant] = {}


def register(mutant: Mutant) -> None:
    """Register a mutant under its unique name."""
    assert mutant.name not in MUTANTS, mutant.name
    MUTANTS[mutant.name] = mutant


def mutant(
    schedule: str = "", finding: str = ""
) -> Callable[[Callable[[], Patch]], Callable[[], Patch]]:
    """Return a decorator that registers a patch function as a mutant. The function's name and
    docstring become the mutant's name and description.
    """

    def added(apply: Callable[[], Patch]) -> Callable[[], Patch]:
        name = getattr(apply, "__name__")  # noqa: B009 - a callable need not have one
        assert apply.__doc__, name
        register(Mutant(name, apply.__doc__.strip(), apply, schedule=schedule, finding=finding))
        return apply

    return added


@contextmanager
def replaced(owner: object, name: str, value: object) -> Iterator[None]:
    """Temporarily set the attribute `name` of `owner` to `value`."""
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
