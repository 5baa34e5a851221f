//! Which group has each key, as far as this node has started the groups. A version of the routes
//! never changes. Before the first split it has one entry: the root has all keys.

use std::collections::BTreeSet;

use squall_api::partitions::{DATABASES, DatabaseSet, GroupId, Partition, SLOTS, key_slot};
use squall_kvserver_core::command::{
    Batch, Call, Footprint, Merge, Place, Reach, Slots, flag, scanned_slot,
};
use squall_kvserver_frontend::change_feed::SlotRange;
use squall_kvserver_frontend::{Division, Route, Selected};

use super::strays::Strays;

pub(crate) struct Routes {
    /// 0 while the root is the only replica.
    version: usize,
    /// By database: the first slot of each range, ascending from 0, and its partition.
    ranges: [Vec<(u16, Partition)>; DATABASES as usize],
    base: Partition,
    /// The partitions that have a range, in the order of their groups.
    partitions: Vec<Partition>,
}

/// Where a batch runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Target {
    One(GroupId),
    /// The batch's only call changes the root's shared state.
    Shared,
    /// The batch's only call runs on each partition of these databases.
    Each(DatabaseSet, Merge),
    /// The batch is a pipeline whose calls have different targets.
    Divided,
    /// The batch's calls must run atomically, and use several partitions, or several slots of a
    /// divided database.
    Refused(Footprint),
}

impl Routes {
    /// `started` ascends by group, and begins with the root. Of the groups that were created with a
    /// key, the latest has it. While the children of a split start, their parent has the rest.
    pub(super) fn new(version: usize, started: &[Partition]) -> Self {
        let latest = |has: &dyn Fn(&Partition) -> bool| {
            *started.iter().rfind(|partition| has(partition)).expect("the root has everything")
        };
        let ranges: [Vec<_>; DATABASES as usize] = std::array::from_fn(|database| {
            let bounds = started.iter().map(|partition| partition.scope.slots());
            let mut starts = Vec::from_iter(bounds.flat_map(|(first, last)| [first, last + 1]));
            starts.sort_unstable();
            let range =
                |slot| (slot, latest(&|partition| partition.scope.has(database as u8, slot)));
            let mut ranges =
                Vec::from_iter(starts.into_iter().filter(|slot| *slot < SLOTS).map(range));
            ranges.dedup_by_key(|(_, partition)| partition.group);
            ranges
        });
        let mut partitions =
            Vec::from_iter(ranges.iter().flatten().map(|(_, partition)| *partition));
        partitions.sort_by_key(|partition| partition.group);
        partitions.dedup();
        Self { version, ranges, base: latest(&|partition| partition.is_base), partitions }
    }

    pub(super) fn version(&self) -> usize {
        self.version
    }

    #[inline]
    pub fn is_split(&self) -> bool {
        self.version > 0
    }

    #[inline]
    pub fn route_to(&self, group: GroupId) -> Route {
        Route { group, version: self.version }
    }

    pub fn route_of(&self, Place { database, slot }: Place) -> Route {
        self.route_to(self.partition(database, slot).group)
    }

    /// Returns the partitions that have the keys which `group` had in the `earlier` routes.
    pub fn heirs(&self, group: GroupId, earlier: &Routes) -> impl Iterator<Item = &Partition> {
        let mut heirs = BTreeSet::new();
        for (database, ranges) in (0..).zip(&self.ranges) {
            // A split only divides ranges, so the first slot of a range stands for all.
            let had = |(first, _): &&(u16, _)| earlier.partition(database, *first).group == group;
            heirs.extend(ranges.iter().filter(had).map(|(_, partition)| partition.group));
        }
        self.partitions.iter().filter(move |partition| heirs.contains(&partition.group))
    }

    /// Whether `partition` has split, and only stands in for the children that have yet to start.
    pub fn is_parent(&self, partition: &Partition) -> bool {
        let is_child =
            |it: &Partition| it.group > partition.group && partition.scope.includes(it.scope);
        self.partitions.iter().any(is_child)
    }

    /// Returns the groups that have keys.
    pub fn groups(&self) -> impl Iterator<Item = GroupId> {
        self.partitions.iter().map(|partition| partition.group)
    }

    /// Returns the groups that have keys of any of these databases.
    pub fn groups_of(&self, databases: DatabaseSet) -> impl Iterator<Item = GroupId> {
        let has_any = move |partition: &&Partition| {
            partition.scope.databases().iter().any(|own| databases.includes(DatabaseSet::of(own)))
        };
        self.partitions.iter().filter(has_any).map(|partition| partition.group)
    }

