"""When only keys that a user may not read differ, that user gets the same answers.

Two stores get the same commands from the user, and different writes to the secret keys from an
administrator. Each of those writes takes one revision in both stores, so even revisions must match.

The rights allow a user to learn three things, which are therefore equal in both stores: whether a
key that it may write exists, which keys a lease that it may use has, and the use of a quota.
"""

from collections import Counter
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvraft.core.format import commands as c
from kvraft.core.format.access_commands import (
    RECOVERY,
    AddUser,
    Caller,
    Grant,
    Mode,
    SetAccess,
    SetRole,
    Verb,
)
from kvraft.core.format.etcd_commands import Compact, EtcdPut, EtcdRange, EtcdTxn, EtcdWrite
from kvraft.core.format.limits import ApplyLimits
from kvraft.core.format.results import EtcdResult, Refused
from kvraft.core.format.versions import NEWEST_VERSION
from kvraft.core.machine import StateMachine
from kvraft.core.tables import etcd_reads
from kvraft_sim.checks.past_reads import page_at
from kvraft_sim.cluster.applied_log import bare
from kvraft_sim.model.store import Model
from kvraft_sim.mutants import MUTANTS
from tests.support.core.etcd import EtcdTraffic
from tests.support.core.pair import name_of
from tests.support.core.states import MEMBERS, apply_entry, encoding, knowing, last_entry, loaded
from tests.support.core.traffic import KEYS, PASSED_MS

pytestmark = pytest.mark.tier("slow")

OPEN, READ_ONLY, WRITE_ONLY, HIDDEN = (Verb.READ, Verb.WRITE), (Verb.READ,), (Verb.WRITE,), ()
KINDS = [OPEN, OPEN, OPEN, READ_ONLY, WRITE_ONLY, WRITE_ONLY, HIDDEN]
STEPS = [*["command"] * 12, *["secret"] * 3, "read", "read", "peek", "constrain", "reload"]
USERS = [Caller("ann", 2), Caller("bob", 4)]
"""Two users with the same rights."""
PRIVATE_LEASE = 99
TICK = c.Put(b"\1", b"")
FAR = 1 << 40


