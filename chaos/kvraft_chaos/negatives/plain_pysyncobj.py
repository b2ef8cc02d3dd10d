"""A negative control: a node that uses the unmodified Raft library PySyncObj for consensus.

A chaos run must detect that library's consistency bugs. `python -m
kvraft_chaos.negatives.plain_pysyncobj` takes the options of `kvraft serve`.
"""

import functools
import sys
import zlib
from collections.abc import Callable, Collection, Mapping, Sequence
from pathlib import Path
from typing import Any, Final, NoReturn
from unittest.mock import patch

from pysyncobj import SyncObj, SyncObjConf, replicated
from pysyncobj.config import FAIL_REASON
from pysyncobj.node import Node, TCPNode
from pysyncobj.transport import TCPTransport

import kvraft.node.server
from kvraft.cli.admin.serve import main
from kvraft.config.server import ServerConfig
from kvraft.consensus.interface import (
    Application,
    Applied,
    BarrierDone,
    ConsensusStatus,
    EntriesGoneError,
    Failure,
    Hello,
    LinkListener,
    Listed,
    LogReader,
    NotHandedOver,
    PeerStatus,
    ProposeDone,
    Role,
    Runtime,
    ServingFloor,
    SnapshotSink,
    TransferDone,
)
from kvraft.core.format.versions import NEWEST_VERSION
from kvraft.net.address import Address
from kvraft.node.driver import Driver, Engine, Transport
from kvraft.problems import Problem

# -- PySyncObj's node, transport and replicated object


JOURNAL: Final = "pysyncobj.journal"
RECONNECT_S: Final = 0.2
"""PySyncObj's reconnect interval. Its default of 5 s would take up most of a run."""
NEVER: Final = 1 << 60
MESSAGE: Final = "application"


class PlainPeer(TCPNode):  # type: ignore[misc]  # the library carries no types
    """A PySyncObj node that is identified by its own address, but dialed through a proxy."""

    def __init__(self, address: str, dialled: str) -> None:
        super().__init__(address)
        self._dialled = TCPNode(dialled)

    @property
    def ip(self) -> str:
        return str(self._dialled.ip)

    @property
    def port(self) -> int:
        return int(self._dialled.port)


class PlainTransport(TCPTransport):  # type: ignore[misc]  # the library carries no types
    """PySyncObj's transport, extended to carry client requests that are forwarded to the leader."""

    on_message: Callable[[str, bytes], None]
    on_lost: Callable[[str], None]

    def _onMessageReceived(self, node: Node, message: dict[str, Any]) -> None:  # noqa: N802
        if message["type"] == MESSAGE:
            self.on_message(node.id, message["payload"])
        else:
            super()._onMessageReceived(node, message)

    def _onNodeDisconnected(self, node: Node) -> None:  # noqa: N802
        super()._onNodeDisconnected(node)
        self.on_lost(node.id)


class PlainMachine(SyncObj):  # type: ignore[misc]  # the library carries no types
    """A PySyncObj object whose only replicated method applies a kvraft log entry."""

    on_entry: Callable[[int, bytes], object]

    @replicated  # type: ignore[untyped-decorator]  # the library carries no types
    def entry(self, payload: bytes) -> tuple[int, object]:
        index = self.raftLastApplied + 1
        return index, self.on_entry(index, payload)


def configuration(journal: Path, listen: str) -> SyncObjConf:
    """Return PySyncObj's defaults, with a journal, fast reconnects and no log compaction."""
    return SyncObjConf(
        autoTick=False,  # the node's event loop calls doTick
        bindAddress=listen,
        journalFile=str(journal),
        connectionRetryTime=RECONNECT_S,
        logCompactionMinEntries=NEVER,
        logCompactionMinTime=NEVER,
    )


