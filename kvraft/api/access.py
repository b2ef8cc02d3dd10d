"""AccessService: users, roles, tokens, quotas and the access mode."""

import secrets
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final, TypeVar

from google.protobuf.message import Message

from kvraft.api.access_messages import (
    grant_message,
    grant_of,
    grants_of,
    quota_message,
    role_message,
    user_message,
)
from kvraft.api.calls import Answering, Calls, CommandCall, ReadCall
from kvraft.api.context import RequestContext
from kvraft.api.errors import CallError, denied_error, invalid, require
from kvraft.api.logins import Logins
from kvraft.api.needs import ANY_USER
from kvraft.api.requests import identity_of, no_choice
from kvraft.core.access import BUILT_IN_ROLES, Access, User
from kvraft.core.access_commands import (
    ROOT,
    AccessCommand,
    AddToken,
    AddUser,
    ChangeRole,
    ChangeUser,
    DeleteRole,
    DeleteUser,
    Grant,
    Mode,
    Password,
    RevokeToken,
    SetAccess,
    SetQuota,
    SetRole,
    Verb,
    token_digest,
)
from kvraft.core.access_validation import access_refusal
from kvraft.core.commands import Command, Outcome, Reason, Request
from kvraft.core.machine import StateMachine
from kvraft.core.results import AccessResult
from kvraft.core.rights import described
from kvraft.core.validation import not_within
from kvraft.core.versions import ACCESS_SINCE
from kvraft.replica.interface import Node
from kvraft.replica.outcomes import Answer, Denied
from kvraft.v1 import access_pb2 as pb

TOKEN_PREFIX: Final = "kvr_"  # noqa: S105 - lets secret scanners recognize a token
TOKEN_BYTES: Final = 32
TOKEN_TTL_MAX_MS: Final = 100 * 365 * 86_400_000
PAGE_BYTES: Final = 1 << 18
"""A page of users, roles or quotas ends with the item that takes it above this size."""
_MODES: Final = {each.value: each for each in Mode}

Item = TypeVar("Item")
Response = TypeVar("Response", bound=Message)


