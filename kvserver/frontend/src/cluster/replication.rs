//! Serves the commands about the copies of the data: `WAIT`, `FAILOVER` and `SAVE`.

use squall_api::partitions::GroupId;
use squall_client::config::MemberAddress;

use super::error::BackendError;
use crate::EntryId;

/// The members that have an entry of the log on their disks.
#[derive(Clone, Copy, Debug, Default)]
pub struct SyncedCopies {
    /// This node is among them or, for a partition that it lacks, the leader.
    pub is_local: bool,
    pub others: usize,
}

pub trait Replication: Send + Sync {
    /// Returns the last committed index of each of `groups`, or `None` if one has no leader.
    fn committed_indexes(&self, groups: &[GroupId]) -> Option<Vec<EntryId>>;

    /// Counts the members that have synced these entries, as far as the leaders know.
    fn synced_copies(&self, entries: &[EntryId]) -> SyncedCopies;

    /// Counts the standby nodes that have applied these entries. Broadcasts have no responses from
    /// them, unless this node is one; then the count is 0.
    fn standby_copies(&self, entries: &[EntryId]) -> usize;

    /// Whether some member lacks a partition.
    fn is_spread(&self) -> bool;

    fn member_addresses(&self) -> Vec<MemberAddress>;

    /// Transfers the root group's leadership to node `to`, or to the most up-to-date voter, and
    /// waits for the election.
    fn transfer_leadership(&self, to: Option<u64>) -> Result<(), BackendError>;

    /// Writes a snapshot.
    fn save(&self) -> Result<(), String>;
}
