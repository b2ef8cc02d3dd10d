"""Asserts that a user's history is linearizable."""

import warnings
from collections.abc import Sequence
from pathlib import Path

from kvraft_chaos.checkers.specification import Model
from kvraft_chaos.checkers.user_histories import judge, not_compared, not_judged
from kvraft_chaos.checkers.verdict import Finding, Verdict
from kvraft_chaos.history.events import Event, load
from kvraft_chaos.testing.recorder import History
from kvraft_chaos.verdict.violations import with_calls


def assert_linearizable(
    history: History | Sequence[Event] | str | Path, model: str | Model = "register"
) -> None:
    """Assert that a history is linearizable.

    A history is linearizable if its operations can be put into one order that respects real time
    and explains every result. An operation with an unknown outcome may take effect at any later
    time, or never.

    There are three built-in models. Their operations are listed below as `argument -> result`.

    The `register` model treats each key as a register that holds a string, a number or null. Each
    key is initially absent.

    - `get`: `-> {"value", "mod_revision"}`
    - `put`: `{"value"} -> {"mod_revision"}`
    - `cas`: `{"value", "expect"} -> {"succeeded", "mod_revision", "current"}`
    - `delete`: `-> {"deleted", "revision"}`

    For `cas`, the argument `expect` contains `absent`, `value` or `mod_revision`, and the result
    must include `succeeded`.

    The `bank` model treats each key as a set of accounts that cannot be overdrawn.

    - `open`: `{"balances"}`
    - `transfer`: `{"from", "to", "amount"} -> {"done"}`
    - `read`: `-> {"balances"}`

    The `lock` model treats each key as an exclusive lock. A client holds the lock from the moment
    its `acquire` returns until it sends a `release`, even if that release returns false. The
    tokens of each lock must increase.

    - `acquire`: `{"ttl_ms"} -> {"token"}`, or false
    - `release`: `{"token"} ->` true or false
    - `fenced_put`: `{"value", "token", "lock"} -> {"mod_revision"}`

    Another client may get the lock earlier only if the history records one of these reasons:

    - A loss: the `release` is recorded as `fail`, or follows a `fenced_put` that was refused.
    - A crash: the `release` is recorded as `info`. Without a release, any call of the holder with
      an unknown outcome counts as a crash.
    - A TTL: `ttl_ms` has passed since the `acquire` was sent, and no release returns true. An
      `acquire` with a `lease_id` in its argument has the TTL of that lease's `grant`. If the
      history lacks the `grant`, the lease may expire at any time.

    Otherwise an overlap is invalid, or unknown if a holder never sends a release.

    The checker compares only the result fields that you record. It ignores fields and operations
    that the model does not define. It warns about each unknown field, and about each unknown
    operation on a key that it checks.

    The checker searches for a valid order of the operations, using at most 10 s and 256 MiB per
    key, and 60 s in total. Both time limits grow by 1 s for every 5,000 operations. The search is
    much faster if the recorded results include the store's revision numbers.

    Args:
        history: A `History`, a sequence of events, or the path of a history file in kvraft's or
            Jepsen's format.
        model: `register`, `bank`, `lock`, or your own `Model`.

    Raises:
        AssertionError: The history is not linearizable, and the message shows the conflicting
            calls. Also raised if the verdict is unknown, for example because the search
            reached a limit or no operation succeeded.
        HistoryError: The history is malformed or does not fit the model, or the model name is
            unknown.
    """
    __tracebackhide__ = True  # hides this frame, so that pytest shows the line in the user's test
    events = _events(history)
    name = model if isinstance(model, str) else model.name
    findings = judge(events, model)
    strange = not_judged(events, model, on_judged_keys=True) if isinstance(model, str) else {}
    for f, times in strange.items():
        text = f"not judged: {times} of {f!r}, which is not an operation of the {name} model"
        warnings.warn(text, stacklevel=2)
    for each in not_compared(events, model) if isinstance(model, str) else ():
        warnings.warn(each.sentence, stacklevel=2)
    wrong = [each for each in findings if each.verdict is Verdict.INVALID]
    if wrong:
        raise AssertionError("\n".join(_invalid(wrong, events, name, _path(history))))
    doubtful = [each for each in findings if each.verdict is Verdict.UNKNOWN]
    if doubtful:
        words = "; ".join(each.sentence for each in doubtful)
        raise AssertionError(f"the verdict for this {name} history is unknown: {words}")


def _events(history: History | Sequence[Event] | str | Path) -> Sequence[Event]:
    if isinstance(history, History):
        return history.events
    if isinstance(history, str | Path):
        return load(Path(history))
    return history


def _path(history: object) -> str | None:
    if isinstance(history, History):
        return None if history.path is None else str(history.path)
    return str(history) if isinstance(history, str | Path) else None


def _invalid(
    wrong: Sequence[Finding], events: Sequence[Event], model: str, path: str | None
) -> list[str]:
    lines = [f"no order of the operations explains this {model} history:"]
    for finding in with_calls(wrong, events):
        lines.append(f"  {finding.checker}: {finding.sentence}")
        lines += [f"    {call}" for call in finding.calls]
    if path is not None:
        lines.append(f"  full history: {path}")
    return lines
