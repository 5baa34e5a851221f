//! The root's record of all splits, from which the partitions follow, and the planning of more.

use serde::{Deserialize, Serialize};

use super::{DATABASES, DatabaseSet, GroupId, PARTITIONS_MAX, Partition, SLOTS, Scope};

/// How far a split has come. It only advances.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    /// The parent's replicas prepare. The seal may have been applied already.
    Planned = 0,
    /// The parent has passed its keys to the children.
    Sealed = 1,
    /// A majority has snapshots of all children, so nodes may delete the parent.
    Retired = 2,
}

/// One group's division.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Split {
    pub parent: GroupId,
    /// Invariants: their scopes do not overlap, and together equal the parent's. Ranges of slots
    /// ascend, and belong to one database.
    pub children: Vec<Partition>,
    pub stage: Stage,
}

impl Split {
    /// Appends parent, stage and the number of children as bytes, and then the children.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.extend([self.parent.into(), self.stage as u8, self.children.len() as u8]);
        out.extend(self.children.iter().flat_map(|child| child.encode()));
    }

    /// Takes what [`Self::encode`] has written.
    pub fn take(rest: &mut &[u8]) -> Option<Self> {
        let &[parent, stage, count] = rest.split_off(..3)? else { return None };
        let stage = *[Stage::Planned, Stage::Sealed, Stage::Retired].get(usize::from(stage))?;
        let (children, _) = rest.split_off(..usize::from(count) * Partition::BYTES)?.as_chunks();
        let children = children.iter().copied().map(Partition::decode).collect::<Option<_>>()?;
        Some(Self { parent: GroupId::new(parent)?, children, stage })
    }

    /// Returns the database that it divides by slots, and the first slot of each part.
    pub fn division(&self) -> Option<(u8, Vec<u16>)> {
        let ranges = || {
            self.children.iter().filter_map(|child| match child.scope {
                Scope::Slots { database, first, .. } => Some((database, first)),
                Scope::Databases(_) => None,
            })
        };
        Some((ranges().next()?.0, ranges().map(|(_, first)| first).collect()))
    }

    /// Whether the children have each key of `parent` exactly once, and no other.
    pub fn covers(&self, parent: Scope) -> bool {
        let (first, last) = parent.slots();
        let divided = self.division().map(|(database, _)| database);
        (0..DATABASES).all(|database| {
            let of_database = |scope: &Scope| scope.databases().includes(DatabaseSet::of(database));
            let mut next = first;
            for scope in self.children.iter().map(|child| child.scope).filter(of_database) {
                let is_divided = matches!(scope, Scope::Slots { .. });
                if scope.slots().0 != next || is_divided != (divided == Some(database)) {
                    return false;
                }
                next = scope.slots().1 + 1;
            }
            next == if of_database(&parent) { last + 1 } else { first }
        })
    }
}

/// Why a database cannot be split as requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages explain the variants")]
pub enum PlanError {
    #[error("there is no database {0}: the numbers are 0 to {last}", last = DATABASES - 1)]
    NoDatabase(u8),
    #[error("a database has at least one partition")]
    NoPartitions,
    #[error(
        "the cluster would have {0} partitions, with those of the other databases, and the limit \
         is {PARTITIONS_MAX}"
    )]
    TooMany(usize),
    #[error(
        "database {database} has {present} partitions, and they never merge: choose a multiple of \
         {present}"
    )]
    NoMultiple { database: u8, present: usize },
}

/// All splits in their order. Invariant: only the first that is not retired has begun.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionMap {
    pub splits: Vec<Split>,
}

