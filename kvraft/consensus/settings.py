"""Timeouts and size limits of consensus, and a test switch for each safety check."""

from dataclasses import dataclass

# -- Time limits


@dataclass(frozen=True, slots=True)
class Timing:
    """Timeouts and intervals of consensus, in milliseconds.

    The defaults suit a LAN: without a leader, a request gets a response within 1.1 s.
    """

    heartbeat_ms: int = 100
    """Heartbeat interval: a fifth of the minimum election timeout, so that two may be lost."""
    election_min_ms: int = 500
    """Minimum election timeout, and the retry interval for unanswered requests. A node that heard
    its leader within this time refuses to vote (Raft thesis 4.2.3).
    """
    election_max_ms: int = 1_000
    """Maximum election timeout. A leader that hears no majority for this long steps down."""
    split_vote_min_ms: int = 100
    """Minimum delay before an election is retried after a split vote."""
    split_vote_max_ms: int = 200
    """Maximum delay before retrying after a split vote; short, as there is no leader meanwhile."""
    redial_grace_ms: int = 50
    """Time for a disconnected leader to accept a new connection before followers campaign."""
    rank_delay_ms: int = 25
    """Delay between the followers' campaigns in a fast failover, to avoid a split vote."""
    fast_retry_ms: int = 50
    """Retry delay for a campaign during a fast failover, until the election timeout passes."""
    transfer_contact_ms: int = 300
    """The target of a leadership transfer must have acknowledged a heartbeat sent within this time
    (three heartbeat intervals), because writes wait during the transfer.
    """
    disk_stall_ms: int = 2_000
    """If a leader's fsync takes longer than this, it stops sending, so that another node leads."""
    tick_ms: int = 20
    """Interval between ticks of an idle engine."""
    redial_ms: int = 50
    """Delay between dials of a peer, plus up to 50 % jitter; short, to use a healed link soon."""
    tell_commit_ms: int = 5
    """Delay before followers get a commit index that no append has carried; up to twice as long
    under load. It exceeds the gap between one client's writes, but is too short for watchers to
    notice.
    """
    rejoin_report_ms: int = 5_000
    """Interval between log lines that explain why a node does not participate in its cluster."""
    greet_again_ms: int = 2_000
    """Time without a leader after which a bootstrapped node reconnects to resend its HELLO."""
    rotation_ms: int = 10_000
    """Time limit for a disk ID rotation, which normally takes milliseconds. During this time, a new
    process without the announced disk ID is refused as a possible copy. The limit keeps a member
    that cannot reach the leader from refusing such processes forever.
    """
    lagging_follower_ms: int = 30_000
    """Time for which the log is retained for a lagging follower that makes no progress. It is long
    enough for a burst of writes, a broken connection or a restart.
    """
    keep_commit_ms: int = 50
    """Minimum interval between writes of the commit index file."""
    handshake_ms: int = 1_000
    """Timeout from the start of a dial to the HELLO response. A TCP connection alone proves
    nothing, because a proxy also accepts connections for a dead node (Toxiproxy #123).
    """
    lookup_ms: int = 200
    """Timeout of a DNS lookup after which the peer's last known address is dialled instead."""
    refused_redial_ms: int = 1_000
    """Delay before redialling after a refused HELLO, which usually needs an operator's action."""
    unacknowledged_ms: int = 3_000
    """TCP_USER_TIMEOUT: a connection with data unacknowledged for this long is closed, so that a
    healed link is redialled instead of waiting for TCP's retransmission backoff.
    """
    resend_ms: int = 50
    """Minimum TCP retransmission timeout, instead of the default 200 ms (Linux 6.15 or newer). At
    25 % packet loss, it halves the leader changes. Keep it above the 40 ms of delayed acks.
    """
    keepalive_ms: int = 1_000
    """Idle time before the first TCP keepalive, and the interval between keepalives. An inbound
    connection never writes, so only keepalives detect its loss.
    """
    close_ms: int = 250
    """Maximum time that a stopping node spends on sending its queued messages."""
    scrub_step_ms: int = 100
    """Interval between the scrubber's reads of 64 KiB; verifying 1 GiB takes half an hour."""
    scrub_pause_ms: int = 10_000
    """Delay before each pass of the scrubber over all files."""
    repair_pause_ms: int = 30_000
    """Delay before repairing a file that was damaged again, because the disk may be broken."""
    event_repeat_ms: int = 10_000
    """Minimum interval between log lines about the same connection problem."""


@dataclass(frozen=True, slots=True)
class Flow:
    """Flow control: limits on the data in flight or in memory, per peer or per node."""

    piece_bytes: int = 64 << 10
    """Larger messages are split into pieces of this size, so that heartbeats can be interleaved."""
    message_bytes: int = 6 << 20
    """Maximum message size; a connection that carries a larger message is closed."""
    send_buffer_bytes: int = 4 << 20
    """Maximum bytes of bulk messages (appends, snapshot chunks) queued on one connection."""
    control_buffer_bytes: int = 8 << 20
    """Maximum bytes of control messages queued on one connection; one message always fits. On
    overflow the connection is closed, so that no control message is lost unnoticed.
    """
    handshakes: int = 64
    """Maximum inbound connections awaiting a HELLO; a further connection closes the oldest."""
    append_bytes: int = 4 << 20
    """Maximum size of an append message. The replica keeps each entry below this size."""
    window_appends: int = 64
    """Maximum number of unacknowledged appends per follower."""
    log_tail_bytes: int = 16 << 20
    """Bytes of log kept before the newest snapshot, so that a slow follower needs no snapshot."""
    snapshot_chunk_bytes: int = 256 << 10
    """Size of a snapshot chunk; the follower acknowledges each chunk."""
    snapshot_window: int = 4
    """Maximum number of unacknowledged snapshot chunks per follower."""
    load_bytes: int = 2 << 20
    """Assumed minimum speed of loading a snapshot, in bytes per second: a quarter of normal."""
    apply_batch: int = 256
    """Maximum entries applied in one tick, so that a long backlog does not block the event loop."""
    apply_bytes: int = 128 << 10
    """Maximum payload bytes applied in one tick, about 5 ms of work; one entry always fits."""


