"""Time and size limits of consensus, and a switch for each guard around PySyncObj."""

from dataclasses import dataclass

# -- Time limits


@dataclass(frozen=True, slots=True)
class Timing:
    """Time limits of consensus, in milliseconds.

    The defaults suit a LAN: without a leader, a request is answered within 1.1 s.
    """

    heartbeat_ms: int = 100
    """Pause between heartbeats: a fifth of the shortest election timeout, so that two may be
    lost."""
    election_min_ms: int = 500
    """Shortest election timeout. A leader heard within this time counts as alive: nobody else gets
    a vote (thesis 4.2.3). Also the time after which a question is repeated."""
    election_max_ms: int = 1_000
    """Longest election timeout. A leader that hears no majority for this long steps down."""
    split_vote_min_ms: int = 100
    """Shortest pause before a split vote is repeated."""
    split_vote_max_ms: int = 200
    """Longest such pause: far below an election timeout, as nobody leads meanwhile."""
    redial_grace_ms: int = 50
    """Time for a leader whose connection is lost to answer a new dial, before others campaign."""
    rank_delay_ms: int = 25
    """Delay between followers that campaign after a lost connection, so that they do not split the
    vote."""
    fast_retry_ms: int = 50
    """Pause before a refused campaign after a lost connection is repeated, until the election
    timeout."""
    transfer_contact_ms: int = 300
    """Leadership is handed only to a peer that answered a heartbeat sent within this time, the
    length of three. Proposals wait meanwhile."""
    disk_stall_ms: int = 2_000
    """Longest fsync of a leader; beyond it, it falls silent, so that others take over."""
    tick_ms: int = 20
    """Pause between polls of the engine when nothing else happens."""
    redial_ms: int = 50
    """Pause between two dials of a peer, plus up to half at random; short, so that a healed link is
    soon used."""
    tell_commit_ms: int = 5
    """Time after which followers are told of a commit that no append has carried; up to twice that
    while more is committed. It is longer than one caller's pause between two writes, and shorter
    than what a watcher at a follower would notice."""
    rejoin_report_ms: int = 5_000
    """Pause between log lines that say why a node takes no part."""
    greet_again_ms: int = 2_000
    """Time without a leader after which a node that has begun a cluster tells its peers so
    again."""
    rotation_ms: int = 10_000
    """Time for members to take new identities. Until it is over, a process that comes without one
    may be the copy for which they do. The leader needs some milliseconds; a member that cannot hear
    it must not wait forever for one that never comes."""
    lagging_follower_ms: int = 30_000
    """Time for which the log is kept for a follower that is far behind and gets no nearer. It
    outlasts a burst of writes, a broken connection, or a restart."""
    keep_commit_ms: int = 50
    """Shortest pause between two records of the newest committed entry on disk."""
    handshake_ms: int = 1_000
    """Longest time from a dial to the answer to HELLO. A proxy accepts connections for a dead node
    too (Toxiproxy #123)."""
    lookup_ms: int = 200
    """Longest wait for a name server if the peer's last address is known; then that one is
    dialled."""
    refused_redial_ms: int = 1_000
    """Pause after a refused HELLO: somebody has to change the reason first."""
    unacknowledged_ms: int = 3_000
    """TCP_USER_TIMEOUT: a connection with bytes unacknowledged for this long is closed, so that a
    healed link is dialled anew instead of waiting for TCP's growing pauses."""
    resend_ms: int = 50
    """TCP repeats a lost packet this long after a round trip, not after 200 ms (Linux 6.15 or
    newer). With a quarter of the packets lost, leaders then change half as often. Not below 40 ms,
    for which acks may be held back."""
    keepalive_ms: int = 1_000
    """Idle time before a keepalive, and pause between keepalives. An inbound connection needs them,
    as it writes nothing."""
    close_ms: int = 250
    """Longest time in which a stopping node sends what is queued."""
    scrub_step_ms: int = 100
    """Pause between two reads of 64 KiB that check the node's files: a GiB takes half an hour."""
    scrub_pause_ms: int = 10_000
    """Pause before each pass over all files."""
    repair_pause_ms: int = 30_000
    """Pause before a file is replaced whose predecessor was damaged too: the disk may be broken."""
    event_repeat_ms: int = 10_000
    """Shortest pause between log lines about the same problem of a link."""


@dataclass(frozen=True, slots=True)
class Flow:
    """Limits of what is in flight or in memory, for a peer or a node."""

    piece_bytes: int = 64 << 10
    """Larger messages are cut into pieces of this size, between which heartbeats can be sent."""
    message_bytes: int = 6 << 20
    """Largest message; a connection that announces a larger one is closed."""
    send_buffer_bytes: int = 4 << 20
    """Most bulk bytes (appends, snapshot chunks) that may wait on a link."""
    control_buffer_bytes: int = 8 << 20
    """Most control bytes that may wait on a link (one message always fits). Beyond it the peer is
    not reading, and the connection is closed, so that the loss of a control message is noticed."""
    handshakes: int = 64
    """Most inbound connections without a HELLO; one more closes the oldest of them."""
    append_bytes: int = 4 << 20
    """Largest append. The replica keeps single entries below it."""
    window_appends: int = 64
    """Most unanswered appends to one follower."""
    log_tail_bytes: int = 16 << 20
    """Log kept on disk before the newest snapshot's end, so that a slow follower needs no
    snapshot."""
    snapshot_chunk_bytes: int = 256 << 10
    """Size of a snapshot chunk; each is acknowledged."""
    snapshot_window: int = 4
    """Most unanswered snapshot chunks to one follower."""
    load_bytes: int = 2 << 20
    """Bytes of a snapshot that a follower loads in a second at least; a quarter of the usual."""
    apply_batch: int = 256
    """Most log entries applied in one tick, so that a restart does not block the loop."""
    apply_bytes: int = 128 << 10
    """Most payload bytes applied in one tick (at least one entry): about 5 ms of small commands."""


