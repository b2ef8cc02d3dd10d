"""A node that finds its data damaged at the start: it sets the data aside, and rejoins.

It does so only if every other member answers as a voter, and has what was committed here. A node
with a damaged directory never answers so, so two members never give up their data at once.
"""

import asyncio
import logging
import secrets
from collections.abc import Collection, Mapping
from contextlib import closing, suppress
from typing import Final

from kvraft.config import ServerConfig
from kvraft.consensus.membership import PROTOCOL_MAX, PROTOCOL_MIN
from kvraft.consensus.port import Hello, HelloRefused
from kvraft.consensus.transport import PeerTransport
from kvraft.core.versions import NEWEST_VERSION
from kvraft.storage.directory import DamagedDirectory
from kvraft.storage.disk import OsDisk
from kvraft.storage.errors import REJOIN_ADVICE, DamagedFile, StorageError

logger = logging.getLogger("kvraft")

ROLL_CALL_S: Final = 5.0
"""Time for the other members to answer. Then the node ends, and its supervisor tries again."""
LEFT_ADVICE: Final = (
    "nothing was changed: start this node again once that is over. If a majority is damaged, save "
    "what their directories have together (`kvraft snapshot save --data-dir A --data-dir B`)"
)


def calls_for_rejoining(damage: DamagedFile) -> bool:
    """Return whether an empty directory helps; not, say, if the file is of a newer version."""
    return damage.what_to_do == REJOIN_ADVICE


def obstacle(
    directory: DamagedDirectory, others: Collection[str], heard: Mapping[str, Hello]
) -> str | None:
    """Return why the data must stay where it is, given the other members' HELLOs; or None."""
    if directory.stopped:
        return f"it had stopped because {directory.stopped}"
    if directory.lacks_bytes:
        return f"its disk lacks {(directory.lacks_bytes >> 20) + 1} MiB for a second copy"
    for name in others:
        if why := _no_voter(heard.get(name)):
            return f"{name} {why}"
    if len({directory.cluster_id, *(heard[name].cluster_id for name in others)} - {0}) > 1:
        return "the members that answer are of another cluster"
    shown = [each.committed.log_index for each in heard.values() if each.committed]
    if max(shown, default=0) < directory.committed_index:
        return f"no other member shows entry {directory.committed_index}, which was committed here"
    return None


def _no_voter(hello: Hello | None) -> str | None:
    if hello is None:
        return "does not answer"
    has_place = not hello.members or hello.is_disk(hello.members.get(hello.name))
    counts = hello.cluster_id and has_place and not hello.rejoining
    return None if counts else "has no data that counts"


class _RollCall:
    """A `LinkListener` that only collects HELLOs, as a node with an empty disk."""

    def __init__(self, config: ServerConfig) -> None:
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
            members=dict.fromkeys(config.peers, 0),
            cluster_name=config.cluster,
        )
        self.heard: dict[str, Hello] = {}
        self.news = asyncio.Event()

    def hello(self) -> Hello:
        return self._hello

    def check_hello(self, hello: Hello) -> HelloRefused | None:
        del hello
        return None

    def on_outbound_up(self, peer: str, ack: Hello) -> None:
        self.heard[peer] = ack
        self.news.set()

    def _ignore(self, *_: object, **__: object) -> None:
        """Nothing but the answer to a dial matters."""

    on_outbound_down = on_inbound_up = on_inbound_down = on_dial_failed = _ignore
    on_message = on_piece = on_writable = _ignore


async def give_up(config: ServerConfig, transport: PeerTransport, damage: DamagedFile) -> None:
    """Set the data aside; a StorageError says why that must not be done now."""
    others = [name for name in config.peers if name != config.name]
    roll_call = _RollCall(config)
    with closing(DamagedDirectory(OsDisk(), str(config.data_dir))) as directory:
        await transport.start(roll_call)
        with suppress(TimeoutError):
            async with asyncio.timeout(ROLL_CALL_S):
                while obstacle(directory, others, roll_call.heard):
                    await roll_call.news.wait()
                    roll_call.news.clear()
        await transport.close()
        why = obstacle(directory, others, roll_call.heard)
        if why is not None:
            raise StorageError(f"{damage.fact}; it cannot rejoin now, as {why}; {LEFT_ADVICE}")
        folder = directory.set_aside()
    logger.warning(
        "%s; its data is set aside in %s, and it gets that of the others; check its disk",
        damage.fact,
        folder,
    )
