"""The URLs of the members, for etcd's member list.

A node learns a member's client URLs from that member's handshake. It also stores them, so that it
can still list them after a restart while the member is down.
"""

import asyncio
import json
from contextlib import suppress
from functools import partial
from typing import Final

from kvraft.api.etcd.cluster import MemberDirectory, Urls
from kvraft.config.server import ServerConfig
from kvraft.consensus.interface import Consensus, Hello
from kvraft.consensus.transport.plane import TlsContexts
from kvraft.consensus.transport.probe import waiting_at
from kvraft.datadir.open_disk import OpenDisk
from kvraft.net.address import read_address
from kvraft.storage.errors import StorageError
from kvraft.storage.record import read_file, replace_file

POLL_S: Final = 1.0
_FILE: Final = "client_urls"
"""The file that stores the members' client URLs, in the snapshot directory."""
_FILE_KIND: Final = 0x55


def _url(address: object, *, has_tls: bool) -> str:
    return f"{'https' if has_tls else 'http'}://{address}" if address else ""


def client_urls(hello: Hello) -> list[str]:
    """Return the URLs at which a node serves the etcd API by gRPC and as JSON."""
    if hello.frontends is not None:
        has_tls, port = hello.frontends
        with suppress(ValueError):
            http = read_address(hello.endpoint)._replace(port=port) if port else None
            return [_url(hello.endpoint, has_tls=has_tls), _url(http, has_tls=has_tls)]
    return ["", ""]


class MemberUrls:
    def __init__(
        self, config: ServerConfig, disk: OpenDisk, consensus: Consensus, tls: TlsContexts | None
    ) -> None:
        """`tls` holds the certificates for peer connections."""
        self._disk, self._folder = disk.disk, disk.directory.snapshot_path
        self._consensus, self._name, self._tls = consensus, config.name, tls
        self._stored: dict[str, list[str]] = {}
        with suppress(StorageError):  # the file is only a cache
            path = f"{self._folder}/{_FILE}"
            self._stored = json.loads(read_file(self._disk, path, kind=_FILE_KIND))
        self.directory = MemberDirectory(self.urls, self._waiting_at)

    def urls(self) -> dict[str, Urls]:
        known, peer_url = self._client_urls(), partial(_url, has_tls=self._tls is not None)
        return {
            name: Urls(peer_url(address), *known.get(name, ()))
            for name, address in self._consensus.addresses().items()
        }

    def _client_urls(self) -> dict[str, list[str]]:
        members = self._consensus.addresses()
        stored = {name: urls for name, urls in self._stored.items() if name in members}
        return stored | {
            name: client_urls(it) for name, it in self._consensus.known_peers().items()
        }

    async def _waiting_at(self, address: str) -> str | None:
        own = self._consensus.known_peers()[self._name]
        return await waiting_at(read_address(address), own, self._tls)

    async def run(self) -> None:
        """Store the other members' client URLs whenever they have changed."""
        while True:
            await asyncio.sleep(POLL_S)
            others = {
                name: urls for name, urls in self._client_urls().items() if name != self._name
            }
            if others and others != self._stored:
                with suppress(StorageError):  # the next poll tries again
                    await asyncio.to_thread(self._store, others)
                    self._stored = others

    def _store(self, urls: dict[str, list[str]]) -> None:
        payload = json.dumps(urls, sort_keys=True).encode()
        replace_file(self._disk, self._folder, _FILE, kind=_FILE_KIND, payload=payload)