# -- Switches for the safety checks around PySyncObj
# Tests and mutants turn the safety checks off one at a time, to show that a test fails without each
# check. Production never changes the defaults.


@dataclass(frozen=True, slots=True)
class Switches:
    """The safety checks around PySyncObj (docs/pysyncobj.md) and disks; only tests disable them."""

    normalise_appends: bool = True
    """A follower never truncates matching entries. Off: SyncObj gets appends unchanged."""
    term_on_acks: bool = True
    """An ack counts only in the term of its request. Off: acks from any term count."""
    clamp_snapshot_commit: bool = True
    """Snapshot chunks commit nothing. Off: each chunk advances SyncObj's commit index."""
    align_log_to_snapshot: bool = True
    """Recovery keeps the log entries after the snapshot. Off: it drops them, as SyncObj does."""
    hold_acks_for_disk: bool = True
    """A follower acknowledges entries only after their fsync. Off: acks are sent immediately."""
    vote_durable: bool = True
    """Votes and vote requests are sent only after the vote's fsync. Off: they are sent at once."""
    leader_counts_own_disk: bool = True
    """The leader counts its own entries only after their fsync. Off: it counts them at once."""
    distrust_stored_commit: bool = True
    """The commit index is learned again after a restart. Off: the whole log counts as committed."""
    single_callback: bool = True
    """A deposed leader fails its pending proposals. Off: the proposals wait forever."""
    probe: bool = True
    """Only one append is in flight until a follower's position is known. Off: appends burst."""
    fast_backtracking: bool = True
    """A rejected append backtracks by a whole term. Off: it backtracks by one entry."""
    prevote: bool = True
    """A node campaigns only after winning a pre-vote. Off: it campaigns without a pre-vote."""
    stickiness: bool = True
    """A node refuses to vote while its leader is alive. Off: it votes regardless."""
    higher_term_notice: bool = True
    """A node in an old term is told the current term. Off: its messages are ignored silently."""
    check_quorum: bool = True
    """A leader without contact to a majority steps down. Off: it remains leader."""
    own_term_barrier: bool = True
    """A leader serves reads only after committing an entry of its term. Off: it does not wait."""
    barrier_fresh_round: bool = True
    """Only a heartbeat round started after a read confirms that read. Off: any round does."""
    send_time_contact: bool = True
    """Contact with a peer dates from sending the heartbeat. Off: from receiving the response."""
    link_epochs: bool = True
    """Pending requests to a peer are dropped when a connection changes. Off: they stay pending."""
    ask_again: bool = True
    """Unanswered requests to peers are retried. Off: each request is sent only once."""
    rejoin_silence: bool = True
    """A rejoining node sends no votes or acks that count. Off: it votes and acks immediately."""
    rejoin_burned_vote: bool = True
    """A rejoined node does not vote in the current term. Off: it may vote in that term."""
    disk_identity: bool = True
    """Only the disk listed in the member table counts for a node name. Off: any disk counts."""
    fast_failover: bool = True
    """Followers campaign 50 ms after the leader disconnects. Off: after an election timeout."""
    hear_all: bool = True
    """An empty node votes only after it has reached all members. Off: it votes immediately."""
    keep_committed: bool = True
    """The newest committed entry is recorded on disk. Off: a restarted node must ask a leader."""
    compare_names: bool = True
    """A node whose `--peers` lists different members is refused. Off: only non-members are."""
    cluster_names: bool = True
    """A node with a different cluster name is refused. Off: cluster names are ignored."""
    one_process: bool = True
    """Only the process at a peer's address is heard. Off: any process that uses the name is."""
    keep_holder: bool = True
    """A live peer keeps its name when a second process claims it. Off: the newest process wins."""
    renew_disks: bool = True
    """Members rotate their disk IDs when a disk copy is in use. Off: the copy's ID stays valid."""
    know_successors: bool = True
    """A peer that announced its next disk ID must present that ID. Off: the old ID suffices."""
    compare_newer: bool = True
    """Histories are also compared with peers that have a newer member table. Off: only members."""
    compare_leader: bool = True
    """A leader with an unknown disk must have our committed entries. Off: any history passes."""
    distrust_process: bool = True
    """After lost entries, only that process is refused. Off: every process with its disk ID is."""
    members_on_append: bool = True
    """A configuration takes effect when it is appended to the log. Off: when it is applied."""
    vote_for_newcomers: bool = True
    """A node votes for a candidate whose promotion is missing from its log. Off: it refuses."""
    lone_vote_durable: bool = True
    """A single voter becomes leader only once its vote is durable. Off: it leads immediately."""
