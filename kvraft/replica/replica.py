"""The replica: accepts requests, proposes commands and applies the log, without doing any I/O."""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from math import inf
from typing import Protocol, cast

from kvraft.consensus.interface import (
    Application,
    Applying,
    Consensus,
    Failure,
    Loading,
    NotHandedOver,
    Role,
    SnapshotSource,
)
from kvraft.core.apply.crash_notes import at_the_end
from kvraft.core.checks.validation import validate
from kvraft.core.format.access_commands import Mode, SetAccess
from kvraft.core.format.commands import (
    EMPTY_SLOT,
    Acquire,
    As,
    Bootstrap,
    Command,
    Configure,
    Entry,
    HashMarker,
    LeaseKeepAlive,
    MemberDisk,
    NameCluster,
    Outcome,
    Reason,
    RenewLeases,
    Request,
    SetDefaults,
    Upgrade,
    decode_entry,
    members_in,
    version_of,
)
from kvraft.core.format.layouts import CodecError
from kvraft.core.format.limits import RequestLimits
from kvraft.core.format.results import (
    LimitsResult,
    MarkerResult,
    MemberResult,
    NameResult,
    Refused,
    Result,
    UpgradeResult,
)
from kvraft.core.format.versions import (
    ACCESS_SINCE,
    FIRST_VERSION,
    LARGE_VALUES_SINCE,
    NEWEST_VERSION,
)
from kvraft.core.machine import Paused, StateMachine
from kvraft.core.tables.history import Revision
from kvraft.problems import Code, Problem
from kvraft.replica.access.confirmations import Confirmations
from kvraft.replica.access.mode_switch import (
    closing_refusal,
    mode_set_by,
    obstacles,
    opening_refusal,
)
from kvraft.replica.access.serving import LOCKED, Serving
from kvraft.replica.access.token_warnings import Expiries
from kvraft.replica.backup_views import BackupView, BackupViews
from kvraft.replica.cluster.cluster_name import ClusterNameProposer
from kvraft.replica.cluster.defaults import DefaultsProposer
from kvraft.replica.cluster.disk_space import DiskSpace, Level
from kvraft.replica.cluster.growth import growth_warnings, unsafe_growth
from kvraft.replica.cluster.leadership import (
    ClusterClock,
    LeadershipTransfer,
    MemberProposer,
    Ticker,
)
from kvraft.replica.cluster.learners import Learners, not_about
from kvraft.replica.cluster.reconfiguration import BUSY, Reconfiguration
from kvraft.replica.cluster.reports import Reports
from kvraft.replica.cluster.upgrades import Upgrades, too_early, waits_for
from kvraft.replica.interface import NodeStatus, StateHash
from kvraft.replica.large_commands import LargeCommands
from kvraft.replica.leader_state import LeaderState
from kvraft.replica.limits import ReplicaLimits
from kvraft.replica.outcomes import (
    Answer,
    BarrierDone,
    Deadlines,
    Done,
    Expiring,
    RequestFailure,
    bucket_of,
    denied_by,
    expire,
)
from kvraft.replica.peer_messages import (
    Enforcing,
    Forward,
    ForwardReply,
    HashReport,
    HasRoom,
    Report,
    StillHashing,
    WritingSnapshot,
    decode,
)
from kvraft.replica.snapshots import Hashes, Snapshotter, StateLoading
from kvraft.replica.stats.contention import Contention
from kvraft.replica.stats.timings import Timings
from kvraft.replica.streams.locks import LockHub
from kvraft.replica.streams.watches import Alarm, WatchHub
from kvraft.replica.writes.batcher import (
    AppliedBatch,
    Batcher,
    InFlightEntry,
    goes_first,
    renewed_by,
    will_queue,
)
from kvraft.replica.writes.catch_up import Throttle, log_room
from kvraft.replica.writes.commit_delay import CommitDelay
from kvraft.replica.writes.forwarding import Forwarder
from kvraft.replica.writes.keepalives import KeepAlives
from kvraft.replica.writes.retries import Retries
from kvraft.replica.writes.space import SpaceGuard, contents_bytes
from kvraft.replica.writes.traits import TRAITS, EntryCosts
from kvraft.scheduling.scheduler import Job, Priority, Scheduler
from kvraft.scheduling.window import Window

# -- Linearizable reads, batched into read barriers (Raft thesis, 6.4)
#
# A read changes nothing, so every failed read has the outcome NOT_APPLIED.


class _ReadGroup:
    """Consecutive reads that wait for the same read barrier, and time out together."""

    __slots__ = ("bucket", "callbacks", "deadline", "reads")

    def __init__(self, deadline: float) -> None:
        self.deadline, self.bucket = deadline, bucket_of(deadline)
        self.callbacks: list[BarrierDone] = []
        self.reads = 0

    def finish(self, denied: RequestFailure | None) -> None:
        """Call the callbacks that have not been called yet."""
        callbacks, self.callbacks = self.callbacks, []
        for done in callbacks:
            done(denied)


