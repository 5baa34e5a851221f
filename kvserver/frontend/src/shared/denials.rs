//! The entries of `ACL LOG`: the latest requests that this node has denied.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use crate::unix_time;

/// Equal denials within this time are one entry.
const GROUPING_TIME: Duration = Duration::from_secs(60);
/// As in Redis, only this many of the newest entries are searched for an equal one.
const GROUPING_ENTRIES: usize = 10;
/// Also the highest value of `acllog-max-len` that has an effect.
const ENTRIES_MAX: usize = 1024;

/// Where the denied command was.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DenialContext {
    TopLevel,
    Multi,
    Lua,
}

impl DenialContext {
    pub fn name(self) -> &'static str {
        match self {
            DenialContext::TopLevel => "toplevel",
            DenialContext::Multi => "multi",
            DenialContext::Lua => "lua",
        }
    }
}

/// What equal denials have in common. The names are those of `ACL LOG`.
#[derive(PartialEq, Eq)]
pub struct Denied {
    pub reason: &'static str,
    pub context: DenialContext,
    pub object: String,
    pub username: String,
}

pub struct DenialEntry {
    pub denied: Denied,
    pub count: u64,
    /// The time and the line of `CLIENT LIST` of the latest denial.
    pub at: Instant,
    pub client_info: String,
    pub id: u64,
    /// The Unix times of the first and the latest denial.
    pub created_ms: u64,
    pub updated_ms: u64,
}

#[derive(Default)]
pub struct DenialLog {
    /// The newest is first.
    entries: VecDeque<DenialEntry>,
    next_id: u64,
    /// By reason. Not cleared with the entries.
    counts: BTreeMap<&'static str, u64>,
}

impl DenialLog {
    pub(super) fn add(&mut self, denied: Denied, client_info: String) {
        let is_equal = |old: &DenialEntry| old.denied == denied && old.at.elapsed() < GROUPING_TIME;
        let position = self.entries.iter().take(GROUPING_ENTRIES).position(is_equal);
        let earlier = position.and_then(|position| self.entries.remove(position));
        let updated_ms = unix_time().as_millis() as u64;
        let (id, count, created_ms) = match earlier {
            Some(earlier) => (earlier.id, earlier.count + 1, earlier.created_ms),
            None => (self.next_id, 1, updated_ms),
        };
        self.next_id = self.next_id.max(id + 1);
        *self.counts.entry(denied.reason).or_default() += 1;
        let at = Instant::now();
        let entry = DenialEntry { denied, count, at, client_info, id, created_ms, updated_ms };
        self.entries.push_front(entry);
        self.entries.truncate(ENTRIES_MAX);
    }

    /// Returns the entries, the newest first.
    pub fn iter(&self) -> impl Iterator<Item = &DenialEntry> {
        self.entries.iter()
    }

    /// Counts all denials for a reason.
    pub fn count(&self, reason: &str) -> u64 {
        self.counts.get(reason).copied().unwrap_or(0)
    }

    pub fn reset_counts(&mut self) {
        self.counts.clear();
    }

    pub fn clear(&mut self) {
        self.entries.clear();
    }
}
