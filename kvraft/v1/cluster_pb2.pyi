from kvraft.v1 import access_pb2 as _access_pb2
from kvraft.v1 import kv_messages_pb2 as _kv_messages_pb2
from kvraft.v1 import lock_pb2 as _lock_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Role(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    ROLE_UNSPECIFIED: _ClassVar[Role]
    ROLE_LEADER: _ClassVar[Role]
    ROLE_FOLLOWER: _ClassVar[Role]
    ROLE_CANDIDATE: _ClassVar[Role]
    ROLE_REJOINING: _ClassVar[Role]
ROLE_UNSPECIFIED: Role
ROLE_LEADER: Role
ROLE_FOLLOWER: Role
ROLE_CANDIDATE: Role
ROLE_REJOINING: Role

class StatusRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class StatusResponse(_message.Message):
    __slots__ = ("header", "role", "leader", "leader_endpoint", "commit_index", "applied_index", "last_index", "durable_index", "snapshot_index", "cluster_time_ms", "keys", "leases", "state_bytes", "version", "disk_id", "peers", "counters", "quorum_reachable", "problems", "disk_free_bytes", "state_limit_bytes", "certificate_end_s", "command_version", "upgrade_waits_for", "cluster_name", "voters", "learners", "warnings", "access_mode", "election_timeout_ms")
    class CountersEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: int
        def __init__(self, key: _Optional[str] = ..., value: _Optional[int] = ...) -> None: ...
    HEADER_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    LEADER_FIELD_NUMBER: _ClassVar[int]
    LEADER_ENDPOINT_FIELD_NUMBER: _ClassVar[int]
    COMMIT_INDEX_FIELD_NUMBER: _ClassVar[int]
    APPLIED_INDEX_FIELD_NUMBER: _ClassVar[int]
    LAST_INDEX_FIELD_NUMBER: _ClassVar[int]
    DURABLE_INDEX_FIELD_NUMBER: _ClassVar[int]
    SNAPSHOT_INDEX_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    LEASES_FIELD_NUMBER: _ClassVar[int]
    STATE_BYTES_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    DISK_ID_FIELD_NUMBER: _ClassVar[int]
    PEERS_FIELD_NUMBER: _ClassVar[int]
    COUNTERS_FIELD_NUMBER: _ClassVar[int]
    QUORUM_REACHABLE_FIELD_NUMBER: _ClassVar[int]
    PROBLEMS_FIELD_NUMBER: _ClassVar[int]
    DISK_FREE_BYTES_FIELD_NUMBER: _ClassVar[int]
    STATE_LIMIT_BYTES_FIELD_NUMBER: _ClassVar[int]
    CERTIFICATE_END_S_FIELD_NUMBER: _ClassVar[int]
    COMMAND_VERSION_FIELD_NUMBER: _ClassVar[int]
    UPGRADE_WAITS_FOR_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_NAME_FIELD_NUMBER: _ClassVar[int]
    VOTERS_FIELD_NUMBER: _ClassVar[int]
    LEARNERS_FIELD_NUMBER: _ClassVar[int]
    WARNINGS_FIELD_NUMBER: _ClassVar[int]
    ACCESS_MODE_FIELD_NUMBER: _ClassVar[int]
    ELECTION_TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    header: _kv_messages_pb2.ResponseHeader
    role: Role
    leader: str
    leader_endpoint: str
    commit_index: int
    applied_index: int
    last_index: int
    durable_index: int
    snapshot_index: int
    cluster_time_ms: int
    keys: int
    leases: int
    state_bytes: int
    version: str
    disk_id: str
    peers: _containers.RepeatedCompositeFieldContainer[PeerStatus]
    counters: _containers.ScalarMap[str, int]
    quorum_reachable: bool
    problems: _containers.RepeatedScalarFieldContainer[str]
    disk_free_bytes: int
    state_limit_bytes: int
    certificate_end_s: int
    command_version: int
    upgrade_waits_for: _containers.RepeatedScalarFieldContainer[str]
    cluster_name: str
    voters: _containers.RepeatedScalarFieldContainer[str]
    learners: _containers.RepeatedScalarFieldContainer[str]
    warnings: _containers.RepeatedCompositeFieldContainer[NodeWarning]
    access_mode: _access_pb2.AccessMode
    election_timeout_ms: int
    def __init__(self, header: _Optional[_Union[_kv_messages_pb2.ResponseHeader, _Mapping]] = ..., role: _Optional[_Union[Role, str]] = ..., leader: _Optional[str] = ..., leader_endpoint: _Optional[str] = ..., commit_index: _Optional[int] = ..., applied_index: _Optional[int] = ..., last_index: _Optional[int] = ..., durable_index: _Optional[int] = ..., snapshot_index: _Optional[int] = ..., cluster_time_ms: _Optional[int] = ..., keys: _Optional[int] = ..., leases: _Optional[int] = ..., state_bytes: _Optional[int] = ..., version: _Optional[str] = ..., disk_id: _Optional[str] = ..., peers: _Optional[_Iterable[_Union[PeerStatus, _Mapping]]] = ..., counters: _Optional[_Mapping[str, int]] = ..., quorum_reachable: _Optional[bool] = ..., problems: _Optional[_Iterable[str]] = ..., disk_free_bytes: _Optional[int] = ..., state_limit_bytes: _Optional[int] = ..., certificate_end_s: _Optional[int] = ..., command_version: _Optional[int] = ..., upgrade_waits_for: _Optional[_Iterable[str]] = ..., cluster_name: _Optional[str] = ..., voters: _Optional[_Iterable[str]] = ..., learners: _Optional[_Iterable[str]] = ..., warnings: _Optional[_Iterable[_Union[NodeWarning, _Mapping]]] = ..., access_mode: _Optional[_Union[_access_pb2.AccessMode, str]] = ..., election_timeout_ms: _Optional[int] = ...) -> None: ...

class NodeWarning(_message.Message):
    __slots__ = ("code", "fact", "advice", "fields")
    class FieldsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    CODE_FIELD_NUMBER: _ClassVar[int]
    FACT_FIELD_NUMBER: _ClassVar[int]
    ADVICE_FIELD_NUMBER: _ClassVar[int]
    FIELDS_FIELD_NUMBER: _ClassVar[int]
    code: str
    fact: str
    advice: str
    fields: _containers.ScalarMap[str, str]
    def __init__(self, code: _Optional[str] = ..., fact: _Optional[str] = ..., advice: _Optional[str] = ..., fields: _Optional[_Mapping[str, str]] = ...) -> None: ...

class PeerStatus(_message.Message):
    __slots__ = ("name", "connected", "match_index", "contact_age_ms", "problems", "warnings")
    NAME_FIELD_NUMBER: _ClassVar[int]
    CONNECTED_FIELD_NUMBER: _ClassVar[int]
    MATCH_INDEX_FIELD_NUMBER: _ClassVar[int]
    CONTACT_AGE_MS_FIELD_NUMBER: _ClassVar[int]
    PROBLEMS_FIELD_NUMBER: _ClassVar[int]
    WARNINGS_FIELD_NUMBER: _ClassVar[int]
    name: str
    connected: bool
    match_index: int
    contact_age_ms: int
    problems: _containers.RepeatedScalarFieldContainer[str]
    warnings: _containers.RepeatedCompositeFieldContainer[NodeWarning]
    def __init__(self, name: _Optional[str] = ..., connected: _Optional[bool] = ..., match_index: _Optional[int] = ..., contact_age_ms: _Optional[int] = ..., problems: _Optional[_Iterable[str]] = ..., warnings: _Optional[_Iterable[_Union[NodeWarning, _Mapping]]] = ...) -> None: ...

class BeginRequest(_message.Message):
    __slots__ = ("without",)
    WITHOUT_FIELD_NUMBER: _ClassVar[int]
    without: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, without: _Optional[_Iterable[str]] = ...) -> None: ...

