"""Tests of conditions, transactions and invariants, which apply all or nothing."""

from dataclasses import replace

from kvraft.consensus.interface import OLDEST_VERSION
from kvraft.core.apply import evaluation, writes
from kvraft.core.apply.keys import Keys, KeyWrite
from kvraft.core.apply.removal import Unfinished
from kvraft.core.apply.writes import PLANNERS, KeyMutation, Plan, transact, unmet
from kvraft.core.format.commands import (
    Action,
    ActionKind,
    CompareAndSet,
    Entry,
    Expect,
    Put,
    Request,
    SetInvariant,
    Txn,
    Update,
)
from kvraft.core.format.conditions import (
    All,
    AnyOf,
    Clause,
    Condition,
    Literal,
    Not,
    Operator,
    Target,
)
from kvraft.core.format.decimals import Exact
from kvraft.core.format.results import (
    CasResult,
    PutResult,
    Refused,
    Result,
    TxnResult,
    Unmet,
    UpdateResult,
)
from kvraft.core.format.versions import NEWEST_VERSION
from kvraft.core.machine import EntryResult, InProgress, StateMachine
from kvraft.core.tables.guards import Invariants
from kvraft.core.tables.keyspace import Record
from kvraft.replica.outcomes import Answer
from kvraft_sim.cluster.world import World
from kvraft_sim.runtime.patches import Patch, edited, replaced, together
from kvraft_sim.schedules.clients import REPLICA, Submission, answered, machine
from kvraft_sim.schedules.scripting import Findings, findings, mutant, schedule


@schedule(settings=REPLICA)
def two_compare_and_sets_have_one_winner(world: World) -> Findings:
    world.boot("A")
    wishes = [CompareAndSet(b"seat", str(i).encode(), Expect(absent=True)) for i in (1, 2)]
    asked = [Submission(world, name, wish) for name, wish in zip("BC", wishes, strict=True)]
    world.until(lambda: all(each.outcomes for each in asked))
    results = [each.result for each in asked]
    won = [each for each in results if isinstance(each, CasResult) and each.succeeded]
    return findings(both_won=len(won) == 2, nobody_won=not won)


RICH, POOR = b"acct/0", b"acct/1"


def _add(key: bytes, number: int) -> Update:
    return Update(key, (Action(ActionKind.ADD, number),))


def _open_bank(world: World) -> None:
    world.boot("A")
    answered(world, "A", SetInvariant(b"acct/", is_prefix=True, minimum=0))
    answered(world, "A", Txn(None, (Put(RICH, b"100"), Put(POOR, b"10"))))


def _balances(world: World, name: str) -> list[int]:
    found = [machine(world, name).store.keys.entry(key) for key in (RICH, POOR)]
    return [0 if each is None else int(each.value) for each in found]


@schedule(settings=REPLICA)
def a_refused_operation_aborts_its_transaction(world: World) -> Findings:
    """A transaction credits one account and overdraws another, so neither change may apply."""
    _open_bank(world)
    outcome = answered(world, "B", Txn(None, (_add(RICH, 50), _add(POOR, -50))))
    balances = _balances(world, "A")
    return findings(not_refused=not isinstance(outcome, Refused), half_applied=sum(balances) != 110)


@schedule(settings=REPLICA)
def an_invariant_holds_inside_a_transaction(world: World) -> Findings:
    _open_bank(world)
    answered(world, "B", Txn(None, (_add(POOR, -50), _add(RICH, 50))))
    return findings(below_the_minimum=min(_balances(world, "A")) < 0)