class Twins:
    def __init__(self, kinds):
        """`kinds` has the verbs for each of `KEYS`. They apply up to the next key."""
        self.kinds = dict(zip(KEYS, kinds, strict=True))
        self.machines, self.model = [StateMachine(), StateMachine()], Model()
        """The model follows the first store, and only helps to draw commands that concern it."""
        self.traffic, self.answers = EtcdTraffic(self.model), Counter()
        parts = zip([b"", *KEYS[1:]], [*KEYS[1:], None], kinds, strict=True)
        grants = [Grant(verb, start, end) for start, end, verbs in parts for verb in verbs]
        self.both(c.Bootstrap(7, MEMBERS, ApplyLimits(touched_entries=8)))
        for command in [*knowing(NEWEST_VERSION), c.Upgrade(NEWEST_VERSION)]:
            self.both(command)
        for command in (
            SetRole("app", (*grants, Grant(Verb.LOCK))),
            *(AddUser(name, ("app",), (name,)) for name, _ in USERS),
            AddUser("ada", ("admin",), ("ada",)),
            SetAccess(Mode.ON),
            c.LeaseGrant(3_600_000, PRIVATE_LEASE),
        ):
            assert not isinstance(self.both(c.As(RECOVERY, command))[0], Refused)

    def apply(self, which, command, stamp_ms=None):
        machine, entry = self.machines[which], c.Entry(stamp_ms, (command,))
        if which == 0:
            self.model.apply(machine.store.index + 1, entry)
        return apply_entry(machine, entry)[0]

    def both(self, command, stamp_ms=None):
        return [self.apply(which, command, stamp_ms) for which in (0, 1)]

    def run(self, steps):
        for step, seed in [("secret", 0), *steps]:
            self.traffic.random = random = Random(seed)
            getattr(self, step)(random)

    # -- What the users do and see

    def command(self, random):
        traffic = self.traffic
        caller, roll = random.choice([USERS[0], *USERS]), random.random()
        if traffic.sent and roll < 0.05:
            command = c.As(caller, c.Resolve(random.choice(traffic.sent).identity))
        elif roll < 0.4:
            command = c.As(caller, traffic.command(random))
        else:  # most random transactions are denied, and then have nothing to leak
            draws = (c.As(caller, traffic.request(traffic.mutation())) for _ in range(6))
            allowed = (each for each in draws if self.machines[0].store.denial(each) is None)
            command = next(allowed, c.As(caller, c.SessionOpen()))
        results = self.both(command, self.model.now_ms + random.choice(PASSED_MS) // 4)
        first, second = (
            (result, reply(machine, bare(command), result), last_entry(machine).lock_changes)
            for machine, result in zip(self.machines, results, strict=True)
        )
        assert first == second, command
        self.answers[name_of(results[0])] += 1

    def read(self, random):
        """Read and watch a range, from a past revision on."""
        need = Grant(Verb.READ, random.choice([b"", *KEYS]), random.choice([*KEYS, None]))
        revision = random.randint(1, self.machines[0].store.revision)
        first, second = (
            machine.store.access.denial(USERS[0], need) or contents(machine, *need[1:], revision)
            for machine in self.machines
        )
        assert first == second, need

    # -- What the administrator does

    def secret(self, random):
        """Make the unreadable keys differ."""
        for which, machine in enumerate(self.machines):
            writes = [self.secret_write(machine, key, random) for key in random.sample(KEYS, 4)]
            txn = c.Txn(None, (TICK, *filter(None, writes)))
            is_refused = isinstance(self.apply(which, c.As(RECOVERY, txn)), Refused)
            self.apply(which, c.As(RECOVERY, TICK if is_refused else c.HashMarker(0)))

    def secret_write(self, machine, key, random):
        kind, value = self.kinds[key], self.traffic.value()
        if kind == WRITE_ONLY and machine.store.keys.entry(key):
            return random.choice([None, c.Update(key, (c.Action(c.ActionKind.SET, value),))])
        writes = [None, c.Delete(key), c.Put(key, value), c.Put(key, value, PRIVATE_LEASE)]
        return random.choice(writes) if kind == HIDDEN else None

    def peek(self, _random):
        """Store a result with the secrets, under a request ID that the users will try too."""
        everything = c.Txn(None, tuple(map(c.Get, KEYS)))
        self.traffic.sent.append(c.Request(everything, identity=self.traffic.identity()))
        self.both(c.As(RECOVERY, self.traffic.sent[-1]))

    def constrain(self, random):
        """Add an invariant or a guard, whose errors could describe a stored value."""
        traffic = self.traffic
        revision = random.randint(1, self.machines[0].store.revision)
        choices = [traffic.set_invariant(), traffic.guard_prefix(), Compact(revision)]
        self.both(c.As(RECOVERY, random.choice(choices)))

    def reload(self, _random):
        self.machines = [loaded(encoding(machine)) for machine in self.machines]


def reply(machine, command, result):
    """Return the ranges and previous values that etcd's API adds to a result."""
    if not (isinstance(command, EtcdWrite) and isinstance(result, EtcdResult)):
        return None
    parts = []
    for step in etcd_reads.steps(command, result):
        if isinstance(query := step.operation, EtcdRange):
            read = etcd_reads.RangeRead(query.key, query.range_end, step.point)
            while not read.is_done:
                parts += machine.store.read_range(read)
            parts.append(read.count)
        elif not isinstance(query, EtcdTxn) and query.prev_kv:
            parts.append(machine.store.previous(step))
    return parts


def contents(machine, start, end, revision):
    """Return a range at a revision and now, and its events in between."""
    events = [
        (change.revision, change.user, event)
        for change in machine.store.history.after(revision, FAR)
        for event in change.events
        if start <= event.key and (end is None or event.key < end)
    ]
    sizes = {"limit": 100, "max_bytes": FAR}
    return (
        page_at(machine.store, start, end, revision, **sizes),
        events,
        machine.store.keys.page(start, end, **sizes),
    )


def run_seed(seed, steps=300):
    random = Random(seed)
    twins = Twins(random.sample(KINDS, len(KEYS)))
    twins.run([(random.choice(STEPS), random.getrandbits(32)) for _ in range(steps)])
    return twins.answers


@settings(max_examples=12)
@given(
    st.lists(st.sampled_from(KINDS), min_size=len(KEYS), max_size=len(KEYS)),
    st.lists(st.tuples(st.sampled_from(STEPS), st.integers(0, 1 << 32)), min_size=30),
)
def test_unreadable_keys_do_not_change_a_users_answers(kinds, steps):
    Twins(kinds).run(steps)


def test_an_invariant_does_not_reveal_the_value_that_a_put_keeps():
    twins = Twins([WRITE_ONLY] * len(KEYS))
    for which, value in enumerate([b"5", b"-3"]):
        twins.apply(which, c.As(RECOVERY, c.Put(b"a", value)))
    twins.both(c.As(RECOVERY, c.SetInvariant(b"a", False, minimum=0)))
    first, second = twins.both(c.As(USERS[0], EtcdPut(b"a", b"", ignore_value=True)))
    assert first == second


@pytest.mark.tier("release")
def test_long_runs_compare_every_kind_of_answer():
    answers = sum(map(run_seed, range(25)), Counter())
    assert answers.keys() >= {
        "CasResult",
        "DeleteResult",
        "EtcdResult",
        "PutResult",
        "Replayed",
        "Resolved",
        "TxnResult",
        "Unmet",
        "UpdateResult",
        c.Reason.FENCE_REQUIRED,
        c.Reason.INVARIANT,
        c.Reason.PERMISSION_DENIED,
    }


@pytest.mark.parametrize(
    "leak",
    [
        "nested_transaction_is_not_authorized",
        "nested_etcd_transaction_is_not_authorized",
        "condition_needs_no_right",
        "previous_value_needs_no_right",
        "open_range_needs_only_its_first_key",
        "blind_write_shows_the_version",
        "users_share_idempotency_keys",
        "lease_is_open_to_other_users",
    ],
)
@pytest.mark.tier("release")
def test_a_planted_leak_is_found(leak):
    with MUTANTS[leak].apply(), pytest.raises(AssertionError, match="== "):
        list(map(run_seed, range(200)))