class BeginResponse(_message.Message):
    __slots__ = ("header",)
    HEADER_FIELD_NUMBER: _ClassVar[int]
    header: _kv_messages_pb2.ResponseHeader
    def __init__(self, header: _Optional[_Union[_kv_messages_pb2.ResponseHeader, _Mapping]] = ...) -> None: ...

class ConfirmMoveRequest(_message.Message):
    __slots__ = ("name",)
    NAME_FIELD_NUMBER: _ClassVar[int]
    name: str
    def __init__(self, name: _Optional[str] = ...) -> None: ...

class ConfirmMoveResponse(_message.Message):
    __slots__ = ("header",)
    HEADER_FIELD_NUMBER: _ClassVar[int]
    header: _kv_messages_pb2.ResponseHeader
    def __init__(self, header: _Optional[_Union[_kv_messages_pb2.ResponseHeader, _Mapping]] = ...) -> None: ...

class LimitsRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class LimitsResponse(_message.Message):
    __slots__ = ("header", "limits")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    LIMITS_FIELD_NUMBER: _ClassVar[int]
    header: _kv_messages_pb2.ResponseHeader
    limits: _containers.RepeatedCompositeFieldContainer[Limit]
    def __init__(self, header: _Optional[_Union[_kv_messages_pb2.ResponseHeader, _Mapping]] = ..., limits: _Optional[_Iterable[_Union[Limit, _Mapping]]] = ...) -> None: ...

