//! The requests of the RPC `KV_RECOVERY`, by which `kvctl` restarts groups that have lost their
//! quorum. A request is a line of JSON, which data may follow. It concerns the node that gets it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::GroupId;

/// A rebuilt partition begins a *generation*: its terms have the epoch of its first assignment from
/// this bit on. So they exceed all earlier terms, and its messages differ from those of old
/// replicas.
pub const GENERATION_SHIFT: u32 = 32;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RecoveryRequest {
    /// The response is [`LogEnds`].
    LogEnds,
    /// Reads the log after an entry, also where that is not known to be committed. The response has
    /// the entries in the form of an archive's records.
    Entries { group: GroupId, after: u64 },
    /// Stores a part of the snapshot file for [`Operation::Rebuild`](super::Operation::Rebuild).
    /// The node verifies the file after its last part.
    Stage { group: GroupId, index: u64, offset: u64, total_bytes: u64 },
    /// The response lists the [`StrandedLock`](super::StrandedLock)s of a partition.
    Unlock { group: GroupId, is_forced: bool },
    /// Makes the node refuse all nodes that have not got the same request, so that its logs end
    /// where they are. The response is [`LogEnds`].
    Fence(Takeover),
    /// The response is [`LogNeeds`].
    Needs { group: GroupId },
    /// Restarts a fenced node with shorter logs.
    Rewind { takeover: Takeover, groups: BTreeMap<GroupId, Rewind> },
    /// Restarts a fenced node as the only voter of `groups`, each from the given term on. Of their
    /// other members, the `survivors` stay as learners.
    TakeOver { takeover: Takeover, survivors: Vec<u64>, groups: BTreeMap<GroupId, u64> },
}

/// Identifies an attempt of some nodes to continue without the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Takeover {
    /// From 1, and above that of each earlier attempt.
    pub number: u16,
    pub random: u32,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct LogEnds {
    /// The number of the node's last [`Takeover`]; 0 without one.
    pub takeovers: u16,
    /// The highest feature level in the root's state or log. All members had it, but a node that
    /// lags may know only a lower one. `None` from a node that checks the level in its fence.
    #[serde(default)]
    pub level: Option<u32>,
    /// Of the replicas that have data.
    pub groups: BTreeMap<GroupId, LogEnd>,
}

/// The log with the highest `term` and then `index` has every committed entry that another has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LogEnd {
    pub term: u64,
    pub index: u64,
    /// The highest term that the replica has seen.
    pub current_term: u64,
}

/// The entries of other partitions on which the transactions in a replica depend.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LogNeeds {
    /// The log cannot end before this entry.
    pub floor: u64,
    /// The groups that have split, and whose whole logs the replica has.
    pub ancestors: Vec<GroupId>,
    /// Ascending by `at`.
    pub needs: Vec<LogNeed>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct LogNeed {
    /// The own entry that first has the need; 0 up to the floor.
    pub at: u64,
    pub group: GroupId,
    pub term: u64,
    pub index: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rewind {
    /// The last entry that stays.
    pub last: u64,
    /// The node whose log has that entry after its snapshot.
    pub keeper: u64,
}
