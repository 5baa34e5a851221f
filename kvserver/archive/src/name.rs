//! The names of an archive's objects. A listing alone shows what the archive can restore.
//!
//! ```text
//! snapshots/CLUSTER-INDEX-TIME
//! log/CLUSTER-AFTER-LAST-UNTIL[-first]
//! splits/CLUSTER-PARENT-FIRSTCHILD-LASTCHILD-INDEX-TIME
//! ```
//!
//! The first two folders are the root's. Partition 5 has `snapshots-5/` and `log-5/`. An object in
//! `splits/` is empty: its name is a [`SealPoint`].
//!
//! The cluster id has 32 hexadecimal digits. The numbers have 20 decimal digits, so that names sort
//! as the log does. Times are the cluster's, in milliseconds since the Unix epoch.

use std::fmt;

use squall_api::partitions::{GroupId, SealPoint};
use squall_raft_core::types::Index;

pub(crate) const SNAPSHOTS: &str = "snapshots";
pub(crate) const LOG: &str = "log";
pub(crate) const SPLITS: &str = "splits";
const FIRST: &str = "-first";

/// Returns the folder of a group's snapshots or log.
pub(crate) fn folder(kind: &str, group: GroupId) -> String {
    if group.is_root() { kind.into() } else { format!("{kind}-{group}") }
}

/// Names the state after one entry. The object is an ordinary backup in an envelope.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct SnapshotName {
    /// The cluster's id.
    pub cluster_id: u128,
    /// The group whose state it is.
    pub group: GroupId,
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
    /// The group whose log has the entries.
    pub group: GroupId,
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
    /// Returns `None` unless `name` names a snapshot, with its folder.
    pub fn parse(name: &str) -> Option<Self> {
        let (group, fields) = parse_folder(name, SNAPSHOTS)?;
        let (cluster_id, [index, time_ms]) = parse_fields(fields)?;
        Some(Self { cluster_id, group, index, time_ms }).filter(|parsed| parsed.to_string() == name)
    }
}

impl fmt::Display for SnapshotName {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        let folder = folder(SNAPSHOTS, self.group);
        write!(f, "{folder}/{:032x}-{:020}-{:020}", self.cluster_id, self.index, self.time_ms)
    }
}

impl LogName {
    /// Returns `None` for the name of anything else.
    pub fn parse(name: &str) -> Option<Self> {
        let (group, fields) = parse_folder(name.trim_end_matches(FIRST), LOG)?;
        let (cluster_id, [after, last, until_ms]) = parse_fields(fields)?;
        let is_first = name.ends_with(FIRST);
        let parsed = Self { cluster_id, group, after, last, until_ms, is_first };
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
        let Self { cluster_id, group, after, last, until_ms, is_first } = *self;
        let suffix = if is_first { FIRST } else { "" };
        let folder = folder(LOG, group);
        write!(f, "{folder}/{cluster_id:032x}-{after:020}-{last:020}-{until_ms:020}{suffix}")
    }
}

/// Names a split.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SplitName {
    pub cluster_id: u128,
    pub seal: SealPoint,
}

impl SplitName {
    pub fn parse(name: &str) -> Option<Self> {
        let (_, fields) = parse_folder(name, SPLITS)?;
        let (cluster_id, [parent, first, last, index, unix_ms]) = parse_fields(fields)?;
        // The comparison of the names rejects a number that is cut here.
        let seal = SealPoint::new([parent, first, last].map(|group| group as u8), index, unix_ms)?;
        Some(Self { cluster_id, seal }).filter(|parsed| parsed.to_string() == name)
    }
}

impl fmt::Display for SplitName {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        let SealPoint { parent, first_child, last_child, index, unix_ms } = self.seal;
        write!(f, "{SPLITS}/{:032x}-{parent}-{first_child}-{last_child}", self.cluster_id)?;
        write!(f, "-{index:020}-{unix_ms:020}")
    }
}

/// Returns the group, and what follows its folder.
fn parse_folder<'a>(name: &'a str, kind: &str) -> Option<(GroupId, &'a str)> {
    match name.strip_prefix(kind)?.split_once('/')? {
        ("", file) => Some((GroupId::ROOT, file)),
        (suffix, file) => Some((GroupId::new(suffix.strip_prefix('-')?.parse().ok()?)?, file)),
    }
}

/// Accepts numbers below 2^63, so that adding 1 cannot overflow.
fn parse_fields<const COUNT: usize>(text: &str) -> Option<(u128, [u64; COUNT])> {
    let mut fields = text.split('-');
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
        let (cluster_id, group) = (0xab, GroupId::ROOT);
        let log = LogName { cluster_id, group, after: 9, last: 10, until_ms: 7, is_first: true };
        assert_eq!(LogName::parse(&log.to_string()), Some(log));
        let next = LogName { after: 10, is_first: false, ..log };
        assert_eq!(LogName::parse(&next.to_string()), Some(next));
        assert!(log.to_string() < next.to_string());
        let snapshot = SnapshotName { cluster_id: u128::MAX, group, index: 3, time_ms: 4 };
        assert_eq!(SnapshotName::parse(&snapshot.to_string()), Some(snapshot));

        assert_eq!(SnapshotName::parse(&format!("{snapshot}-1")), None);
        let backwards = LogName { after: 11, ..log }.to_string();
        let huge = LogName { last: u64::MAX, ..log }.to_string();
        for other in ["log/.DS_Store", "log/ab-9-10-7", &format!("{next}.bak"), &backwards, &huge] {
            assert_eq!(LogName::parse(other), None, "{other}");
        }
    }

    #[test]
    fn partitions_and_splits_have_folders_of_their_own() {
        let file = format!("{:032}-{:020}-{:020}", 1, 2, 3);
        let group = |folder| SnapshotName::parse(&format!("{folder}/{file}")).map(|it| it.group);
        assert_eq!(["snapshots", "snapshots-5"].map(group), [0, 5].map(GroupId::new));
        assert_eq!(["snapshots-0", "snapshots-05", "snapshots5"].map(group), [None; 3]);

        let split = SplitName { cluster_id: 1, seal: SealPoint::new([2, 4, 5], 7, 9).unwrap() };
        assert_eq!(SplitName::parse(&split.to_string()), Some(split));
        assert_eq!(SplitName::parse(&split.to_string().replace("-5-", "-261-")), None);
    }
}
