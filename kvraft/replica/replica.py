"""One node's behaviour, without I/O: takes requests, proposes commands, and applies the log."""

from collections.abc import Callable, Collection, Iterable, Mapping
from math import inf
from typing import Protocol, cast

from kvraft.consensus.interface import (
    Application,
    Consensus,
    Failure,
    Loading,
    NotHandedOver,
    Role,
    SnapshotSource,
)
from kvraft.core.commands import (
    EMPTY_SLOT,
    Acquire,
    Bootstrap,
    Command,
    Configure,
    Entry,
    HashMarker,
    MemberDisk,
    NameCluster,
    Outcome,
    Reason,
    Upgrade,
    decode_entry,
    members_in,
    version_of,
)
from kvraft.core.layouts import CodecError
from kvraft.core.limits import RequestLimits
from kvraft.core.machine import StateMachine
from kvraft.core.results import LimitsResult, MarkerResult, MemberResult, NameResult, UpgradeResult
from kvraft.core.validation import validate
from kvraft.core.versions import FIRST_VERSION, NEWEST_VERSION
from kvraft.problems import Problem
from kvraft.replica.batcher import (
    AppliedBatch,
    Batcher,
    goes_first,
    will_queue,
)
from kvraft.replica.catch_up import Throttle, log_room
from kvraft.replica.cluster_name import ClusterNameProposer
from kvraft.replica.contention import Contention
from kvraft.replica.forwarding import (
    Forward,
    Forwarder,
    ForwardReply,
    HashReport,
    HasRoom,
    Report,
    decode,
)
from kvraft.replica.interface import BackupReader, NodeStatus, StateHash
from kvraft.replica.leader_state import LeaderState
from kvraft.replica.leadership import ClusterClock, LeadershipTransfer, MemberProposer, Ticker
from kvraft.replica.limits import ReplicaLimits
from kvraft.replica.locks import LockHub
from kvraft.replica.outcomes import (
    Answer,
    BarrierDone,
    Caller,
    Deadlines,
    Denied,
    Done,
    Expiring,
    expire,
)
from kvraft.replica.reconfiguration import BUSY, Reconfiguration
from kvraft.replica.reports import Reports
from kvraft.replica.snapshots import Hashes, Snapshotter, StateLoading
from kvraft.replica.space import Admission
from kvraft.replica.timings import Timings
from kvraft.replica.traits import TRAITS, EntryCosts
from kvraft.replica.upgrades import Upgrades, waits_for
from kvraft.replica.watches import Alarm, WatchHub

# -- Reads: all that arrive before a barrier begins share it (thesis 6.4)
#
# A read has no effect, so each failure is NOT_APPLIED.


class _Reader(Caller[Denied | None]):
    """Reads with the same deadline that wait for the same barrier."""

    __slots__ = ("reads",)

    def __init__(self, deadline: float, done: BarrierDone, reads: int) -> None:
        super().__init__(deadline, done)
        self.reads = reads


