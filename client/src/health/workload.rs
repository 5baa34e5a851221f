//! What clients did in a period: the busiest clients, commands and keys, and the slow requests.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Kind;

/// Estimated numbers of commands by name.
pub type Tally = BTreeMap<String, u64>;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Workload {
    pub commands: u64,
    pub by_client: Tally,
    pub by_command: Tally,
    pub by_key: Tally,
    pub slow: Vec<SlowRequests>,
    pub leader_changes: u64,
}

/// The slow requests with one command and one likely cause.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SlowRequests {
    pub cause: Kind,
    pub command: String,
    pub count: u64,
    /// The remaining fields describe the slowest.
    pub took_us: u64,
    pub end_ms: u64,
    pub key: String,
    pub client: String,
}

impl Workload {
    /// Adds another period, or another node.
    pub fn merge(&mut self, other: &Workload) {
        self.commands += other.commands;
        self.leader_changes += other.leader_changes;
        let theirs = [&other.by_client, &other.by_command, &other.by_key];
        for (own, theirs) in self.tallies().into_iter().zip(theirs) {
            theirs.iter().for_each(|(name, count)| *own.entry(name.clone()).or_default() += count);
        }
        for slow in &other.slow {
            match self.slow_of(slow.cause, &slow.command) {
                Some(own) if own.took_us >= slow.took_us => own.count += slow.count,
                Some(own) => *own = SlowRequests { count: own.count + slow.count, ..slow.clone() },
                None => self.slow.push(slow.clone()),
            }
        }
    }

    pub fn slow_of(&mut self, cause: Kind, command: &str) -> Option<&mut SlowRequests> {
        self.slow.iter_mut().find(|slow| slow.cause == cause && slow.command == command)
    }

    /// Keeps the `count` largest entries of each list.
    pub fn keep_largest(&mut self, count: usize) {
        for tally in self.tallies().into_iter().filter(|tally| tally.len() > count) {
            let mut entries = Vec::from_iter(std::mem::take(tally));
            entries.sort_by_key(|(_, commands)| Reverse(*commands));
            tally.extend(entries.into_iter().take(count));
        }
        // One culprit must not be displaced by the many requests that waited for it.
        self.slow.sort_by_key(|slow| (slow.cause == Kind::Busy, Reverse(slow.took_us)));
        self.slow.truncate(count);
    }

    fn tallies(&mut self) -> [&mut Tally; 3] {
        [&mut self.by_client, &mut self.by_command, &mut self.by_key]
    }
}