class Limit(_message.Message):
    __slots__ = ("name", "value", "usual", "least", "most", "used")
    NAME_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    USUAL_FIELD_NUMBER: _ClassVar[int]
    LEAST_FIELD_NUMBER: _ClassVar[int]
    MOST_FIELD_NUMBER: _ClassVar[int]
    USED_FIELD_NUMBER: _ClassVar[int]
    name: str
    value: int
    usual: int
    least: int
    most: int
    used: int
    def __init__(self, name: _Optional[str] = ..., value: _Optional[int] = ..., usual: _Optional[int] = ..., least: _Optional[int] = ..., most: _Optional[int] = ..., used: _Optional[int] = ...) -> None: ...

class SetLimitsRequest(_message.Message):
    __slots__ = ("limits",)
    class LimitsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: int
        def __init__(self, key: _Optional[str] = ..., value: _Optional[int] = ...) -> None: ...
    LIMITS_FIELD_NUMBER: _ClassVar[int]
    limits: _containers.ScalarMap[str, int]
    def __init__(self, limits: _Optional[_Mapping[str, int]] = ...) -> None: ...

class SetLimitsResponse(_message.Message):
    __slots__ = ("header", "limits")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    LIMITS_FIELD_NUMBER: _ClassVar[int]
    header: _kv_messages_pb2.ResponseHeader
    limits: _containers.RepeatedCompositeFieldContainer[Limit]
    def __init__(self, header: _Optional[_Union[_kv_messages_pb2.ResponseHeader, _Mapping]] = ..., limits: _Optional[_Iterable[_Union[Limit, _Mapping]]] = ...) -> None: ...

class HoldUpgradeRequest(_message.Message):
    __slots__ = ("hold",)
    HOLD_FIELD_NUMBER: _ClassVar[int]
    hold: bool
    def __init__(self, hold: _Optional[bool] = ...) -> None: ...

class HoldUpgradeResponse(_message.Message):
    __slots__ = ("header",)
    HEADER_FIELD_NUMBER: _ClassVar[int]
    header: _kv_messages_pb2.ResponseHeader
    def __init__(self, header: _Optional[_Union[_kv_messages_pb2.ResponseHeader, _Mapping]] = ...) -> None: ...

class RaiseRevisionRequest(_message.Message):
    __slots__ = ("revision",)
    REVISION_FIELD_NUMBER: _ClassVar[int]
    revision: int
    def __init__(self, revision: _Optional[int] = ...) -> None: ...

