"""Rate-limited logging for warnings that clients can trigger."""

import logging
import math
import time
from typing import Final

logger = logging.getLogger("kvraft")

LOG_S: Final = 60.0
"""Minimum interval between two log messages that have the same cause."""


class ThrottledLog:
    def __init__(self) -> None:
        self._logged_at: dict[str, float] = {}

    def warn(self, cause: str, text: str) -> None:
        """Log a warning unless one with the same `cause` was logged recently.

        Every cause is remembered permanently, so callers must use a small, fixed set of causes.
        """
        if (now := time.monotonic()) - self._logged_at.get(cause, -math.inf) >= LOG_S:
            self._logged_at[cause] = now
            logger.warning("%s", text)
