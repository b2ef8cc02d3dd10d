"""Uses TLS files that have changed, and warns of certificates that end."""

import asyncio
import logging
from collections.abc import Iterator, Mapping
from datetime import UTC, datetime
from typing import Final

from kvraft.net.tls import Certificates, TlsError
from kvraft.problems import Code, Problem

logger = logging.getLogger("kvraft")

POLL_S: Final = 0.5
"""Pause between two looks at the TLS files."""


class CertificateReloader:
    """The certificates of one node, by their use: for clients or for peers."""

    def __init__(self, used: Mapping[str, Certificates | None]) -> None:
        self._used = {use: each for use, each in used.items() if each is not None}

    def ends(self) -> Mapping[str, datetime]:
        """Return when TLS ends to work for each use."""
        return {use: each.end for use, each in self._used.items() if each.end}

    def problems(self) -> Iterator[Problem]:
        """Yield what an operator must do about the files."""
        for each in self._used.values():
            if each.trouble is not None:
                yield Code.TLS_FILES_INVALID.of(detail=each.trouble)
        yield from self._due()

    def _due(self) -> Iterator[Problem]:
        """Yield what is wrong with the files in use."""
        for why in filter(None, (each.without_grpc for each in self._used.values())):
            yield Code.TLS_UNUSABLE_FOR_GRPC.of(detail=why)
        now = datetime.now(UTC)
        first = {place: one for each in self._used.values() for place, one in each.first.items()}
        for place, found in first.items():
            if found.is_due(now):
                code = Code.CERTIFICATE_EXPIRING if found.end > now else Code.CERTIFICATE_EXPIRED
                yield code.of(certificate=place, date=found.end.date())

    async def run(self) -> None:
        """Use files that have changed from the next connection on; ends only if cancelled."""
        self._tell()
        while self._used:
            await asyncio.sleep(POLL_S)
            for each in self._used.values():
                try:
                    if await asyncio.to_thread(each.refresh):
                        logger.info("%s and its key and CA are read again", each)
                        self._tell()
                except TlsError as error:
                    logger.warning("%s; what was read before stays in use", error)

    def _tell(self) -> None:
        for problem in self._due():
            logger.warning("%s", problem)
