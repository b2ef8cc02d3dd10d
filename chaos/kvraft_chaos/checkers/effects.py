"""Checks that each acknowledged write takes effect exactly once.

The checks cover the workloads for sets, lists, counters and bank transfers.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import groupby

from kvraft_chaos.checkers.store_log import (
    Change,
    TimedCall,
    Write,
    contradicted_write,
    final_log,
    timed_calls,
    writes,
)
from kvraft_chaos.checkers.verdict import Finding, Verdict
from kvraft_chaos.history.events import Event, HistoryError

# -- Appends and set elements
# An element is a word appended to a list, or a key added to a set. A read must return every element
# that was acknowledged before it, and no element whose write failed or was never sent. This check
# uses only the clients' responses, not the store's change log.


EFFECTS = "effects"
SEPARATOR = ";"
"""The character that terminates each element when a list is stored as one string value."""


@dataclass(frozen=True, slots=True)
class GroupRead:
    """The elements that one read returned from a single list or set."""

    call: TimedCall
    found: list[str]


Wrong = tuple[str, Sequence[TimedCall]]
"""A description of a violation, and the calls whose responses prove it."""


@dataclass(slots=True)
class Group:
    """The recorded additions and reads of one list, or of one set of keys with a common prefix."""

    added: dict[str, TimedCall] = field(default_factory=dict)
    reads: list[GroupRead] = field(default_factory=list)


def check_set(events: Iterable[Event]) -> Finding:
    """Check that no set element is lost or appears without having been added.

    Each element is a key. Clients add elements with put or cas, and read a set by listing its
    prefix.
    """
    calls = timed_calls(events)
    groups: dict[str, Group] = defaultdict(Group)
    for call in calls:
        if call.f in {"put", "cas"}:
            _add(groups[_part(call.key)], call.key, call)
    for call in calls:
        if call.f == "list" and call.is_ok:
            keys: dict[str, list[str]] = defaultdict(list)
            for row in call.result["entries"]:
                keys[_part(row[0])].append(row[0])
            _read_groups(groups, call, keys)
    return _judged(groups, lambda _group: None)


def check_appends(events: Iterable[Event]) -> Finding:
    """Check that no list element is lost, duplicated or reordered.

    A list is a key to whose value clients append words. Every response that contains the value
    counts as a read of the list. Updates that add numbers are left to the `replay` checker.
    """
    calls = timed_calls(events)
    groups: dict[str, Group] = defaultdict(Group)
    for call in calls:
        if call.f == "update" and "append" in call.argument:
            _add(groups[call.key], call.argument["append"].removesuffix(SEPARATOR), call)
    for call in calls:
        if not call.is_ok:
            continue
        if call.f == "list":
            _read_groups(
                groups, call, {key: _words(value) for key, value, _ in call.result["entries"]}
            )
        elif call.f == "get" or (call.f == "update" and "value" in call.result):
            groups[call.key].reads.append(GroupRead(call, _words(call.result["value"])))
    return _judged(groups, _out_of_order)


def _add(group: Group, element: str, call: TimedCall) -> None:
    other = group.added.setdefault(element, call)
    if other is not call:
        words = f"events {other.invoke.index} and {call.invoke.index} add the same element"
        raise HistoryError(f"{words}: elements must be unique to detect duplicates")


def _read_groups(groups: dict[str, Group], call: TimedCall, found: Mapping[str, list[str]]) -> None:
    """Record a prefix listing as a read of every list or set under the prefix, even empty ones."""
    names = [call.key] if call.key in groups else list({*groups, *found})
    for name in names:
        if name.startswith(call.key):
            groups[name].reads.append(GroupRead(call, found.get(name, [])))


def _part(key: str) -> str:
    return key[: key.rfind("/") + 1]


def _words(value: str | None) -> list[str]:
    return (value or "").split(SEPARATOR)[:-1]


def _is_done(call: TimedCall) -> bool:
    """Whether the response confirms that the element was added to its list or set."""
    return call.is_ok and bool(call.result.get("succeeded", True))


def _judged(groups: Mapping[str, Group], order: Callable[[Group], Wrong | None]) -> Finding:
    done = reads = unread = 0
    for name, group in groups.items():
        wrong = _wrong_group_read(group) or order(group)
        if wrong is not None:
            words, calls = wrong
            at = sorted({index for call in calls for index in call.indexes})
            sentence = f"{name}: {words}"
            return Finding(EFFECTS, Verdict.INVALID, sentence, key=name, contradiction=at)
        last = max((read.call.invoke.index for read in group.reads), default=-1)
        acknowledged = [call for call in group.added.values() if _is_done(call)]
        done, reads = done + len(acknowledged), reads + len(group.reads)
        unread += sum(call.indexes[-1] > last for call in acknowledged)
    if unread:
        words = f"{unread} of {done} acknowledged additions were not read afterwards"
        return Finding(EFFECTS, Verdict.UNKNOWN, words)
    sentence = f"{done} acknowledged additions, each present exactly once in {reads} reads"
    return Finding(EFFECTS, Verdict.VALID, sentence)


def _wrong_group_read(group: Group) -> Wrong | None:
    """Find a read that returns an unexpected or duplicate element, or misses an existing one."""
    known = {element: call for element, call in group.added.items() if _is_done(call)}
    judged: set[str] = set()
    for read in sorted(group.reads, key=lambda read: read.call.indexes[-1]):
        # validate each element only at the first read that returns it
        for element in set(read.found) - judged:
            wrong = _wrongly_there(group, element, read)
            if wrong is not None:
                return wrong
            judged.add(element)
            if read.call.indexes[-1] < known.setdefault(element, read.call).indexes[-1]:
                known[element] = read.call
        if len(set(read.found)) < len(read.found):
            element, times = Counter(read.found).most_common(1)[0]
            words = f"event {read.call.indexes[-1]} shows {element} {times} times, not once"
            return words, [group.added[element], read.call]
    return _lost(known, group.reads)


def _wrongly_there(group: Group, element: str, read: GroupRead) -> Wrong | None:
    call = group.added.get(element)
    there = f"event {read.call.indexes[-1]} shows {element}"
    if call is None:
        return f"{there}, which no client added", [read.call]
    if not call.is_unknown and not _is_done(call):
        return f"{there}, but adding it failed in event {call.indexes[-1]}", [call, read.call]
    if call.invoke.index > read.call.indexes[-1]:
        return f"{there} before its request in event {call.invoke.index}", [call, read.call]
    return None


def _lost(known: Mapping[str, TimedCall], reads: Iterable[GroupRead]) -> Wrong | None:
    """Find a read that lacks an element that was known to exist before the read started.

    `known` maps each element to the first call whose response showed that the element existed.
    """
    waiting = sorted(known, key=lambda element: known[element].indexes[-1], reverse=True)
    due: set[str] = set()
    for read in sorted(reads, key=lambda read: read.call.invoke.index):
        while waiting and known[waiting[-1]].indexes[-1] < read.call.invoke.index:
            due.add(waiting.pop())
        lost = due.difference(read.found)
        if lost:
            element = min(lost, key=lambda element: known[element].indexes[-1])
            missing = f"event {read.call.indexes[-1]} does not show {element}"
            call = known[element]
            return f"{missing}, which existed by event {call.indexes[-1]}", [call, read.call]
    return None


def _out_of_order(group: Group) -> Wrong | None:
    """Check the order of a list's elements.

    Every read must be a prefix of the longest read. An append that finished before another append
    started must come first in the list.
    """
    if not group.reads:
        return None
    longest = max(group.reads, key=lambda read: len(read.found))
    for read in group.reads:
        if read.found != longest.found[: len(read.found)]:
            words = f"event {read.call.indexes[-1]} shows a different order than"
            return f"{words} event {longest.call.indexes[-1]}", [read.call, longest.call]
    earliest: TimedCall | None = None
    for word in reversed(longest.found):
        call = group.added[word]
        if earliest is not None and earliest.indexes[-1] < call.invoke.index:
            words = f"event {earliest.indexes[-1]} was acknowledged before event"
            return f"{words} {call.invoke.index} started, but is listed later", [earliest, call]
        if _is_done(call) and (earliest is None or call.indexes[-1] < earliest.indexes[-1]):
            earliest = call
    return None


# -- Counters: each read-modify-write increment must count exactly once
# Each write stores the new count followed by a unique name. The store's change log therefore shows
# whether a particular write was applied.


COUNTERS = "counters"
CONFLICTS = frozenset({"Conflict", "TransactionConflict"})


def check_counters(events: Iterable[Event], prefix: str) -> Finding:
    """Check the counters under `prefix` against the store's change log.

    If the history has no change log, only the acknowledged writes are compared with each other.
    """
    calls = [call for call in timed_calls(events) if call.key.startswith(prefix)]
    increments = writes(calls)
    log = final_log(calls, prefix)
    if log is None:
        return _without_log(increments)
    wrong = contradicted_write(increments, log)
    if wrong is not None:
        sentence, write = wrong
        return _invalid(sentence, write.key, write.call)
    by_value = {(each.key, each.value or ""): each.call for each in increments}
    return (
        _broken_chain(log, by_value)
        or _wrong_read(calls, log)
        or _stale_read(calls)
        or _conflict_under_lock(calls)
        or _counted(increments, log, by_value)
    )


def _counted(
    increments: Sequence[Write], log: Sequence[Change], by_value: dict[tuple[str, str], TimedCall]
) -> Finding:
    acknowledged = sum(each.call.is_ok for each in increments)
    unknown = sum(each.call.is_unknown for each in increments)
    settled = sum(by_value[each.key, each.value or ""].is_unknown for each in log)
    sentence = (
        f"{len(log)} increments: {acknowledged} acknowledged, and {settled} of {unknown} with "
        "an unknown outcome found in the change log; each counts once"
    )
    return Finding(COUNTERS, Verdict.VALID, sentence)


def _broken_chain(
    log: Sequence[Change], by_value: dict[tuple[str, str], TimedCall]
) -> Finding | None:
    """Check that each write adds 1 to its counter, and appears only once in the change log."""
    last: dict[str, Change] = {}
    seen: dict[str, Change] = {}
    for change in log:
        before = last.get(change.key)
        call = by_value.get((change.key, change.value or ""))
        where = f"revision {change.revision} of {change.key}"
        if call is None or change.value is None:
            return _invalid(f"{where} is {change.value!r}, which no client wrote", change.key)
        if (name := change.value.partition(" ")[2] or change.value) in seen:
            first = seen[name].revision
            sentence = f"{where} repeats {change.value!r} of revision {first}: applied twice"
            return _invalid(sentence, change.key, call)
        expected = 1 if before is None else _number(before) + 1
        if _number(change) != expected:
            over = "nothing" if before is None else f"{before.value!r} of {before.revision}"
            sentence = f"{where} writes {change.value!r} over {over}: an increment is lost"
            pair = [call] if before is None else [by_value[before.key, before.value or ""], call]
            return _invalid(sentence, change.key, *pair)
        last[change.key] = seen[name] = change
    return None


def _wrong_read(calls: Iterable[TimedCall], log: Sequence[Change]) -> Finding | None:
    at = {(change.key, change.revision): change.value for change in log}
    for call in calls:
        if call.f != "get" or not call.is_ok or call.result["value"] is None:
            continue
        value, revision = call.result["value"], call.result["mod_revision"]
        if at.get((call.key, revision)) != value:
            sentence = f"{value!r} was read at revision {revision} of {call.key}, unlike the log"
            return _invalid(sentence, call.key, call)
    return None


def _stale_read(calls: Iterable[TimedCall]) -> Finding | None:
    """Check that each read sees all writes that were acknowledged or read before it started."""
    ends: list[tuple[int, TimedCall]] = []
    for call in calls:
        if call.is_ok and call.f in ("get", "fenced_put", "locked_add", "modify"):
            ends += [(index, call) for index in call.indexes]
    newest: dict[str, TimedCall] = {}
    floor: dict[int, TimedCall] = {}
    for index, call in sorted(ends, key=lambda each: each[0]):
        known = newest.get(call.key)
        if index == call.invoke.index:
            if known is not None:
                floor[index] = known
            continue
        shown = _shown(call)
        before = floor.get(call.invoke.index)
        if before is not None and shown < _shown(before):
            sentence = (
                f"{call.key} was read at revision {shown} after revision {_shown(before)} was "
                "seen: a stale read"
            )
            return _invalid(sentence, call.key, before, call)
        if known is None or shown > _shown(known):
            newest[call.key] = call
    return None


def _conflict_under_lock(calls: Iterable[TimedCall]) -> Finding | None:
    """Check that no locked change had a conflict. All writers of a counter hold its lock."""
    for call in calls:
        if call.f == "locked_add" and call.end is not None and call.end.error_type in CONFLICTS:
            sentence = (
                f"{call.key} had a conflict under its lock: the holder has read a stale value"
            )
            return _invalid(sentence, call.key, call)
    return None


def _without_log(increments: Iterable[Write]) -> Finding:
    """Check that no two acknowledged writes set a counter to the same number."""
    given: dict[tuple[str, str], TimedCall] = {}
    for call, number in ((each.call, (each.value or "0").split()[0]) for each in increments):
        if not call.is_ok:
            continue
        first = given.setdefault((call.key, number), call)
        if first is not call:
            sentence = f"{call.key} was set to {number} twice: an increment is lost"
            return _invalid(sentence, call.key, first, call)
    return Finding(COUNTERS, Verdict.UNKNOWN, "the change log of the counters was not read")


def _number(change: Change) -> int:
    return int((change.value or "0").split()[0])


def _shown(call: TimedCall) -> int:
    return int(call.result.get("mod_revision") or 0)


def _invalid(sentence: str, key: str, *calls: TimedCall) -> Finding:
    indexes = tuple(index for call in calls for index in call.indexes)
    return Finding(COUNTERS, Verdict.INVALID, sentence, key, indexes)


# -- Money: the sum of all accounts is constant, none is negative, and no transfer counts twice
# The bank's invariants are checked at every revision of the store's change log, which covers every
# state that a reader could have seen. The balances that clients read are checked too.


BANK_CHECKER = "bank"
BANK = "bank/"
ACCOUNT = "bank/account/"
TRANSFER = "bank/transfer/"
PROBLEMS = 5
"""Maximum number of problems that a report lists."""


@dataclass(slots=True)
class BankReport:
    """The result of replaying the bank workload's writes and checking the account balances."""

    revisions: int = 0
    transfers: set[str] = field(default_factory=set)
    problems: list[str] = field(default_factory=list)

    @property
    def verdict(self) -> Verdict:
        """INVALID if any problem was found, otherwise VALID."""
        return Verdict.INVALID if self.problems else Verdict.VALID

    def sentence(self) -> str:
        """Return a one-line summary."""
        found = "; ".join(self.problems[:PROBLEMS]) or "the sum never changed"
        return f"{len(self.transfers)} transfers in {self.revisions} revisions: {found}"


