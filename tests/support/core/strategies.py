"""Strategies for all values that the core can encode, including meaningless ones."""

from hypothesis import strategies as st

from kvraft.core.format.commands import (
    Acquire,
    Action,
    ActionKind,
    Attach,
    Bootstrap,
    CompareAndSet,
    Confirm,
    Delete,
    DeleteRange,
    DetachingUpdate,
    Entry,
    Expect,
    Fence,
    Get,
    GetRange,
    GuardPrefix,
    HashMarker,
    KeyRequestId,
    LeaseGrant,
    LeaseKeepAlive,
    LeaseRevoke,
    LockMode,
    Member,
    MemberDisk,
    Put,
    Reason,
    Release,
    Request,
    Resolve,
    SessionClose,
    SessionOpen,
    SessionRequestId,
    SetInvariant,
    Txn,
    Update,
)
from kvraft.core.format.conditions import All, AnyOf, Clause, Exact, Not, Operator, Target
from kvraft.core.format.etcd_commands import (
    Compact,
    Compare,
    EtcdDelete,
    EtcdLeaseGrant,
    EtcdPut,
    EtcdRange,
    EtcdTxn,
)
from kvraft.core.format.limits import OF_ALL_VERSIONS, ApplyLimits
from kvraft.core.format.results import (
    AcquireResult,
    AttachResult,
    CasResult,
    DeleteResult,
    Ending,
    EtcdResult,
    GetResult,
    GuardResult,
    InvariantResult,
    KeyValue,
    LeaseResult,
    LockRequestState,
    MarkerResult,
    MemberResult,
    Page,
    PutResult,
    ReattachResult,
    Refused,
    ReleaseResult,
    Replayed,
    Resolved,
    RevokeResult,
    SessionResult,
    TxnResult,
    Unmet,
    UpdateResult,
)

int64 = st.integers(-(1 << 63), (1 << 63) - 1)
maybe_int64 = st.none() | int64
data = st.binary(max_size=40)
names = st.text(max_size=20)
floats = st.floats(allow_nan=False, allow_infinity=False)


def tuples(strategy, max_size=3):
    return st.lists(strategy, max_size=max_size).map(tuple)


any_limits = st.builds(ApplyLimits, *[int64] * len(OF_ALL_VERSIONS))
any_members = st.builds(Member, names, int64, st.integers(0, 65_535))

any_exact = st.builds(Exact, names)
any_literal = st.none() | st.booleans() | int64 | floats | any_exact | names | data
any_clause = st.builds(
    Clause, data, st.sampled_from(Target), st.sampled_from(Operator), tuples(any_literal), names
)
any_condition = st.recursive(
    any_clause,
    lambda part: (
        st.builds(All, tuples(part)) | st.builds(AnyOf, tuples(part)) | st.builds(Not, part)
    ),
    max_leaves=8,
)
any_action = st.builds(
    Action, st.sampled_from(ActionKind), st.none() | data | int64 | floats | any_exact, names
)
any_identity = st.builds(SessionRequestId, int64, int64, int64) | st.builds(KeyRequestId, data)

any_fence = st.builds(Fence, data, int64)
any_fences = tuples(any_fence)
any_acquire = st.builds(
    Acquire,
    data,
    tuples(data),
    st.sampled_from(LockMode),
    int64,
    lease_id=maybe_int64,
    ttl_ms=maybe_int64,
    owner=data,
    wait_ms=maybe_int64,
    max_hold_ms=maybe_int64,
)

any_put = st.builds(Put, data, data, maybe_int64, maybe_int64, st.booleans(), st.booleans())
any_delete = st.builds(Delete, data, st.booleans())
any_delete_range = st.builds(DeleteRange, data, st.none() | data)
any_update = st.builds(Update, data, tuples(any_action), maybe_int64, maybe_int64) | st.builds(
    DetachingUpdate, data, tuples(any_action), maybe_int64, maybe_int64
)
any_operation = st.one_of(
    any_put,
    any_delete,
    any_delete_range,
    any_update,
    st.builds(Get, data),
    st.builds(GetRange, data, st.none() | data, int64, st.booleans()),
)


def transactions(operation):
    return st.builds(Txn, st.none() | any_condition, tuples(operation), tuples(operation))