class RaiseRevisionResponse(_message.Message):
    __slots__ = ("header",)
    HEADER_FIELD_NUMBER: _ClassVar[int]
    header: _kv_messages_pb2.ResponseHeader
    def __init__(self, header: _Optional[_Union[_kv_messages_pb2.ResponseHeader, _Mapping]] = ...) -> None: ...

class MembersRequest(_message.Message):
    __slots__ = ("linearizable", "no_linger")
    LINEARIZABLE_FIELD_NUMBER: _ClassVar[int]
    NO_LINGER_FIELD_NUMBER: _ClassVar[int]
    linearizable: bool
    no_linger: bool
    def __init__(self, linearizable: _Optional[bool] = ..., no_linger: _Optional[bool] = ...) -> None: ...

class MembersResponse(_message.Message):
    __slots__ = ("header", "members")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    header: _kv_messages_pb2.ResponseHeader
    members: _containers.RepeatedCompositeFieldContainer[Member]
    def __init__(self, header: _Optional[_Union[_kv_messages_pb2.ResponseHeader, _Mapping]] = ..., members: _Optional[_Iterable[_Union[Member, _Mapping]]] = ...) -> None: ...

class WatchMembersRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class WatchMembersResponse(_message.Message):
    __slots__ = ("header", "endpoints")
    class EndpointsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    HEADER_FIELD_NUMBER: _ClassVar[int]
    ENDPOINTS_FIELD_NUMBER: _ClassVar[int]
    header: _kv_messages_pb2.ResponseHeader
    endpoints: _containers.ScalarMap[str, str]
    def __init__(self, header: _Optional[_Union[_kv_messages_pb2.ResponseHeader, _Mapping]] = ..., endpoints: _Optional[_Mapping[str, str]] = ...) -> None: ...

class Member(_message.Message):
    __slots__ = ("name", "disk_id", "endpoint", "command_version", "peer_address", "is_learner", "waits_for", "reachable", "replaces")
    NAME_FIELD_NUMBER: _ClassVar[int]
    DISK_ID_FIELD_NUMBER: _ClassVar[int]
    ENDPOINT_FIELD_NUMBER: _ClassVar[int]
    COMMAND_VERSION_FIELD_NUMBER: _ClassVar[int]
    PEER_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    IS_LEARNER_FIELD_NUMBER: _ClassVar[int]
    WAITS_FOR_FIELD_NUMBER: _ClassVar[int]
    REACHABLE_FIELD_NUMBER: _ClassVar[int]
    REPLACES_FIELD_NUMBER: _ClassVar[int]
    name: str
    disk_id: str
    endpoint: str
    command_version: int
    peer_address: str
    is_learner: bool
    waits_for: str
    reachable: bool
    replaces: str
    def __init__(self, name: _Optional[str] = ..., disk_id: _Optional[str] = ..., endpoint: _Optional[str] = ..., command_version: _Optional[int] = ..., peer_address: _Optional[str] = ..., is_learner: _Optional[bool] = ..., waits_for: _Optional[str] = ..., reachable: _Optional[bool] = ..., replaces: _Optional[str] = ...) -> None: ...

class AddMembersRequest(_message.Message):
    __slots__ = ("peer_addresses",)
    class PeerAddressesEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    PEER_ADDRESSES_FIELD_NUMBER: _ClassVar[int]
    peer_addresses: _containers.ScalarMap[str, str]
    def __init__(self, peer_addresses: _Optional[_Mapping[str, str]] = ...) -> None: ...

class AddMembersResponse(_message.Message):
    __slots__ = ("header",)
    HEADER_FIELD_NUMBER: _ClassVar[int]
    header: _kv_messages_pb2.ResponseHeader
    def __init__(self, header: _Optional[_Union[_kv_messages_pb2.ResponseHeader, _Mapping]] = ...) -> None: ...