class Readers:
    """Reads that wait for the next barrier, and those whose barrier is under way."""

    def __init__(self, consensus: Consensus, limits: ReplicaLimits, timings: Timings) -> None:
        self._consensus = consensus
        self._limits = limits
        self._timings = timings
        self.waiting: list[_Reader] = []
        """Reads for which `flush` will start a barrier."""
        self._rounds: list[list[_Reader]] = []
        self.deadlines: Deadlines[_Reader] = Deadlines()
        self._count = 0
        self.barriers = 0

    def add(self, deadline: float, done: BarrierDone, reads: int = 1) -> None:
        """Add reads that need a barrier which begins after this moment."""
        if self._count + reads > self._limits.readers:
            text = f"{self._count} reads are waiting"
            done(Denied(Reason.OVERLOAD, Outcome.NOT_APPLIED, text, retry_after_ms=100))
            return
        self._count += reads
        reader = _Reader(deadline, done, reads)
        self.waiting.append(reader)
        self.deadlines.add(reader)

    def flush(self) -> None:
        """Start one barrier for all waiting reads, of which there must be one."""
        group, self.waiting = self.waiting, []
        self._rounds.append(group)
        self.barriers += 1
        began = self._timings.now()

        def done(failure: Failure | None) -> None:
            self._rounds.remove(group)
            self._count -= sum([reader.reads for reader in group])
            denied = None if failure is None else self._no_round(failure)
            if denied is None:
                self._timings.on_confirmed(began)
            for reader in group:
                self.deadlines.discard(reader)
                reader.finish(denied)

        self._consensus.read_barrier(done)

    def expire(self, now: float) -> None:
        """Answer whoever's deadline has passed."""
        for reader in self.deadlines.take_due(now):
            text = "the deadline passed before a quorum confirmed the read"
            reader.finish(Denied(Reason.DEADLINE, Outcome.NOT_APPLIED, text))

    def _no_round(self, failure: Failure) -> Denied:
        text, retry_ms = f"no quorum confirmed the read: {failure.value}", self._limits.retry_ms
        return Denied(Reason.NO_QUORUM, Outcome.NOT_APPLIED, text, retry_after_ms=retry_ms)


# -- The replica
#
# Everything runs on one thread. Time, randomness and the event loop come through `Environment`,
# peers and the log through `Consensus`, so that production and the simulator run the same object.


class Environment(Alarm, Protocol):
    """Time, randomness, event loop and files, as the replica uses them."""

    def random(self) -> float:
        """Return a random number in [0, 1)."""
        ...

    def event(self, text: str) -> None:
        """Log an event."""
        ...

    def counters(self) -> Mapping[str, int]:
        """Return the counters of disk and connections, for `status`."""
        ...

    def open_backup(self) -> BackupReader:
        """Open the CURRENT snapshot file."""
        ...


OwnCommand = Bootstrap | MemberDisk | Upgrade | NameCluster | Configure
"""What a leader proposes by itself."""


