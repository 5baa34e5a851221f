//! Known mistakes, for the simulation to find: each is one that real systems have shipped.
//!
//! Only a build with the feature `planted-bugs` can make one, and only while the environment names it; in any other build [`planted`] is
//! false, and the compiler removes what depends on it. `sim/README.md` says what it takes to find each.

/// The variable that names the mistake to be made.
pub const VARIABLE: &str = "SQUALL_PLANTED_BUG";

macro_rules! bugs {
    ($($(#[doc = $text:literal])+ $name:ident = $word:literal,)*) => {
        /// A mistake.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum PlantedBug {
            $($(#[doc = $text])+ $name,)*
        }

        impl PlantedBug {
            /// All of them.
            pub const ALL: &[PlantedBug] = &[$(PlantedBug::$name),*];

            /// Its name, as [`VARIABLE`] has it.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self {
                    $(PlantedBug::$name => $word,)*
                }
            }

            /// What is done wrong.
            #[must_use]
            pub fn meaning(self) -> &'static str {
                match self {
                    $(PlantedBug::$name => concat!($($text),+).trim_ascii(),)*
                }
            }
        }
    };
}

bugs! {
    /// A new leader answers reads before it has committed an entry of its own term.
    EarlyRead = "early-read",
    /// A leader answers reads without asking anybody whether it still leads.
    ReadWithoutQuorum = "read-without-quorum",
    /// A read is confirmed by answers to questions that were asked before it came.
    ReadJoinsOldRound = "read-joins-old-round",
    /// A leader's lease begins when an answer comes, not when the heartbeats were sent that it answers.
    LeaseFromAnswer = "lease-from-answer",
    /// A leader compares its lease with the time that it read when it last did something.
    LeaseByOldClock = "lease-by-old-clock",
    /// A leader goes on with its lease after it has told another node to take over.
    LeaseKeptInTransfer = "lease-kept-in-transfer",
    /// A node votes as soon as it is asked, though it has just heard a leader.
    VoteWithinLease = "vote-within-lease",
    /// A follower answers a read that came after it had asked the leader how far its state must be.
    ReadJoinsOldQuestion = "read-joins-old-question",
    /// A read is answered as soon as it is confirmed, though the state is not there yet.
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
    /// A follower votes for everybody who asks in a term.
    VoteTwice = "vote-twice",
    /// A follower votes for candidates that lack entries.
    VoteForShorterLog = "vote-for-shorter-log",
    /// While voters change, a majority of the new ones decides alone, and a leader may change them before it has committed an entry of
    /// its own term (published on raft-dev in 2015).
    ChangeInOneStep = "change-in-one-step",
    /// A learner's acknowledgement counts for a voter's.
    LearnerCounts = "learner-counts",
    /// A member whose disk was lost counts as before.
    WipedMemberCounts = "wiped-member-counts",
    /// Half of an even number, or one less than most of an odd one, decides.
    SmallQuorum = "small-quorum",
    /// A follower keeps its own entries where the leader's differ.
    KeepConflictingSuffix = "keep-conflicting-suffix",
    /// A follower takes entries without looking at what stands before them.
    NoPreviousCheck = "no-previous-check",
    /// A follower acknowledges all that it has, also what the leader did not ask about.
    AckOwnLog = "ack-own-log",
    /// A follower commits entries of an old leader that the message says nothing of.
    CommitBeyondMatch = "commit-beyond-match",
    /// The log is written but never synced.
    NoSync = "no-sync",
    /// A failed sync is tried again, and the second time it says that all is well.
    SyncRetried = "sync-retried",
    /// A log that was damaged where it had been synced is cut there, as if it had never been finished.
    CutCorruptMiddle = "cut-corrupt-middle",
    /// A node that lost entries to a damaged disk votes for those who lack them, too, and stands for election before it has them again.
    DamagedLogLeads = "damaged-log-leads",
    /// A node that takes a snapshot in place of its log forgets whom it voted for.
    VoteLostOnInstall = "vote-lost-on-install",
    /// What does not fit on a full disk is taken for written.
    FullDiskIgnored = "full-disk-ignored",
    /// A new segment's name is not synced.
    NameNotSynced = "name-not-synced",
    /// A snapshot gets its name before its content is synced.
    SnapshotNotSynced = "snapshot-not-synced",
    /// The log is cut before the snapshot that replaces it is on disk.
    CutBeforeSnapshot = "cut-before-snapshot",
    /// A snapshot says that it has one entry more than it has.
    SnapshotIndexOffByOne = "snapshot-index-off-by-one",
    /// A restored snapshot has no sessions.
    SessionsLostInSnapshot = "sessions-lost-in-snapshot",
    /// A request that is repeated runs again.
    RepeatedRequestRuns = "repeated-request-runs",
    /// A request that comes after a later one of its session runs.
    StaleRequestRuns = "stale-request-runs",
    /// A node that does not know whether a write was done asks the next leader for it without the session that would tell.
    RetryWithoutSession = "retry-without-session",
    /// A transaction runs although a watched key has changed.
    GuardsIgnored = "guards-ignored",
    /// A transaction ends at the first command that fails, and what it did before stays.
    TransactionEndsAtError = "transaction-ends-at-error",
    /// What a deposed leader had in its log is reported as certainly not executed.
    UncertainReportedAsRefused = "uncertain-reported-as-refused",
    /// Each replica looks at its own clock to see what has expired.
    ExpiryByOwnClock = "expiry-by-own-clock",
    /// A request of a forgotten session runs as the first of a new one.
    ForgottenSessionRuns = "forgotten-session-runs",
    /// A configuration stays in force after its entry was cut from the log.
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
    /// A leader is not told that a snapshot did not arrive.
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
}

/// Whether the mistake is to be made.
#[cfg(feature = "planted-bugs")]
#[must_use]
pub fn planted(bug: PlantedBug) -> bool {
    // Asked millions of times; the answer is that of the first.
    static CHOSEN: std::sync::LazyLock<Option<PlantedBug>> = std::sync::LazyLock::new(|| {
        let name = std::env::var(VARIABLE).ok()?;
        PlantedBug::ALL.iter().copied().find(|bug| bug.name() == name)
    });
    *CHOSEN == Some(bug)
}

/// Whether the mistake is to be made: never, in this build.
#[cfg(not(feature = "planted-bugs"))]
#[must_use]
#[inline(always)]
pub const fn planted(_: PlantedBug) -> bool {
    false
}