# -- An adapter from plain PySyncObj to kvraft's consensus interface
# Only the consensus layer is replaced, so a run finds exactly the bugs that kvraft's own consensus
# layer prevents. PySyncObj is configured more safely than is typical: the journal is on disk, log
# compaction (which can lose data) is off, followers read through the log, and callers are notified
# when leadership is lost. The leader reads its local state, because PySyncObj offers no other kind
# of read.


PROTOCOL: Final = 1
NOT_APPLIED: Final = frozenset(
    {
        FAIL_REASON.QUEUE_FULL,
        FAIL_REASON.MISSING_LEADER,
        FAIL_REASON.NOT_LEADER,
        FAIL_REASON.REQUEST_DENIED,
    }
)
"""The PySyncObj errors that guarantee that a command was not applied. After any other error, the
command's outcome is unknown.
"""


class _NoSnapshot:
    """A snapshot writer that discards its data.

    These nodes need no snapshots, because PySyncObj's log compaction can lose data and is disabled.
    """

    has_failed = False

    def write(self, block: bytes) -> None:
        """Ignore the block."""

    def backlog_bytes(self) -> int:
        return 0

    def commit(self, done: Callable[[], None]) -> None:
        """Report completion without storing a snapshot."""
        done()

    def abort(self) -> None:
        """Do nothing."""


