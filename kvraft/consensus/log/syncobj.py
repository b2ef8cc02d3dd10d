"""The only module that imports PySyncObj: builds it, drives it and observes it.

SyncObj keeps nextIndex and matchIndex, the commit rule, vote granting and the apply loop. It is
driven only through its extension points (`transport=`, the journal, `doTick`), never through
name-mangled members. `test_pysyncobj_contract.py` tests the behaviour relied on here, so
`check_version` accepts only the tested version.

SyncObj reads two globals of its module, `monotonicTime` and `random`. They decide nothing in
production, because all of SyncObj's own timeouts are out of reach; the simulator patches both.
"""

import hashlib
import time
from collections.abc import Callable, Sequence
from functools import cache
from itertools import count
from pathlib import Path
from typing import Any, Final, NoReturn, Self

import pysyncobj.syncobj as library
from pysyncobj.config import SyncObjConf
from pysyncobj.node import Node
from pysyncobj.transport import Transport
from pysyncobj.version import VERSION

from kvraft.consensus.log.journal import Journal, snapshot_notice, wrap
from kvraft.consensus.settings import Timing

TESTED_VERSION: Final = "0.3.17"
TESTED_SHA256: Final = "e8bdf06797085d734df86e24ab4802fe87893dff77268565ec036f7ad4a1cfe4"

_NEVER_S: Final = 1e12
_ALWAYS_S: Final = -1.0
_UNLIMITED: Final = 1 << 60
FOLLOWER, CANDIDATE, LEADER = 0, 1, 2

# SyncObj's pipe would cost two file descriptors a node and two system calls a command, to wake a
# poller that does not exist. SyncObj reads this setting again at each command.
library.PIPE_NOTIFIER_ENABLED = False

# Its own clock is a function in Python, which it calls two dozen times for an entry.
library.monotonicTime = time.monotonic


class UntestedLibraryError(Exception):
    """The installed PySyncObj is not the one whose behaviour the guards were tested against."""


class PeerNode(int, Node):  # type: ignore[misc]  # the library carries no types
    """A node as SyncObj sees it: a number with a name.

    SyncObj looks nodes up a dozen times for an entry, which numbers make cheap. It sends to its
    peers in the order of a set, which is the same for small numbers in every process.
    """

    def __new__(cls, number: int, name: str) -> Self:
        """Return node `number`; equal numbers are the same node."""
        del name
        return super().__new__(cls, number)

    def __init__(self, number: int, name: str) -> None:
        del number
        Node.__init__(self, name)


class _Machine(library.SyncObj):  # type: ignore[misc]  # the library carries no types
    """SyncObj with one replicated method, whose number in every command is 0."""

    def __init__(self, on_entry: Callable[[bytes], None], *args: Any, **kwargs: Any) -> None:
        self._on_entry = on_entry
        super().__init__(*args, **kwargs)

    @library.replicated  # type: ignore[untyped-decorator]  # the library carries no types
    def entry(self, payload: bytes) -> None:
        self._on_entry(payload)


class _Outlet(Transport):  # type: ignore[misc]  # the library carries no types
    """SyncObj's transport: passes on what SyncObj sends, and delivers messages to it."""

    def __init__(self, send: Callable[[str, dict[str, Any]], bool]) -> None:
        super().__init__(None, None, None)
        self._forward = send

    def send(self, node: Node, message: dict[str, Any]) -> bool:
        return self._forward(node.id, message)

    def deliver(self, node: Node | None, message: dict[str, Any]) -> None:
        self._onMessageReceived(node, message)

    def serve(self, node: Node) -> None:
        """Have SyncObj send its log to a node that it does not count, once that is connected."""
        self._onReadonlyNodeConnected(node)
        self._onNodeDisconnected(node)

    def connected(self, node: Node) -> None:
        self._onNodeConnected(node)

    def disconnected(self, node: Node) -> None:
        self._onNodeDisconnected(node)


class NoPoller:
    """Replaces SyncObj's poller, which would make a needless system call in each tick."""

    def subscribe(self, descr: object, callback: object, mask: object) -> NoReturn:
        """Fail: SyncObj has no sockets here, and its pipe is off."""
        raise UntestedLibraryError(f"SyncObj wants to wait for {descr}: {callback}, {mask}")

    def unsubscribe(self, descr: object) -> None:
        """Do nothing, as nothing was subscribed."""

    def poll(self, timeout: float) -> None:
        """Return at once; there is nothing to wait for."""


@cache  # the module cannot change, and the simulator starts nodes often
def check_version(source: Path | None = None, version: str = VERSION) -> None:
    """Raise UntestedLibraryError unless PySyncObj is byte for byte the tested one."""
    path = source or Path(library.__file__)
    digest = hashlib.sha256(path.read_bytes()).hexdigest()
    if version != TESTED_VERSION or digest != TESTED_SHA256:
        raise UntestedLibraryError(
            f"pysyncobj {version} (sha256 of syncobj.py {digest[:12]}) is installed; kvraft is "
            f"tested with {TESTED_VERSION} ({TESTED_SHA256[:12]}) only: "
            f"pip install --force-reinstall pysyncobj=={TESTED_VERSION}"
        )


