from kvraft.v1 import kv_messages_pb2 as _kv_messages_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class AccessMode(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    ACCESS_MODE_UNSPECIFIED: _ClassVar[AccessMode]
    ACCESS_MODE_OFF: _ClassVar[AccessMode]
    ACCESS_MODE_DRY_RUN: _ClassVar[AccessMode]
    ACCESS_MODE_ON: _ClassVar[AccessMode]

class Verb(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    VERB_UNSPECIFIED: _ClassVar[Verb]
    VERB_READ: _ClassVar[Verb]
    VERB_WRITE: _ClassVar[Verb]
    VERB_LOCK: _ClassVar[Verb]
    VERB_SEE: _ClassVar[Verb]
    VERB_OPERATE: _ClassVar[Verb]
    VERB_ADMIN: _ClassVar[Verb]
    VERB_BACKUP: _ClassVar[Verb]
ACCESS_MODE_UNSPECIFIED: AccessMode
ACCESS_MODE_OFF: AccessMode
ACCESS_MODE_DRY_RUN: AccessMode
ACCESS_MODE_ON: AccessMode
VERB_UNSPECIFIED: Verb
VERB_READ: Verb
VERB_WRITE: Verb
VERB_LOCK: Verb
VERB_SEE: Verb
VERB_OPERATE: Verb
VERB_ADMIN: Verb
VERB_BACKUP: Verb

class AccessGrant(_message.Message):
    __slots__ = ("verb", "key", "prefix", "range")
    VERB_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    RANGE_FIELD_NUMBER: _ClassVar[int]
    verb: Verb
    key: bytes
    prefix: bytes
    range: _kv_messages_pb2.KeyRange
    def __init__(self, verb: _Optional[_Union[Verb, str]] = ..., key: _Optional[bytes] = ..., prefix: _Optional[bytes] = ..., range: _Optional[_Union[_kv_messages_pb2.KeyRange, _Mapping]] = ...) -> None: ...

class AccessRole(_message.Message):
    __slots__ = ("name", "grants", "built_in", "backup")
    NAME_FIELD_NUMBER: _ClassVar[int]
    GRANTS_FIELD_NUMBER: _ClassVar[int]
    BUILT_IN_FIELD_NUMBER: _ClassVar[int]
    BACKUP_FIELD_NUMBER: _ClassVar[int]
    name: str
    grants: _containers.RepeatedCompositeFieldContainer[AccessGrant]
    built_in: bool
    backup: bool
    def __init__(self, name: _Optional[str] = ..., grants: _Optional[_Iterable[_Union[AccessGrant, _Mapping]]] = ..., built_in: _Optional[bool] = ..., backup: _Optional[bool] = ...) -> None: ...

class User(_message.Message):
    __slots__ = ("name", "enabled", "roles", "certificate_names", "has_password", "tokens", "common_names", "lease_quota")
    NAME_FIELD_NUMBER: _ClassVar[int]
    ENABLED_FIELD_NUMBER: _ClassVar[int]
    ROLES_FIELD_NUMBER: _ClassVar[int]
    CERTIFICATE_NAMES_FIELD_NUMBER: _ClassVar[int]
    HAS_PASSWORD_FIELD_NUMBER: _ClassVar[int]
    TOKENS_FIELD_NUMBER: _ClassVar[int]
    COMMON_NAMES_FIELD_NUMBER: _ClassVar[int]
    LEASE_QUOTA_FIELD_NUMBER: _ClassVar[int]
    name: str
    enabled: bool
    roles: _containers.RepeatedScalarFieldContainer[str]
    certificate_names: _containers.RepeatedScalarFieldContainer[str]
    has_password: bool
    tokens: _containers.RepeatedCompositeFieldContainer[TokenSummary]
    common_names: _containers.RepeatedScalarFieldContainer[str]
    lease_quota: LeaseQuota
    def __init__(self, name: _Optional[str] = ..., enabled: _Optional[bool] = ..., roles: _Optional[_Iterable[str]] = ..., certificate_names: _Optional[_Iterable[str]] = ..., has_password: _Optional[bool] = ..., tokens: _Optional[_Iterable[_Union[TokenSummary, _Mapping]]] = ..., common_names: _Optional[_Iterable[str]] = ..., lease_quota: _Optional[_Union[LeaseQuota, _Mapping]] = ...) -> None: ...

class LeaseQuota(_message.Message):
    __slots__ = ("max_leases", "used_leases")
    MAX_LEASES_FIELD_NUMBER: _ClassVar[int]
    USED_LEASES_FIELD_NUMBER: _ClassVar[int]
    max_leases: int
    used_leases: int
    def __init__(self, max_leases: _Optional[int] = ..., used_leases: _Optional[int] = ...) -> None: ...

class TokenSummary(_message.Message):
    __slots__ = ("token_id", "label", "created_unix_ms", "expires_unix_ms")
    TOKEN_ID_FIELD_NUMBER: _ClassVar[int]
    LABEL_FIELD_NUMBER: _ClassVar[int]
    CREATED_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    EXPIRES_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    token_id: int
    label: str
    created_unix_ms: int
    expires_unix_ms: int
    def __init__(self, token_id: _Optional[int] = ..., label: _Optional[str] = ..., created_unix_ms: _Optional[int] = ..., expires_unix_ms: _Optional[int] = ...) -> None: ...

class LoginRequest(_message.Message):
    __slots__ = ("user", "password", "revocable")
    USER_FIELD_NUMBER: _ClassVar[int]
    PASSWORD_FIELD_NUMBER: _ClassVar[int]
    REVOCABLE_FIELD_NUMBER: _ClassVar[int]
    user: str
    password: str
    revocable: bool
    def __init__(self, user: _Optional[str] = ..., password: _Optional[str] = ..., revocable: _Optional[bool] = ...) -> None: ...

class LoginResponse(_message.Message):
    __slots__ = ("header", "token")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    header: _kv_messages_pb2.ResponseHeader
    token: str
    def __init__(self, header: _Optional[_Union[_kv_messages_pb2.ResponseHeader, _Mapping]] = ..., token: _Optional[str] = ...) -> None: ...

class LogoutRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class LogoutResponse(_message.Message):
    __slots__ = ("header", "ended")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    ENDED_FIELD_NUMBER: _ClassVar[int]
    header: _kv_messages_pb2.ResponseHeader
    ended: bool
    def __init__(self, header: _Optional[_Union[_kv_messages_pb2.ResponseHeader, _Mapping]] = ..., ended: _Optional[bool] = ...) -> None: ...

class WhoAmIRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class WhoAmIResponse(_message.Message):
    __slots__ = ("header", "mode", "user", "roles", "grants", "token_id", "cluster_version", "backup")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    MODE_FIELD_NUMBER: _ClassVar[int]
    USER_FIELD_NUMBER: _ClassVar[int]
    ROLES_FIELD_NUMBER: _ClassVar[int]
    GRANTS_FIELD_NUMBER: _ClassVar[int]
    TOKEN_ID_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_VERSION_FIELD_NUMBER: _ClassVar[int]
    BACKUP_FIELD_NUMBER: _ClassVar[int]
    header: _kv_messages_pb2.ResponseHeader
    mode: AccessMode
    user: str
    roles: _containers.RepeatedScalarFieldContainer[str]
    grants: _containers.RepeatedCompositeFieldContainer[AccessGrant]
    token_id: int
    cluster_version: int
    backup: bool
    def __init__(self, header: _Optional[_Union[_kv_messages_pb2.ResponseHeader, _Mapping]] = ..., mode: _Optional[_Union[AccessMode, str]] = ..., user: _Optional[str] = ..., roles: _Optional[_Iterable[str]] = ..., grants: _Optional[_Iterable[_Union[AccessGrant, _Mapping]]] = ..., token_id: _Optional[int] = ..., cluster_version: _Optional[int] = ..., backup: _Optional[bool] = ...) -> None: ...

class AddUserRequest(_message.Message):
    __slots__ = ("name", "roles", "certificate_names", "identity")
    NAME_FIELD_NUMBER: _ClassVar[int]
    ROLES_FIELD_NUMBER: _ClassVar[int]
    CERTIFICATE_NAMES_FIELD_NUMBER: _ClassVar[int]
    IDENTITY_FIELD_NUMBER: _ClassVar[int]
    name: str
    roles: _containers.RepeatedScalarFieldContainer[str]
    certificate_names: _containers.RepeatedScalarFieldContainer[str]
    identity: _kv_messages_pb2.Identity
    def __init__(self, name: _Optional[str] = ..., roles: _Optional[_Iterable[str]] = ..., certificate_names: _Optional[_Iterable[str]] = ..., identity: _Optional[_Union[_kv_messages_pb2.Identity, _Mapping]] = ...) -> None: ...

class AddUserResponse(_message.Message):
    __slots__ = ("header",)
    HEADER_FIELD_NUMBER: _ClassVar[int]
    header: _kv_messages_pb2.ResponseHeader
    def __init__(self, header: _Optional[_Union[_kv_messages_pb2.ResponseHeader, _Mapping]] = ...) -> None: ...

class UpdateUserRequest(_message.Message):
    __slots__ = ("name", "enabled", "add_roles", "remove_roles", "add_certificate_names", "remove_certificate_names", "identity")
    NAME_FIELD_NUMBER: _ClassVar[int]
    ENABLED_FIELD_NUMBER: _ClassVar[int]
    ADD_ROLES_FIELD_NUMBER: _ClassVar[int]
    REMOVE_ROLES_FIELD_NUMBER: _ClassVar[int]
    ADD_CERTIFICATE_NAMES_FIELD_NUMBER: _ClassVar[int]
    REMOVE_CERTIFICATE_NAMES_FIELD_NUMBER: _ClassVar[int]
    IDENTITY_FIELD_NUMBER: _ClassVar[int]
    name: str
    enabled: bool
    add_roles: _containers.RepeatedScalarFieldContainer[str]
    remove_roles: _containers.RepeatedScalarFieldContainer[str]
    add_certificate_names: _containers.RepeatedScalarFieldContainer[str]
    remove_certificate_names: _containers.RepeatedScalarFieldContainer[str]
    identity: _kv_messages_pb2.Identity
    def __init__(self, name: _Optional[str] = ..., enabled: _Optional[bool] = ..., add_roles: _Optional[_Iterable[str]] = ..., remove_roles: _Optional[_Iterable[str]] = ..., add_certificate_names: _Optional[_Iterable[str]] = ..., remove_certificate_names: _Optional[_Iterable[str]] = ..., identity: _Optional[_Union[_kv_messages_pb2.Identity, _Mapping]] = ...) -> None: ...

class UpdateUserResponse(_message.Message):
    __slots__ = ("header", "warning")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    WARNING_FIELD_NUMBER: _ClassVar[int]
    header: _kv_messages_pb2.ResponseHeader
    warning: str
    def __init__(self, header: _Optional[_Union[_kv_messages_pb2.ResponseHeader, _Mapping]] = ..., warning: _Optional[str] = ...) -> None: ...

class SetPasswordRequest(_message.Message):
    __slots__ = ("user", "password")
    USER_FIELD_NUMBER: _ClassVar[int]
    PASSWORD_FIELD_NUMBER: _ClassVar[int]
    user: str
    password: str
    def __init__(self, user: _Optional[str] = ..., password: _Optional[str] = ...) -> None: ...

class SetPasswordResponse(_message.Message):
    __slots__ = ("header", "warning")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    WARNING_FIELD_NUMBER: _ClassVar[int]
    header: _kv_messages_pb2.ResponseHeader
    warning: str
    def __init__(self, header: _Optional[_Union[_kv_messages_pb2.ResponseHeader, _Mapping]] = ..., warning: _Optional[str] = ...) -> None: ...

class RemoveUserRequest(_message.Message):
    __slots__ = ("name", "identity")
    NAME_FIELD_NUMBER: _ClassVar[int]
    IDENTITY_FIELD_NUMBER: _ClassVar[int]
    name: str
    identity: _kv_messages_pb2.Identity
    def __init__(self, name: _Optional[str] = ..., identity: _Optional[_Union[_kv_messages_pb2.Identity, _Mapping]] = ...) -> None: ...

class RemoveUserResponse(_message.Message):
    __slots__ = ("header", "warning", "lease_count", "lease_ids")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    WARNING_FIELD_NUMBER: _ClassVar[int]
    LEASE_COUNT_FIELD_NUMBER: _ClassVar[int]
    LEASE_IDS_FIELD_NUMBER: _ClassVar[int]
    header: _kv_messages_pb2.ResponseHeader
    warning: str
    lease_count: int
    lease_ids: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, header: _Optional[_Union[_kv_messages_pb2.ResponseHeader, _Mapping]] = ..., warning: _Optional[str] = ..., lease_count: _Optional[int] = ..., lease_ids: _Optional[_Iterable[int]] = ...) -> None: ...

class ListUsersRequest(_message.Message):
    __slots__ = ("after",)
    AFTER_FIELD_NUMBER: _ClassVar[int]
    after: str
    def __init__(self, after: _Optional[str] = ...) -> None: ...

class ListUsersResponse(_message.Message):
    __slots__ = ("header", "users", "more")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    USERS_FIELD_NUMBER: _ClassVar[int]
    MORE_FIELD_NUMBER: _ClassVar[int]
    header: _kv_messages_pb2.ResponseHeader
    users: _containers.RepeatedCompositeFieldContainer[User]
    more: bool
    def __init__(self, header: _Optional[_Union[_kv_messages_pb2.ResponseHeader, _Mapping]] = ..., users: _Optional[_Iterable[_Union[User, _Mapping]]] = ..., more: _Optional[bool] = ...) -> None: ...

class SetRoleRequest(_message.Message):
    __slots__ = ("name", "grants", "identity")
    NAME_FIELD_NUMBER: _ClassVar[int]
    GRANTS_FIELD_NUMBER: _ClassVar[int]
    IDENTITY_FIELD_NUMBER: _ClassVar[int]
    name: str
    grants: _containers.RepeatedCompositeFieldContainer[AccessGrant]
    identity: _kv_messages_pb2.Identity
    def __init__(self, name: _Optional[str] = ..., grants: _Optional[_Iterable[_Union[AccessGrant, _Mapping]]] = ..., identity: _Optional[_Union[_kv_messages_pb2.Identity, _Mapping]] = ...) -> None: ...

class SetRoleResponse(_message.Message):
    __slots__ = ("header", "warning")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    WARNING_FIELD_NUMBER: _ClassVar[int]
    header: _kv_messages_pb2.ResponseHeader
    warning: str
    def __init__(self, header: _Optional[_Union[_kv_messages_pb2.ResponseHeader, _Mapping]] = ..., warning: _Optional[str] = ...) -> None: ...

class UpdateRoleRequest(_message.Message):
    __slots__ = ("name", "add_grants", "remove_grants", "identity")
    NAME_FIELD_NUMBER: _ClassVar[int]
    ADD_GRANTS_FIELD_NUMBER: _ClassVar[int]
    REMOVE_GRANTS_FIELD_NUMBER: _ClassVar[int]
    IDENTITY_FIELD_NUMBER: _ClassVar[int]
    name: str
    add_grants: _containers.RepeatedCompositeFieldContainer[AccessGrant]
    remove_grants: _containers.RepeatedCompositeFieldContainer[AccessGrant]
    identity: _kv_messages_pb2.Identity
    def __init__(self, name: _Optional[str] = ..., add_grants: _Optional[_Iterable[_Union[AccessGrant, _Mapping]]] = ..., remove_grants: _Optional[_Iterable[_Union[AccessGrant, _Mapping]]] = ..., identity: _Optional[_Union[_kv_messages_pb2.Identity, _Mapping]] = ...) -> None: ...

class UpdateRoleResponse(_message.Message):
    __slots__ = ("header", "warning")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    WARNING_FIELD_NUMBER: _ClassVar[int]
    header: _kv_messages_pb2.ResponseHeader
    warning: str
    def __init__(self, header: _Optional[_Union[_kv_messages_pb2.ResponseHeader, _Mapping]] = ..., warning: _Optional[str] = ...) -> None: ...

class RemoveRoleRequest(_message.Message):
    __slots__ = ("name", "identity")
    NAME_FIELD_NUMBER: _ClassVar[int]
    IDENTITY_FIELD_NUMBER: _ClassVar[int]
    name: str
    identity: _kv_messages_pb2.Identity
    def __init__(self, name: _Optional[str] = ..., identity: _Optional[_Union[_kv_messages_pb2.Identity, _Mapping]] = ...) -> None: ...

class RemoveRoleResponse(_message.Message):
    __slots__ = ("header", "warning")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    WARNING_FIELD_NUMBER: _ClassVar[int]
    header: _kv_messages_pb2.ResponseHeader
    warning: str
    def __init__(self, header: _Optional[_Union[_kv_messages_pb2.ResponseHeader, _Mapping]] = ..., warning: _Optional[str] = ...) -> None: ...

class ListRolesRequest(_message.Message):
    __slots__ = ("after",)
    AFTER_FIELD_NUMBER: _ClassVar[int]
    after: str
    def __init__(self, after: _Optional[str] = ...) -> None: ...

class ListRolesResponse(_message.Message):
    __slots__ = ("header", "roles", "more")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    ROLES_FIELD_NUMBER: _ClassVar[int]
    MORE_FIELD_NUMBER: _ClassVar[int]
    header: _kv_messages_pb2.ResponseHeader
    roles: _containers.RepeatedCompositeFieldContainer[AccessRole]
    more: bool
    def __init__(self, header: _Optional[_Union[_kv_messages_pb2.ResponseHeader, _Mapping]] = ..., roles: _Optional[_Iterable[_Union[AccessRole, _Mapping]]] = ..., more: _Optional[bool] = ...) -> None: ...

class CreateTokenRequest(_message.Message):
    __slots__ = ("user", "ttl_ms", "label", "token_sha256", "identity")
    USER_FIELD_NUMBER: _ClassVar[int]
    TTL_MS_FIELD_NUMBER: _ClassVar[int]
    LABEL_FIELD_NUMBER: _ClassVar[int]
    TOKEN_SHA256_FIELD_NUMBER: _ClassVar[int]
    IDENTITY_FIELD_NUMBER: _ClassVar[int]
    user: str
    ttl_ms: int
    label: str
    token_sha256: bytes
    identity: _kv_messages_pb2.Identity
    def __init__(self, user: _Optional[str] = ..., ttl_ms: _Optional[int] = ..., label: _Optional[str] = ..., token_sha256: _Optional[bytes] = ..., identity: _Optional[_Union[_kv_messages_pb2.Identity, _Mapping]] = ...) -> None: ...

class CreateTokenResponse(_message.Message):
    __slots__ = ("header", "token_id", "token", "expires_unix_ms")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    TOKEN_ID_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    EXPIRES_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    header: _kv_messages_pb2.ResponseHeader
    token_id: int
    token: str
    expires_unix_ms: int
    def __init__(self, header: _Optional[_Union[_kv_messages_pb2.ResponseHeader, _Mapping]] = ..., token_id: _Optional[int] = ..., token: _Optional[str] = ..., expires_unix_ms: _Optional[int] = ...) -> None: ...

class RevokeTokenRequest(_message.Message):
    __slots__ = ("token_id", "identity")
    TOKEN_ID_FIELD_NUMBER: _ClassVar[int]
    IDENTITY_FIELD_NUMBER: _ClassVar[int]
    token_id: int
    identity: _kv_messages_pb2.Identity
    def __init__(self, token_id: _Optional[int] = ..., identity: _Optional[_Union[_kv_messages_pb2.Identity, _Mapping]] = ...) -> None: ...

class RevokeTokenResponse(_message.Message):
    __slots__ = ("header", "warning")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    WARNING_FIELD_NUMBER: _ClassVar[int]
    header: _kv_messages_pb2.ResponseHeader
    warning: str
    def __init__(self, header: _Optional[_Union[_kv_messages_pb2.ResponseHeader, _Mapping]] = ..., warning: _Optional[str] = ...) -> None: ...

class SetAccessModeRequest(_message.Message):
    __slots__ = ("mode", "identity")
    MODE_FIELD_NUMBER: _ClassVar[int]
    IDENTITY_FIELD_NUMBER: _ClassVar[int]
    mode: AccessMode
    identity: _kv_messages_pb2.Identity
    def __init__(self, mode: _Optional[_Union[AccessMode, str]] = ..., identity: _Optional[_Union[_kv_messages_pb2.Identity, _Mapping]] = ...) -> None: ...

class SetAccessModeResponse(_message.Message):
    __slots__ = ("header", "pending_members")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    PENDING_MEMBERS_FIELD_NUMBER: _ClassVar[int]
    header: _kv_messages_pb2.ResponseHeader
    pending_members: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, header: _Optional[_Union[_kv_messages_pb2.ResponseHeader, _Mapping]] = ..., pending_members: _Optional[_Iterable[str]] = ...) -> None: ...

class AccessStatusRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class AccessStatusResponse(_message.Message):
    __slots__ = ("header", "mode", "users", "admins", "obstacles", "pending_members", "admins_expire_unix_ms", "expiring_tokens")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    MODE_FIELD_NUMBER: _ClassVar[int]
    USERS_FIELD_NUMBER: _ClassVar[int]
    ADMINS_FIELD_NUMBER: _ClassVar[int]
    OBSTACLES_FIELD_NUMBER: _ClassVar[int]
    PENDING_MEMBERS_FIELD_NUMBER: _ClassVar[int]
    ADMINS_EXPIRE_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    EXPIRING_TOKENS_FIELD_NUMBER: _ClassVar[int]
    header: _kv_messages_pb2.ResponseHeader
    mode: AccessMode
    users: int
    admins: _containers.RepeatedScalarFieldContainer[str]
    obstacles: _containers.RepeatedScalarFieldContainer[str]
    pending_members: _containers.RepeatedScalarFieldContainer[str]
    admins_expire_unix_ms: int
    expiring_tokens: _containers.RepeatedCompositeFieldContainer[ExpiringToken]
    def __init__(self, header: _Optional[_Union[_kv_messages_pb2.ResponseHeader, _Mapping]] = ..., mode: _Optional[_Union[AccessMode, str]] = ..., users: _Optional[int] = ..., admins: _Optional[_Iterable[str]] = ..., obstacles: _Optional[_Iterable[str]] = ..., pending_members: _Optional[_Iterable[str]] = ..., admins_expire_unix_ms: _Optional[int] = ..., expiring_tokens: _Optional[_Iterable[_Union[ExpiringToken, _Mapping]]] = ...) -> None: ...

