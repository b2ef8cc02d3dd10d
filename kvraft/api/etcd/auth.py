"""etcd's Auth service."""

from kvraft.api.calls import Calls
from kvraft.api.etcd.headers import Headers


class AuthService:
    def __init__(self, calls: Calls, headers: Headers) -> None:
        self._calls, self._headers = calls, headers
