"""A state reloaded at random points behaves like the original."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvraft.core.format.commands import (
    Action,
    ActionKind,
    Delete,
    DeleteRange,
    KeyRequestId,
    LeaseGrant,
    LeaseRevoke,
    Put,
    Request,
    Resolve,
    SessionClose,
    SessionOpen,
    SessionRequestId,
    SetInvariant,
    Update,
)
from tests.support.core.states import apply, bootstrapped, digest, encoding, loaded

pytestmark = pytest.mark.tier("slow")

TIGHT = {
    "history_revisions": 4,
    "history_ms": 3_000,
    "history_bytes": 3_000,
    "history_removals": 2,
    "sessions": 3,
    "session_window": 4,
    "session_idle_ms": 4_000,
    "key_retention_ms": 2_000,
    "expiries_per_entry": 1,
    "outcome_records": 9,
    "outcome_reply_bytes": 60,
}
"""So small that everything is trimmed, aged and refused within a walk."""

keys = st.sampled_from([b"a", b"aa", b"aaa", b"b"])
values = st.sampled_from([b"1", b"-7", b"x", bytes(70)])
ttls = st.none() | st.sampled_from([1_000, 2_500])
small = st.integers(1, 6)
identities = st.builds(KeyRequestId, st.sampled_from([b"i", b"j", b"k"])) | st.builds(
    SessionRequestId, st.integers(1, 4), small, st.integers(1, 4)
)
writes = (
    st.builds(Put, keys, values, ttl_ms=ttls)
    | st.builds(Put, keys, values, lease_id=st.integers(1, 3))
    | st.builds(Delete, keys, st.booleans())
    | st.just(DeleteRange(b"a", b"b"))
    | st.builds(Update, keys, st.just((Action(ActionKind.ADD, 5),)))
)
invariants = st.builds(
    SetInvariant,
    keys,
    st.booleans(),
    minimum=st.none() | st.just(-5),
    maximum=st.none() | st.just(5),
)
commands = st.one_of(
    writes,
    writes,
    st.builds(Request, writes, identity=identities),
    st.builds(Request, writes, identity=identities),
    st.builds(Resolve, identities),
    st.just(SessionOpen()),
    st.builds(SessionClose, st.integers(1, 4)),
    invariants,
    st.builds(LeaseGrant, st.just(1_500), st.integers(1, 3)),
    st.builds(LeaseRevoke, st.integers(1, 3)),
)
entries = st.tuples(st.lists(commands, max_size=4), st.integers(0, 1_200))


@given(st.lists(entries, max_size=30), st.sets(st.integers(0, 30)), st.integers(1, 99))
def test_a_state_reloaded_at_any_point_behaves_the_same(walk, reloads, piece):
    machine, again, now_ms = bootstrapped(**TIGHT), bootstrapped(**TIGHT), 0
    frozen = []
    for number, (batch, later_ms) in enumerate(walk):
        now_ms += later_ms
        if number in reloads:
            whole = encoding(machine)
            again = loaded(whole, piece)
            assert encoding(again) == whole
            frozen.append((machine.freeze(), whole))
        assert apply(again, *batch, at=now_ms) == apply(machine, *batch, at=now_ms)
        assert digest(again) == digest(machine)
    for view, whole in frozen:
        assert b"".join(view.blocks()) == whole
        view.release()
    apply(machine)
    assert [table._views for table in tables(machine)] == [[]] * 4


def tables(machine):
    identities = machine._deduplication
    yield from (machine._keyspace, machine._leases.table, identities.sessions.table)
    yield identities.outcomes.keyed