class ExpiringToken(_message.Message):
    __slots__ = ("user", "token")
    USER_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    user: str
    token: TokenSummary
    def __init__(self, user: _Optional[str] = ..., token: _Optional[_Union[TokenSummary, _Mapping]] = ...) -> None: ...

class ListRefusalsRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ListRefusalsResponse(_message.Message):
    __slots__ = ("header", "refusals", "dropped")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    REFUSALS_FIELD_NUMBER: _ClassVar[int]
    DROPPED_FIELD_NUMBER: _ClassVar[int]
    header: _kv_messages_pb2.ResponseHeader
    refusals: _containers.RepeatedCompositeFieldContainer[AccessRefusal]
    dropped: int
    def __init__(self, header: _Optional[_Union[_kv_messages_pb2.ResponseHeader, _Mapping]] = ..., refusals: _Optional[_Iterable[_Union[AccessRefusal, _Mapping]]] = ..., dropped: _Optional[int] = ...) -> None: ...

class AccessRefusal(_message.Message):
    __slots__ = ("user", "address", "message", "missing", "count", "missing_backup")
    USER_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    MISSING_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    MISSING_BACKUP_FIELD_NUMBER: _ClassVar[int]
    user: str
    address: str
    message: str
    missing: AccessGrant
    count: int
    missing_backup: bool
    def __init__(self, user: _Optional[str] = ..., address: _Optional[str] = ..., message: _Optional[str] = ..., missing: _Optional[_Union[AccessGrant, _Mapping]] = ..., count: _Optional[int] = ..., missing_backup: _Optional[bool] = ...) -> None: ...

