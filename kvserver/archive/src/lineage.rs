//! What an archive can restore of a cluster: the catalogs of its groups, joined at the splits.
//!
//! Until its seal a group has its keys, and from then on its children. The root is always needed,
//! for the map and the shared state. A cluster that was never split has only the root.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::ops::RangeInclusive;

use squall_api::partitions::{GroupId, SealPoint};

use crate::{Catalog, Point};

/// Times in milliseconds since the Unix epoch.
type Times = Vec<RangeInclusive<u64>>;

/// The objects of all groups of one cluster.
#[derive(Clone, Debug)]
pub struct Lineage {
    /// Invariant: has the root, and each group that a seal names.
    catalogs: BTreeMap<GroupId, Catalog>,
    /// The seal of each group that has split.
    seals: BTreeMap<GroupId, SealPoint>,
}

impl Lineage {
    pub(crate) fn new(mut catalogs: BTreeMap<GroupId, Catalog>, seals: &[SealPoint]) -> Self {
        catalogs.entry(GroupId::ROOT).or_default();
        let seals = BTreeMap::from_iter(seals.iter().map(|seal| (seal.parent, *seal)));
        // A parent's number is below its children's numbers, so it inherits before they do.
        for seal in seals.values() {
            let parent = catalogs.entry(seal.parent).or_default();
            if !seal.parent.is_root() {
                // They have no keys.
                parent.truncate_snapshots(seal.index);
            }
            let within_seal = Point::Before { index: seal.index, request: Some(NonZeroU32::MIN) };
            let can_replay_seal = parent.locate(within_seal).is_ok();
            for child in seal.children() {
                let child = catalogs.entry(child).or_default();
                if can_replay_seal {
                    child.inherit(*seal);
                }
            }
        }
        Self { catalogs, seals }
    }

    /// Returns whether the cluster has partitions.
    pub fn is_split(&self) -> bool {
        !self.seals.is_empty()
    }

    /// Returns the catalog of the root.
    pub fn root(&self) -> &Catalog {
        &self.catalogs[&GroupId::ROOT]
    }

    /// Returns `None` for a group that the archive does not know.
    pub fn catalog(&self, group: GroupId) -> Option<&Catalog> {
        self.catalogs.get(&group)
    }

    /// Returns all groups, each parent before its children.
    pub fn catalogs(&self) -> impl Iterator<Item = (GroupId, &Catalog)> {
        self.catalogs.iter().map(|(group, catalog)| (*group, catalog))
    }

    /// Returns the entry at which `group` has split.
    pub fn seal_of(&self, group: GroupId) -> Option<SealPoint> {
        self.seals.get(&group).copied()
    }

    /// Returns the entry that has created `group`.
    pub fn origin_of(&self, group: GroupId) -> Option<SealPoint> {
        self.seals.values().copied().find(|seal| seal.has_child(group))
    }

    /// Returns the groups of the cluster's state at a time: the root, and then the partitions.
    pub fn groups_at(&self, time_ms: u64) -> Vec<GroupId> {
        self.groups_after(|seal| seal.unix_ms <= time_ms)
    }

    /// As [`Self::groups_at`], once the splits for which `has_happened` holds are complete.
    pub fn groups_after(&self, has_happened: impl Fn(&SealPoint) -> bool) -> Vec<GroupId> {
        let mut groups = vec![GroupId::ROOT];
        for seal in self.seals.values().filter(|seal| has_happened(seal)) {
            if groups.contains(&seal.parent) {
                groups.retain(|group| group.is_root() || *group != seal.parent);
                groups.extend(seal.children());
            }
        }
        groups.sort();
        groups
    }

    /// Returns the times that all groups can restore, sorted and with gaps between them.
    pub fn times_ms(&self) -> Vec<RangeInclusive<u64>> {
        common(&self.times_of_keys(GroupId::ROOT), &self.times_of(GroupId::ROOT))
    }