@schedule(settings=REPLICA)
def a_condition_sees_earlier_commands_of_its_entry(world: World) -> Findings:
    """Two conditional requests for the last seat share one log entry, and only one may succeed."""
    world.boot("A")
    answered(world, "A", Put(b"seats", b"1"))
    free = Clause(b"seats", Target.NUMBER, Operator.GE, (1,))
    asked = [Submission(world, "A", Request(_add(b"seats", -1), free)) for _ in range(2)]
    world.until(lambda: all(each.outcomes for each in asked))
    entries = {each.outcomes[0].index for each in asked if isinstance(each.outcomes[0], Answer)}
    sold = [each for each in asked if isinstance(each.result, UpdateResult)]
    full = [each for each in asked if isinstance(each.result, Unmet)]
    return findings(
        two_entries=len(entries) != 1, sold_twice=len(sold) == 2, nobody_has_it=len(full) == 2
    )


ORDER = b'{"price":0.10000000000000001,"size":"10","paid":true}'
FALSE, TRUE, UNDECIDED = Unmet, PutResult, Refused


def _member(name: str, operator: Operator, operand: Literal) -> Clause:
    return Clause(b"order", Target.JSON, operator, (operand,), f"/{name}")


_MISMATCH = _member("size", Operator.EQ, 10)
EVALUATIONS: dict[str, tuple[Condition, type[Result]]] = {
    "rounded": (_member("price", Operator.GT, Exact("0.1")), TRUE),
    "types-confused": (_MISMATCH, UNDECIDED),
    "error-negated": (Not(_MISMATCH), UNDECIDED),
    "error-overrides-true": (AnyOf((_MISMATCH, _member("paid", Operator.EQ, True))), TRUE),
    "error-overrides-false": (All((_MISMATCH, _member("paid", Operator.EQ, False))), FALSE),
    "missing-member-ordered": (Not(_member("stock", Operator.LT, 1)), UNDECIDED),
    "numerals-ordered-as-text": (_member("size", Operator.LT, "9"), UNDECIDED),
}
"""Conditions with their results, by the violation that another result means."""


@schedule(settings=REPLICA)
def a_condition_is_true_false_or_refused(world: World) -> Findings:
    world.boot("A")
    world.until(lambda: machine(world, "A").store.version == NEWEST_VERSION)
    answered(world, "A", Put(b"order", ORDER))
    return {
        violation
        for violation, (condition, expected) in EVALUATIONS.items()
        if not isinstance(answered(world, "A", Request(Put(b"k", b""), condition)), expected)
    }


@schedule(settings=REPLICA)
def conditions_change_their_meaning_at_the_upgrade(world: World) -> Findings:
    """An absent key has version 0 only when C, which finds no version, has been upgraded."""
    world["C"].command_version = OLDEST_VERSION
    world.boot("A")
    world.until(lambda: machine(world, "A").store.version == OLDEST_VERSION)
    request = Request(Put(b"k", b""), Clause(b"absent", Target.VERSION, Operator.EQ, (0,)))
    before = answered(world, "A", request)
    world.crash("C")
    world["C"].command_version = NEWEST_VERSION
    world.restart("C")
    world.until(lambda: machine(world, "A").store.version == NEWEST_VERSION)
    after = answered(world, "A", request)
    return findings(
        changed_too_early=not isinstance(before, FALSE), unchanged=not isinstance(after, TRUE)
    )


# -- Mutants


@mutant(two_compare_and_sets_have_one_winner, "both-won")
def compare_and_set_ignores_its_expectation() -> Patch:
    """Bug: a compare-and-set succeeds regardless of the expected value."""

    def meets(_expect: Expect, _old: Record | None, _version: int) -> bool:
        return True

    return replaced(writes, "meets", meets)


@mutant(a_refused_operation_aborts_its_transaction, "half-applied")
def transaction_half_applied() -> Patch:
    """Bug: if one operation of a transaction is rejected, earlier operations still apply."""
    write = Keys.write

    def write_partially(self: Keys, plan: Plan, mutation: KeyWrite) -> Result | Unfinished:
        if not isinstance(mutation, KeyMutation):
            return write(self, plan, mutation)
        result = PLANNERS[type(mutation)](plan, mutation)
        if plan.steps:
            self._commit(plan)
        return result

    return replaced(Keys, "write", write_partially)


