"""Serves requests of etcd's API on simulated nodes, and checks every outcome against the log.

Like the real frontend, it submits commands through the node's retry layer, and completes each reply
from the node's history. The checks run on the node, so they also cover replies that are then lost.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final, NamedTuple

from kvraft.core.commands import Command, LeaseKeepAlive, Mutation, Outcome, Reason, version_of
from kvraft.core.etcd_commands import EtcdPut, EtcdRange, EtcdWrite
from kvraft.core.history import HistoryPoint
from kvraft.core.results import EtcdResult, Refused, Replayed, Result
from kvraft.core.versions import FIRST_VERSION
from kvraft.replica.outcomes import Answer, BarrierDone, Done, RequestFailure
from kvraft.replica.retries import Cancellable
from kvraft_chaos.model.etcd import Readable, selected
from kvraft_chaos.model.state import EtcdStep
from kvraft_chaos.model.store import Model, without_messages
from kvraft_chaos.simulation.applied_log import AppliedEntry, bare, is_repeated
from kvraft_chaos.simulation.chance import Chance
from kvraft_chaos.simulation.client_process import application
from kvraft_chaos.simulation.etcd_reads import CheckedRead, check_reply
from kvraft_chaos.simulation.node import ClusterEnvironment, SimulatedNode

COUNTED: Final = (
    "etcd_results",
    "etcd_results_recovered",
    "etcd_unknown_outcomes",
    "etcd_refused_before_upgrade",
    "etcd_range_reads",
)
ETCD_SINCE: Final = version_of(EtcdPut(b"key", b""))
"""The first cluster version with etcd's API."""
READ_PAUSE: Final = (0.001, 0.3)
"""Range of pauses between two steps of a range read, in seconds. Other writes are applied then."""


class _Execution(NamedTuple):
    moment: int
    log_index: int
    result: Result
    revision: int
    steps: Sequence[EtcdStep]


@dataclass(slots=True)
class _Account:
    """The requests for one mutation, and the executions of that mutation in the log."""

    submitted: int = 0
    refused: int = 0
    """The number of requests that were reported as not applied."""
    executed: int = 0
    unclaimed: list[_Execution] = field(default_factory=list)
    """The executions that no request has had as its result yet, oldest first."""


