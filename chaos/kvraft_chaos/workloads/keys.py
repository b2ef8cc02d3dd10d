"""Workloads that use keys: registers, mixed operations, appends, a set, a bank, and watches."""

from collections.abc import Mapping, Sequence
from itertools import count
from random import Random
from typing import Any, ClassVar

from kvraft_chaos.checkers.effects import (
    ACCOUNT,
    BANK,
    TRANSFER,
    check_appends,
    check_bank,
    check_set,
)
from kvraft_chaos.checkers.linearizability import linearizable, ordered
from kvraft_chaos.checkers.replay import check_replay
from kvraft_chaos.checkers.verdict import Finding
from kvraft_chaos.checkers.watches import check_watches
from kvraft_chaos.history.events import Event
from kvraft_chaos.workloads.script import Answer, Call, Script, Workload

# -- Registers: get, put and compare-and-set on a few keys that all clients share


REGISTERS = 4
"""Number of registers in use at a time. It is small, so that clients contend for each register."""
CALLS_AN_EPOCH = 2_000
"""Number of calls after which clients switch to new keys, which keeps each key's history short."""
DELETED_REGISTERS = 2
"""Number of registers that are also deleted, so that clients race to create them again."""
CALLS_A_RACE = 24
"""Number of successive calls that prefer one register, so that their writes are concurrent."""
RACING_SHARE = 0.7
"""Share of the calls that use the preferred register. The others choose a register at random."""
CONDITIONAL_CALLS = ("cas", "cas", "put", "update", "txn")
"""The calls that write a value conditionally. `cas` is the most common one in programs too."""
DELETE_SHARE = 0.25
"""Share of the conditional writes that delete an existing register, if it may be deleted."""


class Register(Workload):
    """Clients get, put and conditionally write a few shared keys.

    Each conditional write expects the state that its client saw last, so many of them conflict.
    """

    name = "register"
    sentence = "get, put and every form of a conditional write; every key is linearizable"

    def __init__(self) -> None:
        self._calls = count()
        self._epoch = 0

    def keys(self) -> list[str]:
        """Return the keys of all registers used so far."""
        return [key for epoch in range(self._epoch + 1) for key in _keys(epoch)]

    def script(self, number: int, rng: Random) -> Script:
        del number  # all clients run the same script
        seen: dict[str, Mapping[str, Any]] = {}
        for call_number in self._calls:
            self._epoch = call_number // CALLS_AN_EPOCH
            is_racing = rng.random() < RACING_SHARE
            raced = call_number // CALLS_A_RACE % REGISTERS
            place = raced if is_racing else rng.randrange(REGISTERS)
            key, value = _keys(self._epoch)[place], f"v{call_number}"
            call = _choose(rng, key, value, seen.get(key), deletes=place < DELETED_REGISTERS)
            _learn(call, (yield call), seen)

    def finals(self) -> Script:
        """Read every register again, to find lost acknowledged writes."""
        for key in self.keys():
            yield Call("get", key)

    def check(self, events: Sequence[Event]) -> list[Finding]:
        return [*linearizable(events), ordered(events)]


def _keys(epoch: int) -> list[str]:
    return [f"register-{epoch}-{place}" for place in range(REGISTERS)]


def _choose(
    rng: Random, key: str, value: str, seen: Mapping[str, Any] | None, *, deletes: bool
) -> Call:
    f = rng.choices(("get", "put", "cas"), (6, 1, 13))[0]
    if f == "get":
        return Call(f, key)
    if f == "put":
        return Call(f, key, {"value": value})
    call = rng.choice(CONDITIONAL_CALLS)
    if seen is None or seen.get("value") is None:
        return Call(f, key, {"value": value, "expect": {"absent": True}, "form": [call, "absent"]})
    attributes = ["value", "mod_revision", "version"]
    if deletes and rng.random() < DELETE_SHARE:
        call = "delete"
    elif deletes:
        attributes.remove("version")  # versions repeat after a delete
    attribute = rng.choice(attributes)
    field = "value" if attribute == "value" else "mod_revision"
    argument = {"value": None if call == "delete" else value, "expect": {field: seen[field]}}
    return Call(f, key, {**argument, "form": [call, attribute]})