class RemoveMemberRequest(_message.Message):
    __slots__ = ("name", "allow_single", "force", "allow_removed")
    NAME_FIELD_NUMBER: _ClassVar[int]
    ALLOW_SINGLE_FIELD_NUMBER: _ClassVar[int]
    FORCE_FIELD_NUMBER: _ClassVar[int]
    ALLOW_REMOVED_FIELD_NUMBER: _ClassVar[int]
    name: str
    allow_single: bool
    force: bool
    allow_removed: bool
    def __init__(self, name: _Optional[str] = ..., allow_single: _Optional[bool] = ..., force: _Optional[bool] = ..., allow_removed: _Optional[bool] = ...) -> None: ...

class RemoveMemberResponse(_message.Message):
    __slots__ = ("header",)
    HEADER_FIELD_NUMBER: _ClassVar[int]
    header: _kv_messages_pb2.ResponseHeader
    def __init__(self, header: _Optional[_Union[_kv_messages_pb2.ResponseHeader, _Mapping]] = ...) -> None: ...

class ReplaceMemberRequest(_message.Message):
    __slots__ = ("old_name", "name", "peer_address", "force", "must_understand")
    OLD_NAME_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    PEER_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    FORCE_FIELD_NUMBER: _ClassVar[int]
    MUST_UNDERSTAND_FIELD_NUMBER: _ClassVar[int]
    old_name: str
    name: str
    peer_address: str
    force: bool
    must_understand: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, old_name: _Optional[str] = ..., name: _Optional[str] = ..., peer_address: _Optional[str] = ..., force: _Optional[bool] = ..., must_understand: _Optional[_Iterable[str]] = ...) -> None: ...

class ReplaceMemberResponse(_message.Message):
    __slots__ = ("header",)
    HEADER_FIELD_NUMBER: _ClassVar[int]
    header: _kv_messages_pb2.ResponseHeader
    def __init__(self, header: _Optional[_Union[_kv_messages_pb2.ResponseHeader, _Mapping]] = ...) -> None: ...

class TransferLeadershipRequest(_message.Message):
    __slots__ = ("to",)
    TO_FIELD_NUMBER: _ClassVar[int]
    to: str
    def __init__(self, to: _Optional[str] = ...) -> None: ...

class TransferLeadershipResponse(_message.Message):
    __slots__ = ("header", "leader")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    LEADER_FIELD_NUMBER: _ClassVar[int]
    header: _kv_messages_pb2.ResponseHeader
    leader: str
    def __init__(self, header: _Optional[_Union[_kv_messages_pb2.ResponseHeader, _Mapping]] = ..., leader: _Optional[str] = ...) -> None: ...

class SnapshotRequest(_message.Message):
    __slots__ = ("consistency", "with_history")
    CONSISTENCY_FIELD_NUMBER: _ClassVar[int]
    WITH_HISTORY_FIELD_NUMBER: _ClassVar[int]
    consistency: _kv_messages_pb2.Consistency
    with_history: bool
    def __init__(self, consistency: _Optional[_Union[_kv_messages_pb2.Consistency, str]] = ..., with_history: _Optional[bool] = ...) -> None: ...

class SnapshotResponse(_message.Message):
    __slots__ = ("index", "revision", "total_bytes", "chunk", "cut_off_ms", "is_incomplete", "has_history")
    INDEX_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    TOTAL_BYTES_FIELD_NUMBER: _ClassVar[int]
    CHUNK_FIELD_NUMBER: _ClassVar[int]
    CUT_OFF_MS_FIELD_NUMBER: _ClassVar[int]
    IS_INCOMPLETE_FIELD_NUMBER: _ClassVar[int]
    HAS_HISTORY_FIELD_NUMBER: _ClassVar[int]
    index: int
    revision: int
    total_bytes: int
    chunk: bytes
    cut_off_ms: int
    is_incomplete: bool
    has_history: bool
    def __init__(self, index: _Optional[int] = ..., revision: _Optional[int] = ..., total_bytes: _Optional[int] = ..., chunk: _Optional[bytes] = ..., cut_off_ms: _Optional[int] = ..., is_incomplete: _Optional[bool] = ..., has_history: _Optional[bool] = ...) -> None: ...

