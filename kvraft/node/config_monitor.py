"""Looks whether a running node's settings can still be read, as its next start will read them."""

import asyncio
import logging
from collections.abc import Callable, Iterator
from typing import Final

from kvraft.config import ConfigError
from kvraft.problems import Code, Problem

logger = logging.getLogger("kvraft")

POLL_S: Final = 10.0
"""Pause between two looks: nobody restarts a node within seconds of a mistake."""


class ConfigMonitor:
    """Warns of settings with which the node could not start again."""

    def __init__(self, read: Callable[[], object]) -> None:
        """`read` raises ConfigError if a start would."""
        self._read = read
        self._trouble = ""

    def problems(self) -> Iterator[Problem]:
        """Yield a warning if the settings have an error."""
        if self._trouble:
            yield Code.SETTINGS_INVALID.of(detail=self._trouble)

    async def run(self, pause_s: float = POLL_S) -> None:
        """Look again and again; ends only if cancelled."""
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