    /// Returns the latest time that all groups can restore.
    pub fn newest_ms(&self) -> Option<u64> {
        if !self.is_split() {
            // Not the highest time, which may be that of a clock that was corrected since.
            return self.root().newest_ms();
        }
        let newest_of = |group: GroupId| self.catalogs[&group].newest_ms();
        let present_ms = self.groups_at(u64::MAX).into_iter().filter_map(newest_of).min();
        let past = common(&self.times_ms(), &[0..=present_ms.unwrap_or(u64::MAX)]);
        past.last().map(|times| *times.end())
    }

    fn times_of(&self, group: GroupId) -> Times {
        self.catalogs[&group].periods().into_iter().filter_map(|period| period.times_ms).collect()
    }

    /// Returns when a group or its descendants can restore all keys that it has begun with.
    fn times_of_keys(&self, group: GroupId) -> Times {
        let own = self.times_of(group);
        let Some(seal) = self.seal_of(group) else { return own };
        let narrow = |times: Times, child| common(&times, &self.times_of_keys(child));
        let of_children = seal.children().fold(vec![seal.unix_ms..=u64::MAX], narrow);
        [common(&own, &[0..=seal.unix_ms.saturating_sub(1)]), of_children].concat()
    }
}

/// Returns the times that both sides have, sorted and joined.
fn common(left: &[RangeInclusive<u64>], right: &[RangeInclusive<u64>]) -> Times {
    let pairs = left.iter().flat_map(|a| right.iter().map(move |b| (a, b)));
    let shared = pairs.map(|(a, b)| *a.start().max(b.start())..=*a.end().min(b.end()));
    let mut times = Vec::from_iter(shared.filter(|times| !times.is_empty()));
    times.sort_by_key(|times| *times.start());
    times.dedup_by(|later, earlier| {
        let are_joined = *later.start() <= earlier.end().saturating_add(1);
        if are_joined {
            *earlier = *earlier.start()..=*earlier.end().max(later.end());
        }
        are_joined
    });
    times
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    pub use crate::catalog::tests::catalog;

    /// The root splits into 1 and 2 at entry 10 and time 200; 2 into 3 and 4 at 20 and time 400.
    pub fn lineage<const COUNT: usize>(catalogs: [Catalog; COUNT]) -> Lineage {
        let seals = [SealPoint::new([0, 1, 2], 10, 200), SealPoint::new([2, 3, 4], 20, 400)];
        let groups = (0..).filter_map(GroupId::new);
        Lineage::new(groups.zip(catalogs).collect(), &seals.map(Option::unwrap))
    }

    /// Only the root has a snapshot.
    fn without_gap() -> [Catalog; 5] {
        [
            catalog(&[(5, 100)], &[(5, 15, 900, true)]),
            catalog(&[], &[(10, 30, 800, true)]),
            catalog(&[], &[(10, 20, 400, true)]),
            catalog(&[], &[(20, 30, 700, true)]),
            catalog(&[], &[(20, 30, 750, true)]),
        ]
    }

    fn times_with(group: usize, catalog: Catalog) -> Times {
        let mut catalogs = without_gap();
        catalogs[group] = catalog;
        lineage(catalogs).times_ms()
    }

    #[test]
    fn children_continue_their_parents_up_to_the_slowest_group() {
        let lineage = lineage(without_gap());
        assert_eq!((lineage.times_ms(), lineage.newest_ms()), (vec![100..=700], Some(700)));
        let groups = |time_ms| Vec::from_iter(lineage.groups_at(time_ms).into_iter().map(u8::from));
        assert_eq!([199, 200, 400].map(groups), [&[0][..], &[0, 1, 2], &[0, 1, 3, 4]]);
        assert_eq!(times_with(0, catalog(&[(5, 100)], &[(5, 15, 600, true)])), [100..=600]);
    }

    #[test]
    fn gap_of_one_group_is_a_gap_of_the_cluster() {
        assert_eq!(times_with(1, Catalog::default()), [100..=199]);
        assert_eq!(times_with(2, catalog(&[], &[(10, 19, 390, true)])), [100..=390]);
        let begins_late = catalog(&[(26, 500)], &[(25, 30, 800, true)]);
        assert_eq!(times_with(3, begins_late), [100..=399, 500..=750]);
        assert_eq!(times_with(0, catalog(&[(12, 300)], &[(5, 15, 900, true)])), []);
    }
}
