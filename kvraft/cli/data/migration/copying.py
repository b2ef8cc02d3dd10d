"""Writes the keys and leases of a plan, and verifies the copy."""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from itertools import groupby
from operator import attrgetter

from kvraft.cli.data.batches import batches
from kvraft.cli.data.migration.comparison import Action, Comparison, Step
from kvraft.cli.data.migration.connection import CopyFailed, Unanswered
from kvraft.cli.data.migration.journal import OPERATIONS
from kvraft.cli.data.migration.plan import Plan
from kvraft.cli.data.migration.progress import progress
from kvraft.cli.ui.exit_status import INTERRUPTED, failure
from kvraft.cli.ui.output import count_of_keys
from kvraft.etcd import kv_pb2
from kvraft_client.errors import KvraftError, OutcomeUnknown

ROUNDS = 3
"""Maximum rounds of writing and verifying. A lease that expires in the target after the plan was
made deletes keys, and fails the transactions that compare them.
"""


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
            plan = Plan(self._comparison, "verifying")
            if not plan.unfinished:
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
        """If the block fails or is interrupted, print the progress and how to resume."""
        try:
            yield
        except (CopyFailed, KvraftError, KeyboardInterrupt) as error:
            why, status = str(error), 1
            if isinstance(error, KeyboardInterrupt):
                why, status = "interrupted", INTERRUPTED
            elif isinstance(error, OutcomeUnknown) or (
                isinstance(error, Unanswered) and self._is_writing
            ):
                status = 3
            raise failure(
                f"the {command} stopped after loading {self._loaded} of "
                f"{count_of_keys(self._plan.puts)}, and is not verified: {why}; run the command "
                f"again to finish the {command}",
                status,
            ) from error

    def _write(self, plan: Plan) -> None:
        steps: Iterable[Step] | None = plan.writes
        if steps is None:
            steps = (each for each in self._comparison.steps(lambda: None) if each.writes)
        with progress("copying", plan.puts + plan.deletes) as advance:
            for _, turn in groupby(steps, attrgetter("turn")):
                for batch in batches(((each, each.size) for each in turn), OPERATIONS):
                    self._write_batch(batch)
                    for _ in batch:
                        advance()

    def _write_batch(self, batch: Sequence[Step]) -> None:
        """Write a batch of keys.

        A failed transaction is ignored here, because the verification finds the keys that still
        differ.
        """
        journal, self._is_writing = self._comparison.journal, True
        moved = [each._replace(source=None) for each in batch if each.action is Action.RECREATE]
        if moved:
            journal.write(_transaction(moved))
        puts = [it._replace(target=None) if it.action is Action.RECREATE else it for it in batch]
        if journal.write(_transaction(puts)):
            self._loaded += sum(each.source is not None for each in batch)
        self._is_writing = False


def _transaction(batch: Sequence[Step]) -> kv_pb2.TxnRequest:
    """Build a transaction that applies only if the target's keys are unchanged since being read."""
    request = kv_pb2.TxnRequest()
    for key, source, target, *_ in batch:
        seen = 0 if target is None else target.mod_revision
        request.compare.add(key=key, target=kv_pb2.Compare.MOD, mod_revision=seen)
        if source is None:
            request.success.add().request_delete_range.key = key
        else:
            put = request.success.add().request_put
            put.key, put.value, put.lease = key, source.value, source.lease
    return request
