//! Applies a seal: the group passes its state to its children, and keeps no key.
//!
//! Each child inherits the revision, the log time and all sessions, so a request that is in doubt
//! can be repeated at any of them. A blocked client moves to the child that has its keys.

use alloc::sync::Arc;
use alloc::vec::Vec;

use squall_api::partitions::{Layout, Partition, PartitionMap, SealPoint, Split, Stage};
use squall_raft_core::bugs::{Bug, planted};
use squall_script::Engine;

use super::drafts::Drafts;
use super::sessions::Sessions;
use super::{KvStateMachine, LogPosition};
use crate::command::{Seal, acl, encode_layout};

/// The result of a seal, for the node to start the children with.
#[derive(Debug)]
#[non_exhaustive]
pub struct SplitResult {
    pub seal: Seal,
    /// The children's logs continue after it.
    pub position: LogPosition,
    /// One for each child of the split.
    pub children: Vec<KvStateMachine>,
}

impl KvStateMachine {
    /// Takes the children, if the last entry was a seal.
    #[doc(hidden)]
    #[inline]
    pub fn take_split_result(&mut self) -> Option<SplitResult> {
        self.split_result.take().map(|split_result| *split_result)
    }

    /// See [`Store::prepare_split`](crate::store::Store::prepare_split).
    #[doc(hidden)]
    pub fn prepare_split(&mut self, split: &Split, records: usize) -> bool {
        !split.covers(self.store.placement.partition.scope)
            || self.store.prepare_split(split, records)
    }

    /// Gives the state of a backup its place in a new cluster, which begins with `map`. The scope
    /// must stay the same.
    #[doc(hidden)]
    pub fn place(&mut self, partition: Partition, map: &PartitionMap) {
        let is_root = partition.group.is_root();
        let is_own = |split: &&Split| {
            let is_ancestor = |child: &Partition| child.scope.includes(partition.scope);
            let is_related = if is_root {
                split.parent.is_root()
            } else {
                split.children.iter().any(is_ancestor)
            };
            is_related && split.stage == Stage::Retired
        };
        let seals = map.splits.iter().filter(is_own).filter_map(|split| SealPoint::of(split, 0, 0));
        let placement = &mut self.store.placement;
        debug_assert_eq!(placement.partition.scope, partition.scope);
        placement.partition = partition;
        placement.seals = Arc::new(seals.collect());
        placement.map = if is_root { Arc::new(map.clone()) } else { Arc::default() };
    }

    /// Returns a state without keys for a partition, with the shared state of this root.
    #[doc(hidden)]
    #[must_use]
    pub fn empty_partition(&self, partition: Partition) -> Self {
        let store = self.store.empty_child(partition);
        Self { store, level: self.level, ..Self::new(self.options) }
    }

    /// Replaces the layout in the root of a backup.
    #[doc(hidden)]
    pub fn set_layout(&mut self, layout: &Layout) {
        self.store.placement.set_layout(&encode_layout(layout)).expect("it was just encoded");
    }

    /// Takes what [`Store::encode_shared`](crate::store::Store::encode_shared) has returned for
    /// another group of a backup, if that is newer. Returns `None` if it is malformed.
    #[doc(hidden)]
    pub fn adopt_shared(&mut self, version: u64, encoded: &[u8]) -> Option<()> {
        self.store.adopt_shared(version, encoded, acl::find_commands)
    }

    #[cold]
    pub(super) fn split(&mut self, seal: Seal, position: LogPosition) {
        let partitions = &seal.split.children;
        // First, because the sessions get the replies of the waits that end here.
        let waiters = self.waiters.divide(partitions, &mut self.sessions, self.log_time_ms);
        self.record_seal(&seal.split, position);
        let stores = self.store.split(&seal.split);
        if planted(Bug::SessionsLostInSplit) {
            self.sessions = Sessions::new(self.options.sessions);
        }
        let child = |(store, waiters)| KvStateMachine {
            store,
            waiters,
            sessions: self.sessions.clone(),
            trace: None,
            engine: Engine::default(),
            drafts: Drafts::default(),
            split_result: None,
            ..*self
        };
        let children = stores.into_iter().zip(waiters).map(child).collect();
        self.split_result = Some(SplitResult { seal, position, children }.into());
    }

    fn record_seal(&mut self, split: &Split, position: LogPosition) {
        let unix_ms = self.log_time_ms.saturating_add_signed(self.skew_ms().saturating_neg());
        let seals = Arc::make_mut(&mut self.store.placement.seals);
        seals.extend(SealPoint::of(split, position.index, unix_ms));
    }
}