class PlainEngine:
    """Implements kvraft's consensus interface with the unmodified PySyncObj library."""

    round_trip_s = 0.0

    def __init__(self, config: ServerConfig, endpoint: str, runtime: Runtime) -> None:
        self._name, self._endpoint = config.name, endpoint
        self._runtime = runtime
        self._application: Application
        self._names = {str(address): name for name, address in config.peers.items()}
        self._nodes = {
            name: PlainPeer(str(address), str(config.dial.get(name, address)))
            for name, address in config.peers.items()
        }
        self._waiting: dict[object, Callable[[Failure], None]] = {}
        self._stood: tuple[Role, str | None, int] = (Role.FOLLOWER, None, -1)
        self._peers = sorted(config.peers.keys() - {config.name})
        self._machine = self._build(config)

    def _build(self, config: ServerConfig) -> PlainMachine:
        made: list[PlainTransport] = []

        def transport(*given: Any) -> PlainTransport:
            made.append(PlainTransport(*given))
            made[0].on_message = self._on_message
            made[0].on_lost = lambda node_id: self._application.on_peer_lost(self._names[node_id])
            return made[0]

        machine = PlainMachine(
            self._nodes[config.name],
            [self._nodes[peer] for peer in self._peers],
            conf=configuration(config.data_dir / JOURNAL, str(config.peer_listen)),
            transportClass=transport,
        )
        machine.on_entry = self._apply
        self._transport = made[0]
        return machine

    def propose(self, payload: bytes, done: ProposeDone) -> None:
        """Propose an entry. PySyncObj calls back when this node has applied the entry."""

        def on_result(result: tuple[int, object] | None, error: int) -> None:
            if self._waiting.pop(on_result, None) is None:
                return
            if result is not None and error == FAIL_REASON.SUCCESS:
                done(Applied(*result))
            elif error in NOT_APPLIED:
                done(Failure.NOT_LEADER)
            else:
                done(Failure.LEADERSHIP_LOST)

        self._waiting[on_result] = done
        self._machine.entry(payload, callback=on_result)

    def read_barrier(self, done: BarrierDone) -> None:
        """Call `done` when a read may be served.

        The leader does so immediately, without a quorum. A follower first replicates an empty
        entry.
        """
        if self.role is Role.LEADER:
            done(None)
            return
        if self._leader is None:
            done(Failure.NO_QUORUM)
            return

        def seen(_result: object, error: int) -> None:
            if self._waiting.pop(seen, None) is not None:
                done(None if error == FAIL_REASON.SUCCESS else Failure.NO_QUORUM)

        self._waiting[seen] = done
        self._machine.entry(b"", callback=seen)

    def has_recent_quorum(self) -> bool:
        return self.quorum_reachable()

    def quorum_reachable(self) -> bool:
        """Whether PySyncObj knows a leader. An isolated leader steps down only after 30 s."""
        return self._leader is not None

    def send_to_peer(self, peer: str, payload: bytes, *, bulk: bool = False) -> bool:
        del bulk
        return bool(self._transport.send(self._nodes[peer], {"type": MESSAGE, "payload": payload}))

    def status(self) -> ConsensusStatus:
        machine = self._machine
        return ConsensusStatus(
            name=self._name,
            role=self.role,
            term=self.term,
            leader=self._leader,
            commit_index=machine.raftCommitIndex,
            applied_index=machine.raftLastApplied,
            last_index=machine.getStatus()["log_len"],
            durable_index=0,
            snapshot_index=0,
            peers=tuple(
                PeerStatus(peer, machine.isNodeConnected(self._nodes[peer]), 0, None)
                for peer in self._peers
            ),
            disk_id=self._hello(self._name).disk_id,
        )

    @property
    def role(self) -> Role:
        """The node's Raft role. A candidate is reported as a follower."""
        leads = self._machine._isLeader()  # noqa: SLF001 (public by use)
        return Role.LEADER if leads else Role.FOLLOWER

    @property
    def term(self) -> int:
        return int(self._machine.raftCurrentTerm)

    @property
    def _leader(self) -> str | None:
        node = self._machine._getLeader()  # noqa: SLF001 (public by use)
        return None if node is None else self._names[node.id]

    def known_peers(self) -> Mapping[str, Hello]:
        """Return made-up handshake data for each node, because PySyncObj has no peer handshake."""
        return {name: self._hello(name) for name in self._nodes}

    def set_configuration(self, members: Sequence[Listed], *, is_recorded: bool) -> None:
        """Do nothing: the members never change."""

    def addresses(self) -> Mapping[str, str]:
        """Return an empty mapping, so that no member addresses are written to the Raft log."""
        return {}

    def set_members(
        self, cluster_id: int, disks: Mapping[str, int], version: int = 0, name: str = ""
    ) -> None:
        """Do nothing: the members come from the command line."""

    def transfer_leadership(self, to: str | None, done: TransferDone) -> None:
        del to
        done(NotHandedOver("plain PySyncObj is not asked to"))

    def successor(self) -> None:
        """Return None, because these nodes do not transfer leadership."""

    serving_floor = ServingFloor(is_caught_up=True)

    @property
    def may_greet(self) -> bool:
        return True

    def raise_floor(self, index: int, **_flags: bool) -> None:
        """Do nothing, because these nodes serve reads regardless of how stale their state is."""

    def disk_usage(self) -> None:
        """Return None, because these nodes do not watch their disks."""

    def awaited_disk_bytes(self) -> int:
        return 0

    def keep_disk_free(self, size: int) -> None:
        """Do nothing."""

    def log_reader(self) -> LogReader:
        raise EntriesGoneError("PySyncObj manages its own log")

    def keep_log(self, limit_bytes: int) -> None:
        """Do nothing, because PySyncObj manages its own log."""

    def storing_peers(self) -> Mapping[str, int]:
        """Return the connected peers, because PySyncObj knows nothing about their disks."""
        return {peer.name: 0 for peer in self.status().peers if peer.connected}

    def lagging_followers(self) -> Mapping[str, int]:
        """Return no followers, because PySyncObj does not report replica lag."""
        return {}

    def begin_snapshot(self) -> tuple[int, SnapshotSink]:
        """Return a snapshot writer that discards its data."""
        return 0, _NoSnapshot()

    def connect(self, application: Application) -> None:
        self._application = application

    def start(self) -> None:
        """Do nothing, because PySyncObj replays its journal from the first entry by itself."""

    def stop(self) -> None:
        """Do nothing, because PySyncObj works only during a tick."""

    def continue_applying(self) -> bool:
        """Return False, because no workload has a command that is applied in several steps."""
        return False

    def bootstrap(self, without: Collection[str]) -> str:
        del without
        return "plain PySyncObj needs no bootstrap"

    def confirm_move(self) -> str:
        return "plain PySyncObj does not detect a moved data directory"

    def hello(self) -> Hello:
        return self._hello(self._name)

    def on_message(self, *_arguments: Any, **_options: Any) -> NoReturn:
        """Fail, because only kvraft's peer transport calls this method and those below."""
        raise AssertionError("plain PySyncObj does not use kvraft's peer transport")

    check_hello = on_introduced = on_piece = on_writable = on_dial_failed = on_message
    on_outbound_up = on_outbound_down = on_inbound_up = on_inbound_down = on_message

    def tick(self) -> None:
        self._machine.doTick(0.0)
        stands = self.role, self._leader, self.term
        if stands == self._stood:
            return
        self._stood = role, leader, term = stands
        waiting, self._waiting = self._waiting, {}
        for done in waiting.values():
            done(Failure.LEADERSHIP_LOST)
        if role is Role.LEADER:
            self._runtime.event(f"leads term {term}")
            self._machine.entry(b"", callback=functools.partial(self._own_entry, term))
        else:
            self._application.on_following(leader, term, "PySyncObj says so")

    def on_durable(self, sequence: int) -> None:
        """Ignore the notification that a log write is durable, because kvraft's log is not used."""

    def _apply(self, index: int, payload: bytes) -> object:
        return self._application.apply(index, payload) if payload else None

    def _own_entry(self, term: int, _result: object, error: int) -> None:
        if error == FAIL_REASON.SUCCESS and (Role.LEADER, term) == (self.role, self.term):
            self._application.on_leading(term)

    def _on_message(self, node_id: str, payload: bytes) -> None:
        self._application.on_peer_message(self._names[node_id], payload)

    def _hello(self, name: str) -> Hello:
        return Hello(
            cluster_id=0,
            origin=0,
            name=name,
            disk_id=zlib.crc32(name.encode()) or 1,
            boot_id=1,
            protocol_min=PROTOCOL,
            protocol_max=PROTOCOL,
            command_version=NEWEST_VERSION,
            endpoint=self._endpoint if name == self._name else "",
        )