def check_log(changes: Iterable[Change], opening: Mapping[str, int]) -> BankReport:
    """Replay the change log and check the bank's invariants at every revision.

    `opening` maps each account's key to its opening balance.
    """
    report = BankReport()
    balances = dict(opening)
    total = sum(opening.values())
    for revision, group in groupby(changes, key=lambda change: change.revision):
        report.revisions += 1
        for change in group:
            key = change.key
            if key.startswith(ACCOUNT):
                balances[key] = int(change.value or 0)
                if balances[key] < 0:
                    report.problems.append(f"{key} is {balances[key]} at revision {revision}")
            elif key.startswith(TRANSFER):
                if key in report.transfers:
                    report.problems.append(f"{key} was applied again at revision {revision}")
                report.transfers.add(key)
        now = sum(balances.values())
        if now != total:
            report.problems.append(f"the sum changed from {total} to {now} at revision {revision}")
            total = now
    return report


def check_bank(events: Iterable[Event]) -> Finding:
    """Check the balances that clients read, and the final change log if the history has one."""
    calls = [call for call in timed_calls(events) if call.key.startswith(BANK)]
    opening = next(filter(None, map(_opening, calls)), None)
    if opening is None:
        return Finding(BANK_CHECKER, Verdict.UNKNOWN, "no accounts were opened")
    try:
        return _bank_judged(calls, opening)
    except ValueError as error:  # int() failed, so a stored or returned balance is not a number
        return Finding(BANK_CHECKER, Verdict.INVALID, f"a balance is not a number: {error}")


