"""Exchanges a user's name and password for a token, for kvraft's API and for etcd's."""

from collections.abc import Callable
from functools import partial

from kvraft.api.audit import OK, Event, outcome_of
from kvraft.api.context import RequestContext
from kvraft.api.errors import CallError
from kvraft.api.gateway import Gateway
from kvraft.api.limits import ServiceLimits
from kvraft.api.needs import PUBLIC
from kvraft.api.passwords import Passwords
from kvraft.core.access import Access
from kvraft.core.access_commands import Password
from kvraft.core.commands import Outcome, Reason
from kvraft.replica.credentials import Credential


class Logins:
    """Handles the passwords that one node receives."""

    def __init__(self, limits: ServiceLimits, on_password: Callable[[str], None]) -> None:
        """`on_password` gets the address of each client that has sent a password."""
        self._limits, self._on_password = limits, on_password
        self.passwords = Passwords()

    async def hash(self, context: RequestContext, password: str) -> Password:
        """Return the data to store for a new password; raise CallError if that is not possible."""
        self._on_password(context.caller)
        return await self.passwords.hash(password)

    async def login(
        self, gateway: Gateway, context: RequestContext, name: str, password: str
    ) -> str:
        """Return a token for a user's password, or for one of its tokens in place of the password.

        Raises CallError. Its reason is UNAUTHENTICATED if the name or the password is wrong.
        """
        self._on_password(context.caller)
        access = await gateway.view(context, lambda state: state.access, need=PUBLIC)
        # An unknown name is not logged, because it may be a password in the wrong field.
        record = partial(
            gateway.gatekeeper.audit.record,
            Event.LOGIN,
            user=name if name in access.users else "",
            address=context.caller,
            method=context.method,
        )
        try:
            token = await self._token(gateway, context, access, name, password)
        except BaseException as error:
            record(outcome_of(error))
            raise
        record(OK)
        return token

    async def _token(
        self, gateway: Gateway, context: RequestContext, access: Access, name: str, password: str
    ) -> str:
        def is_valid(token: bytes) -> bool:
            rights = gateway.gatekeeper.rights(
                context._replace(credential=Credential.of_token(token))
            )
            return rights is not None and rights.user == name

        if is_valid(password.encode()):
            return password
        user = access.users.get(name)
        known = user.password if user is not None and user.enabled else None
        stored = None if known is None else Password(known.salt, known.digest)
        wait_s = context.deadline(self._limits) - gateway.now()
        token = await self.passwords.verify(context.caller, name, password, stored, wait_s)
        if token is None or not is_valid(token):  # the user may have changed during the check
            text = "cannot log in, because the user name or the password is wrong"
            raise CallError(Reason.UNAUTHENTICATED, Outcome.NOT_APPLIED, text)
        return token.decode()