def _learn(call: Call, answer: Answer, seen: dict[str, Mapping[str, Any]]) -> None:
    """Remember the key's latest value and revision, for this client's next compare-and-set."""
    assert call.key is not None
    if not answer.ok:
        return
    if call.f == "get":
        seen[call.key] = answer.result
    elif call.f == "cas" and not answer.result["succeeded"]:
        seen[call.key] = answer.result.get("current") or {"value": None}
    elif "mod_revision" not in answer.result:  # a delete
        seen.pop(call.key, None)
    else:
        revision = answer.result["mod_revision"]
        seen[call.key] = {"value": call.argument["value"], "mod_revision": revision}


# -- Put, get, delete, compare-and-set and lists, on keys that all clients share


MIX = "mix/"
MIX_KEYS = 6
"""Number of keys in use at a time. It is small, so that calls conflict and listing keys is
cheap.
"""
MIX_CHOICES = {"get": 5, "put": 4, "delete": 2, "cas": 2, "list": 3, "past": 1}
"""The relative frequency of each operation. `past` lists the keys at an earlier revision."""


class Mix(Workload):
    """A mix of all key operations. Values are unique, so each read identifies the write it saw."""

    name = "mix"
    sentence = "put, get, delete, cas and list; one order of revisions explains every result"

    def __init__(self) -> None:
        self._calls = count()
        self._revision = 0

    def script(self, number: int, rng: Random) -> Script:
        del number  # all clients run the same script
        for call_number in self._calls:
            prefix = f"{MIX}{call_number // CALLS_AN_EPOCH}/"
            self._learn((yield self._choose(rng, prefix, f"v{call_number}")))

    def finals(self) -> Script:
        """Read the final keys and the store's change log, for the checkers."""
        yield Call("list", MIX)
        yield Call("log", MIX)

    def check(self, events: Sequence[Event]) -> list[Finding]:
        return [check_replay(events, MIX), *linearizable(events)]

    def _choose(self, rng: Random, prefix: str, value: str) -> Call:
        (f,) = rng.choices(tuple(MIX_CHOICES), tuple(MIX_CHOICES.values()))
        key = f"{prefix}{rng.randrange(MIX_KEYS)}"
        if f == "past" and not self._revision:
            f = "list"
        calls = {
            "get": Call("get", key),
            "put": Call("put", key, {"value": value}),
            "delete": Call("delete", key),
            "cas": Call("cas", key, {"value": value, "expect": {"absent": True}}),
            "list": Call("list", prefix),
            "past": Call("list", prefix, {"revision": self._revision}),
        }
        return calls[f]

    def _learn(self, answer: Answer) -> None:
        """Remember the highest revision seen, for later reads at a past revision."""
        if answer.ok:
            seen = answer.result.get("mod_revision") or answer.result.get("revision") or 0
            self._revision = max(self._revision, seen)


# -- Appends to a few lists and additions to a sum, which reveal updates applied twice


APPENDS = "append/"
SUM = "sum"
LISTS = 3
"""Number of keys to which clients append at a time."""
APPENDS_AN_EPOCH = 400
"""Number of calls after which clients append to new keys. This keeps each value below a kilobyte,
so the store can retain every version and can replay complete responses to retries.
"""
APPEND_CHOICES = {"append": 5, "add": 2, "get": 3}
"""The relative frequency of each call."""