class CheckAccessRequest(_message.Message):
    __slots__ = ("user", "right")
    USER_FIELD_NUMBER: _ClassVar[int]
    RIGHT_FIELD_NUMBER: _ClassVar[int]
    user: str
    right: AccessGrant
    def __init__(self, user: _Optional[str] = ..., right: _Optional[_Union[AccessGrant, _Mapping]] = ...) -> None: ...

class CheckAccessResponse(_message.Message):
    __slots__ = ("header", "allowed", "roles", "message")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    ALLOWED_FIELD_NUMBER: _ClassVar[int]
    ROLES_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    header: _kv_messages_pb2.ResponseHeader
    allowed: bool
    roles: _containers.RepeatedCompositeFieldContainer[AccessRole]
    message: str
    def __init__(self, header: _Optional[_Union[_kv_messages_pb2.ResponseHeader, _Mapping]] = ..., allowed: _Optional[bool] = ..., roles: _Optional[_Iterable[_Union[AccessRole, _Mapping]]] = ..., message: _Optional[str] = ...) -> None: ...

class Quota(_message.Message):
    __slots__ = ("prefix", "max_keys", "max_bytes", "used_keys", "used_bytes", "counting")
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    MAX_KEYS_FIELD_NUMBER: _ClassVar[int]
    MAX_BYTES_FIELD_NUMBER: _ClassVar[int]
    USED_KEYS_FIELD_NUMBER: _ClassVar[int]
    USED_BYTES_FIELD_NUMBER: _ClassVar[int]
    COUNTING_FIELD_NUMBER: _ClassVar[int]
    prefix: bytes
    max_keys: int
    max_bytes: int
    used_keys: int
    used_bytes: int
    counting: bool
    def __init__(self, prefix: _Optional[bytes] = ..., max_keys: _Optional[int] = ..., max_bytes: _Optional[int] = ..., used_keys: _Optional[int] = ..., used_bytes: _Optional[int] = ..., counting: _Optional[bool] = ...) -> None: ...

