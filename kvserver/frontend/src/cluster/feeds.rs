//! Serves those who follow the store: watchers, subscribers, caching clients and live copies.

use std::time::Duration;

use squall_api::partitions::GroupId;
use squall_kvserver_core::store::export::ExportView;

use super::error::BackendError;
use crate::EntryId;
use crate::change_feed::{Compacted, Page, Selection};

pub trait Feeds: Send + Sync {
    /// Reads the change feed of one partition; see
    /// [`ChangeFeed::read_selected`](crate::change_feed::ChangeFeed::read_selected). If a split
    /// divides the selected slots, the wait ends.
    fn changes(&self, selection: &Selection, seen: u64, wait: Duration) -> Result<Page, Compacted>;

    /// Returns this node's keys, once it has applied all that was committed before the call.
    fn export_view(&self) -> Result<ExportView, BackendError>;

    /// As [`Self::export_view`], with all partitions at one moment. Writes may pause for that.
    fn export_view_of_one_moment(&self) -> Result<ExportView, BackendError> {
        self.export_view()
    }

    /// As [`Self::export_view`], of some partitions. `None` if this node does not have them all.
    fn export_view_of(&self, groups: &[GroupId]) -> Result<Option<ExportView>, BackendError>;

    /// Returns all changes after `seen` in a group that an export view names, without waiting.
    fn changes_of_group(&self, group: GroupId, database: u8, seen: u64) -> Result<Page, Compacted>;

    /// Has the partitions that this node lacks report their reads and changes to its tracking.
    /// Returns whether it has received all from before the call, except from the lost groups.
    fn follow_keys(&self) -> bool;

    /// Reports the last committed index of each partition as soon as it has a leader, and returns
    /// whether all were reported. It tries each once, and again while `is_wanted`. It may report a
    /// partition again.
    fn report_committed(
        &self,
        is_wanted: &(dyn Fn() -> bool + Sync),
        report: &(dyn Fn(EntryId) + Sync),
    ) -> bool;
}
