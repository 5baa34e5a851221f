//! The entries of `ACL LOG`: the latest requests that this node has denied.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// Equal denials within this time are one entry.
const GROUPING_TIME: Duration = Duration::from_secs(60);
/// As in Redis, only this many of the newest entries are searched for an equal one.
const GROUPING_ENTRIES: usize = 10;
/// Also the highest value of `acllog-max-len` that has an effect.
const ENTRIES_MAX: usize = 1024;

/// Where the denied command was.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DenialContext {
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
pub(crate) struct Denied {
    pub reason: &'static str,
    pub context: DenialContext,
    pub object: String,
    pub username: String,
}

pub(crate) struct DenialEntry {
    pub denied: Denied,
    pub count: u64,
    /// The time and the line of `CLIENT LIST` of the latest denial.
    pub at: Instant,
    pub client_info: String,
}

#[derive(Default)]
pub(crate) struct DenialLog {
    /// The newest is first.
    entries: VecDeque<DenialEntry>,
}

impl DenialLog {
    pub(super) fn add(&mut self, denied: Denied, client_info: String) {
        let is_equal = |old: &DenialEntry| old.denied == denied && old.at.elapsed() < GROUPING_TIME;
        let position = self.entries.iter().take(GROUPING_ENTRIES).position(is_equal);
        let earlier = position.and_then(|position| self.entries.remove(position));
        let count = earlier.map_or(0, |earlier| earlier.count) + 1;
        self.entries.push_front(DenialEntry { denied, count, at: Instant::now(), client_info });
        self.entries.truncate(ENTRIES_MAX);
    }

    /// Returns the entries, the newest first.
    pub fn iter(&self) -> impl Iterator<Item = &DenialEntry> {
        self.entries.iter()
    }

    pub fn clear(&mut self) {
        self.entries.clear();
    }
}
