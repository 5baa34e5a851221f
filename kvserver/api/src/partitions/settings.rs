//! The settings that the root's log holds, and that `kvctl config` changes without a restart.
//!
//! An operator's value comes first. Without one, a setting of the whole cluster has the value of
//! most members' files, so it does not depend on which node leads.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// A lower `partition_bytes_max` is surely a number whose unit is missing, and splits nothing.
pub const PARTITION_BYTES_MIN: u64 = (16 << 10) + 1;

/// In JSON it is its name in a configuration file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Setting {
    Replicas,
    LostAfterMs,
    PartitionBytesMax,
    MoveBytesPerSecond,
    HotBytesMax,
}

impl Setting {
    pub const ALL: [Self; 5] = [
        Self::Replicas,
        Self::LostAfterMs,
        Self::PartitionBytesMax,
        Self::MoveBytesPerSecond,
        Self::HotBytesMax,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::Replicas => "replicas",
            Self::LostAfterMs => "lost_after_ms",
            Self::PartitionBytesMax => "partition_bytes_max",
            Self::MoveBytesPerSecond => "move_bytes_per_second",
            Self::HotBytesMax => "hot_bytes_max",
        }
    }

    /// Whether each node applies it to itself, so that the nodes may differ.
    pub fn is_per_node(self) -> bool {
        matches!(self, Self::MoveBytesPerSecond | Self::HotBytesMax)
    }
}

pub type SettingValues = BTreeMap<Setting, u64>;

/// A value that is in effect, and where it comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingView {
    pub setting: Setting,
    /// `None` for the whole cluster.
    pub node: Option<u64>,
    pub value: u64,
    /// It is from `kvctl config set`, and not from the files.
    pub is_chosen: bool,
}

/// Returns the value that follows from the members' files. A majority of `in_files` and the
/// `silent` members replaces the `stored` one. A first value is the most frequent, and among those
/// the highest, which is the cautious one for each setting.
pub fn value_of_files(stored: Option<u64>, in_files: &[u64], silent: usize) -> Option<u64> {
    let count = |value: u64| in_files.iter().filter(|other| **other == value).count();
    let commonest = in_files.iter().copied().max_by_key(|value| (count(*value), *value));
    let of_majority = commonest.filter(|value| 2 * count(*value) > in_files.len() + silent);
    of_majority.or(stored).or(commonest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_majority_of_the_files_replaces_a_value() {
        assert_eq!(value_of_files(None, &[3, 5, 5], 0), Some(5));
        assert_eq!(value_of_files(None, &[5, 3], 1), Some(5));
        assert_eq!(value_of_files(Some(5), &[3], 2), Some(5));
        assert_eq!(value_of_files(Some(5), &[3, 3], 1), Some(3));
        assert_eq!(value_of_files(Some(5), &[], 0), Some(5));
    }

    #[test]
    fn name_in_json_is_that_in_a_file() {
        for setting in Setting::ALL {
            assert_eq!(serde_json::json!(setting), setting.name());
        }
    }
}
