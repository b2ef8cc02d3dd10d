"""Checks periodically that the node's settings would still be valid at the next restart."""

import asyncio
import logging
from collections.abc import Callable, Iterator
from typing import Final

from kvraft.config.server import ServerConfig
from kvraft.config.values import ConfigError
from kvraft.net.listener import BindError
from kvraft.net.tls import TlsError
from kvraft.node.exposure import UnprotectedError, require_protection
from kvraft.problems import Code, Problem

logger = logging.getLogger("kvraft")

POLL_S: Final = 10.0

type ReadSettings = Callable[[], ServerConfig | None]
"""Loads the settings as at startup, or raises ConfigError. A pipe is not read again: None."""


class ConfigMonitor:
    def __init__(self, running: ServerConfig, read: ReadSettings) -> None:
        self._running, self._read = running, read
        self._trouble = ""

    def problems(self) -> Iterator[Problem]:
        if self._trouble:
            yield Code.SETTINGS_INVALID.of(detail=self._trouble)

    async def run(self, pause_s: float = POLL_S) -> None:
        while True:
            await asyncio.sleep(pause_s)
            before, self._trouble = self._trouble, await asyncio.to_thread(self._check)
            if self._trouble and self._trouble != before:
                logger.warning("%s", next(self.problems()))

    def _check(self) -> str:
        try:
            if (config := self._read()) and config != self._running:
                require_protection(config)
        except (ConfigError, UnprotectedError, BindError, TlsError) as error:
            return str(error)
        return ""