# -- Switches of the guards around PySyncObj
#
# Tests and mutants turn them off one at a time, because a guard without a test that fails for lack
# of it proves nothing. Production never changes the defaults.


@dataclass(frozen=True, slots=True)
class Switches:
    """Guards around PySyncObj (docs/pysyncobj.md) and disks; only tests turn one off."""

    normalise_appends: bool = True
    """A follower never truncates what matches. Off: appends reach SyncObj as they came."""
    term_on_acks: bool = True
    """An ack counts only in the term that asked for it. Off: any ack counts."""
    clamp_snapshot_commit: bool = True
    """A piece of a snapshot never commits. Off: each one moves SyncObj's commit index."""
    align_log_to_snapshot: bool = True
    """The log keeps what extends the snapshot. Off: recovery drops it, as SyncObj does."""
    hold_acks_for_disk: bool = True
    """Acks wait for the fsync of what they claim. Off: they leave at once."""
    vote_durable: bool = True
    """Votes, and requests for them, wait for their fsync. Off: they leave at once."""
    leader_counts_own_disk: bool = True
    """The leader counts itself only up to its own fsync. Off: SyncObj's hard-wired 1."""
    distrust_stored_commit: bool = True
    """The commit index is learned again after a restart. Off: the log's end counts."""
    single_callback: bool = True
    """A deposed leader answers its pending proposals. Off: they wait forever."""
    probe: bool = True
    """One append in flight until the follower's position is known. Off: a burst."""
    fast_backtracking: bool = True
    """A refusal names the first index of the conflicting term. Off: one entry a refusal."""
    prevote: bool = True
    """No campaign that a majority would refuse. Off: campaign at once."""
    stickiness: bool = True
    """No vote while a leader is alive. Off: votes are given at once."""
    higher_term_notice: bool = True
    """A node in an old term is told the new one. Off: silence."""
    check_quorum: bool = True
    """A leader without contact to a majority steps down. Off: it stays."""
    own_term_barrier: bool = True
    """No read index before an entry of the own term is committed. Off: at once."""
    barrier_fresh_round: bool = True
    """A read counts only answers to a round begun after it. Off: any round's answers."""
    send_time_contact: bool = True
    """Contact is when the answered heartbeat was sent. Off: when the answer arrived."""
    link_epochs: bool = True
    """What was awaited from a link dies with either connection of the pair."""
    ask_again: bool = True
    """Unanswered questions are asked again. Off: once."""
    rejoin_silence: bool = True
    """A rejoining node gives nothing that counts. Off: it votes and acks at once."""
    rejoin_burned_vote: bool = True
    """It becomes a voter with this term's vote spent. Off: it may vote in this term."""
    disk_identity: bool = True
    """Only the disk in the member table counts for a name. Off: any disk."""
    fast_failover: bool = True
    """A leader whose connection is lost is given 50 ms. Off: a full timeout."""
    hear_all: bool = True
    """A disk of no cluster votes only after all members were heard. Off: at once."""
    keep_committed: bool = True
    """What was committed is known after a restart. Off: only once a leader tells."""
    compare_names: bool = True
    """Nodes that begin with other names are refused. Off: only strangers are."""
    cluster_names: bool = True
    """Nodes of a cluster with another name are refused. Off: their name is not looked at."""
    one_process: bool = True
    """Only the process at a peer's address is listened to. Off: whoever dials under its name."""
    keep_holder: bool = True
    """Who answers is not replaced by another process with its name. Off: the newest one wins."""
    renew_disks: bool = True
    """Once a copy of a disk is in use, members take new identities. Off: the copy has theirs."""
    know_successors: bool = True
    """Who has told its next identity must show it. Off: the one in the member table is enough."""
    compare_newer: bool = True
    """Histories are compared with who has a newer member table too. Off: only with who counts."""
    compare_leader: bool = True
    """Who does not count must have what is committed here, to be followed. Off: its cluster ID."""
    distrust_process: bool = True
    """Who has lost entries is refused as a process. Off: as a disk, which its original has too."""
    members_on_append: bool = True
    """A configuration counts from when it is in the log. Off: from when it is applied."""
    vote_for_newcomers: bool = True
    """A candidate gets a vote even if this log lacks its promotion. Off: it gets none."""
    lone_vote_durable: bool = True
    """The only voter leads once its vote is on disk. Off: at once."""