def _bank_judged(calls: Sequence[TimedCall], opening: Mapping[str, int]) -> Finding:
    counts = 0
    for call, balances in _counts(calls, opening):
        counts += 1
        wrong = _wrong(balances, sum(opening.values()))
        if wrong is not None:
            words = f"event {call.indexes[-1]} shows {wrong}"
            return Finding(BANK_CHECKER, Verdict.INVALID, words, contradiction=call.indexes)
    log = final_log(calls, BANK)
    if log is None:
        return Finding(
            BANK_CHECKER, Verdict.UNKNOWN, f"{counts} totals are correct; no final change log"
        )
    opened = log[0].revision if log else 0
    report = check_log((change for change in log if change.revision > opened), opening)
    sentence = f"{counts} totals that clients read are correct; {report.sentence()}"
    return Finding(BANK_CHECKER, report.verdict, sentence)


def _opening(call: TimedCall) -> dict[str, int] | None:
    """Return the initial balances if this call creates the bank's accounts, otherwise None."""
    if call.f != "txn":
        return None
    steps = call.argument.get("then", ())
    puts = {step[1]: int(step[2]) for step in steps if step[0] == "put" and _is_account(step[1])}
    return puts if len(puts) == len(steps) else None


def _is_account(key: str) -> bool:
    return key.startswith(ACCOUNT)


def _counts(
    calls: Iterable[TimedCall], opening: Mapping[str, int]
) -> Iterator[tuple[TimedCall, dict[str, int]]]:
    """Yield each call that read all account balances at one revision, together with those
    balances.
    """
    for call in calls:
        if not call.is_ok:
            continue
        if call.f == "list" and call.key == ACCOUNT:
            yield call, {key: int(value) for key, value, _ in call.result["entries"]}
        elif call.f == "txn" and "results" in call.result:
            steps = call.argument.get("then", ())
            if [step[1] for step in steps if step[0] == "get"] == [*opening]:
                balances = (int(each["value"] or 0) for each in call.result["results"])
                yield call, dict(zip(opening, balances, strict=False))


def _wrong(balances: Mapping[str, int], total: int) -> str | None:
    if sum(balances.values()) != total:
        return f"a sum of {sum(balances.values())} instead of {total}"
    overdrawn = [key for key, money in balances.items() if money < 0]
    return f"{overdrawn[0]} overdrawn" if overdrawn else None
