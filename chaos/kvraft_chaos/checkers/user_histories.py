"""Checks a history from a chaos run or a user's program against a register, bank or lock model."""

import difflib
import json
import re
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from itertools import count
from types import UnionType
from typing import Any, NamedTuple, cast

from kvraft_chaos.checkers.effects import BANK, check_bank
from kvraft_chaos.checkers.knossos import (
    MUTEX_OPERATIONS,
    check_mutex,
    doubt_initial_value,
    is_from_jepsen,
)
from kvraft_chaos.checkers.linearizability import (
    LINEARIZABILITY,
    check,
    linearizability_findings,
    on_keys,
    ordered,
    shortened,
)
from kvraft_chaos.checkers.locks import EXCLUSION, check_exclusion, check_fences, check_tokens
from kvraft_chaos.checkers.probes import is_probe
from kvraft_chaos.checkers.register import INITIAL, STEPS, Register, model_from
from kvraft_chaos.checkers.replay import check_replay
from kvraft_chaos.checkers.specification import Model, State, Step, complaint, yes_or_no
from kvraft_chaos.checkers.user_locks import LOST, check_holders, check_tokens_of_each_lock
from kvraft_chaos.checkers.verdict import Finding, Verdict
from kvraft_chaos.history.events import (
    Event,
    HistoryError,
    Operation,
    operations,
    require_one_clock,
)

# -- The fields that the models compare


FIELDS = "fields"
ARGUMENTS: dict[str, frozenset[str]] = {
    "get": frozenset(),
    "put": frozenset({"value"}),
    "cas": frozenset({"value", "expect", "form"}),
    "delete": frozenset(),
    "open": frozenset({"balances"}),
    "transfer": frozenset({"from", "to", "amount"}),
    "read": frozenset(),
    "acquire": frozenset({"wait_ms", "ttl_ms", "lease_id", "request"}),
    "release": frozenset({"token"}),
    "fenced_put": frozenset({"value", "lock", "token"}),
    "check_fence": frozenset({"token"}),
    "hold": frozenset({"token", "ms"}),
}
ANSWERS: dict[str, frozenset[str]] = {
    "get": frozenset({"value", "mod_revision"}),
    "put": frozenset({"value", "mod_revision"}),
    "cas": frozenset({"succeeded", "value", "mod_revision"}),
    "delete": frozenset({"deleted", "revision"}),
    "transfer": frozenset({"done"}),
    "read": frozenset({"balances"}),
    "acquire": frozenset({"acquired", "token", "lease_id", "renewed_after_ms"}),
    "release": frozenset({"held", "released"}),
    "fenced_put": frozenset({"mod_revision"}),
    "check_fence": frozenset({"held"}),
    "hold": frozenset({"held"}),
}
"""The result fields that the checkers verify, by operation name. The bank operation `open` is
missing because its result is ignored.
"""
REFUSED_CAS = frozenset({"succeeded", "current"})


class IgnoredField(NamedTuple):
    """A field of a recorded operation that the checker ignores, for example because of a typo."""

    f: str
    part: str
    """Where the field occurs: in the operation's `argument`, in its result (`answer`), or in the
    `current` entry that a failed compare-and-set returns.
    """
    name: str
    known: frozenset[str]
    """The field names that the checker does accept in the same object."""


def unread_fields(events: Iterable[Event], words: Collection[str]) -> list[Finding]:
    """Report each recorded field that the checker ignores.

    Only the operations whose names are in `words` are examined. The probes of a chaos run are
    exempt, because they also record the lock under which they access a register.
    """
    found: dict[IgnoredField, list[int]] = {}
    for event in events:
        if event.f in words and not is_probe(event):
            for unread in _unread(event):
                found.setdefault(unread, []).append(event.index)
    return [_finding(unread, indexes) for unread, indexes in found.items()]


def mixed(events: Iterable[Event], words: Collection[str]) -> list[Finding]:
    """Report the first register that holds both `true` and 1, or both `false` and 0.

    Python compares these values as equal, so the checker cannot distinguish them.
    """
    seen: dict[tuple[str | None, float], bool] = {}
    for event in events:
        if event.f in words:
            for value in _values_of(event.value):
                if not isinstance(value, int | float):
                    continue
                is_word = isinstance(value, bool)
                if seen.setdefault((event.key, value), is_word) is not is_word:
                    where = f"of key {event.key!r} (first: event {event.index})"
                    problem = f"not compared: booleans are mixed with numbers in the values {where}"
                    return [Finding(FIELDS, Verdict.UNKNOWN, problem)]
    return []


