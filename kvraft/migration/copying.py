"""Writes the keys and leases of a plan, and verifies the copy."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from itertools import groupby
from operator import attrgetter

from kvraft.formats.printable import count_of_keys
from kvraft.migration.batches import batches
from kvraft.migration.batching import (
    NESTED_KEYS,
    import_request,
    revision_batches,
    transaction,
)
from kvraft.migration.comparison import Action, Comparison, Order, Step
from kvraft.migration.connection import CopyFailed, Unanswered
from kvraft.migration.journal import OPERATIONS
from kvraft.migration.plan import Plan, make_plan
from kvraft_client.errors import KvraftError, OutcomeUnknown

IMPORTED_AT_ONCE = 500
"""The usual number of keys in an `ImportKeys`, during which a node serves no other request."""
ROUNDS = 3
"""Maximum rounds of writing and verifying. A lease that expires in the target after the plan was
made deletes keys, which the next round restores.
"""


class CopyStopped(Exception):  # noqa: N818 - beside CopyFailed
    """A copy has failed or was interrupted after it began to write. The message gives its
    progress, and says how to resume it.
    """

    def __init__(self, text: str, *, is_interrupted: bool, is_outcome_unknown: bool) -> None:
        super().__init__(text)
        self.is_interrupted, self.is_outcome_unknown = is_interrupted, is_outcome_unknown


class Copier:
    def __init__(self, comparison: Comparison, plan: Plan) -> None:
        self._comparison, self._plan = comparison, plan
        self._loaded = 0
        self._is_writing = False
        """Whether a transaction is in flight, or ended without a response."""

    def copy(self) -> None:
        """Write until a pass over both stores finds them equal.

        The keys' leases must already exist in the target. Raises CopyFailed if another client
        writes to the target.
        """
        plan = self._plan
        for _ in range(ROUNDS):
            if plan.unfinished:
                self._write(plan)
            plan = make_plan(self._comparison, "verifying")
            if not plan.unfinished:
                self._plan.unordered, self._plan.untied = plan.unordered, plan.untied
                return
            if plan.is_refused:
                break
        wrong = next(filter(None, plan.refused.values()), plan.unfinished)
        raise CopyFailed(
            f"the verification found a difference in {count_of_keys(wrong.count)} ({wrong}): "
            f"stop the other programs that write to {self._comparison.target.name}"
        )

    @contextmanager
    def resumable(self, command: str) -> Iterator[None]:
        """Raise CopyStopped if the block fails or is interrupted."""
        try:
            yield
        except (CopyFailed, KvraftError, KeyboardInterrupt) as error:
            is_interrupted = isinstance(error, KeyboardInterrupt)
            why = "interrupted" if is_interrupted else str(error)
            raise CopyStopped(
                f"the {command} stopped after loading {self._loaded} of "
                f"{count_of_keys(self._plan.puts)}, and is not verified: {why}; run the command "
                f"again to finish the {command}",
                is_interrupted=is_interrupted,
                is_outcome_unknown=isinstance(error, OutcomeUnknown)
                or (isinstance(error, Unanswered) and self._is_writing),
            ) from error

    def _write(self, plan: Plan) -> None:
        """Write a plan. A failed comparison is ignored, because the verification finds its keys."""
        comparison = self._comparison
        gone = [it for it in plan.writes if it.source is None or it.action is Action.RECREATE]
        puts = plan.writes[plan.deletes :]
        values = comparison.source.values(each.source for each in puts if each.source)
        with comparison.reporter.progress("copying", len(gone) + len(puts)) as advance:
            self._transact((it._replace(source=None, rank=0) for it in gone), values, advance)
            if comparison.order is Order.REVISIONS:
                self._import(puts, values, advance)
            else:
                steps = (it._replace(target=None) if it.rank else it for it in puts)
                self._transact(steps, values, advance)

    def _transact(
        self, steps: Iterable[Step], values: Iterator[bytes], advance: Callable[[], None]
    ) -> None:
        for rank, tied in groupby(steps, attrgetter("rank")):
            keeps_ties = rank and self._comparison.order is Order.CREATION
            for batch in batches(
                ((it, it.size) for it in tied), NESTED_KEYS if keeps_ties else OPERATIONS
            ):
                request, self._is_writing = transaction(batch, values), True
                self._count(batch, advance, is_written=self._comparison.journal.write(request))

    def _import(
        self, puts: Sequence[Step], values: Iterator[bytes], advance: Callable[[], None]
    ) -> None:
        journal = self._comparison.journal
        mapped = journal.revisions.end
        if any(each.target and each.rank <= mapped for each in puts):
            return  # the last write of a killed run has outdated the plan
        for batch in revision_batches(puts, IMPORTED_AT_ONCE):
            is_untied = mapped < batch[0].rank <= journal.revisions.end
            request = import_request(batch, values, journal.revisions, is_untied=is_untied)
            self._is_writing = True
            is_written = journal.import_keys(request, batch[-1].rank)
            self._count(batch, advance, is_written=is_written)
            if not is_written:
                return  # later keys must not overtake this batch

    def _count(
        self, batch: Sequence[Step], advance: Callable[[], None], *, is_written: bool
    ) -> None:
        self._is_writing = False
        for step in batch:
            self._loaded += is_written and step.source is not None
            advance()