class AccessService:
    """`apply` authorizes the changes. The reads need ADMIN, which is the default."""

    def __init__(self, calls: Calls, node: Node, logins: Logins) -> None:
        self.calls, self._node, self._logins = calls, node, logins
        self._gateway, self._keeper = calls.gateway, calls.gateway.gatekeeper

    # -- The caller

    async def Login(self, request: pb.LoginRequest, context: RequestContext) -> pb.LoginResponse:
        token = await self._logins.login(self._gateway, context, request.user, request.password)
        return self._with_header(pb.LoginResponse(token=token))

    async def WhoAmI(self, request: pb.WhoAmIRequest, context: RequestContext) -> pb.WhoAmIResponse:
        del request
        if self._node.quorum_reachable():
            await self._keeper.catch_up()
        if context.credential.kind == "token":
            await self._keeper.require(context, ANY_USER)
        access = self._node.machine.access
        response = self._with_header(pb.WhoAmIResponse(mode=f"ACCESS_MODE_{access.mode.name}"))
        if (caller := self._keeper.caller(context)) is None:
            return response
        user = access.users.get(caller.user)
        roles = ("admin",) if user is None else user.roles  # the recovery token has no user
        response.user = caller.user
        response.roles.extend(roles)
        grants = dict.fromkeys(grant for role in roles for grant in access.grants_of(role))
        response.grants.extend(map(grant_message, grants))
        if user is not None and any(it.credential_id == caller.credential for it in user.tokens):
            response.token_id = caller.credential
        return response

    # -- Users and tokens

    def add_user(self, request: pb.AddUserRequest) -> CommandCall[pb.AddUserResponse]:
        roles, certificates = tuple(request.roles), tuple(request.certificate_names)
        return self._change(request, AddUser(request.name, roles, certificates))

    def update_user(self, request: pb.UpdateUserRequest) -> CommandCall[pb.UpdateUserResponse]:
        command = ChangeUser(
            request.name,
            enabled=request.enabled if request.HasField("enabled") else None,
            grant_roles=tuple(request.add_roles),
            revoke_roles=tuple(request.remove_roles),
            add_certificates=tuple(request.add_certificate_names),
            remove_certificates=tuple(request.remove_certificate_names),
        )
        return self._change(request, command)

    def remove_user(self, request: pb.RemoveUserRequest) -> CommandCall[pb.RemoveUserResponse]:
        return self._change(request, DeleteUser(request.name))

    def list_users(self, request: pb.ListUsersRequest) -> ReadCall[pb.ListUsersResponse]:
        def write(response: pb.ListUsersResponse, machine: StateMachine) -> None:
            users = machine.access.users
            later = (users[name] for name in sorted(users) if name > request.after)
            response.more = _fill_page(self._with_header(response).users, later, user_message)

        return ReadCall(write)

    async def SetPassword(
        self, request: pb.SetPasswordRequest, context: RequestContext
    ) -> pb.SetPasswordResponse:
        password: Password | None = None
        if request.HasField("password"):
            password = await self._logins.hash(context, request.password)
        command = ChangeUser(request.user, password=password, remove_password=password is None)
        response = pb.SetPasswordResponse()
        self._write(response, await self.calls.submit(self.calls.step_of(context), command))
        return response

    def create_token(self, request: pb.CreateTokenRequest) -> CommandCall[pb.CreateTokenResponse]:
        expires_unix_ms = 0
        if request.HasField("ttl_ms"):
            require(not_within("ttl_ms", request.ttl_ms, TOKEN_TTL_MAX_MS))
            expires_unix_ms = self._node.unix_ms() + request.ttl_ms
        token = TOKEN_PREFIX + secrets.token_hex(TOKEN_BYTES)

        def write(response: pb.CreateTokenResponse, answer: Answer | Denied) -> None:
            response.token_id = self.calls.result_of(response.header, answer, AccessResult).token_id
            response.token, response.expires_unix_ms = token, expires_unix_ms

        digest = token_digest(token.encode())
        return CommandCall(AddToken(request.user, digest, request.label, expires_unix_ms), write)

    def revoke_token(self, request: pb.RevokeTokenRequest) -> CommandCall[pb.RevokeTokenResponse]:
        return self._change(request, RevokeToken(request.token_id))

    # -- Roles

    def set_role(self, request: pb.SetRoleRequest) -> CommandCall[pb.SetRoleResponse]:
        return self._change(
            request, SetRole(request.name, _new_grants(request.name, request.grants))
        )

    def update_role(self, request: pb.UpdateRoleRequest) -> CommandCall[pb.UpdateRoleResponse]:
        added = _new_grants(request.name, request.add_grants)
        command = ChangeRole(request.name, added, grants_of(request.remove_grants))
        return self._change(request, command)

    def remove_role(self, request: pb.RemoveRoleRequest) -> CommandCall[pb.RemoveRoleResponse]:
        return self._change(request, DeleteRole(request.name))

    def list_roles(self, request: pb.ListRolesRequest) -> ReadCall[pb.ListRolesResponse]:
        def write(response: pb.ListRolesResponse, machine: StateMachine) -> None:
            access = machine.access
            roles = {name: access.grants_of(name) for name in (*access.roles, *BUILT_IN_ROLES)}
            later = (name for name in sorted(roles) if name > request.after)
            page = self._with_header(response).roles
            response.more = _fill_page(page, later, lambda name: role_message(name, roles[name]))

        return ReadCall(write)

    def check_access(self, request: pb.CheckAccessRequest) -> ReadCall[pb.CheckAccessResponse]:
        need = grant_of(request.right)
        require(access_refusal(SetRole(request.user or "?", (need,)), self.calls.requests))

        def write(response: pb.CheckAccessResponse, machine: StateMachine) -> None:
            if (user := machine.access.users.get(request.user)) is None:
                text = f"user {request.user!a} does not exist"
                raise CallError(Reason.USER_NOT_FOUND, Outcome.NOT_APPLIED, text)
            _fill_check(self._with_header(response), machine.access, user, need)

        return ReadCall(write)

    # -- The access mode

    async def SetAccessMode(
        self, request: pb.SetAccessModeRequest, context: RequestContext
    ) -> pb.SetAccessModeResponse:
        if (mode := _MODES.get(request.mode)) is None:
            raise no_choice("mode", pb.AccessMode.DESCRIPTOR, request.mode)
        # While the mode is OFF, a lagging node would not wait for the caller's new token.
        await self._gateway.view(context, lambda _: None)
        response = pb.SetAccessModeResponse()
        command = _identified(request, SetAccess(mode))
        self._write(response, await self.calls.submit(context, command))
        return response

    async def AccessStatus(
        self, request: pb.AccessStatusRequest, context: RequestContext
    ) -> pb.AccessStatusResponse:
        del request

        def view(machine: StateMachine) -> pb.AccessStatusResponse:
            access, now = machine.access, self._node.unix_ms()
            usable = (each for each in access.users.values() if each.is_usable(now))
            response = pb.AccessStatusResponse(
                mode=f"ACCESS_MODE_{access.mode.name}",
                users=len(access.users),
                admins=sorted(each.name for each in usable if access.rights_of(each).is_admin),
                obstacles=self._obstacles(context, machine),
            )
            return self._with_header(response)

        return await self._gateway.view(context, view)

    def _obstacles(self, context: RequestContext, machine: StateMachine) -> Iterable[str]:
        if machine.version < ACCESS_SINCE:
            yield "the cluster uses an older data format; see `kvraft upgrade`"
        if (rights := self._keeper.rights(context)) is None or not rights.is_admin:
            yield "this caller would lock itself out; use the credential of an administrator"
        if machine.access.mode is not Mode.ON:
            yield from (denied_error(each).message for each in self._node.access_obstacles())

    async def ListRefusals(
        self, request: pb.ListRefusalsRequest, context: RequestContext
    ) -> pb.ListRefusalsResponse:
        del request, context
        listed, dropped = self._keeper.refusals.listed()
        response = self._with_header(pb.ListRefusalsResponse(dropped=dropped))
        for each in listed:
            refusal = each.latest
            if response.ByteSize() > 8 * PAGE_BYTES:  # the keys of a refusal can be long
                response.dropped += each.count
                continue
            response.refusals.add(
                user=refusal.user,
                address=refusal.address,
                message=refusal.message,
                missing=None if refusal.missing is None else grant_message(refusal.missing),
                count=each.count,
            )
        return response

    # -- Quotas

    def set_quota(self, request: pb.SetQuotaRequest) -> CommandCall[pb.SetQuotaResponse]:
        if not request.HasField("quota"):
            raise invalid("the request must set the field `quota`")
        quota = request.quota
        max_keys = quota.max_keys if quota.HasField("max_keys") else None
        max_bytes = quota.max_bytes if quota.HasField("max_bytes") else None
        return self._change(request, SetQuota(quota.prefix, max_keys, max_bytes))

    def list_quotas(self, request: pb.ListQuotasRequest) -> ReadCall[pb.ListQuotasResponse]:
        def write(response: pb.ListQuotasResponse, machine: StateMachine) -> None:
            is_first = not request.HasField("after")
            later = (it for it in machine.quotas() if is_first or it.limit.prefix > request.after)
            response.more = _fill_page(self._with_header(response).quotas, later, quota_message)

        return ReadCall(write)

    def _change(self, request: Any, command: AccessCommand) -> CommandCall[Any]:
        return CommandCall(_identified(request, command), self._write)

    def _write(self, response: Any, answer: Answer | Denied) -> None:
        self.calls.result_of(response.header, answer, AccessResult)

    def _with_header(self, response: Response) -> Response:
        self._gateway.fill_header(response.header, self._gateway.revision)  # type: ignore[attr-defined]  # every response has one
        return response

    AddUser = Answering(add_user, pb.AddUserResponse)
    UpdateUser = Answering(update_user, pb.UpdateUserResponse)
    RemoveUser = Answering(remove_user, pb.RemoveUserResponse)
    ListUsers = Answering(list_users, pb.ListUsersResponse)
    CreateToken = Answering(create_token, pb.CreateTokenResponse)
    RevokeToken = Answering(revoke_token, pb.RevokeTokenResponse)
    SetRole = Answering(set_role, pb.SetRoleResponse)
    UpdateRole = Answering(update_role, pb.UpdateRoleResponse)
    RemoveRole = Answering(remove_role, pb.RemoveRoleResponse)
    ListRoles = Answering(list_roles, pb.ListRolesResponse)
    CheckAccess = Answering(check_access, pb.CheckAccessResponse)
    SetQuota = Answering(set_quota, pb.SetQuotaResponse)
    ListQuotas = Answering(list_quotas, pb.ListQuotasResponse)