def _values_of(recorded: Any) -> Iterator[Any]:
    """Yield the register values in an event."""
    if isinstance(recorded, dict):
        yield recorded.get("value")
        for part in ("expect", "current"):
            yield from _values_of(recorded.get(part))


def _unread(event: Event) -> Iterator[IgnoredField]:
    recorded = event.value
    if not isinstance(recorded, dict):
        return
    if event.type == "invoke":
        yield from _beyond(event.f, "argument", recorded, ARGUMENTS.get(event.f))
    elif event.type == "ok" and event.f == "cas" and recorded.get("succeeded") is False:
        yield from _beyond(event.f, "answer", recorded, REFUSED_CAS)
        yield from _beyond(event.f, "current", recorded.get("current") or {}, ANSWERS["get"])
    elif event.type == "ok":
        yield from _beyond(event.f, "answer", recorded, ANSWERS.get(event.f))


def _beyond(
    f: str, part: str, recorded: dict[str, Any], known: frozenset[str] | None
) -> Iterator[IgnoredField]:
    """Yield the fields of an object that the checker does not know. Null fields are skipped."""
    if known is not None:
        for name, value in recorded.items():
            if name not in known and value is not None:
                yield IgnoredField(f, part, name, known)


def _finding(unread: IgnoredField, indexes: Sequence[int]) -> Finding:
    f, part, name, known = unread
    close = difflib.get_close_matches(_snake_case(name), known, n=1)
    has = f"the {part} of {f} has {', '.join(sorted(known)) or 'no fields'}"
    hint = f"did you mean {close[0]}?" if close else has
    where = f"{len(indexes)} of {name!r} in the {part} of {f} (first: event {indexes[0]})"
    return Finding(FIELDS, Verdict.UNKNOWN, f"not compared: {where}; {hint}")


def _snake_case(name: str) -> str:
    return re.sub("([A-Z])", r"_\1", name).lower()


# -- Contradictions that may result from the way the history was recorded


def excused(
    findings: Iterable[Finding], events: Sequence[Event], model: str, initial: Register | None
) -> list[Finding]:
    """Downgrade INVALID findings to UNKNOWN if a mistake in recording the history may explain
    them.
    """
    given = list(findings)
    if not any(each.verdict is Verdict.INVALID for each in given):
        return given
    reasons = {
        **_other_operations(events, model),
        **_numbers_as_text(events, model, initial),
        **_other_keys(events, model),
    }
    if model == "register":
        given = [_with_initial_value(each, events, initial) for each in given]
    return [_excused(each, reasons.get(each.key)) for each in given]


def _excused(finding: Finding, reason: str | None) -> Finding:
    """If `reason` gives grounds to doubt a violation, change the verdict to UNKNOWN.

    This applies only to violations of linearizability or mutual exclusion. Violations of revision
    order or fencing token order always stay INVALID.
    """
    in_doubt = finding.checker in (LINEARIZABILITY, EXCLUSION)
    if reason is None or not in_doubt or finding.verdict is not Verdict.INVALID:
        return finding
    return finding.in_doubt(reason)


def _with_initial_value(
    finding: Finding, events: Sequence[Event], initial: Register | None
) -> Finding:
    """Adjust a linearizability violation that an unrecorded initial value could explain.

    For a history from Jepsen, the verdict becomes UNKNOWN. For any other history, the verdict stays
    INVALID, and the message suggests that the register had an initial value.
    """
    if finding.checker != LINEARIZABILITY or not finding.contradiction:
        return finding
    unwritten = _unwritten(finding, events)
    if is_from_jepsen(events):
        finding = doubt_initial_value(finding, events, initial, unwritten)
    if unwritten is None or initial is not None or finding.verdict is not Verdict.INVALID:
        return finding
    hint = (
        "no operation in the history wrote that value: it may be the initial value (see "
        "`kvraft verify --initial`), or its write may be recorded in another form"
    )
    return replace(finding, sentence=f"{finding.sentence}; {hint}")


def _unwritten(finding: Finding, events: Sequence[Event]) -> Any:
    """Return the value that the non-linearizable operation read, provided that no client had tried
    to write that value. Otherwise return None.
    """
    invoked, completed = finding.contradiction[0], finding.contradiction[-1]
    argument, answer = events[invoked].value or {}, events[completed].value or {}
    if events[invoked].f == "cas" and answer["succeeded"]:
        seen = argument["expect"].get("value")
    else:
        seen = answer.get("value", (answer.get("current") or {}).get("value"))
    requests = (
        each.value or {}
        for each in on_keys(events[:completed])
        if each.type == "invoke" and each.key == finding.key and each.index != invoked
    )
    return None if any(seen == each.get("value") for each in requests) else seen


