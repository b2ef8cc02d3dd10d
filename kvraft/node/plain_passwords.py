"""Warns when a node receives passwords without TLS."""

import logging
from collections.abc import Iterator

from kvraft.api.access.passwords import source_of
from kvraft.problems import Code, Problem

logger = logging.getLogger("kvraft")


class PlainPasswords:
    """Logs a warning the first time that a password arrives without TLS.

    If such a password comes from another machine, the node's status reports a warning too.
    """

    def __init__(self, *, has_tls: bool) -> None:
        self._has_tls, self._is_logged = has_tls, False
        self._problem: Problem | None = None

    def on_password(self, caller: str) -> None:
        if self._has_tls or self._problem is not None:
            return
        problem, source = Code.PASSWORD_WITHOUT_TLS.of(address=caller), source_of(caller)
        if not (source.startswith("127.") or source == source_of("[::1]:0")):
            self._problem = problem
        if self._problem is not None or not self._is_logged:
            self._is_logged = True
            logger.warning("%s", problem)

    def problems(self) -> Iterator[Problem]:
        if self._problem is not None:
            yield self._problem