    pub fn group_of_key(&self, database: u8, key: &[u8]) -> GroupId {
        self.partition(database, key_slot(key) as u16).group
    }

    /// Returns the partition that has all keys of a footprint, in however many slots.
    pub fn group_with_all(&self, footprint: &Footprint) -> Option<GroupId> {
        let first = self.partition(footprint.databases.first()?, footprint.lowest_slot());
        footprint.lies_in(first).then_some(first.group)
    }

    /// Returns the footprint of a batch that Redis Cluster would refuse.
    pub fn crossing(&self, batch: &Batch) -> Option<Footprint> {
        if let Target::Refused(footprint) = self.target(batch) { Some(footprint) } else { None }
    }

    /// Returns the partitions of a database in the order of their slots, each with its first one.
    pub fn ranges(&self, database: u8) -> &[(u16, Partition)] {
        &self.ranges[usize::from(database)]
    }

    #[inline]
    pub fn partition(&self, database: u8, slot: u16) -> &Partition {
        let ranges = self.ranges(database);
        &ranges[ranges.partition_point(|(first, _)| *first <= slot) - 1].1
    }

    /// Returns the partition that has all these slots, if there is one.
    pub fn partition_of_all(&self, database: u8, slots: &SlotRange) -> Option<&Partition> {
        let partition = self.partition(database, *slots.start());
        (partition.group == self.partition(database, *slots.end()).group).then_some(partition)
    }

    /// As [`Self::ranges`], with the last slot of each.
    pub fn slot_ranges(&self, database: u8) -> impl Iterator<Item = (SlotRange, GroupId)> {
        let ranges = self.ranges(database);
        let ends = ranges.iter().skip(1).map(|(next, _)| *next).chain([SLOTS]);
        ranges.iter().zip(ends).map(|((first, partition), end)| (*first..=end - 1, partition.group))
    }

    /// Returns the partition of the footprint's slot, or of slot 0 if it has none or several.
    #[inline]
    pub fn home(&self, footprint: &Footprint, database: u8) -> &Partition {
        let slot = if let Slots::One(slot) = footprint.slots { slot } else { 0 };
        match footprint.databases.first() {
            None if footprint.needs_base => &self.base,
            first => self.partition(first.unwrap_or(database), slot),
        }
    }

    /// Returns where calls with this footprint run as one.
    #[inline]
    pub fn target_of_footprint(&self, footprint: Footprint, database: u8) -> Target {
        let home = self.home(&footprint, database);
        if footprint.fits(home) { Target::One(home.group) } else { Target::Refused(footprint) }
    }

    #[inline]
    pub fn target_of_call(&self, call: &Call, database: u8) -> Target {
        let by_footprint = || self.target_of_footprint(Footprint::of([call], database), database);
        match call.spec.action.reach {
            Reach::Shared => Target::Shared,
            Reach::Cluster(merge) => Target::Each(DatabaseSet::ALL, merge),
            // `CHECK` is the only such command that clients can send.
            Reach::Group if self.is_split() => Target::Each(DatabaseSet::ALL, Merge::Same),
            Reach::Database(Merge::Scan) => {
                Target::One(self.partition(database, scanned_slot(&call.args)).group)
            }
            Reach::Database(merge)
                if call.is_bare_revision() && self.ranges(database).len() > 1 =>
            {
                Target::Each(DatabaseSet::of(database), merge)
            }
            Reach::Database(merge) => match by_footprint() {
                Target::Refused(_) => Target::Each(DatabaseSet::of(database), merge),
                one => one,
            },
            _ => by_footprint(),
        }
    }

    /// Returns the group of a call that may share a batch with others of a pipeline.
    #[inline]
    pub fn group_in_pipeline(&self, call: &Call, database: u8) -> Option<GroupId> {
        // Only its run shows the partition of such a script, and a split may divide the others.
        let runs_alone =
            call.merge().is_some() || (call.runs_script() && call.keys().next().is_none());
        match self.target_of_call(call, database) {
            Target::One(group) if !runs_alone => Some(group),
            _ => None,
        }
    }