def _other_operations(events: Iterable[Event], model: str) -> dict[str | None, str]:
    """Return a warning for each key that an unsupported operation may have changed."""
    return {
        event.key: f"{event.f!r} (event {event.index}) is not judged and may have changed the key"
        for event in events
        if event.type in ("ok", "info") and event.f not in _harmless(model)
    }


def _numbers_as_text(
    events: Sequence[Event], model: str, initial: Register | None
) -> dict[str | None, str]:
    """Return a warning for each register that holds a number in two forms, such as 5 and "5"."""
    if model != "register":
        return {}
    values: dict[str | None, set[Any]] = defaultdict(lambda: {(initial or INITIAL).value})
    for event in events:
        if event.f in STEPS:
            values[event.key].update(_values_of(event.value))
    return {
        key: f"the key holds {value!r} and the text {json.dumps(value)!r} (record both as text)"
        for key, held in values.items()
        for value in held
        if isinstance(value, int | float) and json.dumps(value) in held
    }


def _other_keys(events: Sequence[Event], model: str) -> dict[str | None, str]:
    """Return a warning for each key that the user's program seems to have recorded incorrectly.

    Two mistakes are detected: putting the key into the operation's argument instead of the event's
    `key` field, and recording the operations of one bank under several keys.
    """
    named = any(
        event.key is None and isinstance(event.value, dict) and "key" in event.value
        for event in events
    )
    found: dict[str | None, str] = {}
    if named:
        found[None] = "the key is recorded in the argument instead of the event's field 'key'"
    opened = {event.key for event in events if event.f == "open"}
    if model == "bank" and opened:
        reason = "the accounts were opened under another key (use one key for each bank)"
        found |= {event.key: reason for event in events if event.key not in opened}
    return found


# -- Type checks of arguments and results


PARTS: dict[str, tuple[type | UnionType, str]] = {
    "expect": (dict, "an object"),
    "current": (dict | None, "an object or null"),
    "balances": (dict, "an object"),
    "value": (str | int | float | None, "text, a number or null (record others as text)"),
    "from": (str, "a string"),
    "to": (str, "a string"),
    "lock": (str, "a string"),
    "lease_id": (int | None, "an integer"),
    "ms": (int | float, "a number"),
}
"""Maps each field of an argument or result to its required type and the type's name in errors."""
NEEDED = {
    ("fenced_put", "invoke"): ("token",),
    ("check_fence", "invoke"): ("token",),
    ("check_fence", "ok"): ("held",),
    ("hold", "invoke"): ("token", "ms"),
    ("hold", "ok"): ("held",),
}
"""The fields that an event's value must have, by operation name and event type."""


def objects(
    events: Iterable[Event], words: Collection[str], *, yes_or_no: Collection[str] = ()
) -> None:
    """Raise HistoryError if an argument or result is neither a JSON object nor null.

    Only the operations named in `words` are checked. Those named in `yes_or_no` may also have a
    boolean result.
    """
    for event in events:
        if event.f not in words:
            continue
        if event.value is None or isinstance(event.value, dict):
            _parts(event, event.value or {})
            continue
        answers = event.type == "ok"
        if answers and event.f in yes_or_no and isinstance(event.value, bool):
            continue
        what = "result" if answers else "argument"
        raise HistoryError(
            f"event {event.index}: the {what} of {event.f} must be an object, "
            f"not {shortened(event.value)}"
        )


def _parts(event: Event, value: dict[str, Any]) -> None:
    where = f"event {event.index}: {event.f}"
    for name in NEEDED.get((event.f, event.type), ()):
        if name not in value:
            raise HistoryError(f"{where} needs {name!r}")
    for name in value.keys() & PARTS.keys():
        wanted, words = PARTS[name]
        if not isinstance(value[name], wanted):
            raise HistoryError(f"{where}: {name!r} must be {words}, not {shortened(value[name])}")


# -- The specification of a bank in a user's program: all accounts are one object
#
#     open      {"balances": {name: n}}                  -> anything
#     transfer  {"from": name, "to": name, "amount": n}  -> {"done": true | false}, default true
#     read      null                                     -> {"balances": {name: n}}, any subset
#
# No account may be overdrawn, so a transfer succeeds if and only if there is enough money. An
# account that was never opened has a balance of 0.


