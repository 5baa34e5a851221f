//! The part of `kvctl site takeover` that keeps transactions across partitions whole.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use squall_api::partitions::{GroupId, LogEnd, Rewind, Takeover};
use squall_client::AdminClient;
use squall_client::kvctl::Server;

/// The logs that have parts of transactions which others lack.
#[derive(Default)]
pub struct Cut {
    pub rewinds: BTreeMap<GroupId, Rewind>,
    /// The entries that those drop.
    pub entries: u64,
    /// Those that cannot be rewound: they still serve, or have such a part in a snapshot.
    pub stuck: Vec<GroupId>,
    /// A partition ends with a copy that lags, so the times of the others do not bound the loss.
    pub uses_older_copy: bool,
    /// The end of each copy before the rewinds, with its node.
    copies: BTreeMap<GroupId, Vec<(LogEnd, u64)>>,
}

impl Cut {
    /// The groups that are `serving` cannot be rewound. None waits for those `without_copy`.
    pub fn find(
        server: &dyn Server,
        admin: &mut AdminClient,
        survivors: &[u64],
        serving: &BTreeSet<GroupId>,
        without_copy: &[GroupId],
    ) -> Result<Self> {
        let mut copies = BTreeMap::<GroupId, Vec<(LogEnd, u64)>>::new();
        for &id in survivors {
            for (group, end) in admin.log_ends(id)?.groups {
                copies.entry(group).or_default().push((end, id));
            }
        }
        copies.remove(&GroupId::ROOT);
        copies.values_mut().for_each(|all| all.sort());

        let complete = BTreeSet::from_iter(serving.iter().chain(without_copy).copied());
        let (mut untried, mut logs, mut keepers) =
            (copies.clone(), BTreeMap::new(), BTreeMap::new());
        let (mut stuck, mut retreats) = (Vec::from_iter(copies.keys().copied()), BTreeMap::new());
        // The longest copy comes first. Another may reach back further.
        while stuck.iter().any(|group| !untried[group].is_empty()) {
            for (&group, all) in untried.iter_mut().filter(|(group, _)| stuck.contains(group)) {
                let Some((end, id)) = all.pop() else { continue };
                logs.insert(group, (end, admin.log_needs(id, group)?));
                keepers.insert(group, id);
                all.retain(|_| !serving.contains(&group));
            }
            retreats = server.retreats(&logs, complete.clone())?;
            let is_stuck = |it: &GroupId| serving.contains(it) || retreats[it] <= logs[it].1.floor;
            stuck = retreats.keys().copied().filter(is_stuck).collect();
        }
        // A parent may retire at any time.
        copies.retain(|group, _| !logs.values().any(|(_, own)| own.ancestors.contains(group)));

        let mut cut = Self { stuck, ..Self::default() };
        for (&group, all) in &copies {
            let (kept, longest) = (logs[&group].0.index, all[all.len() - 1].0.index);
            let last = retreats.get(&group).map_or(kept, |first| first.saturating_sub(1));
            cut.uses_older_copy |= last == kept && kept < longest;
            if last < longest {
                cut.rewinds.insert(group, Rewind { last, keeper: keepers[&group] });
                cut.entries += longest - last;
            }
        }
        Ok(Self { copies, ..cut })
    }

    /// Adds what a further round has found, for the report.
    pub fn add(&mut self, other: Self) {
        self.rewinds.extend(other.rewinds);
        self.entries += other.entries;
        self.uses_older_copy |= other.uses_older_copy;
    }

    /// Restarts the nodes whose logs are too long.
    pub fn order(&self, admin: &mut AdminClient, takeover: Takeover) -> Result<()> {
        let too_long = self.rewinds.iter().flat_map(|(group, rewind)| {
            self.copies[group].iter().filter(|(end, _)| end.index > rewind.last).map(|(_, id)| *id)
        });
        for id in BTreeSet::from_iter(too_long) {
            admin.rewind(id, takeover, self.rewinds.clone())?;
        }
        Ok(())
    }

    /// Whether all copies run again, and none is too long.
    pub fn is_made(&self, admin: &mut AdminClient) -> bool {
        let nodes = BTreeSet::from_iter(self.copies.values().flatten().map(|(_, id)| *id));
        nodes.into_iter().all(|id| {
            let Ok(ends) = admin.log_ends(id) else { return false };
            let mut own = self.copies.iter().filter(|(_, all)| all.iter().any(|it| it.1 == id));
            own.all(|(group, _)| match (ends.groups.get(group), self.rewinds.get(group)) {
                (Some(end), rewind) => rewind.is_none_or(|it| end.index <= it.last),
                // Its snapshot was too new.
                (None, rewind) => rewind.is_some_and(|it| it.keeper != id),
            })
        })
    }
}
