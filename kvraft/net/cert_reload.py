"""Reloads changed TLS files, and warns about expiring certificates."""

import asyncio
import logging
from collections.abc import Iterator, Mapping
from datetime import UTC, datetime
from typing import Final

from kvraft.net.tls import Certificates, TlsError
from kvraft.problems import Code, Problem

logger = logging.getLogger("kvraft")

POLL_S: Final = 0.5
"""Polling interval for the TLS files."""


class CertificateReloader:
    """Watches the TLS files that a node uses for client and peer connections."""

    def __init__(self, used: Mapping[str, Certificates | None]) -> None:
        self._used = {use: each for use, each in used.items() if each is not None}

    def ends(self) -> Mapping[str, datetime]:
        """Return the earliest certificate expiry time for client and for peer connections."""
        return {use: each.end for use, each in self._used.items() if each.end}

    def problems(self) -> Iterator[Problem]:
        """Yield the problems with the TLS files that need an operator."""
        for each in self._used.values():
            if each.trouble is not None:
                yield Code.TLS_FILES_INVALID.of(detail=each.trouble)
        yield from self._due()

    def _due(self) -> Iterator[Problem]:
        for why in filter(None, (each.without_grpc for each in self._used.values())):
            yield Code.TLS_UNUSABLE_FOR_GRPC.of(detail=why)
        now = datetime.now(UTC)
        first = {place: one for each in self._used.values() for place, one in each.first.items()}
        for place, found in first.items():
            if found.is_due(now):
                code = Code.CERTIFICATE_EXPIRING if found.end > now else Code.CERTIFICATE_EXPIRED
                yield code.of(certificate=place, date=found.end.date())

    async def run(self) -> None:
        """Poll the TLS files until cancelled. Reloaded files apply to new connections only."""
        self._tell()
        while self._used:
            await asyncio.sleep(POLL_S)
            for each in self._used.values():
                try:
                    if await asyncio.to_thread(each.refresh):
                        logger.info("reloaded the TLS certificate %s with its key and CA", each)
                        self._tell()
                except TlsError as error:
                    logger.warning("%s; the previously loaded files stay in use", error)

    def _tell(self) -> None:
        for problem in self._due():
            logger.warning("%s", problem)
