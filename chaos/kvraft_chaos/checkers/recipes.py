"""Checks the client library's seat booking, quota and work queue recipes.

The checks compare the clients' responses with the store's change log.
"""

from collections import Counter
from collections.abc import Iterable, Sequence
from itertools import groupby, pairwise

from kvraft_chaos.checkers.store_log import Change, TimedCall, final_log, timed_calls
from kvraft_chaos.checkers.verdict import Finding, Verdict
from kvraft_chaos.history.events import Event

# -- Seats: a show is never oversold, and each response matches the change log


SEATS = "seats"
TAKEN, FREED = "taken", "given back"


def check_seats(events: Iterable[Event], prefix: str, seats: int) -> Finding:
    """Check that no show is oversold, and that each booking response matches the change log.

    The free seats are counted in `PREFIX/SHOW/free`, and each booking is a key
    `PREFIX/SHOW/guests/GUEST`. The check assumes that only one client makes the calls for each
    guest.
    """
    calls = timed_calls(events)
    log = final_log(calls, f"{prefix}/")
    if log is None:
        return Finding(SEATS, Verdict.UNKNOWN, "the change log of the seats was not read")
    shows: dict[str, list[Change]] = {}
    for change in log:
        shows.setdefault("/".join(change.key.split("/")[:2]), []).append(change)
    reported: dict[tuple[str, str], list[TimedCall]] = {}
    for call in calls:
        if call.f in ("seats_take", "seats_give_back"):
            reported.setdefault((call.key, call.argument["guest"]), []).append(call)
    for show, changes in shows.items():
        fault = _wrong_seats(show, changes, seats)
        if fault is not None:
            return Finding(SEATS, Verdict.INVALID, fault, show)
    for (show, guest), asks in reported.items():
        fault = _seated_otherwise(f"{show}/guests/{guest}", asks, shows.get(show, []))
        if fault is not None:
            indexes = tuple(index for ask in asks for index in ask.indexes)
            return Finding(
                SEATS, Verdict.INVALID, f"guest {guest} of {show} {fault}", show, indexes
            )
    taken = sum(change.value is not None and "/guests/" in change.key for change in log)
    sentence = f"{taken} seats taken at {len(shows)} shows with {seats} seats, none oversold"
    return Finding(SEATS, Verdict.VALID, sentence)


def _wrong_seats(show: str, changes: Sequence[Change], seats: int) -> str | None:
    guests: set[str] = set()
    free = 0
    for revision, together in groupby(changes, key=lambda change: change.revision):
        for change in together:
            if change.key == f"{show}/free":
                free = int(change.value or 0)
            elif change.value is None:
                guests.discard(change.key)
            else:
                guests.add(change.key)
        if free < 0 or free + len(guests) != seats:
            return (
                f"{show} has {len(guests)} guests and {free} of {seats} free at revision {revision}"
            )
    return None


def _seated_otherwise(key: str, asks: Sequence[TimedCall], changes: Sequence[Change]) -> str | None:
    """Describe how the responses to a guest's bookings contradict the change log, or return
    None.
    """
    happened = [FREED if change.value is None else TAKEN for change in changes if change.key == key]
    known: list[str] = []
    open_ends: list[str] = []
    for ask in asks:
        has_one = known[-1:] == [TAKEN]
        step = TAKEN if ask.f == "seats_take" else FREED
        if ask.is_unknown:
            open_ends.append(step)
        elif open_ends or not ask.is_ok:
            # Skip this call if it failed, or if an earlier call for this guest has an unknown
            # outcome.
            continue
        elif step is TAKEN and ask.result["seated"] is not has_one:
            if has_one:
                return f"was turned away (event {ask.ended_index}), but has a seat"
            known.append(TAKEN)
        elif step is FREED and ask.result["freed"]:
            known.append(FREED)
        elif step is FREED and has_one:
            return f"was told that it has no seat (event {ask.ended_index}), but has one"
    if happened[: len(known)] != known or len(happened) > len(known) + len(open_ends):
        return f"was told {known or 'nothing'}, but the log has {happened or 'nothing'}"
    return None


# -- Quotas: the parts always add up to the total, and every spend counts once


QUOTA = "quota"


def check_quota(events: Iterable[Event], prefix: str, total: int) -> Finding:
    """Check that a quota's parts always add up to its total, and that each spend counts once.

    The parts are the keys `PREFIX/pool`, `PREFIX/shares/REGION` and `PREFIX/spent/REGION`.
    """
    calls = timed_calls(events)
    log = final_log(calls, f"{prefix}/")
    if log is None:
        return Finding(QUOTA, Verdict.UNKNOWN, "the change log of the quota was not read")
    fault = _wrong_sum(log, total)
    if fault is not None:
        return Finding(QUOTA, Verdict.INVALID, fault, prefix)
    spends = [call for call in calls if call.f == "quota_spend" and call.key == prefix]
    for region in sorted({call.argument["region"] for call in spends}):
        there = [call for call in spends if call.argument["region"] == region]
        fault = _spent_otherwise(f"{prefix}/spent/{region}", there, log)
        if fault is not None:
            return Finding(QUOTA, Verdict.INVALID, f"region {region}: {fault}", prefix)
    done = sum(call.is_ok and call.result["spent"] for call in spends)
    sentence = f"{done} of {len(spends)} spends done, each counts once; the sum is always {total}"
    return Finding(QUOTA, Verdict.VALID, sentence)


