"""etcd's Lease service."""

from kvraft.api.calls import Calls
from kvraft.api.etcd.headers import Headers


class LeaseService:
    def __init__(self, calls: Calls, headers: Headers) -> None:
        self._calls, self._headers = calls, headers
