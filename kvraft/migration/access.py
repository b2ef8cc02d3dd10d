"""The address and credentials of a store."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

import grpc


@dataclass(frozen=True, slots=True)
class Login:
    user: str
    password: str = field(repr=False)


@dataclass(frozen=True, slots=True)
class Access:
    """How to reach a store that serves etcd's API."""

    name: str
    """The store's name in messages."""
    endpoints: Sequence[str]
    credentials: grpc.ChannelCredentials | None = None
    login: Login | None = None
    metadata: Sequence[tuple[str, str]] = field(default=(), repr=False)
    token: str | None = field(default=None, repr=False)
    renew_token: Callable[[], str | None] | None = None
    """Returns the token to use after `token` was refused, for example because it expired."""
