//! Passes the records of a store to the stores of its children. No key or value is copied.

use alloc::vec::Vec;

use squall_api::cost::LONG_COST;
use squall_api::partitions::{Partition, Scope, Split};

use super::{Database, Placement, Store};
use crate::host::offload_if;

impl Store {
    /// Does a part of the work of [`Store::split`] in advance, for about `records` records. Returns
    /// whether nothing is left. It changes no replicated state.
    #[doc(hidden)]
    pub fn prepare_split(&mut self, split: &Split, records: usize) -> bool {
        split.division().is_none_or(|(database, first_slots)| {
            self.databases[usize::from(database)].prepare_division(&first_slots, records)
        })
    }

    /// Returns the stores of the children in their order, and keeps no key. They must cover this
    /// store's scope.
    pub(crate) fn split(&mut self, split: &Split) -> Vec<Store> {
        debug_assert!(split.covers(self.placement.partition.scope));
        let mut parts = self.divide(split).into_iter();
        let mut children = Vec::new();
        for partition in &split.children {
            let mut child = self.empty_child(*partition);
            child.participant = self.participant.for_child();
            self.pass_tier_to(&mut child, partition.scope);
            for index in partition.scope.databases().iter().map(usize::from) {
                child.databases[index] = match partition.scope {
                    Scope::Databases(_) => self.databases[index].take_all(self.revision),
                    Scope::Slots { .. } => parts.next().expect("each range has a part"),
                };
                if child.databases[index].stored_len() > 0 {
                    child.used = index + 1;
                }
            }
            child.update_accounts();
            children.push(child);
        }
        self.placement.partition.scope = Scope::NOTHING;
        children
    }

    /// Takes the parts of the database that `split` divides by slots.
    fn divide(&mut self, split: &Split) -> Vec<Database> {
        let Some((index, first_slots)) = split.division() else { return Vec::new() };
        let mut database = self.databases[usize::from(index)].take_all(self.revision);
        if !database.prepare_division(&first_slots, LONG_COST) {
            offload_if(true, || database.prepare_division(&first_slots, usize::MAX));
        }
        let parts = database.divide();
        // Its indexes remain.
        self.free_later(database);
        parts
    }

    pub(crate) fn empty_child(&self, partition: Partition) -> Store {
        let mut placement = Placement::default();
        placement.partition = partition;
        placement.shared_version = self.placement.shared_version;
        placement.seals = self.placement.seals.clone();
        Store {
            revision: self.revision,
            skew_ms: self.skew_ms,
            settings: self.settings,
            scripts: self.scripts.clone(),
            users: self.users.clone(),
            ids: self.ids.clone(),
            put_backs: self.put_backs.clone(),
            placement,
            string_layout: self.string_layout,
            ..Store::at_level(self.hash_key(), self.level)
        }
    }
}