    /// Divides a pipeline by partitions, and finds the partition of each call once.
    #[inline]
    pub fn divide(&self, database: u8, calls: &[Call], strays: &Strays) -> Division {
        if !self.is_split() {
            return Division::Whole(Some(Route::UNSPLIT));
        }
        let may_be_parallel = calls.len() > 1 && self.ranges(database).len() > 1;
        let alone = if may_be_parallel { strays.first_alone(calls) } else { None };
        let mut groups = calls
            .iter()
            .enumerate()
            .map(|(at, call)| self.group_in_pipeline(call, database).filter(|_| Some(at) != alone));
        let Some(first) = groups.next().flatten() else {
            return match calls {
                [_] => Division::Whole(None),
                _ => Division::Parts(vec![Selected { route: None, positions: vec![0] }]),
            };
        };
        // Most pipelines are short, and have one partition. Those allocate nothing.
        let mut later = (1..).zip(&mut groups);
        let Some((common, next)) = later.find(|(_, group)| *group != Some(first)) else {
            return Division::Whole(Some(self.route_to(first)));
        };
        let all = std::iter::repeat_n(Some(first), common).chain([next]).chain(groups);
        Division::Parts(self.select(calls.iter().zip(all)))
    }

    /// Gathers calls by their groups, up to the first one that must wait for all earlier ones.
    fn select<'a>(
        &self,
        calls: impl Iterator<Item = (&'a Call, Option<GroupId>)>,
    ) -> Vec<Selected> {
        let mut parts: Vec<Selected> = Vec::new();
        let mut loaders = BTreeSet::new();
        for (at, (call, group)) in calls.enumerate() {
            let Some(group) = group else { break };
            // A script that an earlier call loads in another partition must be there first.
            if call.script_digest().is_some() && loaders.iter().any(|loader| *loader != group) {
                break;
            }
            if call.spec.has(flag::LUA)
                && !call.spec.has(flag::CALLS_FUNCTION)
                && call.script_digest().is_none()
            {
                loaders.insert(group);
            }
            let route = Some(self.route_to(group));
            match parts.iter_mut().find(|part| part.route == route) {
                Some(part) => part.positions.push(at),
                None => parts.push(Selected { route, positions: vec![at] }),
            }
        }
        parts
    }

