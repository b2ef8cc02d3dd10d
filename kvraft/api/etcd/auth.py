"""etcd's Auth service. It answers like an etcd without users, roles or authentication."""

from typing import Any, Final, NoReturn

from kvraft.api.calls import Calls
from kvraft.api.context import RequestContext
from kvraft.api.errors import StatusCode
from kvraft.api.etcd.errors import EtcdError, etcd_wording, unimplemented
from kvraft.api.etcd.headers import Headers
from kvraft.etcd import auth_pb2

NOT_ENABLED: Final = etcd_wording(StatusCode.FAILED_PRECONDITION, "authentication is not enabled")
NO_USER: Final = etcd_wording(StatusCode.FAILED_PRECONDITION, "user name not found")
NO_ROLE: Final = etcd_wording(StatusCode.FAILED_PRECONDITION, "role name not found")
NO_PERMISSION: Final = etcd_wording(StatusCode.INVALID_ARGUMENT, "permission not given")
FIRST_REVISION: Final = 1
"""The revision of etcd's users and roles before their first change."""


class AuthService:
    def __init__(self, calls: Calls, headers: Headers) -> None:
        self._gateway, self._headers = calls.gateway, headers

    def _with_header(self, response: Any) -> Any:
        self._headers.fill(response.header, self._gateway.revision)
        return response

    async def AuthStatus(self, _request: object, _context: RequestContext) -> Any:
        return self._with_header(auth_pb2.AuthStatusResponse(authRevision=FIRST_REVISION))

    async def AuthDisable(self, _request: object, _context: RequestContext) -> Any:
        return self._with_header(auth_pb2.AuthDisableResponse())

    async def UserList(self, _request: object, _context: RequestContext) -> Any:
        return self._with_header(auth_pb2.AuthUserListResponse())

    async def RoleList(self, _request: object, _context: RequestContext) -> Any:
        return self._with_header(auth_pb2.AuthRoleListResponse())

    async def Authenticate(self, _request: object, _context: RequestContext) -> NoReturn:
        """Fail with the error after which etcd's clients continue without a login."""
        raise EtcdError(NOT_ENABLED)

    async def RoleGrantPermission(
        self, request: auth_pb2.AuthRoleGrantPermissionRequest, _context: RequestContext
    ) -> NoReturn:
        raise EtcdError(NO_ROLE if request.HasField("perm") else NO_PERMISSION)

    async def _not_offered(self, _request: object, _context: RequestContext) -> NoReturn:
        raise unimplemented(
            "users, roles and authentication are not offered yet; restrict access with client "
            "certificates (--client-tls-ca)"
        )

    async def _no_user(self, _request: object, _context: RequestContext) -> NoReturn:
        raise EtcdError(NO_USER)

    async def _no_role(self, _request: object, _context: RequestContext) -> NoReturn:
        raise EtcdError(NO_ROLE)

    AuthEnable = UserAdd = RoleAdd = _not_offered
    UserGet = UserDelete = UserChangePassword = UserGrantRole = UserRevokeRole = _no_user
    RoleGet = RoleDelete = RoleRevokePermission = _no_role