def _wrong_sum(log: Sequence[Change], total: int) -> str | None:
    parts: dict[str, int] = {}
    for revision, together in groupby(log, key=lambda change: change.revision):
        parts |= {change.key: int(change.value or 0) for change in together}
        if sum(parts.values()) != total or min(parts.values()) < 0:
            return f"the parts are {parts} at revision {revision}, the total is {total}"
    return None


def _spent_otherwise(key: str, spends: Sequence[TimedCall], log: Sequence[Change]) -> str | None:
    """Describe any mismatch between the acknowledged quota spends and those in the change log."""
    values = [0, *(int(change.value or 0) for change in log if change.key == key)]
    counted = Counter(after - before for before, after in pairwise(values))
    reported = Counter(
        call.argument["amount"] for call in spends if call.is_ok and call.result["spent"]
    )
    unknown = Counter(call.argument["amount"] for call in spends if call.is_unknown)
    lost, doubled = reported - counted, counted - reported - unknown
    if lost:
        return f"amounts {sorted(lost.elements())} were acknowledged, but never counted"
    if doubled:
        return f"amounts {sorted(doubled.elements())} were counted, but never acknowledged"
    return None


# -- Work queues: each item is processed exactly once, and in order within its key


QUEUE = "work queue"


def check_queue(events: Iterable[Event], prefix: str) -> Finding:
    """Check that each item of the work queue is processed exactly once, and in order.

    An item is a key `PREFIX/KEY/ITEM`, and its result is the key `PREFIX-done/ITEM`.
    """
    calls = timed_calls(events)
    queue, done = final_log(calls, f"{prefix}/"), final_log(calls, f"{prefix}-done/")
    if queue is None or done is None:
        return Finding(QUEUE, Verdict.UNKNOWN, "the change log of the work queue was not read")
    adds = [call for call in calls if call.f == "queue_add" and call.key == prefix]
    fault = (
        _twice(queue, "was added")
        or _twice(done, "was done")
        or _added_otherwise(adds, queue, prefix)
        or _done_otherwise(queue, done, prefix)
        or _overtaken(queue)
    )
    if fault is not None:
        return Finding(QUEUE, Verdict.INVALID, fault, prefix)
    added = sum(change.value is not None for change in queue)
    if len(done) < added:
        sentence = f"{added - len(done)} of {added} items were still queued at the end"
        return Finding(QUEUE, Verdict.UNKNOWN, sentence, prefix)
    sentence = f"{len(done)} items, each done once and in order; {len(adds)} were submitted"
    return Finding(QUEUE, Verdict.VALID, sentence)


def _twice(log: Sequence[Change], what: str) -> str | None:
    seen: dict[str, int] = {}
    for change in log:
        if change.value is None:
            continue
        if change.key in seen:
            first = seen[change.key]
            return f"{change.key} {what} twice: at revisions {first} and {change.revision}"
        seen[change.key] = change.revision
    return None


def _added_otherwise(adds: Iterable[TimedCall], queue: Sequence[Change], prefix: str) -> str | None:
    there = {change.key for change in queue}
    for call in adds:
        key = f"{prefix}/{call.argument['of']}/{call.argument['item']}"
        if call.is_ok and key not in there:
            return f"{key} was acknowledged (event {call.ended_index}), but never queued"
        if not call.is_ok and not call.is_unknown and key in there:
            return f"{key} was refused (event {call.ended_index}), but was queued"
    return None


def _done_otherwise(queue: Sequence[Change], done: Sequence[Change], prefix: str) -> str | None:
    """Check that each queue item's result was written atomically with the item's removal."""
    removed = {change.key.split("/")[-1]: change for change in queue if change.value is None}
    effects = {change.key.removeprefix(f"{prefix}-done/"): change.revision for change in done}
    for item, change in removed.items():
        if effects.get(item) != change.revision:
            stands = effects.get(item, "no revision")
            return f"{change.key} was removed at {change.revision}, but its result at {stands}"
    for item, revision in effects.items():
        if item not in removed:
            return f"{item} was processed at revision {revision}, but not removed"
    return None


def _overtaken(queue: Sequence[Change]) -> str | None:
    """Check that queue items with the same key were processed in the order they were added."""
    waiting: dict[str, list[str]] = {}
    for change in queue:
        line = waiting.setdefault(change.key.rsplit("/", 1)[0], [])
        if change.value is not None:
            line.append(change.key)
        elif line[0] != change.key:
            return f"{change.key} was done at {change.revision}, before {line[0]}"
        else:
            line.pop(0)
    return None