class ReadLogRequest(_message.Message):
    __slots__ = ("cluster_id", "after_index", "after_checksum", "archiver_id", "archived_unix_ms", "gap_unix_ms")
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    AFTER_INDEX_FIELD_NUMBER: _ClassVar[int]
    AFTER_CHECKSUM_FIELD_NUMBER: _ClassVar[int]
    ARCHIVER_ID_FIELD_NUMBER: _ClassVar[int]
    ARCHIVED_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    GAP_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    cluster_id: int
    after_index: int
    after_checksum: int
    archiver_id: int
    archived_unix_ms: int
    gap_unix_ms: int
    def __init__(self, cluster_id: _Optional[int] = ..., after_index: _Optional[int] = ..., after_checksum: _Optional[int] = ..., archiver_id: _Optional[int] = ..., archived_unix_ms: _Optional[int] = ..., gap_unix_ms: _Optional[int] = ...) -> None: ...

class ReadLogResponse(_message.Message):
    __slots__ = ("header", "after_index", "entries", "is_complete", "unix_ms", "is_diverged")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    AFTER_INDEX_FIELD_NUMBER: _ClassVar[int]
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    IS_COMPLETE_FIELD_NUMBER: _ClassVar[int]
    UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    IS_DIVERGED_FIELD_NUMBER: _ClassVar[int]
    header: _kv_messages_pb2.ResponseHeader
    after_index: int
    entries: _containers.RepeatedScalarFieldContainer[bytes]
    is_complete: bool
    unix_ms: int
    is_diverged: bool
    def __init__(self, header: _Optional[_Union[_kv_messages_pb2.ResponseHeader, _Mapping]] = ..., after_index: _Optional[int] = ..., entries: _Optional[_Iterable[bytes]] = ..., is_complete: _Optional[bool] = ..., unix_ms: _Optional[int] = ..., is_diverged: _Optional[bool] = ...) -> None: ...

class StateHashRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class StateHashResponse(_message.Message):
    __slots__ = ("header", "hashes", "missing")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    HASHES_FIELD_NUMBER: _ClassVar[int]
    MISSING_FIELD_NUMBER: _ClassVar[int]
    header: _kv_messages_pb2.ResponseHeader
    hashes: _containers.RepeatedCompositeFieldContainer[NodeHash]
    missing: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, header: _Optional[_Union[_kv_messages_pb2.ResponseHeader, _Mapping]] = ..., hashes: _Optional[_Iterable[_Union[NodeHash, _Mapping]]] = ..., missing: _Optional[_Iterable[str]] = ...) -> None: ...

class NodeHash(_message.Message):
    __slots__ = ("node", "index", "revision", "digest")
    NODE_FIELD_NUMBER: _ClassVar[int]
    INDEX_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    node: str
    index: int
    revision: int
    digest: str
    def __init__(self, node: _Optional[str] = ..., index: _Optional[int] = ..., revision: _Optional[int] = ..., digest: _Optional[str] = ...) -> None: ...

class Invariant(_message.Message):
    __slots__ = ("key", "is_prefix", "min", "max", "immutable")
    KEY_FIELD_NUMBER: _ClassVar[int]
    IS_PREFIX_FIELD_NUMBER: _ClassVar[int]
    MIN_FIELD_NUMBER: _ClassVar[int]
    MAX_FIELD_NUMBER: _ClassVar[int]
    IMMUTABLE_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    is_prefix: bool
    min: int
    max: int
    immutable: bool
    def __init__(self, key: _Optional[bytes] = ..., is_prefix: _Optional[bool] = ..., min: _Optional[int] = ..., max: _Optional[int] = ..., immutable: _Optional[bool] = ...) -> None: ...