any_txn = transactions(any_operation | transactions(any_operation))
any_etcd_write = st.builds(EtcdPut, data, data, int64, *[st.booleans()] * 3) | st.builds(
    EtcdDelete, data, data, st.booleans()
)
any_etcd_operation = any_etcd_write | st.builds(EtcdRange, data, data, int64)
any_compare = st.builds(
    Compare, data, st.sampled_from(Target), st.sampled_from(Operator), int64 | data, data
)


def etcd_transactions(operation):
    return st.builds(EtcdTxn, tuples(any_compare), tuples(operation), tuples(operation))


any_etcd_command = st.one_of(
    any_etcd_write,
    etcd_transactions(any_etcd_operation | etcd_transactions(any_etcd_operation)),
    st.builds(EtcdLeaseGrant, int64, maybe_int64),
    st.builds(Compact, int64),
)
any_mutation = st.one_of(
    any_etcd_command,
    any_put,
    any_delete,
    any_delete_range,
    any_update,
    any_txn,
    st.builds(
        CompareAndSet,
        data,
        data,
        st.builds(Expect, st.booleans(), st.none() | data, *[maybe_int64] * 3),
        maybe_int64,
        maybe_int64,
        st.booleans(),
    ),
    st.builds(LeaseGrant, int64, maybe_int64),
    st.builds(LeaseRevoke, int64),
    st.builds(SetInvariant, data, st.booleans(), maybe_int64, maybe_int64, st.booleans()),
    st.builds(
        Release, st.none() | data, st.none() | any_fence, st.booleans(), of_turn=st.booleans()
    ),
    st.builds(GuardPrefix, data, st.none() | data, st.booleans()),
)
any_command = st.one_of(
    any_mutation,
    st.builds(
        Request, any_mutation, st.none() | any_condition, st.none() | any_identity, any_fences
    ),
    any_acquire,
    st.builds(Attach, tuples(int64)),
    st.builds(Confirm, data),
    st.builds(LeaseKeepAlive, int64),
    st.just(SessionOpen()),
    st.builds(SessionClose, int64),
    st.builds(Resolve, any_identity),
    st.builds(Bootstrap, int64, tuples(any_members, 4), any_limits),
    st.builds(MemberDisk, any_members),
    st.builds(HashMarker, int64),
)
any_entry = st.builds(Entry, maybe_int64, tuples(any_command, 5))

any_key_value = st.builds(KeyValue, data, data, *[int64] * 4, st.booleans())
maybe_key_value = st.none() | any_key_value
any_index = st.integers(0, (1 << 32) - 1)
any_unmet = st.builds(Unmet, any_index, tuples(any_index), tuples(any_key_value))
any_put_result = st.builds(PutResult, any_key_value, maybe_key_value)
any_delete_result = st.builds(DeleteResult, int64, maybe_key_value)
any_update_result = st.one_of(
    [st.builds(kind, maybe_key_value, maybe_key_value) for kind in (UpdateResult, ReattachResult)]
)
any_operation_result = st.one_of(
    any_put_result,
    any_delete_result,
    any_update_result,
    st.builds(GetResult, maybe_key_value),
    st.builds(Page, tuples(any_key_value), st.booleans()),
)


def transaction_results(part):
    return st.builds(TxnResult, st.none() | any_unmet, tuples(part))


any_kept_result = st.one_of(
    any_put_result,
    any_delete_result,
    any_update_result,
    transaction_results(any_operation_result | transaction_results(any_operation_result)),
    any_unmet,
    st.builds(EtcdResult, int64, any_index, tuples(any_index)),
    st.builds(CasResult, st.booleans(), maybe_key_value),
    st.builds(InvariantResult, data, st.booleans()),
    st.builds(SessionResult, int64),
    st.builds(LeaseResult, int64, int64, int64),
    st.builds(RevokeResult, int64, int64),
    st.builds(MemberResult, int64, names, int64),
    st.builds(MarkerResult, int64, int64),
    st.builds(Refused, st.sampled_from(Reason), names),
    st.builds(ReleaseResult, st.booleans()),
    st.builds(GuardResult, data),
)
any_acquire_result = st.builds(
    AcquireResult,
    int64,
    st.sampled_from(LockRequestState),
    int64,
    any_fences,
    int64,
    tuples(int64),
    st.none() | st.sampled_from(Ending),
)
any_result = st.one_of(
    any_kept_result,
    any_acquire_result,
    st.builds(AttachResult, int64),
    st.builds(Replayed, any_kept_result, int64, st.booleans()),
    st.builds(Resolved, st.none() | any_kept_result, int64, st.booleans()),
)