Balances = frozenset[tuple[str, int]]
"""The accounts with a nonzero balance.
The type is hashable, so that the search can cache states.
"""
BANK_OPERATIONS = frozenset({"open", "transfer", "read"})


def step_of(operation: Operation) -> Step:
    """Return a function that applies a bank operation to the account balances."""
    try:
        return _step(operation)
    except (KeyError, TypeError, AttributeError, ValueError) as error:
        words = f"event {operation.invoked}: malformed {operation.f}: {complaint(error)}"
        raise HistoryError(words) from error


def _step(operation: Operation) -> Step:
    argument, result = operation.argument or {}, operation.result or {}
    match operation.f:
        case "open":
            opened = _balances(argument)
            return lambda state: _frozen({**_thawed(state), **opened})
        case "transfer":
            payer, payee, amount = argument["from"], argument["to"], _whole(argument["amount"])
            done = operation.completed is None or yes_or_no(result, "done") is not False
            return lambda state: _moved(state, (payer, payee), amount, done=done)
        case "read":
            seen = _balances(result) if result else {}
            return lambda state: state if _shows(state, seen) else None
    raise HistoryError(f"event {operation.invoked}: unknown bank operation {operation.f!r}")


def _balances(recorded: Mapping[str, Any]) -> dict[str, int]:
    return {str(name): _whole(money) for name, money in recorded["balances"].items()}


def _whole(money: Any) -> int:
    if isinstance(money, float) and not money.is_integer():
        raise ValueError(f"{money!r} is not an integer: record amounts in cents")
    try:
        return int(money)
    except (TypeError, ValueError) as error:
        raise TypeError(f"an amount must be an integer, not {money!r}") from error


def _thawed(state: State) -> dict[str, int]:
    return dict(cast("Balances", state))


def _frozen(balances: Mapping[str, int]) -> Balances:
    return frozenset((name, money) for name, money in balances.items() if money)


def _moved(state: State, accounts: tuple[str, str], amount: int, *, done: bool) -> State | None:
    balances = _thawed(state)
    payer, payee = accounts
    affordable = balances.get(payer, 0) >= amount and balances.get(payee, 0) >= -amount
    if affordable != done:
        return None
    if not done:
        return state
    balances[payer] = balances.get(payer, 0) - amount
    balances[payee] = balances.get(payee, 0) + amount
    return _frozen(balances)


def _shows(state: State, seen: Mapping[str, int]) -> bool:
    balances = _thawed(state)
    return all(balances.get(name, 0) == money for name, money in seen.items())


def observes(operation: Operation) -> bool:
    """Whether the operation leaves all balances unchanged: a read or a rejected transfer."""
    return operation.f == "read" or (operation.result or {}).get("done") is False


def placeable(operations: Sequence[Operation]) -> list[Operation]:
    """Remove reads with an unknown outcome, because they cannot affect the verdict."""
    return [each for each in operations if each.completed is not None or each.f != "read"]


def shown(state: State) -> str:
    """Format the balances for messages."""
    balances: dict[str, Any] = _thawed(state)
    return ", ".join(f"{name}: {balances[name]}" for name in sorted(balances)) or "nothing"


BANK_MODEL = Model("bank", frozenset(), step_of, observes, placeable, shown=shown)


# -- Locks in a user's program, converted to the events that the lock checkers expect
# A user's program needs to record only its acquire and release calls. Details such as fencing
# tokens are optional, and are checked only if they are recorded.


RELEASES = "releases"
Place = tuple[str | None, int | None]
"""A lock name and a fencing token of that lock."""


