"""Reloads changed TLS files, and warns about expiring certificates and outdated lists."""

import asyncio
import logging
from collections.abc import Callable, Iterator, Mapping
from datetime import UTC, datetime
from typing import Final

from kvraft.net.revocation import Revocations
from kvraft.net.tls import Certificates, TlsError
from kvraft.problems import Code, Problem
from kvraft.scheduling.scheduler import Priority, Scheduler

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
            if each.list_trouble is not None:
                yield Code.REVOCATION_LIST_INVALID.of(detail=each.list_trouble)
        yield from self._due()
        yield from self._outdated()

    def _due(self) -> Iterator[Problem]:
        for why in filter(None, (each.without_grpc for each in self._used.values())):
            yield Code.TLS_UNUSABLE_FOR_GRPC.of(detail=why)
        now = datetime.now(UTC)
        first = {place: one for each in self._used.values() for place, one in each.first.items()}
        for place, found in first.items():
            if found.is_due(now):
                code = Code.CERTIFICATE_EXPIRING if found.end > now else Code.CERTIFICATE_EXPIRED
                yield code.of(certificate=place, date=found.end.date())
        for each in self._used.values():
            if each.is_revoked:
                yield Code.CERTIFICATE_REVOKED.of(certificate=each)

    def _outdated(self) -> Iterator[Problem]:
        now = datetime.now(UTC)
        for revocations in filter(None, (each.revocations for each in self._used.values())):
            due = min((it.next_update or now for it in revocations.lists), default=now)
            if due < now:
                yield Code.REVOCATION_LIST_OUTDATED.of(path=revocations.path, date=due.date())

    async def run(self, scheduler: Scheduler) -> None:
        """Poll the TLS files until cancelled."""
        self._log_problems()
        outdated: list[Problem] = []
        while self._used:
            logged, outdated = outdated, [*self._outdated()]
            for problem in outdated:
                if problem not in logged:
                    logger.warning("%s", problem)
            await asyncio.sleep(POLL_S)
            for each in self._used.values():
                if await _reloaded(each.refresh):
                    logger.info("reloaded the TLS certificate %s with its key and CA", each)
                    self._log_problems()
                if each.revocations is not None and await _reloaded(each.refresh_lists):
                    await _close_revoked(each.revocations, scheduler)
                    self._log_problems()

    def _log_problems(self) -> None:
        for problem in self._due():
            logger.warning("%s", problem)


async def _reloaded(refresh: Callable[[], bool]) -> bool:
    try:
        return await asyncio.to_thread(refresh)
    except TlsError as error:
        logger.warning("%s; the previously loaded files stay in use", error)
    except OSError as error:  # such as a lack of file descriptors; the next poll tries again
        logger.warning("cannot reload the TLS files: %s", error)
    return False


async def _close_revoked(revocations: Revocations, scheduler: Scheduler) -> None:
    """Close connections without a grace period, in which their streams would still get data."""
    count = 0
    for each in list(revocations.connections):
        await scheduler.pause(Priority.HANDSHAKE)
        if not each.transport.is_closing() and revocations.revoked_in(each.chain):
            each.transport.abort()
            count += 1
    logger.info("reloaded the revocation list %s; connections closed: %d", revocations.path, count)