class EtcdFrontend:
    """The etcd frontend of all nodes. Create it after the listener that updates `model`."""

    def __init__(self, shared: ClusterEnvironment, model: Model) -> None:
        self._shared, self._model = shared, model
        self._log = shared.applied_log
        self._report = self._log.report
        self._chance = Chance(shared.seed, "etcd frontend")
        self._accounts: dict[Command, _Account] = {}
        self._readable: dict[int, Readable] = {0: model.readable}
        """The model's readable revisions after each log entry."""
        self._version = FIRST_VERSION
        self.unfinished = 0
        """The number of replies and reads that still have steps left, or that a crash has ended."""
        self._log.listeners.append(self._on_applied)

    # -- Writes

    def write(
        self, node: SimulatedNode, command: Mutation | LeaseKeepAlive, deadline: float, done: Done
    ) -> Cancellable:
        """Submit a command, check its outcome, and then pass the outcome to `done`."""
        if not isinstance(command, LeaseKeepAlive):  # a keepalive may be applied repeatedly
            self._accounts.setdefault(command, _Account()).submitted += 1
            done = partial(self._on_outcome, node, command, self._log.moment(), done)
        return application(node).retries.submit(command, deadline, done)

    def _on_applied(self, applied: AppliedEntry) -> None:
        model = self._model
        self._readable[applied.index] = model.readable
        columns = applied.entry.commands, applied.results, applied.revisions, model.etcd_steps
        for command, result, revision, steps in zip(*columns, strict=True):
            mutation = bare(command)
            if mutation not in self._accounts:
                continue
            if version_of(mutation) > self._version:
                self._report("command-too-new", f"{mutation} at cluster version {self._version}")
            is_overloaded = isinstance(result, Refused) and result.reason is Reason.OVERLOAD
            if not (is_repeated(command, result) or is_overloaded):
                account, told = self._accounts[mutation], without_messages(result)
                account.executed += 1
                execution = _Execution(applied.moment, applied.index, told, revision, steps)
                account.unclaimed.append(execution)
                self._check_count(mutation)
        self._version = model.version

    def _on_outcome(
        self,
        node: SimulatedNode,
        mutation: Mutation,
        asked: int,
        done: Done,
        outcome: Answer | RequestFailure,
    ) -> None:
        if isinstance(outcome, Answer):
            self._check_answer(node, mutation, asked, outcome)
        elif outcome.outcome is Outcome.UNKNOWN:
            self._shared.count("etcd_unknown_outcomes")
        else:
            self._accounts[mutation].refused += 1
            self._check_count(mutation)
            if outcome.reason is Reason.UPGRADE_PENDING:
                self._shared.count("etcd_refused_before_upgrade")
        done(outcome)

    def _check_count(self, mutation: Command) -> None:
        """Check that no request ran twice, and that none ran that was reported as not applied."""
        account = self._accounts[mutation]
        executed, sent, refused = account.executed, account.submitted, account.refused
        if executed > sent - refused:
            kind = "applied-twice" if executed > sent else "refused-but-applied"
            self._report(kind, f"{mutation}: {executed} in the log, {sent} sent, {refused} refused")

    def _check_answer(
        self, node: SimulatedNode, mutation: Mutation, asked: int, answer: Answer
    ) -> None:
        """Match a result with an execution after the request, and check the rest of the reply."""
        result = answer.result.result if isinstance(answer.result, Replayed) else answer.result
        unclaimed, told = self._accounts[mutation].unclaimed, without_messages(result)
        for execution in unclaimed:
            is_same = (execution.result, execution.revision) == (told, answer.revision)
            if is_same and execution.moment > asked:
                break
        else:
            self._report("wrong-answer", f"no entry answers {mutation} by {answer}")
            return
        unclaimed.remove(execution)
        self._shared.count("etcd_results")
        if execution.log_index != answer.index:
            self._shared.count("etcd_results_recovered")
        if isinstance(mutation, EtcdWrite) and isinstance(result, EtcdResult):
            self._complete(node, mutation, result, execution.steps)

    def _complete(
        self, node: SimulatedNode, write: EtcdWrite, result: EtcdResult, steps: Sequence[EtcdStep]
    ) -> None:
        """Check the rest of a reply, once the node has reached the revision of the result."""
        machine = application(node).machine
        if machine.revision < result.revision:
            self._later(node, partial(self._complete, node, write, result, steps))
            return
        for read in check_reply(write, result, steps, machine, self._report):
            self._continue(node, read)

    # -- Reads

    def read(
        self, node: SimulatedNode, query: EtcdRange, deadline: float, done: BarrierDone
    ) -> None:
        """Start a linearizable range read. `done` is called when the read has begun or failed."""
        begin = partial(self._begin_read, node, query, self._log.moment(), done)
        application(node).retries.read_barrier(deadline, begin)

    def _begin_read(
        self,
        node: SimulatedNode,
        query: EtcdRange,
        asked: int,
        done: BarrierDone,
        denied: RequestFailure | None,
    ) -> None:
        done(denied)
        if denied is not None:
            return
        machine = application(node).machine
        present = self._log.check_read(str(query), machine.index, asked)
        revision = query.revision if query.revision > 0 else present
        refused = machine.refuse_revision(revision)
        expected = self._readable[machine.index].refusal(revision)
        if (refused and refused.reason) != expected:
            detail = f"{query} at entry {machine.index}: the store has {refused}"
            self._report("wrong-refusal", f"{detail}, the model {expected}")
        elif refused is None:
            entries = selected(query, self._model.entries_at(revision))
            self._continue(node, CheckedRead(query, HistoryPoint(revision), entries, self._report))

    def _continue(self, node: SimulatedNode, read: CheckedRead) -> None:
        if read.step(application(node).machine, self._chance.below(6)):
            self._shared.count("etcd_range_reads")
        else:
            self._later(node, partial(self._continue, node, read))

    def _later(self, node: SimulatedNode, step: Callable[[], None]) -> None:
        def run() -> None:
            self.unfinished -= 1
            step()

        assert node.process is not None
        self.unfinished += 1
        node.after(node.process, self._chance.spread(*READ_PAUSE), run)