def _identified(request: Any, command: AccessCommand) -> Command:
    if request.HasField("identity"):
        return Request(command, None, identity_of(request.identity), ())
    return command


def _fill_page(page: Any, items: Iterable[Item], convert: Callable[[Item], Message]) -> bool:
    """Add items to a repeated field until the page is full. Return whether more items follow."""
    size = 0
    for each in items:
        if size > PAGE_BYTES:
            return True
        page.append(message := convert(each))
        size += message.ByteSize()
    return False


def _new_grants(role: str, given: Sequence[pb.AccessGrant]) -> tuple[Grant, ...]:
    if role == ROOT and given:
        raise invalid(
            f"cannot give grants to the role {ROOT!r}, because it always confers the right admin, "
            "as in etcd; choose another name"
        )
    return grants_of(given)


def _fill_check(response: pb.CheckAccessResponse, access: Access, user: User, need: Grant) -> None:
    if not user.enabled:
        response.message = f"user {user.name!r} is disabled"
    elif (missing := access.rights_of(user).missing(need)) is not None:
        response.message = f"user {user.name!r} lacks the right {described(missing)}"
    else:
        response.allowed = True
        for role in user.roles:
            if grants := [each for each in access.grants_of(role) if _contributes(each, need)]:
                response.roles.append(role_message(role, grants))


def _contributes(grant: Grant, need: Grant) -> bool:
    """Return whether a grant covers a part of a needed right."""
    starts_in_time = need.end is None or grant.start < need.end
    ends_late_enough = grant.end is None or need.start < grant.end
    return grant.verb is Verb.ADMIN or (
        grant.verb is need.verb and starts_in_time and ends_late_enough
    )