class SyncObjNode:
    """One SyncObj instance.

    An exception from it is fatal to the node, because its change may be half done.
    """

    def __init__(
        self,
        name: str,
        journal: Journal,
        timing: Timing,
        *,
        send: Callable[[str, dict[str, Any]], bool],
        on_entry: Callable[[bytes], None],
        on_state: Callable[[int, int], None],
    ) -> None:
        check_version()
        self._numbers = count(1)
        self._nodes: dict[str, PeerNode] = {}
        self._journal = journal
        self._snapshot_node = PeerNode(next(self._numbers), "(snapshot)")
        self._quorum = PeerNode(next(self._numbers), "(quorum)")
        self._outlet = _Outlet(send)
        self.state = FOLLOWER
        self._on_state = on_state
        self._configuration = _configuration(timing, self._state_changed)
        self._send_pause = timing.tick_ms / 1000
        self._poll_interval_s = timing.heartbeat_ms / 1000
        self.pressing = False
        """Whether a majority has voted for this node, or holds what is not committed yet."""
        self._commands = False  # whether there are commands to append
        # Whether a next index was set; whether SyncObj may still have to send.
        self._moved = self._sending = False
        self._send_until = self._poll_at = 0.0
        self._machine = self._build(name, on_entry)

    def add(self, peer: str) -> None:
        """Make a peer known, for good; nothing is sent to it before it is `connected`."""
        if peer not in self._nodes:
            self._nodes[peer] = PeerNode(next(self._numbers), peer)
            self._outlet.serve(self._nodes[peer])

    def _build(self, name: str, on_entry: Callable[[bytes], None]) -> _Machine:
        asked: list[object] = []

        def create_journal(path: object) -> Journal:
            asked.append(path)
            return self._journal

        def create_poller(kind: object) -> NoPoller:
            asked.append(kind)
            return NoPoller()

        original = library.createJournal, library.createPoller
        library.createJournal, library.createPoller = create_journal, create_poller
        try:
            machine = _Machine(
                on_entry,
                PeerNode(0, name),
                [self._quorum],
                conf=self._configuration,
                transport=self._outlet,
            )
        finally:
            library.createJournal, library.createPoller = original
        if asked != [None, "auto"]:
            raise UntestedLibraryError(
                f"SyncObj did not take the journal and the poller given to it: {asked}"
            )
        if machine.raftCommitIndex != self._journal.commit:
            raise UntestedLibraryError("SyncObj starts with another commit index than it was given")
        if machine.raftCurrentTerm != self._journal.vote.term:
            raise UntestedLibraryError("SyncObj starts in another term than its journal says")
        if machine._methodToID.get("entry_v0") != 0:  # noqa: SLF001 (its decorators use it too)
            raise UntestedLibraryError("SyncObj numbers replicated methods in another way")
        return machine

    # -- state
    @property
    def is_leader(self) -> bool:
        return self.state == LEADER

    @property
    def is_candidate(self) -> bool:
        return self.state == CANDIDATE

    @property
    def term(self) -> int:
        return self._journal.vote.term  # equal to SyncObj's own term, as it records each change

    @property
    def commit(self) -> int:
        # Equal to SyncObj's own commit index, as it reports each change.
        return self._journal.commit

    @property
    def applied(self) -> int:
        index: int = self._machine.raftLastApplied
        return index

    @property
    def behind(self) -> bool:
        """Whether committed entries wait to be applied."""
        return bool(self._machine.raftLastApplied < self._journal.commit)

    def tick(self) -> None:
        """Let SyncObj commit, apply and send; never waits."""
        commands, self._commands = self._commands, False
        begun = library.monotonicTime() if commands else 0.0
        self.pressing = False
        # Send what was appended at once. Without new commands, SyncObj would look for entries to
        # send after applying too, in vain: half of all its looking.
        self._configuration.appendEntriesUseBatch = not commands
        self._machine.doTick(0.0)
        # SyncObj stops taking commands after one pause between sends, so a longer tick may have
        # left some.
        if commands and library.monotonicTime() - begun >= self._send_pause:
            self._commands = True

    def tick_if_needed(self, now: float) -> bool:
        """Tick, if SyncObj has anything to do; return whether more is to be applied at once.

        It acts on commands, on votes, on entries that may commit and on committed ones to apply.
        After a peer's position has changed, a leader sends only once a pause since its last send is
        over, so it is ticked until then, and in any case once a heartbeat.
        """
        leads = self.state == LEADER
        if leads and self._moved:
            self._moved, self._sending, self._send_until = False, True, now + self._send_pause
        if not (
            self.pressing
            or self._commands
            or self.behind
            or (leads and (self._sending or now >= self._poll_at))
        ):
            return False
        self._poll_at = now + self._poll_interval_s
        self.tick()
        if now > self._send_until:
            self._sending = False
        return self.behind

    # -- actions of this node
    def propose(self, payload: bytes) -> bytes:
        """On the leader, have a payload appended at the next tick; return its command.

        The journal will get this very object, by which the proposal is recognised.
        """
        command = wrap(payload)
        self._commands = True
        self._machine._applyCommand(command, None)  # noqa: SLF001 (the decorator's)
        return command

    def campaign(self) -> None:
        """Campaign in the next term, by delivering a TimeoutNow message to SyncObj."""
        leader = self._machine._getLeader()  # noqa: SLF001 (public by use; None == None passes)
        self._outlet.deliver(leader, {"type": "timeout_now", "term": self.term})
        self._outlet.connected(self._quorum)  # SyncObj campaigns only while somebody is connected
        self.tick()
        self._outlet.disconnected(self._quorum)

    def adopt_term(self, term: int) -> None:
        """Adopt a higher term as follower, by a vote request that SyncObj must refuse."""
        message = {"type": "request_vote", "last_log_index": 0, "last_log_term": -1}
        self._outlet.deliver(self._quorum, {**message, "term": term})

    def resign(self) -> None:
        """Step down in this term, by making SyncObj's own check for a lost majority fail."""
        self._configuration.leaderFallbackTimeout = _ALWAYS_S
        try:
            self.tick()
        finally:
            self._configuration.leaderFallbackTimeout = _NEVER_S

    # -- messages from peers
    def request_vote(self, peer: str, term: int, last_index: int, last_term: int) -> None:
        self._outlet.deliver(
            self._nodes[peer],
            {
                "type": "request_vote",
                "term": term,
                "last_log_index": last_index,
                "last_log_term": last_term,
            },
        )

    def elected(self, term: int) -> None:
        """Tell SyncObj that a majority has voted for this node."""
        self.pressing = True
        self._outlet.deliver(self._quorum, {"type": "response_vote", "term": term})

    def append(
        self,
        peer: str,
        term: int,
        previous: tuple[int, int],
        entries: Sequence[tuple[bytes, int, int]],
        commit: int,
    ) -> None:
        self._outlet.deliver(
            self._nodes[peer],
            {
                "type": "append_entries",
                "term": term,
                "commit_index": commit,
                "entries": entries,
                "prevLogIdx": previous[0],
                "prevLogTerm": previous[1],
            },
        )

    def snapshot_piece(self, peer: str, term: int, commit: int) -> None:
        """Deliver part of a snapshot as SyncObj's own protocol would; only tests do this."""
        message = {"type": "append_entries", "serialized": None, "commit_index": commit}
        self._outlet.deliver(self._nodes[peer], {**message, "term": term})

    def held(self, index: int) -> None:
        """Tell SyncObj that a majority holds this log up to `index`."""
        if index > self.commit:
            self.pressing = True
        self._position(self._quorum, index + 1, reset=False, success=True)

    def next_index(self, peer: str, index: int) -> None:
        """Set the next entry to send to the peer; says nothing about its match."""
        self._moved = True
        self._position(self._nodes[peer], index, reset=True, success=False)

    def _position(self, node: Node, index: int, *, reset: bool, success: bool) -> None:
        message = {"type": "next_node_idx", "next_node_idx": index}
        message |= {"reset": reset, "success": success}
        self._outlet.deliver(node, message)

    def connected(self, peer: str) -> None:
        self._moved = True
        self._outlet.connected(self._nodes[peer])

    def disconnected(self, peer: str) -> None:
        self._outlet.disconnected(self._nodes[peer])

    def load(self, index: int, term: int, commit: int = 0) -> bool:
        """Tell SyncObj that the state holds all up to (index, term); return whether it agrees.

        SyncObj reads this from a pickle, which is made here. The journal must already be aligned.
        `commit`: the log is committed up to here, if that is more.
        """
        known = max(index, commit)
        message = {"type": "append_entries", "term": self.term, "commit_index": known}
        notice = (snapshot_notice(index, term), True, True)
        with self._journal.adopting():
            self._outlet.deliver(self._snapshot_node, {**message, "serialized": notice})
        return self.applied == index

    def _state_changed(self, old: int, new: int) -> None:
        self.state = new
        self._on_state(old, new)


def _configuration(timing: Timing, on_state: Callable[[int, int], None]) -> SyncObjConf:
    return SyncObjConf(
        autoTick=False,
        appendEntriesUseBatch=True,  # see `SyncObjNode.tick`
        appendEntriesPeriod=timing.tick_ms / 1000,  # pause between two looks for entries to send
        appendEntriesBatchSizeBytes=_UNLIMITED,  # it splits large entries wrongly
        raftMinTimeout=_NEVER_S,  # `elections` decides when to campaign
        raftMaxTimeout=2 * _NEVER_S,
        connectionTimeout=3 * _NEVER_S,
        leaderFallbackTimeout=_NEVER_S,  # see `SyncObjNode.resign`
        commandsWaitLeader=False,
        commandsQueueSize=0,
        useFork=False,
        logCompactionMinEntries=_UNLIMITED,  # `snapshots` replaces its snapshots
        logCompactionMinTime=_NEVER_S,
        dynamicMembershipChange=False,  # `membership` replaces it
        onStateChanged=on_state,
    )