class Readers:
    """Batches linearizable reads into read barriers (ReadIndex rounds)."""

    def __init__(
        self, consensus: Consensus, limits: ReplicaLimits, timings: Timings, serving: Serving
    ) -> None:
        self._consensus, self._serving = consensus, serving
        self._limits = limits
        self._timings = timings
        self.waiting: list[_ReadGroup] = []
        """Reads that are waiting for the next read barrier to start."""
        self.deadlines: Deadlines[_ReadGroup] = Deadlines()
        self.count = 0
        self.barriers = 0

    def add(self, deadline: float, done: BarrierDone, reads: int = 1) -> None:
        """Queue reads for the next read barrier. A barrier that is already in progress could miss
        writes that completed before these reads arrived.
        """
        if self.count + reads > self._limits.readers:
            text = f"too many reads are waiting for a quorum (limit {self._limits.readers})"
            done(RequestFailure(Reason.OVERLOAD, Outcome.NOT_APPLIED, text, retry_after_ms=100))
            return
        self.count += reads
        group = self.waiting[-1] if self.waiting else None
        if group is None or not group.callbacks or group.bucket != bucket_of(deadline):
            group = _ReadGroup(deadline)
            self.waiting.append(group)
            self.deadlines.add(group)
        group.callbacks.append(done)
        group.reads += reads

    @property
    def is_idle(self) -> bool:
        return not self.count

    def flush(self) -> None:
        """Start one read barrier for all waiting reads. At least one read must be waiting."""
        groups, self.waiting = self.waiting, []
        self.barriers += 1
        began = self._timings.now()

        def done(failure: Failure | None) -> None:
            self.count -= sum([group.reads for group in groups])
            denied = None if failure is None else self._no_round(failure)
            if denied is None:
                self._timings.on_confirmed(began)
                if not self._serving.is_current:
                    self._serving.on_barrier()
            for group in groups:
                self.deadlines.discard(group)
                group.finish(denied)

        self._consensus.read_barrier(done)

    def expire(self, now: float) -> None:
        for group in self.deadlines.take_due(now):
            text = "the deadline passed before a quorum confirmed the read"
            group.finish(RequestFailure(Reason.DEADLINE, Outcome.NOT_APPLIED, text))

    def _no_round(self, failure: Failure) -> RequestFailure:
        text, retry_ms = f"no quorum confirmed the read: {failure.value}", self._limits.retry_ms
        return RequestFailure(Reason.NO_QUORUM, Outcome.NOT_APPLIED, text, retry_after_ms=retry_ms)


# -- The replica
#
# The replica runs on one thread and does no I/O itself. It reaches the clock, the network and the
# log only through interfaces, so production and the simulator run the same code.


class Environment(Alarm, Protocol):
    """The clock, random numbers and event loop that the replica uses."""

    scheduler: Scheduler

    def unix_time(self) -> float:
        """Return the wall-clock time in seconds. It can jump, so it must not measure durations."""
        ...

    def random(self) -> float:
        """Return a random number in [0, 1)."""
        ...

    def event(self, text: str) -> None:
        """Write one line to the node's log."""
        ...

    def counters(self) -> Mapping[str, int]:
        """Return the disk and connection counters for the node's status."""
        ...


OwnCommand = Bootstrap | MemberDisk | Upgrade | NameCluster | SetDefaults | Configure
"""Commands that the leader proposes without a client request."""
HEARD_ALL_S = 3.0
"""Time after startup within which a node receives a status report from every reachable member."""
_MEMBER_RESULTS = (MemberResult, UpgradeResult, NameResult)


