"""Each workload against a correct store, and against stores with one bug each."""

from itertools import product
from random import Random

import pytest

from kvraft_chaos.checkers.replay import ask
from kvraft_chaos.checkers.verdict import Verdict, worst
from kvraft_chaos.history.events import Recorder, load
from kvraft_chaos.workloads.keys import Append, Bank, Mix, Register, UniqueSet
from kvraft_chaos.workloads.script import Answer, Call
from tests.support.chaos.sequential_store import (
    ConcurrentClients,
    SequentialStore,
    history_of,
)

pytestmark = pytest.mark.tier("slow")

WORKLOADS = (Register, Mix, Bank, Append, UniqueSet)
CALLS = 800
OFTEN = 0.03
"""How often a wrong store is wrong: not always, or anybody would see it."""


def verdict(workload, events):
    """As of another day: a new object judges."""
    return worst(finding.verdict for finding in workload().check(events))


class Wrong(SequentialStore):
    """Right but for some calls."""

    def __init__(self):
        super().__init__()
        self._rng = Random(7)

    def perform(self, call):
        if call.f != "log" and self._rng.random() < OFTEN:
            return self.wrong(call)
        return super().perform(call)

    def right(self, call):
        return SequentialStore.perform(self, call)


class Stale(Wrong):
    """Reads of a node that has fallen behind."""

    def wrong(self, call):
        if call.f not in {"get", "list"} or call.argument:
            return self.right(call)
        past = self.at(max(1, self.revision - 40))
        _, result = ask(past, call.f, call.key, None, self.revision)
        result.pop("revision", None)
        return Answer("ok", result)


class Lossy(Wrong):
    """Acknowledges, and forgets."""

    def wrong(self, call):
        kept = self.revision, dict(self.entries), len(self.log)
        answer = self.right(call)
        self.revision, self.entries = kept[:2]
        del self.log[kept[2] :]
        return answer


class Rewound(Wrong):
    """Loses a write from the state, and has it in the log."""

    def wrong(self, call):
        entries = dict(self.entries)
        answer = self.right(call)
        self.entries = entries
        return answer


class Twice(Wrong):
    """A repeated request has a second effect."""

    def wrong(self, call):
        answer = self.right(call)
        self.right(call)
        return answer


class Sly(Wrong):
    """Says that it failed, and does it."""

    def wrong(self, call):
        self.right(call)
        return Answer("fail", error="not applied")


class Torn(Wrong):
    """A transaction whose writes come one after the other."""

    def _commit(self, writes):
        for key, value in writes.items():
            super()._commit({key: value})

    def wrong(self, call):
        return self.right(call)


WRONG_STORES = [
    *((Stale, workload) for workload in (Register, Mix, Append, UniqueSet)),
    *((Lossy, workload) for workload in WORKLOADS),
    *((Rewound, workload) for workload in WORKLOADS),
    *((Twice, workload) for workload in (Mix, Bank, Append)),
    *((Sly, workload) for workload in WORKLOADS),
    (Stale, Bank),
    (Torn, Bank),
]


@pytest.mark.parametrize("workload", WORKLOADS)
@pytest.mark.parametrize("lost", [0.0, 0.1])
def test_each_workload_is_valid_on_a_correct_store(workload, lost):
    assert verdict(workload, history_of(workload(), CALLS, lost=lost)) is Verdict.VALID


@pytest.mark.parametrize(("store", "workload"), WRONG_STORES)
def test_each_workload_detects_a_wrong_store(store, workload):
    events = history_of(workload(), CALLS, store=store())
    assert verdict(workload, events) is Verdict.INVALID
    for finding in workload().check(events):
        assert set(finding.contradiction) <= set(range(len(events)))


FORMS = [
    *product(("cas", "put", "update", "txn"), ("value", "version", "mod_revision", "absent")),
    *product(["delete"], ("value", "version", "mod_revision")),
]


@pytest.mark.parametrize("form", FORMS, ids="-".join)
def test_the_register_detects_each_conditional_write_that_loses_a_race(form):
    class ComparesEarly(SequentialStore):
        """Evaluates this form's condition on the state before the latest write."""

        def perform(self, call):
            if call.f == "cas" and call.argument["form"] == list(form):
                writes, _ = ask(self.at(self.revision - 1), "cas", call.key, call.argument, 0)
                if writes:
                    call = Call("cas", call.key, {**call.argument, "expect": {}})
            return super().perform(call)

    events = history_of(Register(), 1_500, store=ComparesEarly())
    assert verdict(Register, events) is Verdict.INVALID


def test_an_invalid_register_has_an_explanation():
    events = history_of(Register(), CALLS, store=Stale())
    found = [f for f in Register().check(events) if f.checker == "linearizability"]
    assert found
    for finding in found:
        at = [events[index] for index in finding.contradiction]
        assert [(event.type, event.key) for event in at] == [
            ("invoke", finding.key),
            ("ok", finding.key),
        ]
        legal = [events[index] for index in finding.prefix]
        assert {(event.type, event.key) for event in legal} == {("invoke", finding.key)}


@pytest.mark.parametrize("workload", WORKLOADS)
def test_a_saved_history_gets_the_same_verdict(workload, tmp_path):
    recorder = Recorder(tmp_path / "history.jsonl")
    run = ConcurrentClients(workload(), lost=0.1)
    run.recorder = recorder
    run.run(CALLS)
    recorder.close()
    events = load(tmp_path / "history.jsonl")
    assert workload().check(events) == workload().check(recorder.events)


@pytest.mark.parametrize("workload", WORKLOADS)
def test_the_same_seed_gives_the_same_requests(workload):
    def asked(seed):
        run = ConcurrentClients(workload(), seed=seed)
        return [(e.f, e.key, e.value) for e in run.run(100) if e.type == "invoke"]

    assert asked(3) == asked(3)
    assert asked(3) != asked(4)


def test_opening_the_bank_is_retried_until_it_succeeds():
    script = Bank().setup()
    call = next(script)
    again = script.send(Answer("info"))
    assert again == call == script.send(Answer("fail"))
    store = SequentialStore()
    for _ in range(2):  # the one that was unknown took effect after all
        answer = store.perform(again)
    assert sum(int(value) for value, _ in store.entries.values()) == 800
    with pytest.raises(StopIteration):
        script.send(answer)


def test_clients_move_on_to_new_registers():
    register = Register()
    history_of(register, 2_001)
    assert register.keys() == [f"register-{e}-{p}" for e in (0, 1) for p in range(4)]
    assert [call.key for call in register.finals()] == register.keys()


def test_without_the_final_reads_the_result_is_unknown():
    for workload in (Append, UniqueSet):
        events = [e for e in history_of(workload(), 50) if e.key != f"{workload.name}/"]
        assert verdict(workload, events) is Verdict.UNKNOWN


def test_the_test_store_can_read_older_revisions():
    store = SequentialStore()
    for value in ("1", "2"):
        store.perform(Call("put", "a", {"value": value}))
    past = store.perform(Call("list", "", {"revision": 2}))
    assert past.result == {"entries": [["a", "1", 2]]}