class LockEvents:
    """Converts the lock calls recorded by a user's program to the format of the lock checkers."""

    def __init__(self) -> None:
        self._ambiguous: Event | None = None
        self._made_up = count(-1, -1)  # negative placeholders for unrecorded fencing tokens
        self._invokes: dict[int, Event] = {}
        self._tokens: dict[tuple[int, str | None], int] = {}
        """The most recently granted fencing token, by client process and lock name."""
        self._ended: set[Place] = set()
        """The locks that their holder has lost or may have released, as (lock name, fencing token)
        pairs. A later release of such a lock is treated as a no-op.
        """

    @property
    def ambiguous(self) -> Finding | None:
        """An UNKNOWN finding if a lock release could not be matched to its acquire, otherwise None.

        Without that match, the checker cannot determine how long the lock was held.
        """
        event = self._ambiguous
        if event is None:
            return None
        words = f"event {event.index}: process {event.process} released {event.key}, which"
        advice = 'record the "token" of the acquire in the argument of the release'
        sentence = f"{words} another process acquired: {advice}"
        return Finding(RELEASES, Verdict.UNKNOWN, sentence, event.key)

    def convert(self, events: Iterable[Event]) -> Iterator[Event]:
        """Yield the events in the lock checkers' format, with strictly increasing timestamps."""
        last_ns: int | None = None
        for event in events:
            last_ns = event.time_ns if last_ns is None else max(event.time_ns, last_ns + 1)
            yield replace(self._convert(event), time_ns=last_ns)

    def _convert(self, event: Event) -> Event:
        answer = event.value if isinstance(event.value, dict) else {}
        # a null token means that the lock was not acquired
        number = int | None if event.type == "ok" else int
        if not isinstance(answer.get("token", 0), number):
            raise HistoryError(
                f"event {event.index}: token must be an integer, not {answer['token']!r}"
            )
        if event.type == "invoke":
            self._invokes[event.process] = event
        match event.f, event.type:
            case "acquire", "ok":
                return self._acquired(event, answer)
            case "release", "invoke":
                mine = self._tokens.get((event.process, event.key), next(self._made_up))
                self._invokes[event.process] = replace(event, value={"token": mine, **answer})
                return self._invokes[event.process]
            case "release", "ok" | "info":
                return self._released(event, answer)
            case "fenced_put", "fail" if any(each in (event.error or "") for each in LOST):
                asked = self._invokes[event.process].value
                self._ended.add((asked.get("lock", event.key), asked.get("token")))
        return event

    def _acquired(self, event: Event, answer: Mapping[str, Any]) -> Event:
        if (
            event.value is False
            or answer.get("acquired") is False
            or answer.get("token", 0) is None
        ):
            return replace(event, type="fail", value=None)
        token = answer.get("token", next(self._made_up))
        self._tokens[event.process, event.key] = token
        return replace(event, value={**answer, "token": token})

    def _released(self, event: Event, answer: Mapping[str, Any]) -> Event:
        token = self._invokes[event.process].value["token"]
        first = (event.key, token) not in self._ended
        self._ended.add((event.key, token))
        if event.type == "info":
            return event
        held = first and event.value is not False and answer.get("released", True)
        if held and token < 0 and token != self._tokens.get((event.process, event.key)):
            self._ambiguous = self._ambiguous or event
        return replace(event, value={"held": held, "released": held or None, **answer})


# -- The checkers by model name


LOCK_OPERATIONS = frozenset({"acquire", "release", "fenced_put", "check_fence", "hold"})
LEASE_OPERATIONS = frozenset({"grant", "keep_alive", "revoke"})
CHAOS_OPERATIONS = LEASE_OPERATIONS | {"log", "pause", "txn", "list"}
"""Operations that only the chaos workloads record. The checker does not warn that these operations
are unsupported.
"""
OPERATIONS = {"register": frozenset(STEPS), "bank": BANK_OPERATIONS, "lock": LOCK_OPERATIONS}
"""The operations that each model supports, keyed by the model's name in `kvraft verify --model`."""


def judge(
    events: Sequence[Event], model: str | Model, *, initial: Register | None = None
) -> list[Finding]:
    """Check a history against a model, and return the findings.

    `model` is a `Model` or the name of a built-in model. For the `register` model, `initial` is the
    starting state of every key; by default, keys start absent. Raises HistoryError if the history
    does not fit the model.
    """
    if isinstance(model, str) and model not in OPERATIONS:
        raise HistoryError(f"unknown model {model!r}: use one of {', '.join(OPERATIONS)}")
    if initial is not None and model != "register":
        raise HistoryError("only the model register takes an initial value")
    operations(events)  # first reject a history whose invocations and completions do not match
    require_one_clock(events)
    if isinstance(model, Model):
        return linearizability_findings(check(events, model=model))
    try:
        match model:
            case "register":
                findings = _register(events, initial or INITIAL)
            case "bank":
                findings = _bank(events)
            case _:
                findings = _mutex(events) if is_from_jepsen(events) else _lock(events)
        return excused(findings, events, model, initial)
    except (KeyError, TypeError, ValueError, AttributeError, IndexError) as error:
        raise HistoryError(f"the history does not fit the {model} model: {error!r}") from error