class NoPeerPlane:
    """A no-op replacement for kvraft's peer transport, because PySyncObj uses its own."""

    counters: Mapping[str, int] = {}

    def __init__(self, address: Address) -> None:
        """`address` is the peer address on which PySyncObj listens."""
        self.address = address

    async def start(self, consensus: LinkListener) -> None:
        """Do nothing."""

    def send(self, peer: str, message: bytes, *, bulk: bool) -> bool:
        """Fail, because these nodes must not send messages through kvraft's transport."""
        raise AssertionError(f"{len(message)} bytes for {peer} (bulk: {bulk})")

    def flush(self) -> None:
        """Do nothing."""

    def forget(self, peer: str, *_more: Any, **_options: Any) -> None:
        """Raise an error, because PySyncObj manages the peer connections and this must not be
        called.
        """
        raise AssertionError(f"a connection to {peer} was changed")

    reset = dial_at = dial_now = forget

    def corked[T](self, work: Callable[[T], None], argument: T) -> None:
        """Call the function directly, because this transport has no outgoing messages to batch."""
        work(argument)

    def failures(self) -> list[Problem]:
        """Return no failures, because PySyncObj does not report unreachable peers."""
        return []

    async def close(self) -> None:
        """Do nothing."""


class PlainServer(kvraft.node.server.Server):
    """kvraft's server, with its consensus engine and peer transport replaced."""

    def _build_engine(self, _memory_limit: int, driver: Driver) -> Engine:
        return PlainEngine(self._config, self._config.advertise, driver)

    def _build_transport(self) -> Transport:
        return NoPeerPlane(self._config.peers[self._config.name])


if __name__ == "__main__":
    with patch.object(kvraft.node.server, "Server", PlainServer):
        sys.exit(main(sys.argv[1:]))
