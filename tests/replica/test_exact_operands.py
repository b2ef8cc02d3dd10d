"""A cluster of version 10 gets no exact operand, which its older nodes could not decode."""

from kvraft.core.format.commands import Action, ActionKind, Outcome, Reason, Update
from kvraft.core.format.conditions import Exact


def add(operand):
    return Update(b"k", (Action(ActionKind.JSON_ADD, operand),))


def test_an_exact_operand_is_proposed_as_a_float_or_not_at_all(make_rig):
    rig = make_rig()
    rig.bootstrap(10)
    rig.lead()
    (refused,) = rig.submit(add(Exact("0.10000000000000001")))
    assert (refused.reason, refused.outcome) == (Reason.UPGRADE_PENDING, Outcome.NOT_APPLIED)
    rig.submit(add(Exact("0.10")))
    assert rig.settle(Update) == [add(0.1)]