class Replica:
    """Connects the API layer to the Raft engine, and applies committed entries to the state."""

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
        requires_access: bool = False,
    ) -> None:
        """Create the replica, and its Raft engine by calling `build_consensus`.

        - `election_ms`: the minimum election timeout. It also limits jumps of the cluster's clock.
        - `idle_s`: the time since the data directory was last written.
        - `host_problems`: returns warnings about the machine and the settings.
        - `make_room`: restarts the process if memory runs low while a snapshot is being loaded.
        - `requires_access`: whether the node runs with `--require-access-control`.
        """
        self.name = name
        self.now, self.scheduler = environment.now, environment.scheduler
        self.mode_index, self._mode = 0, Mode.OFF
        self.is_peer_port_open = False
        """Whether other hosts can connect to the peer port without a node's certificate."""
        self.version = version
        self._named = cluster_name
        self.machine = StateMachine()
        self.machine.may_pause = True
        self._expiries = Expiries(self.machine.access)
        self._environment = environment
        self._limits = limits or ReplicaLimits()
        self._request_limits = request_limits or RequestLimits()
        self._old_request_limits = self._request_limits.of_old_versions()
        self._election_ms = election_ms
        self._host_problems, self._make_room = host_problems, make_room
        self.timings = Timings(environment.now)
        self._started_at = environment.now()
        self._majority_at = self._started_at - idle_s
        """Time of the last contact with a quorum. At startup, the last disk write is used."""
        self.leader: str | None = None
        self.leader_term = 0
        self._leader_lost_at = -inf
        self._leading: LeaderState | None = None
        self._hung_disk = ""
        """The description of this node's hung disk, as of its last report; empty if none."""
        self._stopping = False
        self._has_accepted = False
        """Whether a request has passed the quorum check since the last tick. The check runs only
        once per tick, and consensus repeats it for each proposal and read barrier.
        """
        self.consensus = consensus = build_consensus(self)
        self.serving = Serving(consensus, lambda: self.machine, requires_access=requires_access)
        self._confirmations = Confirmations(consensus, name, requires_access=requires_access)
        limits = self._limits
        self.reports = Reports(consensus, self.name)
        self.disk = DiskSpace(consensus, self.reports, limits)
        self.admission = SpaceGuard(self._request_limits, limits, self.disk)
        self.watches = WatchHub(environment, limits, lambda: self.machine, self.unix_ms)
        self.locks = LockHub(environment, limits, lambda: self.machine, self.submit, self.unix_ms)
        self.retries = Retries(self, limits, validate=self._validate, wake=environment.wake)
        self.contention = Contention()
        self.applied_at = environment.now()
        first_id = int(environment.random() * (1 << 53)) << 10
        self._throttle = Throttle(consensus, limits, self.now)
        self._batcher = Batcher(
            consensus,
            limits,
            costs=lambda earlier: EntryCosts(self.machine, limits.wide_cost, earlier),
            may_gather=lambda command: will_queue(command, self.machine),
            wake=environment.wake,
            delay=CommitDelay(limits, environment.wake_in),
            window=Window(self.now, environment.wake_in),
            now=self.now,
            throttle=self._throttle,
            unix_ms=self._entry_unix_ms,
        )
        self._readers = Readers(consensus, limits, self.timings, self.serving)
        self._forwarder = Forwarder(consensus, limits, first_id)
        renew = partial(self._route, is_renewal=True)
        self._keepalives = KeepAlives(
            limits, lambda: self.machine, renew, lambda: self._leading is not None
        )
        self.handover = LeadershipTransfer(consensus, lambda: self.leader, self.disk)
        self._snapshotter = Snapshotter(consensus, limits, self.name, self.now)
        self._backups = BackupViews(limits)
        self._hashes = Hashes(consensus, limits, self.name)
        scheduler, should_yield = self.scheduler, self.scheduler.should_yield
        self._large = large = LargeCommands(scheduler, consensus, self.watches)
        self._snapshotting = Job(
            scheduler,
            Priority.BACKGROUND,
            lambda: not large.is_applying and self._snapshotter.step(self.machine, should_yield),
        )
        self._hashing = Job(scheduler, Priority.BACKGROUND, lambda: self._hashes.step(should_yield))
        self._expiring: tuple[Expiring, ...] = (
            self._batcher,
            self._throttle,
            self._readers,
            self._forwarder,
            self._keepalives,
            self.handover,
            self._snapshotter,
            self._hashes,
        )

    def _build_leader_state(self, now: float) -> LeaderState:
        consensus, limits, submit = self.consensus, self._limits, self._submit_own
        random, event = self._environment.random, self._environment.event
        members = MemberProposer(consensus, limits, now, submit=submit, random=random, event=event)
        upgrades = Upgrades(consensus, limits, submit=submit, membership=members, event=event)
        learners = Learners(
            consensus,
            self.reports,
            self.handover,
            disk=self.disk,
            too_small=self._too_small,
            host_problems=self._host_problems,
        )
        # Make this term's first entry unique. A bootstrap entry already has a random cluster ID.
        if self.machine.cluster_id:
            self._batcher.start_term(
                consensus.known_peers()[self.name].boot_id, self.machine.cluster_time_ms
            )
        return LeaderState(
            ClusterClock(
                self.machine.cluster_time_ms, now, self._election_ms, limits.time_pause_ms
            ),
            Ticker(limits.tick_max_ms),
            members,
            upgrades,
            ClusterNameProposer(consensus, submit),
            DefaultsProposer(self.admission, submit),
            Reconfiguration(
                consensus,
                membership=members,
                upgrades=upgrades,
                handover=self.handover,
                learners=learners,
                contact_max_ms=2 * self._election_ms,
                event=event,
            ),
        )

    # -- called by the API layer; `interface.Node` documents these methods

    def submit(self, command: Command, deadline: float, done: Done) -> None:
        refused = validate(command, self._request_limits)
        if refused is not None:
            done(Answer(refused, self.machine.revision, self.machine.index))
            return
        version = self.machine.version
        is_early = version < NEWEST_VERSION and version < version_of(command)
        if is_early and not self.machine.cluster_id:  # the version is not known yet
            done(cast("RequestFailure", self._denied_locally()))
            return
        if is_early and (early := too_early(self.consensus, self.machine, command)):
            done(early)
            return
        bare = command.command if command.__class__ is As else command
        # A keepalive for an unknown lease stays behind the command that may be creating the lease.
        kind = bare.__class__
        if kind is RenewLeases or (kind is LeaseKeepAlive and goes_first(bare, self.machine)):
            self._keepalives.add(command, deadline, done)
            self._keepalives.flush(self.now())
        else:
            self._route(command, deadline, done)

    def _route(
        self, command: Command, deadline: float, done: Done, *, is_renewal: bool = False
    ) -> None:
        """Pass a valid command to the leader, which may be this node."""
        denied = None if self._has_accepted else self._denied()
        if denied is not None:
            done(denied)
        elif self.consensus.role is Role.LEADER:
            self._enqueue(command, deadline, done)
        elif self.leader is None:
            done(self._no_quorum("no leader is known"))
        elif self.serving.requires_access and mode_set_by(command) not in (None, Mode.ON):
            done(cast("RequestFailure", opening_refusal(self._confirmations.requiring())))
        else:
            self._forwarder.forward(
                self.leader,
                command,
                now=self.now(),
                deadline=deadline,
                done=done,
                is_urgent=is_renewal,
                overtakes=is_renewal and self._knows_leases(command),
            )

    def _knows_leases(self, renewal: Command) -> bool:
        """Return whether this node has applied the grants of all leases that a command renews."""
        bare = renewal.command if isinstance(renewal, As) else renewal
        return all(map(self.machine.has_lease, renewed_by(bare)))

    def follow_up(self, command: Command, deadline: float, done: Done) -> None:
        """Submit a valid command that completes an earlier request, even during a shutdown."""
        if not self._stopping:
            self.submit(command, deadline, done)
        elif self.consensus.role is Role.LEADER:
            self._enqueue(command, deadline, done)
            self._has_accepted = False
        elif self.leader is None:
            done(self._no_quorum("no leader is known"))
        else:
            self._forwarder.forward(
                self.leader, command, now=self.now(), deadline=deadline, done=done
            )

    def read_barrier(self, deadline: float, done: BarrierDone, reads: int = 1) -> None:
        denied = None if self._has_accepted else self._denied()
        if denied is not None:
            done(denied)
            return
        self._readers.add(deadline, done, reads)
        self._has_accepted = True
        self._environment.wake()

    def state_hash(
        self, deadline: float, done: Callable[[list[StateHash] | RequestFailure], None]
    ) -> None:
        nonce = int(self._environment.random() * (1 << 53)) + 1
        if self._hashes.gather(nonce, self.now(), deadline, done):
            self.submit(
                HashMarker(nonce), deadline, lambda told: self._hashes.on_marked(nonce, told)
            )

    def take_snapshot(self, deadline: float, done: Callable[[int | RequestFailure], None]) -> None:
        denied = self._denied_locally()
        if denied is not None:
            done(denied)
            return
        self._snapshotter.ask(deadline, done)
        self._environment.wake()

    def transfer_leadership(self, to: str | None, deadline: float, done: BarrierDone) -> None:
        self.handover.start(to, deadline, done)

    def hold_upgrade(self, deadline: float, done: BarrierDone, *, hold: bool) -> None:
        """Pause or resume the cluster's version upgrade. Only the leader accepts this request."""
        if self._leading:
            self._leading.upgrades.hold(self.machine, deadline, done, held=hold)
            return
        said = self.consensus.known_peers().get(self.leader or "")
        if said is not None and said.command_version == FIRST_VERSION:
            text = f"the leader {said.name} runs a kvraft version that cannot pause upgrades"
            advice = "transfer leadership to an upgraded node first (`kvraft transfer`)"
            done(RequestFailure(Reason.UPGRADE_PENDING, Outcome.NOT_APPLIED, text, advice=advice))
            return
        done(self.handover.refused(NotHandedOver(f"{self.name} is not the leader")))

    def begin(self, without: Collection[str]) -> str | None:
        return self.consensus.bootstrap(without)

    def confirm_move(self) -> str | None:
        return self.consensus.confirm_move()

    def open_backup(self) -> BackupView | RequestFailure | None:
        if (denied := self._denied_locally()) is not None:
            return denied
        return None if self._large.is_applying else self._backups.open(self.machine)

    @property
    def overloaded(self) -> RequestFailure | None:
        overloaded = self._batcher.overloaded
        return overloaded if overloaded is None or self._denied() is None else None

    @property
    def cluster_name(self) -> str:
        return self.machine.cluster_name or self._named

    @property
    def term(self) -> int:
        return self.consensus.term

    def unix_ms(self) -> int:
        return int(self._environment.unix_time() * 1000)

    def quorum_reachable(self) -> bool:
        return self.consensus.quorum_reachable()

    def hung_disk(self) -> str:
        return self._hung_disk

    def cut_off_ms(self) -> int:
        return max(round((self.now() - self._majority_at) * 1000), 0)

    def is_leaderless(self) -> bool:
        since = max(self._majority_at, self._started_at)
        is_long = (self.now() - since) * 1000 >= self._limits.leaderless_ms
        return is_long and not self.quorum_reachable()

    def upgrades_soon(self) -> bool:
        following = min(self.machine.version + 1, NEWEST_VERSION)
        return not waits_for(self.consensus, self.machine, following)

    def access_obstacles(self) -> list[RequestFailure]:
        members = {self.name, *(peer.name for peer in self.consensus.status().peers)}
        reported = {**self.reports.open_peer_ports(), self.name: self.is_peer_port_open}
        return obstacles(members, reported)

    def unconfirmed_members(self) -> list[str]:
        return self._confirmations.unconfirmed(self.machine, self.mode_index)

    def expiries(self) -> Expiries:
        self._expiries = self._expiries.of(self.machine.access)
        return self._expiries

    def access_problem(self) -> Problem | None:
        """Return a warning if this node's peer port bypasses access control, or if this node waits
        for access control to be switched on.
        """
        if self.serving.is_locked and self.serving.is_current:
            return Code.ACCESS_REQUIRED.of(node=self.name)
        is_bypassed = self.is_peer_port_open and self.machine.access.mode is Mode.ON
        return Code.PEER_PORT_OPEN.of(node=self.name) if is_bypassed else None

    def _unconfirmed_problem(self) -> Problem | None:
        """Return the leader's warning about members that may not enforce access control yet."""
        has_heard = self._confirmations.saw_switch or self.now() - self._started_at >= HEARD_ALL_S
        members = self.unconfirmed_members() if self._leading and has_heard else ()
        return Code.ACCESS_UNCONFIRMED.of(members=", ".join(members)) if members else None

    def endpoints(self) -> Mapping[str, str]:
        return {name: hello.endpoint for name, hello in self.consensus.known_peers().items()}

    def status(self) -> NodeStatus:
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
            learners_wait_for=self._waits(),
            counters={**consensus.counters, **self._environment.counters(), **self.counters()},
        )

    def _waits(self) -> dict[str, str]:
        if self._leading:
            waits = self._leading.reconfiguration.waits
            return {name: str(why) for name, why in waits.items() if why}
        report = self.reports.received_since(self.leader or "", -inf)
        return {} if report is None else dict(report.waits)

    def problems(self) -> tuple[Problem, ...]:
        """Return the node's warnings for operators."""
        short = self.admission.problems(self.machine) if self._leading else []
        short += self.disk.problems(leads=self._leading is not None)
        listed, status = self.machine.configuration, self.consensus.status()
        learners = self._leading.reconfiguration.problems(listed) if self._leading else ()
        of_leader = (*self._throttle.problems(), *learners)
        of_host = (*self._host_problems(), *growth_warnings(status))
        of_access = filter(None, (self.access_problem(), self._unconfirmed_problem()))
        # A node that is replaying its log would warn about tokens that were replaced long ago.
        expiring = self.expiries().problems(self.unix_ms()) if self.serving.is_current else ()
        found = (*of_access, *expiring, *status.problems, *of_leader, *short, *of_host)
        return tuple(not_about(status.learners if self.leader else (), found))

    # -- called by the driver

    def tell_peers(self, memory_limit: int) -> None:
        """Send this node's limits and warnings to its peers, and update the cluster's limits."""
        state_limit = self._request_limits.state_bytes
        report = Report(
            memory_limit,
            state_limit,
            self.quorum_reachable(),
            self.problems(),
            self.disk.free_bytes,
            tuple(self._waits().items()) if self._leading else (),
            self.is_peer_port_open,
        )
        self.reports.tell(report, self.now())
        self._hung_disk = next((it.fact for it in report.problems if it.code is Code.DISK_HUNG), "")
        self._confirmations.tell(self.machine)
        self._hashes.report_progress(self.now())
        self._snapshotter.report_progress()
        self._update_limits()
        if report.reaches_majority:
            self._majority_at = self.now()

    def check_disk(self) -> list[Problem]:
        """Update the estimate of disk space, and return its warnings. Called once per second."""
        self.disk.update_peers(self.now())
        self._update_disk()
        self._snapshotter.reconsider(self.machine)
        return self.disk.problems(leads=self._leading is not None)

    def _update_disk(self) -> None:
        disk, before = self.disk, self.disk.level
        disk.update(self.machine, self._batcher.queue_bytes)
        if disk.level is not before and max(disk.level, before) >= Level.LOW:
            self.reports.amend(self.problems(), disk.free_bytes)

    def help_lagging_followers(self, memory_limit: int) -> None:
        """Update the log retention and the write throttle for lagging followers."""
        room = log_room(self.machine.state_bytes, memory_limit)
        self.consensus.keep_log(room if self.disk.may_retain_log else 0)
        self._throttle.adjust()

    def free_deleted(self, memory_limit: int) -> None:
        """Free the records of large deletes once watches have sent them, or if memory is short."""
        needed = partial(self.admission.memory.needed_bytes, self.machine, memory_limit)
        self._large.check_memory(lambda: memory_limit - needed() if memory_limit else inf)

    def fit_watches(self, memory_limit: int) -> None:
        """Limit new watches and running backups to the memory that the store does not need."""
        if memory_limit:
            needed = self.admission.memory.needed_bytes(self.machine, memory_limit)
            self.watches.fit_into(memory_limit - needed)
            self._backups.fit_into(memory_limit - needed, memory_limit)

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
        """Propose queued commands, start read barriers, and serve watches, locks and snapshots."""
        now = self.now()
        self._has_accepted = False
        if now >= self.retries.due_at:
            self.retries.tick(now)
        keepalives = self._keepalives
        if keepalives.ready:
            keepalives.flush(now)
        # Cluster time stands still during a large command and on a full disk, as no keepalive can
        # be applied either.
        if self._leading and not self._large.is_applying:
            if (no_room := self.disk.stops_log) is None:
                self._leading.propose(self._batcher, self.machine, now, keepalives.expiry_ms)
            elif self._batcher.queued:
                self._batcher.refuse_queued(denied_by(no_room, Reason.NO_QUORUM))
        if self._readers.waiting:
            self._readers.flush()
        # A follower with a hung or full disk gets no entries, so its streams must move elsewhere.
        is_stale = self._hung_disk or self.disk.drops_entries
        is_led = self.leader is not None and (not is_stale or self.leader == self.name)
        self.watches.tick(now, is_led=is_led)
        self.locks.tick(now, is_led=is_led)
        if not self._snapshotter.is_idle:
            self._snapshotting.wake()
        if self._hashes.hashing:
            self._hashing.wake()

    def expire(self) -> None:
        """Fail the requests whose deadline has passed. Called at each timer tick."""
        now = self.now()
        self._batcher.clear_overload()
        if self.disk.is_near_limit:
            self._update_disk()
        expire(self._expiring, now)
        if self._backups.views:
            self._backups.check()
        if self._leading:
            self._leading.upgrades.expire(now)
        self._forwarder.step(now)
        if not self.serving.is_current and self._readers.is_idle:
            self.read_barrier(inf, lambda _: None)  # so that no client has to wait for the first

    def stop_accepting(self) -> None:
        """Reject new requests during shutdown, so that the requests in flight can finish."""
        self._stopping, self._has_accepted = True, False
        self._throttle.stop()
        self.retries.drain(self._shutting_down())

    @property
    def idle(self) -> bool:
        """Whether no command is queued, in flight or forwarded, or waits for a retry."""
        is_sent = not self._keepalives.ready
        return is_sent and self._batcher.idle and self._forwarder.idle and self.retries.idle

    def counters(self) -> Mapping[str, int]:
        seen = self.contention
        return {
            "entries": self._batcher.entries,
            "commands": self._batcher.commands,
            "barriers": self._readers.barriers,
            "forwarded": self._forwarder.forwarded,
            "writes_slowed": self._throttle.slowed,
            "snapshots": self._snapshotter.taken,
            "snapshots_abandoned": self._snapshotter.abandoned,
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

    def usage(self) -> dict[str, tuple[int, int]]:
        """Return the use and the limit of each resource whose exhaustion rejects requests."""
        limits, retries, memory = self._limits, self.retries, self.admission.memory
        allowed = memory.smallest[0] if memory.smallest else 0
        contents = contents_bytes(self.machine.amounts())
        room = max(contents + allowed - memory.needed_bytes(self.machine, allowed), 0)
        waiting = max(len(retries.writes.waiting), len(retries.others.waiting))
        return {
            "watches": (self.watches.weight, self.watches.limit),
            "lock_streams": (len(self.locks), limits.lock_streams),
            "readers": (self._readers.count, limits.readers),
            "forwarded": (self._forwarder.unanswered, limits.forwarded),
            "retry_requests": (waiting, limits.retry_requests),
            "queue_commands": (self._batcher.queued, limits.queue_commands),
            "queue_bytes": (self._batcher.queue_bytes, limits.queue_bytes),
            "state_bytes": (self.machine.state_bytes, self.admission.state_limit),
            "memory_bytes": (contents, room),
        }

    members_in = staticmethod(members_in)

    @property
    def has_waiters(self) -> bool:
        return bool(self.watches) or self.locks.is_busy

    def apply(self, index: int, payload: bytes) -> AppliedBatch | Applying:
        self.applied_at = begun = self.now()
        flight = self._batcher.known(payload)
        entry = self._decode(payload) if flight is None else flight.entry
        machine = self.machine
        try:
            results = machine.apply(index, entry)
        except Paused as paused:
            self._snapshotter.postpone()  # its view would need a second index of the deleted keys
            finish = partial(self._end_entry, payload, begun, flight)
            return self._large.begin(machine, paused.steps, finish)
        try:
            return self._end_entry(payload, begun, flight, results, machine.changes)
        except Exception as error:
            error.add_note(at_the_end(entry.commands))
            raise

    def _end_entry(
        self,
        payload: bytes,
        begun: float,
        flight: InFlightEntry | None,
        results: list[Result],
        changes: Sequence[Revision],
    ) -> AppliedBatch:
        """Pass an applied entry's effects to the watches, lock streams and other components.

        `changes` holds the entry's changes that have not been passed to the watches yet.
        """
        machine = self.machine
        index = machine.index
        self._snapshotter.on_applied(len(payload))
        if machine.rights_changed:
            self._follow_mode()
        self.watches.feed(changes)
        self.locks.feed(machine.commands)
        self.contention.observe(machine.commands, results, machine.lock_changes)
        for result in results:
            if isinstance(result, _MEMBER_RESULTS):
                self._members_changed()
            elif isinstance(result, LimitsResult):
                self._update_limits()
            elif isinstance(result, MarkerResult):
                self._hashes.on_marker(machine, index, result.nonce)
        if self._leading and self._leading.ticker.overdue(machine):
            # Propose another entry to expire the remaining leases and locks.
            self._environment.wake()
        self.timings.on_applied(index, begun, None if flight is None else flight.proposed_at)
        return AppliedBatch(results, machine.revisions, machine.audit)

    def begin_load(self, source: SnapshotSource) -> Loading:
        """Start loading a snapshot into a new state machine, while the current one stays in use."""
        return StateLoading(source, self._make_room)

    def adopt(self, loading: Loading, index: int) -> None:
        """Replace the state machine with the one loaded from a snapshot."""
        assert isinstance(loading, StateLoading), "adopt() gets the result of begin_load()"
        self._snapshotter.abort()
        self._hashes.abort()
        self._backups.on_replaced()
        self._large.is_applying = False
        loading.machine().may_pause = self.machine.may_pause
        self.machine = loading.machine()
        self._snapshotter.room.on_loaded(self.machine.amounts())
        assert self.machine.index <= index, "a snapshot holds nothing newer than its index"
        self._follow_mode()
        self.watches.replaced()
        self.locks.replaced()
        self.contention.replaced(self.machine.places())
        self._members_changed()

    def on_leading(self, term: int) -> None:
        """Start proposing entries, now that this leader has applied an entry of its own term."""
        self._leading, self.leader = self._build_leader_state(self.now()), self.name
        self.leader_term = term
        # Enforce the members' memory limits now, instead of at the next periodic check.
        self._update_limits()
        self.retries.on_leader()
        self._environment.wake()

    def on_following(self, leader: str | None, term: int, reason: str) -> None:
        """Drop the leader state, and fail the queued commands, which were never proposed."""
        now, led = self.now(), self._leading
        self.leader, self._leading, self._has_accepted = leader, None, False
        if leader is None:
            self._leader_lost_at = now
        else:
            self.leader_term = term
            self.retries.on_leader()
        self._forwarder.on_following(leader, now)
        if led:
            led.upgrades.stop()
        self._throttle.stop()
        text = f"this node is no longer the leader: {reason}"
        self._batcher.refuse_queued(
            RequestFailure(Reason.NOT_LEADER, Outcome.NOT_APPLIED, text, leader, retry_after_ms=50)
        )

    def on_new_disks(self, disks: Mapping[str, int]) -> None:
        """Propose new IDs for the members' data directories, after a copy of one was detected."""
        if self._leading:
            self._leading.members.renew(self.machine, disks)
        self._environment.wake()

    def on_join_request(self, name: str, disk_id: int, command_version: int) -> None:
        """Propose the ID of a joining member's data directory, if this node is the leader."""
        if self._leading:
            self._leading.members.join(name, disk_id, command_version, self.now())

    def on_peer_message(self, peer: str, payload: bytes) -> None:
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
            case StillHashing():
                self._hashes.on_progress(peer, self.now())
            case WritingSnapshot():
                self._snapshotter.turns.on_announcement(self.now())
            case HasRoom():
                self.handover.on_room(peer)
            case Report():
                self._on_report(peer, message)
            case Enforcing():
                self._confirmations.take(peer, message)

    def _on_report(self, peer: str, report: Report) -> None:
        self.reports.take(peer, report, self.now())
        if report.problems or self.disk.stops_growth:
            self.disk.update_peers(self.now())

    def on_peer_lost(self, peer: str) -> None:
        self._forwarder.on_peer_lost(peer)
        self.reports.on_peer_lost(peer)

    # -- admission: a command rejected here was never proposed, so it is NOT_APPLIED

    def _denied(self) -> RequestFailure | None:
        """Return why this node cannot serve requests that need a quorum, or None if it can."""
        denied = self._denied_locally()
        if denied is None and not self.consensus.quorum_reachable():
            if self.disk.drops_entries:
                return self._no_quorum(f"{self.name} cannot follow the leader: its disk is full")
            return self._no_quorum(self._hung_disk or "no majority of the nodes is reachable")
        return denied

    def _denied_locally(self) -> RequestFailure | None:
        if self._stopping:
            return self._shutting_down()
        if not self.machine.cluster_id:
            text = f"{self.name} is waiting for its cluster to be bootstrapped, or to send it data"
            advice = "see `kvraft status`; only a new cluster needs `kvraft bootstrap`"
            return replace(self._no_quorum(text), advice=advice)
        return None

    def _on_forward(self, peer: str, forward: Forward) -> None:
        """Handle a command from a follower. A forwarded command is never forwarded again."""
        deadline = self.now() + forward.left_ms / 1000

        def reply(outcome: Answer | RequestFailure) -> None:
            answer = ForwardReply(forward.request_id, outcome)
            self._forwarder.answers.send(peer, answer, deadline)

        denied = None if self._has_accepted else self._denied()
        if denied is None and self.consensus.role is not Role.LEADER:
            text = f"{self.name} is not the leader"
            denied = RequestFailure(Reason.NOT_LEADER, Outcome.NOT_APPLIED, text, self.leader)
        if denied is not None:
            reply(denied)
            return
        refused = validate(forward.command, self._request_limits)
        if refused is not None:
            reply(Answer(refused, self.machine.revision, self.machine.index))
            return
        self._enqueue(forward.command, deadline, reply)

    def _reconfigure(self, wanted: Configure, deadline: float, done: Done) -> None:
        status, heard = self.consensus.status(), self.reports.heard(self.now())
        if self._leading is None:
            done(BUSY)
        elif denied := unsafe_growth(self.machine.configuration, wanted, status, heard):
            done(denied)
        else:
            self._leading.reconfiguration.request(self.machine, wanted, deadline, done)

    def _enqueue(self, command: Command, deadline: float, done: Done) -> None:
        machine = self.machine
        bare = command.command if command.__class__ is As else command
        kind = bare.__class__
        if kind is Configure:
            # A membership change takes effect before `apply`, which therefore cannot authorize it.
            denial = machine.denial(command) if machine.access.mode is Mode.ON else None
            if denial is None:
                self._reconfigure(cast("Configure", bare), deadline, done)
            else:
                done(Answer(denial.refused, machine.revision, machine.index, denial))
            return
        denied = self.admission.check(command, machine)
        mutation = bare.mutation if bare.__class__ is Request else bare
        if mutation.__class__ is SetAccess:
            denied = self._switch_refusal(mutation.mode)
        if denied is not None:
            done(denied)
            return
        if machine.version < LARGE_VALUES_SINCE and (early := self._too_large_yet(command)):
            done(early)
            return
        first = TRAITS[kind].is_urgent and goes_first(bare, machine)
        can_wait = first or (kind is Acquire and will_queue(command, machine))
        gather_from = self.now() if can_wait else None
        expiry_ms = machine.first_expiry_ms(renewed_by(bare)) if first else inf
        self._batcher.submit(
            command, deadline, done, first=first, gather_from=gather_from, expiry_ms=expiry_ms
        )
        if not self._batcher.may_propose():  # the batcher wakes the loop when it has room
            self._has_accepted = True
        elif not self._batcher.is_gathering:  # a delayed batch is proposed at the next timer tick
            self._has_accepted = True
            self._environment.wake()

    def _switch_refusal(self, mode: Mode) -> RequestFailure | None:
        if mode is not Mode.ON:
            return opening_refusal(self._confirmations.requiring())
        is_on = self.machine.access.mode is Mode.ON
        return None if is_on else closing_refusal(self.access_obstacles())

    def _validate(self, command: Command) -> Refused | None:
        return validate(command, self._request_limits)

    def _shutting_down(self) -> RequestFailure:
        text = f"{self.name} is shutting down"
        return RequestFailure(Reason.SHUTTING_DOWN, Outcome.NOT_APPLIED, text, self.leader)

    def _too_large_yet(self, command: Command) -> Answer | RequestFailure | None:
        """Enforce the size limits of old cluster versions. Only the leader knows the version."""
        refused = validate(command, self._old_request_limits)
        if refused is None:
            return None
        waits = "; ".join(waits_for(self.consensus, self.machine, LARGE_VALUES_SINCE))
        if self._leading is None or not waits:  # the version is about to rise, so retry
            return self._no_quorum(f"{self.name} is not yet at the cluster's newest version")
        higher = f"the limit is higher from cluster version {LARGE_VALUES_SINCE}, but {waits}"
        message = f"{refused.message}; {higher}"
        return Answer(replace(refused, message=message), self.machine.revision, self.machine.index)

    def _no_quorum(self, text: str) -> RequestFailure:
        limits = self._limits
        is_soon = (self.now() - self._leader_lost_at) * 1000 < limits.soon_ms
        retry_ms = limits.retry_soon_ms if is_soon else limits.retry_ms
        return RequestFailure(Reason.NO_QUORUM, Outcome.NOT_APPLIED, text, retry_after_ms=retry_ms)

    # -- internal methods

    def _entry_unix_ms(self) -> int:
        """Return the wall-clock time for a new entry, or 0 while older nodes cannot decode it."""
        return 0 if self.machine.version < ACCESS_SINCE else self.unix_ms()

    def _decode(self, payload: bytes) -> Entry:
        """Decode a log entry. The simulator overrides this to decode once for all nodes."""
        return decode_entry(payload)

    def _submit_own(self, command: OwnCommand, done: Done) -> None:
        """Queue one of the leader's internal commands, with priority and without a deadline."""
        self._batcher.submit(command, float("inf"), done, first=True)

    def _follow_mode(self) -> None:
        if (mode := self.machine.access.mode) is self._mode:
            return
        self.mode_index, self._mode = self.machine.index, mode
        if mode is Mode.ON:
            self.serving.on_closed()
            self._confirmations.saw_switch = self.serving.is_current
            self._confirmations.tell(self.machine)
        elif self.serving.requires_access:  # a leader that did not know has opened the cluster
            self.watches.revoke_all(LOCKED.refused)
            self.locks.revoke_all(LOCKED.refused)

    def _members_changed(self) -> None:
        machine, listed = self.machine, self.machine.configuration
        if listed.peers:
            self.consensus.set_configuration(listed.peers, is_recorded=listed.generation > 0)
        members = machine.members.values()
        disks = {each.name: each.disk_id for each in members if each.disk_id != EMPTY_SLOT}
        self.consensus.set_members(machine.cluster_id, disks, machine.version, machine.cluster_name)