class Append(Workload):
    """Tests that appends and additions take effect only once, even when the client retries them."""

    name = "append"
    sentence = "appends and additions, retried until a response arrives; each takes effect once"
    frequencies: ClassVar[Mapping[str, int]] = APPEND_CHOICES

    def __init__(self) -> None:
        self._calls = count()

    def script(self, number: int, rng: Random) -> Script:
        del number  # all clients run the same script
        for call_number in self._calls:
            epoch = f"{APPENDS}{call_number // APPENDS_AN_EPOCH}/"
            key = f"{epoch}{rng.randrange(LISTS)}"
            match rng.choices(tuple(self.frequencies), tuple(self.frequencies.values()))[0]:
                case "get":
                    yield Call("get", key)
                case "add":
                    yield Call("update", f"{epoch}{SUM}", {"add": 1})
                case "append":
                    yield Call("update", key, {"append": f"{call_number};"})

    def finals(self) -> Script:
        """Read the final lists and the store's change log, for the checkers."""
        yield Call("list", APPENDS)
        yield Call("log", APPENDS)

    def check(self, events: Sequence[Event]) -> list[Finding]:
        return [check_replay(events, APPENDS), check_appends(events)]


# -- A set: each element is added once, and the set must contain exactly the acknowledged ones


SET = "set/"
CALLS_A_BUCKET = 60
"""Number of calls after which clients switch to a new key prefix, which keeps listing cheap."""
SET_READS = 0.15
"""Share of the calls that are reads."""


class UniqueSet(Workload):
    """Clients add unique elements to a set. Each element is a key that a `cas` creates."""

    name = "set"
    sentence = "unique elements added; every read has all acknowledged ones, and no phantoms"

    def __init__(self) -> None:
        self._calls = count()

    def script(self, number: int, rng: Random) -> Script:
        del number  # all clients run the same script
        for call_number in self._calls:
            bucket = f"{SET}{call_number // CALLS_A_BUCKET}/"
            if rng.random() < SET_READS:
                yield Call("list", bucket)
            else:
                argument = {"value": str(call_number), "expect": {"absent": True}}
                yield Call("cas", f"{bucket}{call_number}", argument)

    def finals(self) -> Script:
        """Read the final set and the store's change log, for the checkers."""
        yield Call("list", SET)
        yield Call("log", SET)

    def check(self, events: Sequence[Event]) -> list[Finding]:
        return [check_replay(events, SET), check_set(events)]


# -- A bank: each transfer is one transaction, and some reads show all accounts at one revision


ACCOUNTS = 8
"""Number of accounts. It is small, so that transfers conflict."""
OPENING = 100
"""Opening balance of every account."""
MOST = 60
"""Maximum amount of a transfer. It is large enough that transfers often exceed the payer's
balance.
"""
BANK_CHOICES = {"transfer": 6, "list": 2, "txn": 1, "past": 1}
"""The relative frequency of each bank operation. `list` reads all balances with a range read, and
`txn` with a transaction. `past` reads them at an earlier revision.
"""


class Bank(Workload):
    """Clients transfer money between accounts, in transactions that reject overdrafts."""

    name = "bank"
    sentence = "transfers in transactions; the sum never changes, no overdrafts, no duplicates"

    def __init__(self) -> None:
        self._transfers = count()
        self._revision = 0

    def setup(self) -> Script:
        """Open all accounts in one transaction, retrying until it succeeds."""
        puts = [["put", account(place), str(OPENING)] for place in range(ACCOUNTS)]
        opening = {"when": [["absent", account(0)]], "then": puts}
        while not (yield Call("txn", BANK, opening)).ok:
            pass

    def script(self, number: int, rng: Random) -> Script:
        del number  # all clients run the same script
        while True:
            answer = yield self._choose(rng)
            if answer.ok:
                self._revision = max(self._revision, answer.result.get("revision", 0))

    def finals(self) -> Script:
        """Read the final balances and the store's change log, for the checkers."""
        yield Call("list", ACCOUNT)
        yield Call("log", BANK)

    def check(self, events: Sequence[Event]) -> list[Finding]:
        return [check_replay(events, BANK), check_bank(events)]

    def _choose(self, rng: Random) -> Call:
        (kind,) = rng.choices(tuple(BANK_CHOICES), tuple(BANK_CHOICES.values()))
        if kind == "transfer":
            payer, payee = rng.sample(range(ACCOUNTS), 2)
            name = f"{TRANSFER}{next(self._transfers):06d}"
            money = rng.randint(1, MOST)
            return Call("txn", BANK, transfer(name, payer, payee, money))
        if kind == "txn":
            return Call("txn", BANK, {"then": [["get", account(n)] for n in range(ACCOUNTS)]})
        if kind == "past" and self._revision:
            return Call("list", ACCOUNT, {"revision": self._revision})
        return Call("list", ACCOUNT)