@mutant(a_condition_sees_earlier_commands_of_its_entry, "sold-twice")
def condition_on_the_state_before_the_entry() -> Patch:
    """Bug: a condition does not see the effects of earlier commands in the same log entry."""
    apply, decide = StateMachine.apply, StateMachine._decide  # noqa: SLF001 - the bug is injected here
    before: dict[int, Result | None] = {}

    def decides_first(self: StateMachine, index: int, entry: Entry) -> EntryResult | InProgress:
        before.clear()
        for each in entry.commands:
            if isinstance(each, Request) and each.condition is not None:
                before[id(each)] = unmet(self._keys.plan(), each.condition)
        return apply(self, index, entry)

    def as_decided(self: StateMachine, command: Request) -> Result | Unfinished:
        if command.condition is None:
            return decide(self, command)
        return before[id(command)] or decide(self, replace(command, condition=None))

    return together(
        replaced(StateMachine, "apply", decides_first),
        replaced(StateMachine, "_decide", as_decided),
    )


@mutant(an_invariant_holds_inside_a_transaction, "below-the-minimum")
def invariant_not_checked_in_a_transaction() -> Patch:
    """Bug: writes inside a transaction are not checked against user-defined value constraints."""

    def unchecked(plan: Plan, txn: Txn) -> TxnResult | Refused:
        plan.invariants = Invariants()
        return transact(plan, txn)

    return replaced(writes, "transact", unchecked)


@mutant(a_condition_is_true_false_or_refused, "rounded")
def numbers_compared_as_floats() -> Patch:
    """Bug: a condition rounds numbers to floats before it compares them."""
    return edited(
        evaluation,
        "_compare_numbers",
        "(value, tuple(decimals))",
        "(float(value), tuple(map(float, decimals)))",
    )


@mutant(a_condition_is_true_false_or_refused, "types-confused")
def mismatch_of_types_is_false() -> Patch:
    """Bug: the comparison of a string with a number is false instead of an error."""
    return edited(evaluation, "_decide_member", "_mismatch(kind, _TYPES[type(operand)])", "False")


@mutant(a_condition_is_true_false_or_refused, "error-negated")
def negated_error_is_true() -> Patch:
    """Bug: `not` makes a clause true that cannot be evaluated."""
    return edited(evaluation, "_combine", "else truth)", "else True)")


@mutant(a_condition_is_true_false_or_refused, "error-overrides-true")
def error_overrides_a_deciding_clause() -> Patch:
    """Bug: an error rejects a request although another clause decides the condition."""
    return edited(evaluation, "_combine", "part[0] is deciding", "part[0] is not (not deciding)")


@mutant(a_condition_is_true_false_or_refused, "missing-member-ordered")
def missing_member_passes_a_negated_order_test() -> Patch:
    """Bug: `not stock < 1` is true if the member `stock` is missing."""
    return edited(
        evaluation, "_decide_unset", "is_negated and (_NULL_ORDER", "False and (_NULL_ORDER"
    )


@mutant(a_condition_is_true_false_or_refused, "numerals-ordered-as-text")
def numerals_ordered_as_text() -> Patch:
    """Bug: a condition finds that "10" is less than "9"."""
    return edited(evaluation, "_compare_text", "else _NUMERALS_DISAGREE", "else truth")


@mutant(conditions_change_their_meaning_at_the_upgrade, "unchanged")
def old_evaluation_after_the_upgrade() -> Patch:
    """Bug: the newest cluster version evaluates conditions by the rules of the previous one."""
    return edited(writes, "unmet", "plan.version >= STRICT_CONDITIONS_SINCE", "False")


@mutant(conditions_change_their_meaning_at_the_upgrade, "changed-too-early")
def new_evaluation_before_the_upgrade() -> Patch:
    """Bug: an upgraded node evaluates conditions by its new rules beside an older member."""
    return edited(writes, "unmet", "plan.version >= STRICT_CONDITIONS_SINCE", "True")
