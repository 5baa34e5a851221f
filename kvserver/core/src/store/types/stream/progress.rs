//! Estimates how many entries a group has read, and how many it has yet to read, from the counters
//! of its stream. Redis 8 corrected the rules of 7.0, so they depend on the feature level.

use squall_api::features::REDIS_8;

use super::{Contents, Counters, Group, Id, Stream};

impl Stream {
    /// Whether an entry from `id` on may have been deleted from the middle.
    fn has_gap_from(&self, id: Id) -> bool {
        let deleted = self.counters.max_deleted_id;
        self.first().is_some_and(|first| first.id <= deleted && id <= deleted)
    }

    /// Whether a count of read entries still holds for a group that has read up to `id`.
    fn keeps_count(&self, id: Id, level: u32) -> bool {
        if level < REDIS_8 {
            return !self.has_gap_from(id);
        }
        let deleted = self.counters.max_deleted_id;
        deleted == Id::MIN || deleted < id
    }

    fn starts_after(&self, id: Id) -> bool {
        self.first().is_some_and(|first| id < first.id)
    }

    /// Returns how many entries were ever added up to `id`, if the counters determine that.
    fn added_up_to(&self, id: Id, level: u32) -> Option<u64> {
        let Counters { last_id, entries_added, max_deleted_id } = self.counters;
        if entries_added == 0 || id == last_id || (self.len() == 0 && id < last_id) {
            return Some(entries_added);
        }
        // Without a gap, all entries that are gone precede the first one.
        let first = self.first()?;
        let precedes_deletion = level >= REDIS_8 && id != Id::MIN && id < max_deleted_id;
        if id > first.id || self.has_gap_from(Id::MIN) || precedes_deletion {
            return None;
        }
        let before_first = entries_added.saturating_sub(self.len() as u64);
        Some(if id == first.id { before_first + 1 } else { before_first })
    }

    /// Returns a group's count of read entries after it has read `ids`, too.
    pub fn count_read(
        &self,
        group: &Group,
        ids: impl Iterator<Item = Id>,
        level: u32,
    ) -> Option<u64> {
        let (mut read, mut last_id) = (group.entries_read, group.last_id);
        for id in ids {
            let is_next = match level {
                REDIS_8.. => self.keeps_count(last_id, level) && !self.starts_after(last_id),
                _ => self.keeps_count(id, level),
            };
            read = match read {
                Some(read) if is_next => Some(read.saturating_add(1)),
                _ => self.added_up_to(id, level),
            };
            last_id = id;
        }
        read
    }

    /// Returns how many entries a group has yet to read, if the counters determine that.
    pub fn lag(&self, group: &Group, level: u32) -> Option<i64> {
        let Counters { entries_added, max_deleted_id, .. } = self.counters;
        if level >= REDIS_8
            && (self.len() == 0 || self.starts_after(group.last_id.max(max_deleted_id)))
        {
            return Some(self.len() as i64);
        }
        let read = match group.entries_read {
            Some(read) if entries_added > 0 && self.keeps_count(group.last_id, level) => read,
            _ => self.added_up_to(group.last_id, level)?,
        };
        // A client can set a count that is too high, and the lag is then negative.
        Some(entries_added.wrapping_sub(read) as i64)
    }
}