impl PartitionMap {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.splits.iter().for_each(|split| split.encode(&mut out));
        out
    }

    /// Returns `None` for what [`Self::encode`] does not produce.
    pub fn decode(mut bytes: &[u8]) -> Option<Self> {
        let mut splits = Vec::new();
        while !bytes.is_empty() {
            splits.push(Split::take(&mut bytes)?);
        }
        Some(Self { splits })
    }

    /// Returns the split that is in progress.
    pub fn current(&self) -> Option<&Split> {
        self.splits.iter().find(|split| split.stage != Stage::Retired)
    }

    /// Returns a number that grows with each change of the map, so the newest of several has the
    /// highest.
    pub fn version(&self) -> usize {
        self.splits.iter().map(|split| 1 + split.stage as usize).sum()
    }

    /// Returns how far the split of `parent` has come, if it has one.
    pub fn stage_of(&self, parent: GroupId) -> Option<Stage> {
        self.splits.iter().find(|split| split.parent == parent).map(|split| split.stage)
    }

    /// Returns the map in which the current split has advanced by one stage.
    pub fn advanced(&self) -> Self {
        let mut map = self.clone();
        if let Some(split) = map.splits.iter_mut().find(|split| split.stage != Stage::Retired) {
            split.stage =
                if split.stage == Stage::Planned { Stage::Sealed } else { Stage::Retired };
        }
        map
    }

    /// Returns the groups that have the keys now: ranges of slots first, by database and slot.
    pub fn partitions(&self) -> Vec<Partition> {
        self.partitions_after(Stage::Sealed)
    }

    /// As [`Self::partitions`], once all splits have ended.
    pub fn planned_partitions(&self) -> Vec<Partition> {
        self.partitions_after(Stage::Planned)
    }

    fn partitions_after(&self, stage: Stage) -> Vec<Partition> {
        let mut all = vec![Partition::UNSPLIT];
        for split in self.splits.iter().filter(|split| split.stage >= stage) {
            all.retain(|partition| partition.group != split.parent);
            all.extend(&split.children);
        }
        all.sort_by_key(|Partition { scope, .. }| {
            (matches!(scope, Scope::Databases(_)), scope.databases().first(), scope.slots())
        });
        all
    }

    /// Returns the map with the splits that give `database` exactly `count` partitions of its own,
    /// with equal numbers of slots. With one, it stays whole. The map is unchanged if it has them.
    ///
    /// # Errors
    /// [`PlanError`].
    pub fn plan(&self, database: u8, count: usize) -> Result<Self, PlanError> {
        if database >= DATABASES {
            return Err(PlanError::NoDatabase(database));
        }
        if count == 0 {
            return Err(PlanError::NoPartitions);
        }
        let (parents, others): (Vec<Partition>, Vec<_>) = (self.planned_partitions().iter())
            .partition(|partition| partition.scope.databases().includes(DatabaseSet::of(database)));
        if !count.is_multiple_of(parents.len()) {
            return Err(PlanError::NoMultiple { database, present: parents.len() });
        }
        let remainders = parents.iter().filter(|parent| parent.scope.databases().count() > 1);
        let total = (others.len() + remainders.count()).saturating_add(count);
        if total > PARTITIONS_MAX {
            return Err(PlanError::TooMany(total));
        }
        let mut map = self.clone();
        for parent in parents {
            map.add_split(parent, &scopes_of_children(parent.scope, database, count));
        }
        Ok(map)
    }

    /// Returns a map for a restored cluster, whose partitions have the scopes and the base of
    /// `parts`; `None` unless those have each key exactly once. The groups get new numbers.
    ///
    /// All its splits have ended, unless `parts` were taken between the splits of one plan. Then
    /// it plans the remaining ones, because later plans rely on parts of equal size.
    pub fn of_parts(parts: &[Partition]) -> Option<Self> {
        let is_valid = parts.len() <= PARTITIONS_MAX
            && parts.iter().filter(|part| part.is_base).count() == 1
            && parts.iter().all(|part| part.scope != Scope::NOTHING);
        let mut rest = is_valid.then(|| parts.to_vec())?;
        rest.sort_by_key(|part| (part.scope.databases().first(), part.scope.slots()));
        let (mut map, mut parent) = (Self::default(), Partition::UNSPLIT);
        // One split divides at most one database, and leaves the others to one child.
        while !rest.is_empty() {
            let divided = rest.iter().find_map(|part| divided_database(part.scope));
            let mut children: Vec<_>;
            (children, rest) =
                rest.iter().partition(|part| divided_database(part.scope) == divided);
            if rest.len() > 1 {
                let databases = rest.iter().map(|part| part.scope.databases());
                let scope = Scope::Databases(databases.fold(DatabaseSet::NONE, DatabaseSet::union));
                let is_base = rest.iter().any(|part| part.is_base);
                children.insert(0, Partition { scope, is_base, ..parent });
            } else {
                children.splice(..0, rest.drain(..));
            }
            for (number, child) in (map.groups_used() + 1..).zip(&mut children) {
                (child.group, child.parent) = (GroupId::new(number as u8)?, parent.group);
            }
            let split = Split { parent: parent.group, children, stage: Stage::Retired };
            if split.children.len() < 2 || !split.covers(parent.scope) {
                return None;
            }
            parent = split.children[0];
            map.splits.push(split);
        }
        (0..DATABASES).try_for_each(|database| map.plan_equal_parts(database))?;
        Some(map)
    }

    /// Plans the fewest splits after which the partitions of `database` have equal sizes.
    fn plan_equal_parts(&mut self, database: u8) -> Option<()> {
        let (parents, others): (Vec<Partition>, Vec<_>) = (self.planned_partitions().iter())
            .partition(|partition| divided_database(partition.scope) == Some(database));
        let fits = |count: &usize| {
            let starts = |slot| (0..*count).any(|part| first_slot(part, *count) == slot);
            parents.iter().all(|parent| starts(parent.scope.slots().0))
        };
        let count = (parents.len()..=PARTITIONS_MAX.checked_sub(others.len())?).find(fits)?;
        for parent in parents {
            self.add_split(parent, &scopes_of_children(parent.scope, database, count));
        }
        Some(())
    }

    fn groups_used(&self) -> usize {
        self.splits.iter().map(|split| split.children.len()).sum()
    }

    /// The first child becomes the base partition if `parent` is that.
    fn add_split(&mut self, parent: Partition, scopes: &[Scope]) {
        if scopes.len() < 2 {
            return;
        }
        let used = self.groups_used();
        let child = |(position, scope): (usize, &Scope)| Partition {
            group: GroupId::new((used + 1 + position) as u8).expect("the limit leaves numbers"),
            parent: parent.group,
            scope: *scope,
            is_base: parent.is_base && position == 0,
        };
        let children = scopes.iter().enumerate().map(child).collect();
        self.splits.push(Split { parent: parent.group, children, stage: Stage::Planned });
    }
}