class SetInvariantRequest(_message.Message):
    __slots__ = ("invariant", "must_understand", "fences", "identity")
    INVARIANT_FIELD_NUMBER: _ClassVar[int]
    MUST_UNDERSTAND_FIELD_NUMBER: _ClassVar[int]
    FENCES_FIELD_NUMBER: _ClassVar[int]
    IDENTITY_FIELD_NUMBER: _ClassVar[int]
    invariant: Invariant
    must_understand: _containers.RepeatedScalarFieldContainer[str]
    fences: _containers.RepeatedCompositeFieldContainer[_kv_messages_pb2.Fence]
    identity: _kv_messages_pb2.Identity
    def __init__(self, invariant: _Optional[_Union[Invariant, _Mapping]] = ..., must_understand: _Optional[_Iterable[str]] = ..., fences: _Optional[_Iterable[_Union[_kv_messages_pb2.Fence, _Mapping]]] = ..., identity: _Optional[_Union[_kv_messages_pb2.Identity, _Mapping]] = ...) -> None: ...

class SetInvariantResponse(_message.Message):
    __slots__ = ("header",)
    HEADER_FIELD_NUMBER: _ClassVar[int]
    header: _kv_messages_pb2.ResponseHeader
    def __init__(self, header: _Optional[_Union[_kv_messages_pb2.ResponseHeader, _Mapping]] = ...) -> None: ...

class ListInvariantsRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ListInvariantsResponse(_message.Message):
    __slots__ = ("header", "invariants")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    INVARIANTS_FIELD_NUMBER: _ClassVar[int]
    header: _kv_messages_pb2.ResponseHeader
    invariants: _containers.RepeatedCompositeFieldContainer[Invariant]
    def __init__(self, header: _Optional[_Union[_kv_messages_pb2.ResponseHeader, _Mapping]] = ..., invariants: _Optional[_Iterable[_Union[Invariant, _Mapping]]] = ...) -> None: ...

class Guard(_message.Message):
    __slots__ = ("prefix", "lock", "per_key")
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    LOCK_FIELD_NUMBER: _ClassVar[int]
    PER_KEY_FIELD_NUMBER: _ClassVar[int]
    prefix: bytes
    lock: bytes
    per_key: bool
    def __init__(self, prefix: _Optional[bytes] = ..., lock: _Optional[bytes] = ..., per_key: _Optional[bool] = ...) -> None: ...

class GuardPrefixRequest(_message.Message):
    __slots__ = ("guard", "must_understand", "fences", "identity")
    GUARD_FIELD_NUMBER: _ClassVar[int]
    MUST_UNDERSTAND_FIELD_NUMBER: _ClassVar[int]
    FENCES_FIELD_NUMBER: _ClassVar[int]
    IDENTITY_FIELD_NUMBER: _ClassVar[int]
    guard: Guard
    must_understand: _containers.RepeatedScalarFieldContainer[str]
    fences: _containers.RepeatedCompositeFieldContainer[_kv_messages_pb2.Fence]
    identity: _kv_messages_pb2.Identity
    def __init__(self, guard: _Optional[_Union[Guard, _Mapping]] = ..., must_understand: _Optional[_Iterable[str]] = ..., fences: _Optional[_Iterable[_Union[_kv_messages_pb2.Fence, _Mapping]]] = ..., identity: _Optional[_Union[_kv_messages_pb2.Identity, _Mapping]] = ...) -> None: ...

class GuardPrefixResponse(_message.Message):
    __slots__ = ("header",)
    HEADER_FIELD_NUMBER: _ClassVar[int]
    header: _kv_messages_pb2.ResponseHeader
    def __init__(self, header: _Optional[_Union[_kv_messages_pb2.ResponseHeader, _Mapping]] = ...) -> None: ...

class ListGuardsRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ListGuardsResponse(_message.Message):
    __slots__ = ("header", "guards")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    GUARDS_FIELD_NUMBER: _ClassVar[int]
    header: _kv_messages_pb2.ResponseHeader
    guards: _containers.RepeatedCompositeFieldContainer[Guard]
    def __init__(self, header: _Optional[_Union[_kv_messages_pb2.ResponseHeader, _Mapping]] = ..., guards: _Optional[_Iterable[_Union[Guard, _Mapping]]] = ...) -> None: ...

