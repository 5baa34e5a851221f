//! The names of an archive's objects. A listing alone shows what the archive can restore.
//!
//! ```text
//! snapshots/CLUSTER-INDEX-TIME
//! log/CLUSTER-AFTER-LAST-UNTIL[-first]
//! ```
//!
//! The cluster id has 32 hexadecimal digits. The numbers have 20 decimal digits, so that names sort
//! as the log does. Times are the cluster's, in milliseconds since the Unix epoch.

use std::fmt;

use squall_raft_core::types::Index;

pub(crate) const SNAPSHOTS: &str = "snapshots";
pub(crate) const LOG: &str = "log";
const FIRST: &str = "-first";

/// Names the state after one entry. The object is an ordinary backup in an envelope.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct SnapshotName {
    /// The cluster's id.
    pub cluster_id: u128,
    /// The last entry that the snapshot includes.
    pub index: Index,
    /// A time at which the snapshot existed, so none of its entries is later.
    pub time_ms: u64,
}

/// Names consecutive entries. An object without entries is a *mark*: it records only a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogName {
    /// The cluster's id.
    pub cluster_id: u128,
    /// The entry before the object's first one.
    pub after: Index,
    /// Invariant: at least `after`.
    pub last: Index,
    /// No entry after `last` was acknowledged before this time.
    pub until_ms: u64,
    /// The object has no predecessor. Any other object without one shows that an object is lost.
    pub is_first: bool,
}

impl SnapshotName {
    /// Returns `None` unless `name` is that of a snapshot, with its folder.
    pub fn parse(name: &str) -> Option<Self> {
        let (cluster_id, [index, time_ms]) = parse_fields(name.strip_prefix(SNAPSHOTS)?)?;
        Some(Self { cluster_id, index, time_ms }).filter(|parsed| parsed.to_string() == name)
    }
}

impl fmt::Display for SnapshotName {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "{SNAPSHOTS}/{:032x}-{:020}-{:020}", self.cluster_id, self.index, self.time_ms)
    }
}

impl LogName {
    /// Returns `None` for the name of anything else.
    pub fn parse(name: &str) -> Option<Self> {
        let fields = name.strip_prefix(LOG)?.trim_end_matches(FIRST);
        let (cluster_id, [after, last, until_ms]) = parse_fields(fields)?;
        let parsed = Self { cluster_id, after, last, until_ms, is_first: name.ends_with(FIRST) };
        (after <= last && parsed.to_string() == name).then_some(parsed)
    }

    /// Whether `earlier` is a mark that this object makes useless.
    pub(crate) fn replaces(&self, earlier: &Self) -> bool {
        let is_plain_mark = earlier.after == earlier.last && !earlier.is_first;
        is_plain_mark && self.after == earlier.last && self != earlier
    }
}

impl fmt::Display for LogName {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        let Self { cluster_id, after, last, until_ms, is_first } = *self;
        let suffix = if is_first { FIRST } else { "" };
        write!(f, "{LOG}/{cluster_id:032x}-{after:020}-{last:020}-{until_ms:020}{suffix}")
    }
}

/// Accepts numbers below 2^63, so that adding 1 cannot overflow.
fn parse_fields<const COUNT: usize>(text: &str) -> Option<(u128, [u64; COUNT])> {
    let mut fields = text.strip_prefix('/')?.split('-');
    let cluster_id = u128::from_str_radix(fields.next()?, 16).ok()?;
    let mut numbers = [0; COUNT];
    for number in &mut numbers {
        *number = fields.next()?.parse::<i64>().ok()?.unsigned_abs();
    }
    Some((cluster_id, numbers))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_round_trip_and_other_files_are_no_names() {
        let log = LogName { cluster_id: 0xab, after: 9, last: 10, until_ms: 7, is_first: true };
        assert_eq!(LogName::parse(&log.to_string()), Some(log));
        let next = LogName { after: 10, is_first: false, ..log };
        assert_eq!(LogName::parse(&next.to_string()), Some(next));
        assert!(log.to_string() < next.to_string());
        let snapshot = SnapshotName { cluster_id: u128::MAX, index: 3, time_ms: 4 };
        assert_eq!(SnapshotName::parse(&snapshot.to_string()), Some(snapshot));

        assert_eq!(SnapshotName::parse(&format!("{snapshot}-1")), None);
        let backwards = LogName { after: 11, ..log }.to_string();
        let huge = LogName { last: u64::MAX, ..log }.to_string();
        for other in ["log/.DS_Store", "log/ab-9-10-7", &format!("{next}.bak"), &backwards, &huge] {
            assert_eq!(LogName::parse(other), None, "{other}");
        }
    }
}
