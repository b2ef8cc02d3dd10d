"""Moves damaged data aside at startup, so that the node can rejoin and copy its peers' data.

This requires that all other voters report intact data, and that another node has the entries that
this node committed. A damaged node never reports intact data, so two members cannot discard their
data at the same time.
"""

import asyncio
import logging
import secrets
from collections.abc import Collection, Iterator, Mapping
from contextlib import closing, suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

from kvraft.config.server import ServerConfig
from kvraft.consensus.interface import Hello
from kvraft.consensus.membership.addresses import AddressBook
from kvraft.consensus.membership.lifecycle import PROTOCOL_MAX, PROTOCOL_MIN
from kvraft.consensus.transport.tcp import PeerTransport
from kvraft.core.format.versions import NEWEST_VERSION
from kvraft.net.address import Address, read_address
from kvraft.problems import Problem
from kvraft.storage.directory import DamagedDirectory
from kvraft.storage.disk import OsDisk
from kvraft.storage.errors import StorageError
from kvraft.storage.node_metadata import NodeMetadata, read_metadata
from kvraft.storage.set_aside import is_set_aside

logger = logging.getLogger("kvraft")

PROBE_TIMEOUT_S: Final = 5.0
"""How long a node that finds its data damaged at startup waits for its peers before it exits."""
LEFT_ADVICE: Final = (
    "nothing was changed, and the next start will try again. If a majority of the nodes is "
    "damaged, combine their data into a backup: kvraft snapshot save --data-dir A --data-dir B "
    "FILE"
)


def metadata_of(config: ServerConfig) -> NodeMetadata:
    """Return a data directory's node metadata, or empty metadata if it cannot be read."""
    try:
        return read_metadata(OsDisk(), str(config.data_dir))
    except StorageError:
        return NodeMetadata()


def other_members(name: str, known: Collection[str], hellos: Mapping[str, Hello]) -> list[str]:
    """Return the other members' names, from the newest member list that any peer has reported.

    If no peer has reported a list, use `known`, the names that this node knows locally.
    """
    configured = [each for each in hellos.values() if each.is_configured]
    newest = max(configured, key=lambda each: each.members_index, default=None)
    return sorted({*(known if newest is None else newest.members)} - {name})


def obstacles(
    directory: DamagedDirectory, others: Collection[str], hellos: Mapping[str, Hello]
) -> Iterator[str]:
    """Yield each reason why this node must not discard its damaged data yet."""
    if is_set_aside(Path(directory.path).name):
        yield "this folder holds damaged data that was set aside earlier; check --data-dir"
    if directory.stopped:
        yield f"the node had stopped because {directory.stopped}"
    if directory.lacks_bytes:
        yield (
            f"the disk needs {(directory.lacks_bytes >> 20) + 1} MiB more free space for a second "
            "copy of the data"
        )
    voters = [name for name in others if not is_learner(name, hellos)]
    for name in voters:
        if why := _no_voter(hellos.get(name)):
            yield f"{name} {why}"
    if len(voters) < 2:
        yield "the other members do not form a quorum without this node"
    if len({directory.cluster_id, *(each.cluster_id for each in hellos.values())} - {0}) > 1:
        yield "the responding members belong to another cluster"
    shown = [each.committed.log_index for each in hellos.values() if each.committed]
    if max(shown, default=0) < directory.committed_index:
        yield (
            f"no other member reports entry {directory.committed_index}, which this node had "
            "committed"
        )


def is_learner(name: str, hellos: Mapping[str, Hello]) -> bool:
    """Return whether a member is a learner, according to all responding members that list it.

    If any of them lists the member as a voter, it counts as a voter, because the others may not
    have received the log entry that promoted it.
    """
    if name in hellos and hellos[name].is_learner:
        return True
    listing = [each for each in hellos.values() if each.is_configured and name in each.members]
    return bool(listing) and all(name in each.learners for each in listing)