def _harmless(model: str) -> frozenset[str]:
    """Return the names of the operations that may occur on a key without invalidating its check.

    These are the model's own operations, and operations that do not change the modelled state. For
    example, acquiring a lock does not change a register that has the same name.
    """
    others = OPERATIONS["register"] if model == "lock" else LOCK_OPERATIONS - {"fenced_put"}
    return OPERATIONS[model] | CHAOS_OPERATIONS | others


def not_judged(
    events: Sequence[Event], model: str, *, on_judged_keys: bool = False
) -> dict[str, int]:
    """Count the recorded operations whose names the model does not know, such as misspelled ones.

    With `on_judged_keys`, count only those on keys that the model checks.
    """
    words = _harmless(model) if on_judged_keys else OPERATIONS[model] | CHAOS_OPERATIONS
    asked = Counter((it.f, it.key) for it in events if it.type == "invoke" and not is_probe(it))
    judged = {key for f, key in asked if f in OPERATIONS[model]}
    strange: Counter[str] = Counter()
    for (f, key), times in sorted(asked.items(), key=lambda each: each[0][0]):
        if f not in words and (key in judged or not on_judged_keys):
            strange[f] += times
    return dict(strange)


def not_compared(events: Sequence[Event], model: str) -> list[Finding]:
    """Report recorded data that the model cannot check: unknown fields and ambiguous values."""
    words = OPERATIONS[model]
    found = unread_fields(events, words)
    return found + (mixed(events, words) if model == "register" else [])


def _register(events: Sequence[Event], initial: Register) -> list[Finding]:
    _some(events, STEPS.keys(), "register")
    objects(events, STEPS.keys())
    judged = linearizability_findings(check(on_keys(events), model=model_from(initial)))
    return [*judged, ordered(events), *_unanswered(events, STEPS.keys())]


def _bank(events: Sequence[Event]) -> list[Finding]:
    """Check a bank history from a user's program or from the `bank` workload."""
    if any(event.f in BANK_OPERATIONS for event in events):
        own = [event for event in events if event.f in BANK_OPERATIONS]
        objects(own, BANK_OPERATIONS)
        judged = linearizability_findings(check(own, model=BANK_MODEL))
        return [*judged, *_unanswered(events, BANK_OPERATIONS)]
    _some(events, {*BANK_OPERATIONS, "txn", "list"}, "bank")
    return [check_replay(events, BANK), check_bank(events)]


def _lock(events: Sequence[Event]) -> list[Finding]:
    _some(events, LOCK_OPERATIONS, "lock")
    objects(events, LOCK_OPERATIONS | LEASE_OPERATIONS, yes_or_no=("acquire", "release"))
    converter = LockEvents()
    converted = list(converter.convert(events))
    if any(map(_is_of_a_chaos_run, events)):
        findings = [check_exclusion(converted), check_tokens(converted)]
    else:
        findings = [check_holders(converted), *check_tokens_of_each_lock(converted)]
    if converter.ambiguous is not None:
        findings.append(converter.ambiguous)
    if any(event.f == "fenced_put" for event in events):
        findings.append(check_fences(converted))
    return findings


def _is_of_a_chaos_run(event: Event) -> bool:
    """Return whether an event is a probe's call, or a workload's final read of the change log."""
    return is_probe(event) or (event.f == "log" and isinstance(event.value, list))


def _mutex(events: Sequence[Event]) -> list[Finding]:
    _some(events, MUTEX_OPERATIONS, "lock")
    return [*check_mutex(events), *_unanswered(events, MUTEX_OPERATIONS)]


def _some(events: Sequence[Event], words: Collection[str], model: str) -> None:
    if not events:
        raise HistoryError("the history is empty")
    # The probes of a chaos run use registers and locks, whatever its workload is.
    found = {it.f for it in events if not is_probe(it)} or {it.f for it in events}
    if found.isdisjoint(words):
        recorded = ", ".join(sorted(found)[:OTHERS_SHOWN])
        raise HistoryError(
            f"the history has no {model} operation: expected {', '.join(sorted(words))}; "
            f"found {recorded}"
        )


OTHERS_SHOWN = 8
"""Maximum number of unknown operation names in an error message."""


def _unanswered(events: Iterable[Event], words: Collection[str]) -> list[Finding]:
    """Return an UNKNOWN finding if no operation succeeded, because such a history proves
    nothing.
    """
    if any(event.type == "ok" and event.f in words for event in events):
        return []
    return [Finding("answers", Verdict.UNKNOWN, "no operation succeeded: nothing was compared")]
