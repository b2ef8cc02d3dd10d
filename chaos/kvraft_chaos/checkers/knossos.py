"""Rules for Jepsen's histories, which were written for its checker Knossos.

Knossos takes the model and its initial state from the test's code, so the file states neither.
"""

import json
from collections.abc import Sequence
from typing import Any

from kvraft_chaos.checkers.linearizability import check, linearizability_findings, on_keys
from kvraft_chaos.checkers.model import Model, Step
from kvraft_chaos.checkers.register import ABSENT, Register, holding, model_from
from kvraft_chaos.checkers.verdict import Finding, Verdict
from kvraft_chaos.history import Event, JepsenEvent, Operation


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
    """Check that the successful acquisitions and releases of each key can alternate."""
    own = [event for event in events if event.f in MUTEX_OPERATIONS]
    return linearizability_findings(check(own, model=_MUTEX))


# -- The initial value of a register


def doubt_initial_value(
    finding: Finding, events: Sequence[Event], initial: Register | None, unwritten: Any
) -> Finding:
    """Return the finding, as UNKNOWN if another plausible initial value may explain its key.

    Without a stated `initial` state, the plausible values are 0, which many of Jepsen's tests use,
    and `unwritten`: a value that was read but never written, or None. With a stated value, nil is
    still plausible, because Knossos accepts a read of nil in any state.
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