class SetQuotaRequest(_message.Message):
    __slots__ = ("quota", "identity")
    QUOTA_FIELD_NUMBER: _ClassVar[int]
    IDENTITY_FIELD_NUMBER: _ClassVar[int]
    quota: Quota
    identity: _kv_messages_pb2.Identity
    def __init__(self, quota: _Optional[_Union[Quota, _Mapping]] = ..., identity: _Optional[_Union[_kv_messages_pb2.Identity, _Mapping]] = ...) -> None: ...

class SetQuotaResponse(_message.Message):
    __slots__ = ("header",)
    HEADER_FIELD_NUMBER: _ClassVar[int]
    header: _kv_messages_pb2.ResponseHeader
    def __init__(self, header: _Optional[_Union[_kv_messages_pb2.ResponseHeader, _Mapping]] = ...) -> None: ...

class ListQuotasRequest(_message.Message):
    __slots__ = ("after",)
    AFTER_FIELD_NUMBER: _ClassVar[int]
    after: bytes
    def __init__(self, after: _Optional[bytes] = ...) -> None: ...

class ListQuotasResponse(_message.Message):
    __slots__ = ("header", "quotas", "more")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    QUOTAS_FIELD_NUMBER: _ClassVar[int]
    MORE_FIELD_NUMBER: _ClassVar[int]
    header: _kv_messages_pb2.ResponseHeader
    quotas: _containers.RepeatedCompositeFieldContainer[Quota]
    more: bool
    def __init__(self, header: _Optional[_Union[_kv_messages_pb2.ResponseHeader, _Mapping]] = ..., quotas: _Optional[_Iterable[_Union[Quota, _Mapping]]] = ..., more: _Optional[bool] = ...) -> None: ...

class SetLeaseQuotaRequest(_message.Message):
    __slots__ = ("user", "max_leases", "identity")
    USER_FIELD_NUMBER: _ClassVar[int]
    MAX_LEASES_FIELD_NUMBER: _ClassVar[int]
    IDENTITY_FIELD_NUMBER: _ClassVar[int]
    user: str
    max_leases: int
    identity: _kv_messages_pb2.Identity
    def __init__(self, user: _Optional[str] = ..., max_leases: _Optional[int] = ..., identity: _Optional[_Union[_kv_messages_pb2.Identity, _Mapping]] = ...) -> None: ...

class SetLeaseQuotaResponse(_message.Message):
    __slots__ = ("header",)
    HEADER_FIELD_NUMBER: _ClassVar[int]
    header: _kv_messages_pb2.ResponseHeader
    def __init__(self, header: _Optional[_Union[_kv_messages_pb2.ResponseHeader, _Mapping]] = ...) -> None: ...