def _no_voter(hello: Hello | None) -> str | None:
    if hello is None:
        return "does not respond"
    if hello.is_copy:
        return "runs on a copy of its data directory, which may lack acknowledged writes"
    is_listed = not hello.members or hello.is_disk(hello.members.get(hello.name))
    counts = hello.cluster_id and is_listed and not hello.rejoining
    return None if counts else "is not a voter with valid data"


class _PeerProbe:
    """Connects to the peers only to read the state that they report in the handshake."""

    def __init__(self, config: ServerConfig, transport: PeerTransport) -> None:
        self._transport = transport
        metadata = metadata_of(config)
        self._book = AddressBook(config.name, config.addresses, metadata.given)
        self._book.recorded = metadata.addresses
        self._known = self._book.recorded or config.peers
        self._hello = Hello(
            cluster_id=0,
            origin=0,
            name=config.name,
            disk_id=secrets.randbits(63) | 1,
            boot_id=secrets.randbits(63) | 1,
            protocol_min=PROTOCOL_MIN,
            protocol_max=PROTOCOL_MAX,
            command_version=NEWEST_VERSION,
            endpoint=config.advertise,
            rejoining=True,
            members=dict.fromkeys((config.name, *self._known), 0),
            cluster_name=config.cluster,
        )
        self.hellos: dict[str, Hello] = {}
        self._reached_at: dict[str, str] = {}
        self.news = asyncio.Event()
        for peer in self.others():
            self._dial(peer)

    def others(self) -> list[str]:
        return other_members(self._hello.name, self._known, self.hellos)

    def member(self) -> Address | None:
        """Return the address of a reachable voter through which this node can join, or None."""
        found = (name for name, it in self.hellos.items() if it.is_configured and not it.is_learner)
        return next((read_address(self._reached_at[name]) for name in found), None)

    def _dial(self, peer: str) -> None:
        if address := self._book.address(peer):
            self._transport.dial_at(peer, address)

    @property
    def may_greet(self) -> bool:
        return True

    def hello(self) -> Hello:
        return self._hello

    def check_hello(self, hello: Hello) -> Problem | None:
        del hello
        return None

    def on_outbound_up(self, peer: str, ack: Hello, address: str) -> None:
        self.hellos[peer], self._reached_at[peer] = ack, address
        self.news.set()

    def on_inbound_up(self, peer: str, hello: Hello) -> None:
        """When a peer of the same cluster connects, open a connection to it to learn its state."""
        if peer in self.hellos:
            return
        if hello.cluster_id and any(
            hello.cluster_id == it.cluster_id for it in self.hellos.values()
        ):
            self._book.learn(peer, hello.address)
            self._dial(peer)

    def on_dial_failed(self, peer: str, address: str, refusal: Problem | None = None) -> None:
        del refusal
        self._book.failed(peer, address)
        self._dial(peer)

    def _ignore(self, *_: object, **__: object) -> None:
        """Do nothing. The probe of the peers needs only the events of outgoing connections."""

    on_outbound_down = on_inbound_down = on_introduced = _ignore
    on_message = on_piece = on_writable = _ignore


async def give_up(config: ServerConfig, transport: PeerTransport, damage: str) -> ServerConfig:
    """Move the damaged data aside, or raise StorageError if that is not safe now.

    Returns the settings with which the node rejoins the cluster. They name a member that has just
    responded, because the originally configured peers may no longer be members.
    """
    probe = _PeerProbe(config, transport)
    with closing(DamagedDirectory(OsDisk(), str(config.data_dir))) as directory:
        await transport.start(probe)
        with suppress(TimeoutError):
            async with asyncio.timeout(PROBE_TIMEOUT_S):
                while any(obstacles(directory, probe.others(), probe.hellos)):
                    await probe.news.wait()
                    probe.news.clear()
        await transport.close()
        if why := next(obstacles(directory, probe.others(), probe.hellos), None):
            raise StorageError(f"{damage}; the node cannot rejoin now, because {why}", LEFT_ADVICE)
        folder = directory.set_aside()
    logger.warning(
        "%s; the damaged data was set aside in %s, and the node will copy the data from the "
        "other members; check the disk",
        damage,
        folder,
    )
    member = probe.member()
    return replace(config, join=(member,) if member else config.join)