fn divided_database(scope: Scope) -> Option<u8> {
    if let Scope::Slots { database, .. } = scope { Some(database) } else { None }
}

/// Returns where a part begins, of `count` equal ones.
fn first_slot(part: usize, count: usize) -> u16 {
    (part * usize::from(SLOTS) / count) as u16
}

/// Returns the other databases of `parent`, and then those of the `count` parts that it has.
fn scopes_of_children(parent: Scope, database: u8, count: usize) -> Vec<Scope> {
    let start = |part| first_slot(part, count);
    let part = |part| match count {
        1 => Scope::Databases(DatabaseSet::of(database)),
        _ => Scope::Slots { database, first: start(part), last: start(part + 1) - 1 },
    };
    let others = Scope::Databases(parent.databases().without(database));
    let parts = (0..count).map(part).filter(|scope| parent.includes(*scope));
    [others].into_iter().filter(|others| *others != Scope::NOTHING).chain(parts).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn planned(steps: &[(u8, usize)]) -> Result<PartitionMap, PlanError> {
        steps.iter().try_fold(PartitionMap::default(), |map, step| map.plan(step.0, step.1))
    }

    fn scopes(map: &PartitionMap) -> Vec<String> {
        map.planned_partitions().iter().map(|partition| partition.scope.to_string()).collect()
    }

    #[test]
    fn plans_divide_evenly_and_leave_the_other_databases_together() {
        assert_eq!(
            scopes(&planned(&[(3, 1), (0, 3)]).unwrap()),
            [
                "database 0, slots 0-5460",
                "database 0, slots 5461-10921",
                "database 0, slots 10922-16383",
                "databases 1-2, 4-15",
                "database 3"
            ]
        );
        assert_eq!(planned(&[(0, 4), (0, 4)]), planned(&[(0, 4)]));
        assert_eq!(planned(&[(0, 1), (0, 1)]), planned(&[(0, 1)]));
        assert_eq!(scopes(&planned(&[(0, 3), (0, 12)]).unwrap()).len(), 13);
    }

    #[test]
    fn parts_of_any_moment_give_a_map_that_ends_with_equal_sizes() {
        let steps = (1..16).map(|database| (database, 1)).chain([(0, 3), (5, 2), (0, 6), (5, 8)]);
        let mut map = PartitionMap::default();
        for (database, count) in steps {
            map = map.plan(database, count).unwrap();
            while map.current().is_some() {
                map = map.advanced().advanced();
                let parts = map.partitions();
                let restored = PartitionMap::of_parts(&parts).unwrap();
                let places = |all: &[Partition]| {
                    Vec::from_iter(all.iter().map(|part| (part.scope, part.is_base)))
                };
                assert_eq!(places(&restored.partitions()), places(&parts));
                assert_eq!(scopes(&restored), scopes(&map));
                assert_eq!(restored.current().is_some(), map.current().is_some());
                for (at, part) in parts.iter().enumerate() {
                    let short = [&parts[..at], &parts[at + 1..]].concat();
                    let long = [&parts[..], &[Partition { is_base: false, ..*part }]].concat();
                    assert_eq!([short, long].map(|all| PartitionMap::of_parts(&all)), [None, None]);
                }
            }
        }
    }

    #[test]
    fn impossible_plans_are_refused() {
        let no_multiple = Err(PlanError::NoMultiple { database: 0, present: 4 });
        assert_eq!(planned(&[(0, 4), (0, 6)]), no_multiple);
        assert_eq!(planned(&[(0, 4), (0, 1)]), no_multiple);
        assert_eq!(planned(&[(0, 64)]), Err(PlanError::TooMany(65)));
        assert_eq!(planned(&[(0, usize::MAX)]), Err(PlanError::TooMany(usize::MAX)));
        assert_eq!(planned(&[(16, 2)]), Err(PlanError::NoDatabase(16)));
        assert_eq!(planned(&[(0, 0)]), Err(PlanError::NoPartitions));
    }

    #[test]
    fn most_splits_keep_one_base_and_cover_their_parents() {
        let steps = [1, 2, 4].into_iter().flat_map(|count| (0..16).map(move |db| (db, count)));
        let mut map = planned(&Vec::from_iter(steps)).unwrap();
        assert_eq!(map.planned_partitions().len(), PARTITIONS_MAX);
        while let Some(split) = map.current() {
            let partitions = map.partitions();
            assert_eq!(partitions.iter().filter(|partition| partition.is_base).count(), 1);
            let parent = partitions.iter().find(|known| known.group == split.parent).unwrap();
            assert!(split.covers(parent.scope));
            let short = Split { children: split.children[1..].to_vec(), ..split.clone() };
            assert!(!short.covers(parent.scope));
            map = map.advanced().advanced();
            assert_eq!(PartitionMap::decode(&map.encode()).as_ref(), Some(&map));
        }
    }
}
