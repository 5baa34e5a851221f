//! Planted bugs that the simulation must find.
//!
//! A bug is active only with the feature `planted-bugs`, and only if [`VARIABLE`] names it. Other
//! builds compile it out. `sim/README.md` lists what finds each bug.

/// The environment variable that selects a bug.
pub const VARIABLE: &str = "SQUALL_PLANTED_BUG";

macro_rules! bugs {
    ($($(#[doc = $text:literal])+ $name:ident = $word:literal,)*) => {
        /// A bug that the `planted-bugs` build can activate.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum Bug {
            $($(#[doc = $text])+ $name,)*
        }

        impl Bug {
            /// All bugs, in declaration order.
            pub const ALL: &[Bug] = &[$(Bug::$name),*];

            /// Returns the value of [`VARIABLE`] that selects this bug.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self {
                    $(Bug::$name => $word,)*
                }
            }

            /// Returns a one-sentence description.
            #[must_use]
            pub fn meaning(self) -> &'static str {
                match self {
                    $(Bug::$name => concat!($($text),+).trim_ascii(),)*
                }
            }
        }
    };
}

bugs! {
    /// A new leader answers reads before it has committed an entry of its own term.
    EarlyRead = "early-read",
    /// A leader serves reads without confirming its leadership.
    ReadWithoutQuorum = "read-without-quorum",
    /// A heartbeat round that was sent before a read confirms it.
    ReadJoinsOldRound = "read-joins-old-round",
    /// A lease starts when the response arrives, not when the heartbeat was sent.
    LeaseFromAnswer = "lease-from-answer",
    /// A leader checks its lease against a cached time.
    LeaseByOldClock = "lease-by-old-clock",
    /// A leader keeps its lease during a leadership transfer.
    LeaseKeptInTransfer = "lease-kept-in-transfer",
    /// A node votes during the leader's lease.
    VoteWithinLease = "vote-within-lease",
    /// A follower serves a read with a read index that it requested earlier.
    ReadJoinsOldQuestion = "read-joins-old-question",
    /// A confirmed read is served before its index is applied.
    ReadBeforeApplied = "read-before-applied",
    /// A leader commits entries of earlier terms by counting (the Raft paper's figure 8).
    CommitByCount = "commit-by-count",
    /// A leader counts itself before its own disk has the entry.
    LeaderCountsItselfEarly = "leader-counts-itself-early",
    /// A leader tells a follower to commit what the follower may not have.
    HeartbeatCommitsUnmatched = "heartbeat-commits-unmatched",
    /// A follower acknowledges entries before its disk has them.
    AckBeforeSync = "ack-before-sync",
    /// A follower votes before its disk has the vote.
    VoteBeforeSync = "vote-before-sync",
    /// A candidate leads before its disk has its vote for itself.
    OwnVoteBeforeSync = "own-vote-before-sync",
    /// Votes and terms are written only when there are entries to write.
    VotesNotPersisted = "votes-not-persisted",
    /// A follower votes for several candidates in a term.
    VoteTwice = "vote-twice",
    /// A follower votes for candidates that lack entries.
    VoteForShorterLog = "vote-for-shorter-log",
    /// Voters change without joint consensus, even before the leader's first commit.
    ChangeInOneStep = "change-in-one-step",
    /// A learner's acknowledgement counts for a voter's.
    LearnerCounts = "learner-counts",
    /// A member whose disk was lost still counts in quorums.
    WipedMemberCounts = "wiped-member-counts",
    /// A leader removes a voter although no majority of the others responds.
    RemovalUnchecked = "removal-unchecked",
    /// Fewer voters than a majority form a quorum.
    SmallQuorum = "small-quorum",
    /// A follower keeps its own entries where the leader's differ.
    KeepConflictingSuffix = "keep-conflicting-suffix",
    /// A follower appends without checking the previous entry.
    NoPreviousCheck = "no-previous-check",
    /// A follower acknowledges its whole log, not only the part that matches.
    AckOwnLog = "ack-own-log",
    /// A follower commits an old leader's entries beyond the end of an append.
    CommitBeyondMatch = "commit-beyond-match",
    /// The log is written but never synced.
    NoSync = "no-sync",
    /// A failed sync is retried, and the retry reports success.
    SyncRetried = "sync-retried",
    /// Damage in the synced part of the log is truncated like a torn tail.
    CutCorruptMiddle = "cut-corrupt-middle",
    /// A node that lost entries ignores its vote floor when it votes and campaigns.
    DamagedLogLeads = "damaged-log-leads",
    /// A node that installs a snapshot forgets its vote.
    VoteLostOnInstall = "vote-lost-on-install",
    /// A write to a full disk counts as successful.
    FullDiskIgnored = "full-disk-ignored",
    /// A new segment's name is not synced.
    NameNotSynced = "name-not-synced",
    /// A snapshot gets its name before its content is synced.
    SnapshotNotSynced = "snapshot-not-synced",
    /// The log is compacted before the snapshot is durable.
    CutBeforeSnapshot = "cut-before-snapshot",
    /// A snapshot's index is one too high.
    SnapshotIndexOffByOne = "snapshot-index-off-by-one",
    /// A restored snapshot has no sessions.
    SessionsLostInSnapshot = "sessions-lost-in-snapshot",
    /// A request that is repeated runs again.
    RepeatedRequestRuns = "repeated-request-runs",
    /// A request that comes after a later one of its session runs.
    StaleRequestRuns = "stale-request-runs",
    /// A write with an unknown outcome is retried without its session.
    RetryWithoutSession = "retry-without-session",
    /// A transaction runs although a watched key has changed.
    GuardsIgnored = "guards-ignored",
    /// A transaction stops at the first failed command and keeps its earlier writes.
    TransactionEndsAtError = "transaction-ends-at-error",
    /// A deposed leader reports its pending proposals as not executed.
    UncertainReportedAsRefused = "uncertain-reported-as-refused",
    /// Each replica expires keys by its own clock.
    ExpiryByOwnClock = "expiry-by-own-clock",
    /// A request of a forgotten session runs as the first of a new one.
    ForgottenSessionRuns = "forgotten-session-runs",
    /// A configuration stays in effect after its entry is truncated.
    CutConfigurationStays = "cut-configuration-stays",
    /// A follower that installs a snapshot keeps its old configuration.
    InstallKeepsMembers = "install-keeps-members",
    /// Snapshots after an installed one record the members from before it.
    SnapshotOfOldMembers = "snapshot-of-old-members",
    /// A snapshot's name is not synced.
    SnapshotNameNotSynced = "snapshot-name-not-synced",
    /// A segment is reused before the removal of its old name is synced.
    RecycledNameNotSynced = "recycled-name-not-synced",
    /// A compaction removes the segment that has the first entry to keep.
    NeededSegmentRemoved = "needed-segment-removed",
    /// A failed snapshot transfer is not reported to the leader.
    FailedSnapshotUnreported = "failed-snapshot-unreported",
    /// A watched key that was created and deleted counts as unchanged.
    DeletionUnwatched = "deletion-unwatched",
    /// Keys expire by the leader's wall clock.
    ExpiryByWallClock = "expiry-by-wall-clock",
    /// A read shows an expiry that is not in the log.
    UnloggedExpiryShown = "unlogged-expiry-shown",
    /// A blocked move that is woken leaves the element in its source.
    WokenMoveCopies = "woken-move-copies",
    /// The session of a served waiter keeps a timeout, not the element.
    WaiterReplyNotKept = "waiter-reply-not-kept",
    /// A node that loads a snapshot forgets the blocked clients in it.
    WaitersLostInSnapshot = "waiters-lost-in-snapshot",
    /// What a blocking command took for a client that has left is not put back.
    UnsentElementDropped = "unsent-element-dropped",
    /// A script that a limit stops keeps what it has written.
    StoppedScriptKeepsWrites = "stopped-script-keeps-writes",
    /// A consumer group advances only past the first entry of a delivery.
    GroupStopsAtFirstEntry = "group-stops-at-first-entry",
    /// A node that catches up sends the messages of old entries to new subscribers.
    PastMessagesPublished = "past-messages-published",
    /// Each replica seeds a script's random numbers from its own clock.
    ScriptSeedByOwnClock = "script-seed-by-own-clock",
    /// A client follows every hint at a leader, and continues its search from there.
    EveryHintFollowed = "every-hint-followed",
    /// A client's cache serves values after its lease has ended.
    CacheIgnoresLease = "cache-ignores-lease",
    /// Unique numbers restart from the clock, even if it is behind the last number.
    IdsFollowClock = "ids-follow-clock",
    /// A node accepts the messages of a node that started from another state.
    OriginIgnored = "origin-ignored",
    /// A node that differs from the majority restarts with its wrong state.
    DivergedStateKept = "diverged-state-kept",
    /// The requests that share an entry get each other's replies.
    BundledRepliesSwapped = "bundled-replies-swapped",
    /// A node gives the backup process entries that are not committed.
    UncommittedEntriesArchived = "uncommitted-entries-archived",
    /// A node states how far the archive is complete without asking a quorum.
    ArchiveTimeUnconfirmed = "archive-time-unconfirmed",
    /// The backup process continues with the next log object after a failed upload.
    FailedUploadSkipped = "failed-upload-skipped",
    /// The retention deletes the log object that continues the oldest snapshot.
    NeededLogDeleted = "needed-log-deleted",
    /// A restore replays with a hash key other than the cluster's.
    ReplayWithOtherHashKey = "replay-with-other-hash-key",
    /// A group keeps serving its keys after its split.
    SealedGroupServes = "sealed-group-serves",
    /// The totals that are prepared for a split miss the changes before the seal.
    PreparedSplitMissesChanges = "prepared-split-misses-changes",
    /// A group that has split compacts its log before its children have snapshots.
    SealCompactedEarly = "seal-compacted-early",
    /// A change of users or functions is acknowledged before the partitions have it.
    SharedChangeNotAwaited = "shared-change-not-awaited",
    /// A node starts the children of a split empty, although it may still apply the seal.
    ChildStartsEmpty = "child-starts-empty",
    /// The children of a split start without the sessions.
    SessionsLostInSplit = "sessions-lost-in-split",
    /// The children of a split start without the blocked clients.
    WaitersLostInSplit = "waiters-lost-in-split",
    /// The child of a split forgets its vote if it restarts before its first snapshot.
    VoteLostBeforeSnapshot = "vote-lost-before-snapshot",
    /// A request for a key waits for the root's leader.
    KeysNeedRoot = "keys-need-root",
    /// Only the root's changes invalidate the caches of clients.
    PartitionsUntracked = "partitions-untracked",
    /// A move removes the old voter before its successor votes.
    VoterLeavesEarly = "voter-leaves-early",
    /// A node deletes its replica as soon as a move away from it begins.
    SeatDeletedEarly = "seat-deleted-early",
    /// A replica that is created again has the incarnation of the one that was deleted.
    SeatKeepsIncarnation = "seat-keeps-incarnation",
    /// A node without a replica does not wake its blocked clients.
    RemoteDropsWakeups = "remote-drops-wakeups",
    /// A node without a replica does not invalidate the caches of its clients.
    RemoteDropsInvalidations = "remote-drops-invalidations",
    /// A replica that has just joined delivers messages which its node had received already.
    RemoteRepeatsMessages = "remote-repeats-messages",
    /// A lost node that returns keeps the replicas that were made again elsewhere.
    ReturnedNodeKeepsFiles = "returned-node-keeps-files",
    /// A value that is read from disk is used without its checksum.
    ColdValueUnverified = "cold-value-unverified",
    /// A value that has changed during a snapshot leaves memory as if the file had it.
    ChangedValueCooled = "changed-value-cooled",
    /// A replica continues after a write has failed to read its value from disk.
    UnreadableValueSkipped = "unreadable-value-skipped",
    /// A request for the topology makes the followers of idle groups campaign.
    TopologyDeposes = "topology-deposes",
    /// The wall clocks of one partition's members set the log clock of the node.
    PartitionSetsClock = "partition-sets-clock",
    /// An element does not return although its node has died before it confirmed the delivery.
    UnconfirmedElementDropped = "unconfirmed-element-dropped",
    /// Each partition evicts keys, however much they are used compared with those of the others.
    EvictionInEachPartition = "eviction-in-each-partition",
    /// A node counts as cut off while any one partition has no leader.
    LostPartitionFailsNode = "lost-partition-fails-node",
    /// A log acknowledges entries before another log has written them to the journal.
    AckBeforeJournal = "ack-before-journal",
    /// The journal drops entries that a log has not yet written to its own files.
    JournalReusedEarly = "journal-reused-early",
    /// A log starts without a vote floor although the journal has lost its last entries.
    JournalLossUnnoticed = "journal-loss-unnoticed",
    /// A log leaves a new term or vote to the journal.
    VoteInJournal = "vote-in-journal",
    /// A partition's follower serves a read with the root's read index.
    ReadJoinsOtherGroupsRound = "read-joins-other-groups-round",
    /// An entry leaves memory when it is applied, although only the journal has it.
    EntryLeavesEarly = "entry-leaves-early",
    /// The index of the log keeps an entry that a later leader has replaced.
    IndexKeepsReplacedEntry = "index-keeps-replaced-entry",
    /// A replay skips the first entry of a segment.
    ReplaySkipsEntry = "replay-skips-entry",
    /// A spill lets the log be compacted.
    SpillCompactsLog = "spill-compacts-log",
    /// A value that has changed during its spill leaves memory as if the file had it.
    ChangedValueSpilled = "changed-value-spilled",
    /// A compaction drops the entries that a member needs which is catching up.
    CompactionIgnoresMember = "compaction-ignores-member",
    /// The limit on memory starts snapshots.
    MemoryStartsSnapshots = "memory-starts-snapshots",
    /// Spilled values stay in their file after a snapshot.
    SpilledValuesStay = "spilled-values-stay",
    /// The checksum of a comparison omits the cold values.
    ChecksumOmitsColdValues = "checksum-omits-cold-values",
    /// A peer's newer value takes the place of a damaged one.
    NewerValueFromPeer = "newer-value-from-peer",
    /// A read of one partition does not wait for a transaction's lock.
    ReadIgnoresLock = "read-ignores-lock",
    /// The second round of a read across partitions passes a transaction's lock.
    SecondRoundIgnoresLock = "second-round-ignores-lock",
    /// The second round of a read across partitions accepts keys that have changed.
    SecondRoundIgnoresChanges = "second-round-ignores-changes",
    /// A transaction commits although its home has released its lock.
    CommitIgnoresLock = "commit-ignores-lock",
    /// A partition runs a piece again when a second Finish arrives.
    FinishIgnoresLock = "finish-ignores-lock",
    /// The home keeps no outbox for the pieces that have not run.
    OutboxDroppedEarly = "outbox-dropped-early",
    /// A node releases the locks of a transaction whose Commit is in doubt.
    NodeReleasesInDoubt = "node-releases-in-doubt",
    /// A partition splits in the middle of a transaction.
    SealIgnoresLocks = "seal-ignores-locks",
    /// No leader settles the locks of a node that has failed.
    LockNeverSettled = "lock-never-settled",
    /// After a conflict, transactions wait for their locks in any order.
    LocksOutOfOrder = "locks-out-of-order",
    /// A `KvClient`'s transaction runs again when the client repeats it.
    ReservationIgnored = "reservation-ignored",
    /// A restore may have a Commit without the Locks of the other partitions.
    CommitNeedsNothing = "commit-needs-nothing",
    /// A restore may have a Finish without its Commit.
    FinishNeedsNothing = "finish-needs-nothing",
    /// A restore may lack both a piece and its outbox.
    ForgetNeedsNothing = "forget-needs-nothing",
    /// A script across partitions commits a run that has read keys before it had their locks.
    ScriptKeepsUnlockedRun = "script-keeps-unlocked-run",
    /// The repeated run of a script across partitions finds the writes of the first in its drafts.
    RetryKeepsDraft = "retry-keeps-draft",
    /// The commands before a script that leaves its partition stay, and then run again.
    StrayedTransactionKept = "strayed-transaction-kept",
    /// A woken client that takes nothing from a key wakes no other.
    WakeNotPassedOn = "wake-not-passed-on",
    /// A blocked client is served although a transaction has locked one of its keys.
    WaiterIgnoresLock = "waiter-ignores-lock",
    /// A key expires between a transaction's draft and its piece.
    LockedKeyExpires = "locked-key-expires",
    /// A piece runs at its partition's time, and not at the transaction's.
    PieceAtOwnTime = "piece-at-own-time",
    /// A script across partitions runs with the users that its node has seen first.
    StageKeepsUsers = "stage-keeps-users",
}

/// Returns whether the bug is active.
#[cfg(feature = "planted-bugs")]
#[must_use]
pub fn planted(bug: Bug) -> bool {
    extern crate std;
    // Cached: a simulation calls this millions of times.
    static CHOSEN: std::sync::LazyLock<Option<Bug>> = std::sync::LazyLock::new(|| {
        let name = std::env::var(VARIABLE).ok()?;
        Bug::ALL.iter().copied().find(|bug| bug.name() == name)
    });
    *CHOSEN == Some(bug)
}

/// Returns false: this build has no planted bugs.
#[cfg(not(feature = "planted-bugs"))]
#[must_use]
#[inline(always)]
pub const fn planted(_: Bug) -> bool {
    false
}