def account(place: int) -> str:
    """Return the key of an account."""
    return f"{ACCOUNT}{place}"


def transfer(name: str, payer: int, payee: int, money: int) -> dict[str, Any]:
    """Return a transaction that transfers money.

    It also writes a unique marker key, `name`, so that a transfer applied twice can be detected.
    """
    return {
        "when": [["number", account(payer), ">=", money]],
        "then": [
            ["add", account(payer), -money],
            ["add", account(payee), money],
            ["put", name, f"{payer} {payee} {money}"],
        ],
    }


# -- Watches during faults: some clients write, the others watch


WATCHED = "watch/"
WATCHED_KEYS = 6
PUTS = 3
"""Maximum number of puts in one transaction. Such puts produce watch events with the same
revision.
"""
WATCHERS = 2
"""Number of clients that watch. The other clients write."""
TAKE = 20
"""Maximum number of events that a watcher waits for in one call."""
TAKE_MS = 500
"""Maximum time for which a watcher waits for events in one call."""
REOPEN_SHARE = 0.1
"""Probability that a watcher closes its watch, and opens a new watch at the same revision."""
CAUGHT_UP_MS = 10_000
"""Timeout for the final watch, which reads the whole history after all faults are healed."""


class Watch(Workload):
    """Some clients write keys while the others watch them.

    A watcher must not miss any event, even when it resumes on a new watch.
    """

    name = "watch"
    sentence = "watches resume across faults: in order, no gaps, no repeats, the right values"

    def script(self, number: int, rng: Random) -> Script:
        return _follow(rng) if number < WATCHERS else _write(number, rng)

    def finals(self) -> Script:
        log = yield Call("log", WATCHED)
        if log.ok and log.result:
            last = log.result[-1][0]
            argument = {"from": 1, "events": 0, "ms": CAUGHT_UP_MS, "until": last}
            yield Call("watch", WATCHED, argument)

    def check(self, events: Sequence[Event]) -> list[Finding]:
        return [check_watches(events, WATCHED)]


def _follow(rng: Random) -> Script:
    """Watch the keys continuously. Occasionally restart from revision 1 or the latest revision."""
    begins: int | None = None
    while True:
        reopen = rng.random() < REOPEN_SHARE
        argument = {
            "from": begins,
            "events": rng.randint(1, TAKE),
            "ms": TAKE_MS,
            "anew": reopen,
        }
        answer = yield Call("watch", WATCHED, argument)
        if answer.ok:
            begins = answer.result["through"] + 1
        if rng.random() < REOPEN_SHARE / TAKE:
            begins = rng.choice((None, 1))


def _write(number: int, rng: Random) -> Script:
    values = (f"{number}-{each}" for each in count())
    while True:
        keys = [f"{WATCHED}{each}" for each in rng.sample(range(WATCHED_KEYS), PUTS)]
        match rng.choices(("put", "delete", "txn"), (6, 1, 2))[0]:
            case "put":
                yield Call("put", keys[0], {"value": next(values)})
            case "delete":
                yield Call("delete", keys[0])
            case "txn":
                puts = [["put", key, next(values)] for key in keys]
                yield Call("txn", None, {"then": puts[: rng.randint(1, PUTS)]})
