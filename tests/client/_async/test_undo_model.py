"""Undo after random good and mistaken writes, against a model that never reads the history."""

import random
from collections import defaultdict
from contextlib import suppress
from itertools import count

import pytest

from kvraft_client import Client, LeaseNotFound, operations
from kvraft_client._records.undo_plan import Run
from kvraft_client._sync import undoing
from kvraft_client.testing import MemoryStore
from tests.harness.tiers import cases_in, long_cases
from tests.support.client.undoing import InterruptedUndoError, OvertakenClient

pytestmark = pytest.mark.tier("slow")

KEYS = [f"k{number}" for number in range(8)]


@pytest.fixture(autouse=True)
def locked_thread_starts():
    """Disable the check of thread starts, which `test_undo.py` makes for the same calls."""


class World:
    """Makes random changes, and notes them by comparing listings."""

    def __init__(self, seed, store, kv):
        self.random, self.store, self.kv = random.Random(seed), store, kv
        self.changes = defaultdict(list)
        """For each key: the kind of each change, with the value and lease before and after it."""
        self.mistakes, self.leases, self.numbers = set(), [], count()

    def state(self):
        return {each.key.decode(): (each.value, each.lease_id) for each in self.kv.list("k")}

    def step(self, kind):
        before = self.state()
        if self.random.random() < 0.1:
            kind = "expiry"
            self.store.advance(900)
            self.kv.delete("absent")
        else:
            with suppress(LeaseNotFound):
                revision = self.kv.txn(then=self._operations(kind)).revision
                self.mistakes |= {revision} if kind == "bad" and self.state() != before else set()
        after = self.state()
        for key in KEYS:
            if before.get(key) != after.get(key):
                self.changes[key].append((kind, before.get(key), after.get(key)))

    def imitate_revival(self):
        """Create and delete an absent key, and then give it the value that it had before."""
        absent = [key for key in KEYS if self.changes[key] and not self.changes[key][-1][2]]
        if absent:
            key = self.random.choice(absent)
            earlier = self.changes[key][-1][1][0]
            self.kv.put(key, "good")
            self.kv.delete(key)
            if earlier.startswith(b"good"):
                self.kv.put(key, earlier)
            self.changes[key].append(("good", (earlier, 0), self.state().get(key)))

    def _operations(self, kind):
        if self.random.random() < 0.1:
            return [operations.delete_range(*sorted(self.random.sample(KEYS, 2)))]
        keys = self.random.sample(KEYS, self.random.choice([1, 1, 3]))
        return [self._operation(key, f"{kind} {next(self.numbers)}") for key in keys]

    def _operation(self, key, value):
        match self.random.choice(["delete", "delete", "put", "put", "put", "ttl", "lease", "keep"]):
            case "delete":
                return operations.delete(key)
            case "ttl":
                return operations.put(key, value, ttl=self.random.choice([450, 43_200]))
            case "lease":
                if not self.leases or self.random.random() < 0.3:
                    ttl = self.random.choice([1_350, 43_200])
                    self.leases.append(self.kv.leases.grant(ttl).lease_id)
                return operations.put(key, value, lease=self.random.choice(self.leases))
            case choice:
                return operations.put(key, value, keep_lease=choice == "keep")

    def expected(self, key, alive):
        """Return the state that a key must have after the undo."""
        state = earlier = None
        is_run, attached = False, set()
        for kind, before, after in self.changes[key]:
            if kind == "bad":
                if not is_run:
                    is_run, earlier, attached = True, before, set()
                attached |= {lease_of(after)} - {lease_of(earlier)}
            elif kind == "good" or lease_of(before) not in attached:
                is_run = False
            state = after
        return earlier if is_run and lease_of(earlier) in {0, *alive} else state


def lease_of(state):
    return state[1] if state else 0


def differences(seed):
    """Run one seed. Return the found and the right state of each key that is wrong."""
    with (
        MemoryStore() as store,
        Client(store.endpoints, timeout=60) as kv,
        OvertakenClient(store.endpoints, timeout=60) as undoer,
    ):
        world = World(seed, store, kv)
        for kind in ["good"] * 8 + world.random.choices(["good", "bad"], [1, 3], k=14):
            world.step(kind)

        def overtake():
            if world.random.random() < 0.3:
                world.imitate_revival()
            for _ in range(world.random.choice([0, 1, 3])):
                world.step("good")

        def interrupt():
            if world.random.random() < 0.3:
                raise InterruptedUndoError

        undoer.before, undoer.after = overtake, interrupt
        result = None
        while result is None:
            with suppress(InterruptedUndoError):
                history = undoer.history(prefix="k", since="rev:1")
                result = undoer.undo(history, where=lambda it: it.revision in world.mistakes)
        found, alive = world.state(), {each.lease_id for each in kv.leases.list()}
    damaged = {key for key, (value, _) in found.items() if value.startswith(b"bad")}
    named = {each.key.decode() for each in result.kept} | {it.decode() for it in result.restored}
    assert damaged <= named
    states = {key: (found.get(key), world.expected(key, alive)) for key in KEYS}
    return {key: pair for key, pair in states.items() if pair[0] != pair[1]}


@pytest.fixture(autouse=True)
def small_batches(monkeypatch):
    monkeypatch.setattr(undoing, "BATCH_KEYS", 2)


@pytest.mark.parametrize("seed", [*range(12), *cases_in("release", range(12, 100))])
def test_undo_agrees_with_the_model(seed):
    assert differences(seed) == {}


@pytest.mark.parametrize("first", long_cases(range(100, 2_000, 100)))
def test_undo_agrees_with_the_model_for_many_seeds(first):
    assert {seed: found for seed in range(first, first + 100) if (found := differences(seed))} == {}


def test_an_undo_without_conditions_is_convicted_of_replacing_a_good_value(monkeypatch):
    write = Run.write

    def unconditional(run):
        nested = write(run)
        nested.message.txn.ClearField("condition")
        return nested

    monkeypatch.setattr(Run, "write", unconditional)

    rights = (right for seed in range(100) for _, right in differences(seed).values())
    assert any(right and right[0].startswith(b"good") for right in rights)