class Replica:
    """One node: the `Application` of consensus, and the `Node` of the service."""

    def __init__(
        self,
        name: str,
        environment: Environment,
        build_consensus: Callable[[Application], Consensus],
        *,
        election_ms: int,
        version: str = "",
        cluster_name: str = "",
        limits: ReplicaLimits | None = None,
        request_limits: RequestLimits | None = None,
        idle_s: float = 0.0,
        host_problems: Callable[[], Iterable[Problem]] = tuple,
        make_room: Callable[[], None] = lambda: None,
    ) -> None:
        """Build the replica and, through `build_consensus`, the consensus that calls it.

        `election_ms`: shortest election timeout, and longest step of cluster time. `cluster_name`:
        the one in the settings. `idle_s`: time since the previous process last wrote to the disk.
        `host_problems` returns what is wrong with the machine and the settings. `make_room` is
        called often while a snapshot is loaded, and may restart the process.
        """
        self.name = name
        self.now = environment.now
        """Returns monotonic seconds, the clock of every deadline here."""
        self.version = version
        self._named = cluster_name
        self.machine = StateMachine()
        self._environment = environment
        self._limits = limits or ReplicaLimits()
        self._request_limits = request_limits or RequestLimits()
        self._election_ms = election_ms
        self._host_problems, self._make_room = host_problems, make_room
        self.timings = Timings(environment.now)
        self._majority_at = environment.now() - idle_s
        """When this node last reached a majority; before its start, when it last wrote."""
        self._leader: str | None = None
        self._leader_lost_at = -inf
        self._leading: LeaderState | None = None
        self._stopping = False
        """Whether new work is refused, so that what is in flight can finish."""
        self._has_accepted = False
        """Whether something was accepted since the last tick. Then the rest of this turn of the
        loop need not check again for a quorum."""
        self._slice_at = 0.0
        self.consensus = build_consensus(self)
        self._build_parts()

    def _build_parts(self) -> None:
        consensus, limits, environment = self.consensus, self._limits, self._environment
        self.admission = Admission(self._request_limits, limits)
        self.watches = WatchHub(environment, limits, lambda: self.machine)
        self.locks = LockHub(environment, limits, lambda: self.machine, self.submit)
        self.contention = Contention()
        first_id = int(environment.random() * (1 << 53)) << 10
        self._throttle = Throttle(consensus, limits, self.now)
        self._batcher = Batcher(
            consensus,
            limits,
            costs=lambda: EntryCosts(self.machine, limits.wide_cost),
            may_gather=lambda command: will_queue(command, self.machine),
            wake=environment.wake,
            throttle=self._throttle,
        )
        self._readers = Readers(consensus, limits, self.timings)
        self._forwarder = Forwarder(consensus, limits, first_id)
        self.handover = LeadershipTransfer(consensus, lambda: self._leader, limits.free_disk_bytes)
        self._snapshotter = Snapshotter(consensus, limits, self.now)
        self._hashes = Hashes(consensus, limits, self.name)
        self.reports = Reports(consensus, self.name)
        self._expiring: tuple[Expiring, ...] = (
            self._batcher,
            self._throttle,
            self._readers,
            self._forwarder,
            self.handover,
            self._snapshotter,
            self._hashes,
        )

    def _build_leader_state(self, now: float) -> LeaderState:
        consensus, limits, submit = self.consensus, self._limits, self._submit_own
        random, event = self._environment.random, self._environment.event
        members = MemberProposer(consensus, limits, now, submit=submit, random=random, event=event)
        return LeaderState(
            ClusterClock(self.machine.cluster_time_ms, now, self._election_ms),
            Ticker(limits.tick_max_ms),
            members,
            Upgrades(consensus, limits, submit=submit, membership=members),
            ClusterNameProposer(consensus, submit),
            Reconfiguration(
                consensus,
                membership=members,
                handover=self.handover,
                too_small=self._too_small,
                event=event,
            ),
        )

    # -- for the service

    def submit(self, command: Command, deadline: float, done: Done) -> None:
        """Order and apply one command, which a follower forwards to the leader once."""
        refused = validate(command, self._request_limits)
        if refused is not None:
            done(Answer(refused, self.machine.revision, self.machine.index))
            return
        version = self.machine.version
        if version < NEWEST_VERSION and version < version_of(command):
            done(self._not_yet(command))
            return
        denied = None if self._has_accepted else self._denied()
        if denied is not None:
            done(denied)
        elif self.consensus.role is Role.LEADER:
            self._enqueue(command, deadline, done)
        elif self._leader is None:
            done(self._no_quorum("no leader is known"))
        else:
            self._forwarder.forward(
                self._leader, command, now=self.now(), deadline=deadline, done=done
            )

    def read_barrier(self, deadline: float, done: BarrierDone, reads: int = 1) -> None:
        """Call `done(None)` when a read of `machine` in the same turn is linearizable."""
        denied = None if self._has_accepted else self._denied()
        if denied is not None:
            done(denied)
            return
        self._readers.add(deadline, done, reads)
        self._accepted()

    def state_hash(self, deadline: float, done: Callable[[list[StateHash] | Denied], None]) -> None:
        """Propose a marker, and collect the hash of every node's state at its index."""
        nonce = int(self._environment.random() * (1 << 53)) + 1
        limit = self.now() + self._limits.hash_wait_ms / 1000
        if self._hashes.gather(nonce, min(deadline, limit), done):
            self.submit(
                HashMarker(nonce), deadline, lambda told: self._hashes.on_marked(nonce, told)
            )

    def take_snapshot(self, deadline: float, done: Callable[[int | Denied], None]) -> None:
        """Take a snapshot; `done` gets its index once it is durable and the newest."""
        denied = self._denied_locally()
        if denied is not None:
            done(denied)
            return
        self._snapshotter.ask(deadline, done)
        self._environment.wake()

    def transfer_leadership(self, to: str | None, deadline: float, done: BarrierDone) -> None:
        """Hand leadership to `to`, or to the most caught-up peer."""
        self.handover.start(to, deadline, done)

    def hold_upgrade(self, deadline: float, done: BarrierDone, *, hold: bool) -> None:
        """Keep the cluster from using a newer version, or let it; only the leader can."""
        if self._leading:
            self._leading.upgrades.hold(self.machine, deadline, done, held=hold)
            return
        said = self.consensus.known_peers().get(self._leader or "")
        if said is not None and said.command_version == FIRST_VERSION:
            text = f"the leader {said.name} runs an older kvraft, which cannot hold an upgrade"
            advice = "transfer leadership to an upgraded node first (`kvraft transfer`)"
            done(Denied(Reason.UPGRADE_PENDING, Outcome.NOT_APPLIED, text, advice=advice))
            return
        done(self.handover.refused(NotHandedOver(f"{self.name} does not lead")))

    def begin(self, without: Collection[str]) -> str | None:
        """Begin a new cluster without these members; return why that cannot be."""
        return self.consensus.bootstrap(without)

    def open_backup(self) -> BackupReader:
        """Open the CURRENT snapshot file."""
        return self._environment.open_backup()

    @property
    def overloaded(self) -> Denied | None:
        """The refusal for new commands, if one is known without checking; else None."""
        overloaded = self._batcher.overloaded
        return overloaded if overloaded is None or self._denied() is None else None

    @property
    def leader(self) -> str | None:
        """The leader's name, as far as this node knows."""
        return self._leader

    @property
    def cluster_name(self) -> str:
        """The name of this node's cluster; empty: it has none."""
        return self.machine.cluster_name or self._named

    @property
    def term(self) -> int:
        """The current Raft term; a role is only valid together with it."""
        return self.consensus.term

    def quorum_reachable(self) -> bool:
        """Return whether requests that need a quorum can be served now."""
        return self.consensus.quorum_reachable()

    def cut_off_ms(self) -> int:
        """Return how long ago this node last reached a majority, also before its start."""
        return max(round((self.now() - self._majority_at) * 1000), 0)

    def endpoints(self) -> Mapping[str, str]:
        """Return each known node's address for clients."""
        return {name: hello.endpoint for name, hello in self.consensus.known_peers().items()}

    def status(self) -> NodeStatus:
        """Return the current figures."""
        machine, consensus = self.machine, self.consensus.status()
        return NodeStatus(
            consensus=consensus,
            cluster_id=machine.cluster_id,
            disk_id=consensus.disk_id,
            revision=machine.revision,
            cluster_time_ms=machine.cluster_time_ms,
            keys=machine.key_count,
            leases=machine.lease_count,
            state_bytes=machine.state_bytes,
            version=self.version,
            upgrade_waits_for=waits_for(self.consensus, machine, NEWEST_VERSION),
            problems=self.problems(),
            state_limit_bytes=self.admission.state_limit,
            heard=self.reports.heard(self.now()),
            learners_wait_for=self._leading.reconfiguration.waits if self._leading else {},
            counters={**consensus.counters, **self._environment.counters(), **self.counters()},
        )

    def problems(self) -> tuple[Problem, ...]:
        """Return what an operator should know or do about this node."""
        admission = self.admission
        short = (
            admission.problems(self.machine) if self._leading else admission.problems_of_follower()
        )
        learners = self._leading.reconfiguration.problems() if self._leading else ()
        of_leader = (*self._throttle.problems(), *learners)
        return (*self.consensus.status().problems, *of_leader, *short, *self._host_problems())

    # -- for the driver

    def tell_peers(self, memory_limit: int) -> None:
        """Tell the other members how this node is, and heed what they may hold."""
        state_limit = self._request_limits.state_bytes
        report = Report(memory_limit, state_limit, self.quorum_reachable(), self.problems())
        self.reports.tell(report, self.now())
        self._update_limits()
        if report.reaches_majority:
            self._majority_at = self.now()

    def help_lagging_followers(self, memory_limit: int) -> None:
        """Set how much log is kept for followers that are far behind, and the writers' rate."""
        state, free = self.machine.state_bytes, self.admission.free_disk_bytes
        self.consensus.keep_log(log_room(self._limits, state, memory_limit, free))
        self._throttle.adjust()

    def _update_limits(self) -> None:
        limits, status = self.reports.memory_limits(), self.consensus.status()
        counted = {status.name, *(peer.name for peer in status.peers if not peer.is_learner)}
        by_settings = self.reports.state_limit(self._request_limits.state_bytes)
        memory = {name: limits[name] for name in counted & limits.keys()}
        self.admission.set_limits(self.machine.limits.state_bytes or by_settings, memory)

    def _too_small(self, name: str) -> str | None:
        allowed = self.reports.memory_limits().get(name, 0)
        return self.admission.memory.too_small(self.machine, allowed)

    def tick(self) -> None:
        """Do one turn; called before consensus' own, which sends what is proposed here."""
        now = self.now()
        self._has_accepted = False
        if self._leading:
            self._leading.propose(self._batcher, self.machine, now)
        if self._readers.waiting:
            self._readers.flush()
        is_led = self._leader is not None
        self.watches.tick(now, is_led=is_led)
        self.locks.tick(now, is_led=is_led)
        if now >= self._slice_at and (self._hashes.hashing or not self._snapshotter.is_idle):
            self._slice(now)

    def _slice(self, now: float) -> None:
        """Do a part of a long task, then leave the loop to requests for a while.

        A write takes about ten turns of the loop, and would be delayed by a part in each of them.
        """
        more = self._snapshotter.step(self.machine)
        if self._hashes.hashing:
            more = self._hashes.step(self.now) or more
        if more:
            end = self.now()
            pause_s = (end - now) * self._limits.slice_pause
            self._slice_at = end + pause_s
            self._environment.wake_in(pause_s)

    def expire(self) -> None:
        """Answer the callers whose deadline has passed; called every few milliseconds."""
        now = self.now()
        self._batcher.clear_overload()
        expire(self._expiring, now)
        if self._leading:
            self._leading.upgrades.expire(now)
        self._forwarder.step(now)

    def stop_accepting(self) -> None:
        """Refuse new work, NOT_APPLIED, so that what is in flight can finish."""
        self._stopping, self._has_accepted = True, False
        self._throttle.stop()

    @property
    def idle(self) -> bool:
        """Whether no mutation is waiting, in flight or forwarded."""
        return self._batcher.idle and self._forwarder.idle

    def counters(self) -> Mapping[str, int]:
        """Return the counters since the start of this process."""
        seen = self.contention
        return {
            "entries": self._batcher.entries,
            "commands": self._batcher.commands,
            "barriers": self._readers.barriers,
            "forwarded": self._forwarder.forwarded,
            "writes_slowed": self._throttle.slowed,
            "snapshots": self._snapshotter.taken,
            "watches": len(self.watches),
            "watches_fallen_behind": self.watches.fell_behind,
            "lock_streams": len(self.locks),
            "lock_grants": seen.grants,
            "lock_waits": seen.waits,
            "lock_waits_abandoned": seen.abandoned,
            "lock_wait_ms": seen.waited_ms,
            "state_hash_mismatch": int(self._hashes.mismatch),
            "conditions": seen.decided,
            "conflicts": seen.conflicts,
            "longest_snapshot_slice_us": int(self._snapshotter.longest_slice_ms * 1000),
        }

    members_in = staticmethod(members_in)

    def apply(self, index: int, payload: bytes) -> AppliedBatch:
        """Apply one committed entry."""
        begun = self.now()
        flight = self._batcher.known(payload)
        entry = self._decode(payload) if flight is None else flight.entry
        machine = self.machine
        results = machine.apply(index, entry)
        self._snapshotter.on_applied(len(payload))
        self.watches.feed(machine.changes)
        self.locks.feed(entry.commands)
        self.contention.observe(entry.commands, results, machine.lock_changes)
        for result in results:
            if isinstance(result, MemberResult | UpgradeResult | NameResult):
                self._members_changed()
            elif isinstance(result, LimitsResult):
                self._update_limits()
            elif isinstance(result, MarkerResult):
                self._hashes.on_marker(machine, index, result.nonce)
        if self._leading and self._leading.ticker.overdue(machine):
            self._environment.wake()  # more is due than one entry may end: propose the next at once
        self.timings.on_applied(index, begun, None if flight is None else flight.proposed_at)
        return AppliedBatch(results, machine.revisions)

    def begin_load(self, source: SnapshotSource) -> Loading:
        """Begin to build a state from a snapshot, beside the current one."""
        return StateLoading(source, self._make_room)

    def adopt(self, loading: Loading, index: int) -> None:
        """Replace the state by a loaded one."""
        assert isinstance(loading, StateLoading), "consensus hands back what begin_load gave it"
        self._snapshotter.abort()
        self._hashes.abort()
        self.machine = loading.machine()
        assert self.machine.index <= index, "a snapshot holds nothing newer than its index"
        self.watches.replaced()
        self.locks.replaced()
        self.contention.replaced(self.machine.places())
        self._members_changed()

    def on_leading(self, term: int) -> None:  # noqa: ARG002 - the port's signature
        """Begin to propose and to stamp entries: one of this leader's own term is applied."""
        self._leading, self._leader = self._build_leader_state(self.now()), self.name
        # Now, not within the next second: the smallest member could be filled until then.
        self._update_limits()
        self._environment.wake()

    def on_following(self, leader: str | None, term: int, reason: str) -> None:  # noqa: ARG002
        """Refuse the queued commands, which were not proposed: another node leads, or none."""
        now, led = self.now(), self._leading
        self._leader, self._leading, self._has_accepted = leader, None, False
        if leader is None:
            self._leader_lost_at = now
        self._forwarder.on_following(leader, now)
        if led:
            led.upgrades.stop()
        self._throttle.stop()
        text = f"this node does not lead any more: {reason}"
        self._batcher.refuse_queued(
            Denied(Reason.NOT_LEADER, Outcome.NOT_APPLIED, text, leader, retry_after_ms=50)
        )

    def on_new_disks(self, disks: Mapping[str, int]) -> None:
        """Give members other identities, because a copy of a disk is in use."""
        if self._leading:
            self._leading.members.renew(self.machine, disks)
        self._environment.wake()

    def on_join_request(self, name: str, disk_id: int, command_version: int) -> None:
        """Propose a member's new disk, on the leader."""
        if self._leading:
            self._leading.members.join(name, disk_id, command_version, self.now())

    def on_peer_message(self, peer: str, payload: bytes) -> None:
        """Handle a message from another replica: a forwarded command, an answer, a hash."""
        try:
            message = decode(payload)
        except CodecError as error:
            self._environment.event(f"dropped a message from {peer}: {error}")
            return
        match message:
            case Forward():
                self._on_forward(peer, message)
            case ForwardReply():
                self._forwarder.on_reply(peer, message)
            case HashReport():
                self._hashes.on_report(peer, message)
            case HasRoom():
                self.handover.on_room(peer)
            case Report():
                self.reports.take(peer, message, self.now())

    def on_peer_lost(self, peer: str) -> None:
        """Answer the commands forwarded to this peer as unknown: they may be lost."""
        self._forwarder.on_peer_lost(peer)

    # -- accepting commands; whatever is refused here is NOT_APPLIED, as it was never proposed

    def _denied(self) -> Denied | None:
        """Return why this node cannot answer what needs a quorum now, or None."""
        if not self._stopping and not self.consensus.quorum_reachable():
            return self._no_quorum("no majority of the nodes is in contact")
        return self._denied_locally()

    def _denied_locally(self) -> Denied | None:
        """Return why this node cannot answer even from its own state, or None."""
        if self._stopping:
            text = f"{self.name} is shutting down"
            return Denied(Reason.SHUTTING_DOWN, Outcome.NOT_APPLIED, text, self._leader)
        if not self.machine.cluster_id:
            return self._no_quorum(f"{self.name} belongs to no cluster yet: one is being formed")
        return None

    def _accepted(self) -> None:
        """Ask for a tick, which proposes or confirms what was accepted."""
        if not self._has_accepted:
            self._has_accepted = True
            self._environment.wake()

    def _on_forward(self, peer: str, forward: Forward) -> None:
        """Handle a command that a follower has forwarded; it is not forwarded again."""
        deadline = self.now() + forward.left_ms / 1000

        def reply(outcome: Answer | Denied) -> None:
            answer = ForwardReply(forward.request_id, outcome)
            self._forwarder.answers.send(peer, answer, deadline)

        denied = None if self._has_accepted else self._denied()
        if denied is None and self.consensus.role is not Role.LEADER:
            text = f"{self.name} does not lead"
            denied = Denied(Reason.NOT_LEADER, Outcome.NOT_APPLIED, text, self._leader)
        if denied is not None:
            reply(denied)
            return
        refused = validate(forward.command, self._request_limits)
        if refused is not None:
            reply(Answer(refused, self.machine.revision, self.machine.index))
            return
        self._enqueue(forward.command, deadline, reply)

    def _enqueue(self, command: Command, deadline: float, done: Done) -> None:
        """Queue a command on the leader, if there is space for what it writes."""
        machine, kind = self.machine, command.__class__
        if kind is Configure:
            if self._leading:
                wanted = cast("Configure", command)
                self._leading.reconfiguration.request(machine, wanted, deadline, done)
            else:
                done(BUSY)
            return
        denied = self.admission.check(command, machine)
        if denied is not None:
            done(denied)
            return
        first = TRAITS[kind].is_urgent and goes_first(command, machine)
        can_wait = first or (kind is Acquire and will_queue(command, machine))
        gather_from = self.now() if can_wait else None
        self._batcher.submit(command, deadline, done, first=first, gather_from=gather_from)
        if not self._batcher.is_gathering:  # else the next poll proposes them, in fewer turns
            self._accepted()

    def _not_yet(self, command: Command) -> Denied:
        """Return the refusal of a command that some members do not know."""
        waits = waits_for(self.consensus, self.machine, version_of(command))
        text = f"the cluster cannot do this yet: {'; '.join(waits) or 'its upgrade is under way'}"
        return Denied(Reason.UPGRADE_PENDING, Outcome.NOT_APPLIED, text)

    def _no_quorum(self, text: str) -> Denied:
        """Return the refusal of a node that is not in contact with a majority or a leader."""
        limits = self._limits
        is_soon = (self.now() - self._leader_lost_at) * 1000 < limits.soon_ms
        retry_ms = limits.retry_soon_ms if is_soon else limits.retry_ms
        return Denied(Reason.NO_QUORUM, Outcome.NOT_APPLIED, text, retry_after_ms=retry_ms)

    # -- inside

    def _decode(self, payload: bytes) -> Entry:
        """Decode an entry of another leader; the simulator decodes each once for all nodes."""
        return decode_entry(payload)

    def _submit_own(self, command: OwnCommand, done: Done) -> None:
        """Propose a command of the leader itself, which has no client and no deadline."""
        self._batcher.submit(command, float("inf"), done, first=True)

    def _members_changed(self) -> None:
        machine, listed = self.machine, self.machine.configuration
        if listed.peers:
            self.consensus.set_configuration(listed.peers, is_recorded=listed.generation > 0)
        members = machine.members.values()
        disks = {each.name: each.disk_id for each in members if each.disk_id != EMPTY_SLOT}
        self.consensus.set_members(machine.cluster_id, disks, machine.version, machine.cluster_name)