    #[inline]
    pub fn target(&self, batch: &Batch) -> Target {
        let database = batch.database;
        match &batch.calls[..] {
            _ if !self.is_split() => Target::One(GroupId::ROOT),
            [call] => self.target_of_call(call, database),
            [first, rest @ ..] if batch.may_postpone => {
                let group = self.group_in_pipeline(first, database);
                let is_common = |_: &GroupId| {
                    rest.iter().all(|call| self.group_in_pipeline(call, database) == group)
                };
                group.filter(is_common).map_or(Target::Divided, Target::One)
            }
            calls => self.target_of_footprint(Footprint::of(calls, database), database),
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use squall_api::partitions::PartitionMap;

    use super::*;

    /// Database 0 has groups 2 and 3, and the others group 1.
    pub fn children() -> Vec<Partition> {
        PartitionMap::default().plan(0, 2).unwrap().splits.remove(0).children
    }

    pub fn after_split() -> Routes {
        Routes::new(3, &[&[Partition::UNSPLIT], &children()[..]].concat())
    }

    fn call(line: &str) -> Call {
        Call::find(line.split(' ').map(|word| word.to_owned().into()).collect()).unwrap()
    }

    pub fn pipeline(lines: &str) -> Batch {
        let calls = lines.split("; ").map(call).collect();
        Batch { calls, may_postpone: true, ..Batch::default() }
    }

    pub fn group(number: u8) -> GroupId {
        GroupId::new(number).unwrap()
    }

    fn target(routes: &Routes, database: u8, line: &str) -> Target {
        routes.target_of_call(&call(line), database)
    }

    fn one(number: u8) -> Target {
        Target::One(group(number))
    }

    #[test]
    fn pipeline_is_divided_up_to_a_call_that_must_wait() {
        let routes = after_split();
        let route = |number: Option<u8>| number.map(|number| routes.route_to(group(number)));
        let parts = |all: &[(Option<u8>, &[usize])]| {
            let select = |(group, positions): &(_, &[_])| Selected {
                route: route(*group),
                positions: positions.to_vec(),
            };
            Division::Parts(all.iter().map(select).collect())
        };
        let strays = &Strays::default();
        strays.record(&call("EVAL stray 1 a"));
        for (lines, expected) in [
            ("GET a; GET {a}2", Division::Whole(route(Some(3)))),
            ("DBSIZE", Division::Whole(None)),
            ("GET a; GET a; GET b; GET a", parts(&[(Some(3), &[0, 1, 3]), (Some(2), &[2])])),
            ("GET a; DBSIZE; GET b", parts(&[(Some(3), &[0])])),
            ("DBSIZE; GET a", parts(&[(None, &[0])])),
            ("GET b; EVAL stray 1 a; GET b", parts(&[(Some(2), &[0])])),
            ("EVAL stray 1 a; GET b", parts(&[(None, &[0])])),
            ("EVAL stray 1 a; GET b", parts(&[(None, &[0])])),
            // Other scripts run alone only once.
            ("EVAL return 1 a; GET b", parts(&[(None, &[0])])),
            ("EVALSHA 00 1 b; GET b", parts(&[(None, &[0])])),
            ("EVAL return 1 a; GET b; EVALSHA 00 1 b", parts(&[(Some(3), &[0]), (Some(2), &[1])])),
        ] {
            assert_eq!(routes.divide(0, &pipeline(lines).calls, strays), expected, "{lines}");
            let unsplit =
                Routes::new(0, &[Partition::UNSPLIT]).divide(0, &pipeline(lines).calls, strays);
            assert_eq!(unsplit, Division::Whole(Some(Route::UNSPLIT)));
        }
    }

    #[test]
    fn heirs_have_the_keys_that_a_group_had() {
        let unsplit = Routes::new(0, &[Partition::UNSPLIT]);
        let (begun, ended) = (Routes::new(1, &[Partition::UNSPLIT, children()[2]]), after_split());
        let heirs = |routes: &Routes, number, earlier| {
            Vec::from_iter(routes.heirs(group(number), earlier).map(|it| u8::from(it.group)))
        };
        assert_eq!(heirs(&unsplit, 0, &unsplit), [0]);
        assert_eq!(heirs(&begun, 0, &unsplit), [0, 3]);
        assert_eq!(heirs(&ended, 0, &unsplit), [1, 2, 3]);
        // Group 3 has had its own part already.
        assert_eq!(heirs(&ended, 0, &begun), [1, 2]);
        assert_eq!(heirs(&ended, 3, &begun), [3]);
    }

    #[test]
    fn calls_go_to_the_partition_of_their_keys() {
        let routes = after_split();
        // The slot of `a` is 15495, and that of `b` 3300.
        for (database, line, expected) in [
            (0, "GET a", one(3)),
            (0, "GET b", one(2)),
            (0, "MGET {a}1 {a}2", one(3)),
            (0, "SORT {a}1 BY {a}w* GET #", one(3)),
            (0, "PREFIX {b}:", one(2)),
            (0, "NEXTID", one(1)),
            (0, "REVISION KEY a", one(3)),
            (0, "REVISION", Target::Each(DatabaseSet::of(0), Merge::Revision)),
            (0, "CLUSTER COUNTKEYSINSLOT 8192", one(3)),
            (0, "CLUSTERSCAN 0 SLOT 8192", one(3)),
            (5, "REVISION", one(1)),
            (0, "SCAN 1073741824", one(3)),
            (0, "DBSIZE", Target::Each(DatabaseSet::of(0), Merge::Sum)),
            (5, "DBSIZE", one(1)),
            (5, "MSET a 1 b 2", one(1)),
            (5, "MOVE a 6", one(1)),
            (5, "CONFIG SET maxmemory 1", Target::Shared),
        ] {
            assert_eq!(target(&routes, database, line), expected, "{line}");
        }
        for (database, line) in [
            (0, "MGET a b"),
            (0, "MGET b c"),
            (0, "SORT a BY w*"),
            (0, "MOVE a 1"),
            (1, "COPY a a DB 0"),
            (1, "SWAPDB 0 1"),
            (0, "TRANSACTION 1 a 0 2 GET b"),
            (0, "TRANSACTION 0 2 GET b 1 NEXTID"),
            (1, "TRANSACTION 0 1 FLUSHALL"),
        ] {
            assert!(matches!(target(&routes, database, line), Target::Refused(_)), "{line}");
        }
    }

    #[test]
    fn parent_has_the_slots_of_children_that_have_not_started() {
        let routes = Routes::new(1, &[Partition::UNSPLIT, children()[2]]);
        assert_eq!([target(&routes, 0, "GET a"), target(&routes, 0, "GET b")], [one(3), one(0)]);
    }
}