class ContentionRequest(_message.Message):
    __slots__ = ("limit",)
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    limit: int
    def __init__(self, limit: _Optional[int] = ...) -> None: ...

class ContentionResponse(_message.Message):
    __slots__ = ("header", "keys", "locks")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    LOCKS_FIELD_NUMBER: _ClassVar[int]
    header: _kv_messages_pb2.ResponseHeader
    keys: _containers.RepeatedCompositeFieldContainer[KeyContention]
    locks: _containers.RepeatedCompositeFieldContainer[LockContention]
    def __init__(self, header: _Optional[_Union[_kv_messages_pb2.ResponseHeader, _Mapping]] = ..., keys: _Optional[_Iterable[_Union[KeyContention, _Mapping]]] = ..., locks: _Optional[_Iterable[_Union[LockContention, _Mapping]]] = ...) -> None: ...

class KeyContention(_message.Message):
    __slots__ = ("key", "attempts", "conflicts", "error")
    KEY_FIELD_NUMBER: _ClassVar[int]
    ATTEMPTS_FIELD_NUMBER: _ClassVar[int]
    CONFLICTS_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    attempts: int
    conflicts: int
    error: int
    def __init__(self, key: _Optional[bytes] = ..., attempts: _Optional[int] = ..., conflicts: _Optional[int] = ..., error: _Optional[int] = ...) -> None: ...

class LockContention(_message.Message):
    __slots__ = ("name", "grants", "waits", "abandoned", "wait_ms", "hold_ms", "queue_length", "overheld", "holders", "blockers", "error")
    NAME_FIELD_NUMBER: _ClassVar[int]
    GRANTS_FIELD_NUMBER: _ClassVar[int]
    WAITS_FIELD_NUMBER: _ClassVar[int]
    ABANDONED_FIELD_NUMBER: _ClassVar[int]
    WAIT_MS_FIELD_NUMBER: _ClassVar[int]
    HOLD_MS_FIELD_NUMBER: _ClassVar[int]
    QUEUE_LENGTH_FIELD_NUMBER: _ClassVar[int]
    OVERHELD_FIELD_NUMBER: _ClassVar[int]
    HOLDERS_FIELD_NUMBER: _ClassVar[int]
    BLOCKERS_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    name: bytes
    grants: int
    waits: int
    abandoned: int
    wait_ms: Histogram
    hold_ms: Histogram
    queue_length: int
    overheld: int
    holders: _containers.RepeatedCompositeFieldContainer[_lock_pb2.Place]
    blockers: _containers.RepeatedScalarFieldContainer[str]
    error: int
    def __init__(self, name: _Optional[bytes] = ..., grants: _Optional[int] = ..., waits: _Optional[int] = ..., abandoned: _Optional[int] = ..., wait_ms: _Optional[_Union[Histogram, _Mapping]] = ..., hold_ms: _Optional[_Union[Histogram, _Mapping]] = ..., queue_length: _Optional[int] = ..., overheld: _Optional[int] = ..., holders: _Optional[_Iterable[_Union[_lock_pb2.Place, _Mapping]]] = ..., blockers: _Optional[_Iterable[str]] = ..., error: _Optional[int] = ...) -> None: ...

class Histogram(_message.Message):
    __slots__ = ("bounds", "counts", "sum")
    BOUNDS_FIELD_NUMBER: _ClassVar[int]
    COUNTS_FIELD_NUMBER: _ClassVar[int]
    SUM_FIELD_NUMBER: _ClassVar[int]
    bounds: _containers.RepeatedScalarFieldContainer[int]
    counts: _containers.RepeatedScalarFieldContainer[int]
    sum: int
    def __init__(self, bounds: _Optional[_Iterable[int]] = ..., counts: _Optional[_Iterable[int]] = ..., sum: _Optional[int] = ...) -> None: ...
