//! The planted bugs of the simulation, as far as the last release had them.
//!
//! Programs can match on [`PlantedBug`], so it never gets another variant. Squall itself uses the
//! list in `bugs.rs`, which grows.

pub use crate::bugs::VARIABLE;
use crate::bugs::{self, Bug};

macro_rules! released_bugs {
    ($($name:ident)*) => {
        /// A bug that the `planted-bugs` build can activate.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum PlantedBug {
            $($name,)*
        }

        impl PlantedBug {
            /// All bugs, in declaration order.
            pub const ALL: &[PlantedBug] = &[$(PlantedBug::$name),*];

            const fn bug(self) -> Bug {
                match self {
                    $(PlantedBug::$name => Bug::$name,)*
                }
            }
        }
    };
}

released_bugs! {
    EarlyRead ReadWithoutQuorum ReadJoinsOldRound LeaseFromAnswer LeaseByOldClock
    LeaseKeptInTransfer VoteWithinLease ReadJoinsOldQuestion ReadBeforeApplied CommitByCount
    LeaderCountsItselfEarly HeartbeatCommitsUnmatched AckBeforeSync VoteBeforeSync OwnVoteBeforeSync
    VotesNotPersisted VoteTwice VoteForShorterLog ChangeInOneStep LearnerCounts WipedMemberCounts
    SmallQuorum KeepConflictingSuffix NoPreviousCheck AckOwnLog CommitBeyondMatch NoSync SyncRetried
    CutCorruptMiddle DamagedLogLeads VoteLostOnInstall FullDiskIgnored NameNotSynced
    SnapshotNotSynced CutBeforeSnapshot SnapshotIndexOffByOne SessionsLostInSnapshot
    RepeatedRequestRuns StaleRequestRuns RetryWithoutSession GuardsIgnored TransactionEndsAtError
    UncertainReportedAsRefused ExpiryByOwnClock ForgottenSessionRuns CutConfigurationStays
    InstallKeepsMembers SnapshotOfOldMembers SnapshotNameNotSynced RecycledNameNotSynced
    NeededSegmentRemoved FailedSnapshotUnreported DeletionUnwatched ExpiryByWallClock
    UnloggedExpiryShown WokenMoveCopies WaiterReplyNotKept WaitersLostInSnapshot
    StoppedScriptKeepsWrites GroupStopsAtFirstEntry PastMessagesPublished ScriptSeedByOwnClock
    EveryHintFollowed CacheIgnoresLease IdsFollowClock
}

impl PlantedBug {
    /// Returns the value of [`VARIABLE`] that selects this bug.
    #[must_use]
    pub fn name(self) -> &'static str {
        self.bug().name()
    }

    /// Returns a one-sentence description.
    #[must_use]
    pub fn meaning(self) -> &'static str {
        self.bug().meaning()
    }
}

#[doc(hidden)]
#[deprecated = "renamed to `PlantedBug`"]
pub type Mistake = PlantedBug;

/// Returns whether the bug is active.
#[cfg(feature = "planted-bugs")]
#[must_use]
pub fn planted(bug: PlantedBug) -> bool {
    bugs::planted(bug.bug())
}

/// Returns false: this build has no planted bugs.
#[cfg(not(feature = "planted-bugs"))]
#[must_use]
pub const fn planted(bug: PlantedBug) -> bool {
    bugs::planted(bug.bug())
}
