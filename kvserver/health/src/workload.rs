//! What clients did in a period: the busiest clients, commands and keys, and the slow requests.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use squall_api::status::TierCounts;

use crate::Kind;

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
    /// Of the root.
    pub leader_changes: u64,
    /// By group, as its leaders have counted them.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub writes_by_partition: BTreeMap<u8, u64>,
    /// Up to the node's last sample.
    #[serde(skip_serializing_if = "TierCounts::is_zero")]
    pub tiers: TierCounts,
    /// Of one node, at present: the largest value that changes too often to leave memory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub large_busy_key: Option<String>,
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
        self.tiers = self.tiers.plus(&other.tiers);
        add_tally(&mut self.by_client, &other.by_client);
        add_tally(&mut self.by_command, &other.by_command);
        add_tally(&mut self.by_key, &other.by_key);
        for (group, writes) in &other.writes_by_partition {
            *self.writes_by_partition.entry(*group).or_default() += writes;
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
        for tally in [&mut self.by_client, &mut self.by_command, &mut self.by_key] {
            truncate_tally(tally, count);
        }
        // One culprit must not be displaced by the many requests that waited for it.
        self.slow.sort_by_key(|slow| (slow.cause == Kind::Busy, Reverse(slow.took_us)));
        self.slow.truncate(count);
    }
}

fn add_tally(sum: &mut Tally, other: &Tally) {
    for (name, commands) in other {
        *sum.entry(name.clone()).or_default() += commands;
    }
}

/// Keeps the `count` names with the most commands.
fn truncate_tally(tally: &mut Tally, count: usize) {
    if tally.len() > count {
        let mut entries = Vec::from_iter(std::mem::take(tally));
        entries.sort_by_key(|(_, commands)| Reverse(*commands));
        tally.extend(entries.into_iter().take(count));
    }
}
