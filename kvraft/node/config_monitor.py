"""Checks periodically that the node's settings would still be valid at the next restart."""

import asyncio
import logging
from collections.abc import Callable, Iterator
from typing import Final

from kvraft.config import ConfigError
from kvraft.problems import Code, Problem

logger = logging.getLogger("kvraft")

POLL_S: Final = 10.0


class ConfigMonitor:
    def __init__(self, read: Callable[[], object]) -> None:
        """`read` loads the settings as at startup, and raises ConfigError if they are invalid."""
        self._read = read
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
            self._read()
        except ConfigError as error:
            return str(error)
        return ""
