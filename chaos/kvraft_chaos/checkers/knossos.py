"""Rules for checking histories recorded by Jepsen, whose own checker is called Knossos.

A Jepsen history file names neither its model nor its initial state, because Knossos takes both from
the test's code. This module checks a lock as Knossos checks a mutex: the lock is not reentrant, has
no leases or tokens, and is held until any process releases it. Registers differ in one respect:
here a read of nil means that the key is absent, whereas Knossos accepts such a read in any state.
"""

import json
from collections.abc import Sequence
from typing import Any

from kvraft_chaos.checkers.linearizability import check, linearizability_findings, on_keys
from kvraft_chaos.checkers.register import ABSENT, Register, holding, model_from
from kvraft_chaos.checkers.specification import Model, Step
from kvraft_chaos.checkers.verdict import Finding, Verdict
from kvraft_chaos.history.events import Event, JepsenEvent, Operation


def is_from_jepsen(events: Sequence[Event]) -> bool:
    """Whether the events were read from one of Jepsen's files."""
    return bool(events) and isinstance(events[0], JepsenEvent)


# -- A mutex has no owner, token or lease: it is held until any process releases it successfully


_FREE, _HELD = "no lock", "the lock"
_TRANSITIONS = {"acquire": (_FREE, _HELD), "release": (_HELD, _FREE)}
MUTEX_OPERATIONS = frozenset(_TRANSITIONS)


def _mutex_step(operation: Operation) -> Step:
    before, after = _TRANSITIONS[operation.f]
    return lambda state: after if state == before else None


def _observes(_operation: Operation) -> bool:
    return False


_MUTEX = Model("mutex", _FREE, _mutex_step, _observes)


def check_mutex(events: Sequence[Event]) -> list[Finding]:
    """Check that each lock's history is linearizable as a mutex: acquires and releases
    alternate.
    """
    own = [event for event in events if event.f in MUTEX_OPERATIONS]
    return linearizability_findings(check(own, model=_MUTEX))


# -- The initial value of a register


def doubt_initial_value(
    finding: Finding, events: Sequence[Event], initial: Register | None, unwritten: Any
) -> Finding:
    """Downgrade an INVALID result to UNKNOWN if the register may have had another initial value.

    The linearizability check is repeated with other initial values:

    - If the user gave no initial value, try 0, which many Jepsen tests start with. Also try
      `unwritten`, a value that a client read before any client had written it.
    - If the user gave an initial value, try nil, because Jepsen's own checker always accepts a read
      of nil.
    """
    if finding.verdict is not Verdict.INVALID:
        return finding
    candidates = [0, unwritten] if initial is None else [ABSENT]
    assumed = ABSENT if initial is None else initial.value
    own = [event for event in on_keys(events) if event.key == finding.key]
    for value in dict.fromkeys(each for each in candidates if each != assumed):
        if check(own, model=model_from(holding(value))).verdict is not Verdict.INVALID:
            shown = "nil" if value is ABSENT else json.dumps(value)
            return finding.in_doubt(f"the register may have started at {shown} (see --initial)")
    return finding
