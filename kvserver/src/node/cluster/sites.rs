//! The members' sites, which of them are standby nodes, and how far those lag.
//!
//! A *standby node* is a learner at another site than the one of the voters. No setting says so,
//! because a switch changes it: it follows from the members and their sites.
//!
//! Each learner with a site sends a [`Report`] to all voters (`upkeep/standby.rs`). So a voter
//! knows a site that its own file lacks, and a new leader knows the lags. This file sends nothing.
//! In a store with partitions, a node's lag is that of its worst group.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use squall_api::partitions::{GroupId, Layout, Partition};
use squall_client::config::ConfigFile;
use squall_raft::core::Membership;
use squall_raft::core::types::{Index, NodeId};

use crate::node::notify::Notify;
use crate::node::replica::SiteProgress;

/// After this long without a report, the silence counts as lag: writes may be missing.
const SILENCE_MAX: Duration = Duration::from_millis(500);
/// After this long, the snapshots of the other standby nodes no longer wait for a silent one.
const ABSENCE_MAX: Duration = Duration::from_secs(60);

/// How far a learner has come.
#[derive(Serialize, Deserialize)]
pub(crate) struct Report {
    pub site: String,
    /// The applied index in the root group. `log_time_ms` is the root group's, too.
    pub applied: Index,
    pub log_time_ms: u64,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub partitions: Vec<GroupProgress>,
}

/// How far a node has come in one group.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct GroupProgress {
    pub partition: Partition,
    pub applied: Index,
    /// The log time of that entry; 0 before the first write.
    pub log_time_ms: u64,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct ReportResponse {
    /// The sender's lag, from the leader only: another voter may be behind itself.
    pub lag_ms: Option<u64>,
    /// The leader has found [`Lag::Unbounded`].
    #[serde(default)]
    pub is_unbounded: bool,
    /// See [`Sites::lag_of_site`].
    #[serde(default)]
    pub site_lag_ms: Option<u64>,
}

/// How old the writes are that a standby node may lack.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Lag {
    AtMost(Duration),
    /// It lacks the data of some group, or has not reported since this node's start.
    Unbounded,
}

impl Lag {
    pub fn bound(self) -> Option<Duration> {
        match self {
            Lag::AtMost(bound) => Some(bound),
            Lag::Unbounded => None,
        }
    }

    fn from_bound(bound: Option<Duration>) -> Self {
        bound.map_or(Lag::Unbounded, Lag::AtMost)
    }
}

#[derive(Default)]
pub(crate) struct Sites(Mutex<State>);

#[derive(Default)]
struct State {
    members: Arc<Membership>,
    /// Each node's site: from the layout or its reports, or else from the configuration file.
    names: BTreeMap<NodeId, String>,
    /// The nodes whose site an operator has set, each with the name that it had before.
    overridden: BTreeMap<NodeId, Option<String>>,
    /// Follows from the other fields.
    standbys: BTreeMap<NodeId, Standby>,
    /// At a standby node: its site has the writes up to this moment.
    site_complete_until: Option<Instant>,
    /// Learns of each change of the names.
    changes: Arc<Notify>,
}

struct Standby {
    /// When this node has learned that it is one.
    since: Instant,
    /// When it last had all that this node had of each group.
    caught_up_at: BTreeMap<GroupId, Option<Instant>>,
    /// The node's progress in each group, from its latest report.
    groups: Vec<GroupProgress>,
    /// The latest lag, and when it was measured.
    measured: Option<(Lag, Instant)>,
}

impl Sites {
    pub fn new(file: &ConfigFile, changes: Arc<Notify>) -> Self {
        let named = |id: &NodeId| Some((*id, file.site_of(*id)?.to_owned()));
        let names = file.server.nodes.keys().filter_map(named).collect();
        Self(Mutex::new(State { names, changes, ..State::default() }))
    }

    pub(super) fn set_members(&self, members: Arc<Membership>) {
        let mut state = self.0.lock();
        state.members = members;
        state.find_standbys();
    }

    pub fn of(&self, id: NodeId) -> Option<String> {
        self.0.lock().names.get(&id).cloned()
    }

    /// Records the site that a node has reported.
    pub fn record(&self, id: NodeId, site: &str) {
        self.0.lock().set_name(id, site);
    }

    /// Adds the sites that the layout records. A node's file may lack members, or be overridden.
    pub fn learn(&self, layout: &Layout) {
        let mut state = self.0.lock();
        let State { names, overridden, .. } = &mut *state;
        let before = names.clone();
        for (id, record) in &layout.nodes {
            if record.is_site_chosen {
                let earlier = names.remove(id);
                overridden.entry(*id).or_insert(earlier);
            } else if let Some(earlier) = overridden.remove(id) {
                names.remove(id);
                names.extend(earlier.map(|site| (*id, site)));
            }
            if let Some(site) = &record.site {
                names.entry(*id).or_insert_with(|| site.clone());
            }
        }
        if *names != before {
            state.find_standbys();
            state.changes.notify();
        }
    }

    /// Returns the standby nodes that a root with these members would have.
    pub fn standbys_among(&self, members: &Membership) -> BTreeSet<NodeId> {
        standbys_among(members, &self.0.lock().names)
    }

    /// Returns the site of the voters, if they have one and the same.
    pub fn active(&self) -> Option<String> {
        let state = self.0.lock();
        let mut sites = sites_of_voters(&state.members, &state.names);
        sites.pop_first().filter(|_| sites.is_empty()).cloned()
    }

    pub fn is_standby(&self, id: NodeId) -> bool {
        self.0.lock().standbys.contains_key(&id)
    }

    /// Counts the standby nodes that have reported to have applied all of these entries.
    pub fn standbys_with(&self, entries: &[(Partition, Index)]) -> usize {
        let has_entries = |node: &&Standby| {
            !node.is_silent() && entries.iter().all(|(group, index)| node.has(group, *index))
        };
        self.0.lock().standbys.values().filter(has_entries).count()
    }

    /// Whether a standby node has sent no report lately.
    pub fn is_silent(&self, id: NodeId) -> bool {
        self.0.lock().standbys.get(&id).is_some_and(Standby::is_silent)
    }

    /// Returns for how long a standby node may have missed writes. `unmeasured` serves until there
    /// is a measurement.
    pub fn lag(&self, id: NodeId, unmeasured: Option<Duration>) -> Option<Lag> {
        let state = self.0.lock();
        let node = state.standbys.get(&id)?;
        Some(match node.measured {
            Some((Lag::AtMost(lag), at)) if node.is_silent() => {
                Lag::AtMost(lag.saturating_add(at.elapsed()))
            }
            Some((lag, _)) => lag,
            None => Lag::from_bound(unmeasured),
        })
    }

    /// Records a report at a voter with the groups `own`, of which the sender must have those
    /// that are `expected`. `age_of` returns the time since a write. Returns the sender's lag if it
    /// is a standby node.
    pub fn record_report(
        &self,
        from: NodeId,
        report: Report,
        own: &[GroupProgress],
        is_expected: impl Fn(Partition) -> bool,
        age_of: impl Fn(u64) -> Option<Duration>,
    ) -> Option<Lag> {
        let Report { site, applied, log_time_ms, partitions: mut groups } = report;
        groups.push(GroupProgress { partition: Partition::UNSPLIT, applied, log_time_ms });
        let expected = Vec::from_iter(own.iter().map(|own| is_expected(own.partition)));
        let mut state = self.0.lock();
        state.set_name(from, &site);
        let node = state.standbys.get_mut(&from)?;
        let now = Instant::now();
        let had = std::mem::replace(&mut node.groups, groups);
        // A new partition begins with the data of its parent.
        let earlier = std::mem::take(&mut node.caught_up_at);
        let mut lag = Lag::AtMost(Duration::ZERO);
        for (own, is_expected) in own.iter().zip(expected) {
            let Partition { group, parent, .. } = own.partition;
            if !is_expected {
                node.caught_up_at.insert(group, None);
                continue;
            }
            let theirs = node.progress(group).copied();
            let caught_up_at = match theirs {
                Some(theirs) if theirs.applied >= own.applied => Some(now),
                // It has deleted its replica, as after the partition's recovery.
                None if had.iter().any(|it| it.partition.group == group) => None,
                _ => earlier.get(&group).or(earlier.get(&parent)).copied().flatten(),
            };
            node.caught_up_at.insert(group, caught_up_at);
            // Entries without a later time, as those of a switch, do not make its data any older.
            let lacking = theirs.filter(|theirs| theirs.log_time_ms < own.log_time_ms);
            let age = lacking.and_then(|theirs| age_of(theirs.log_time_ms));
            // Both are upper bounds. The age is exact under load, and far too high after a pause.
            let bounds = [age, caught_up_at.map(|at| now - at)];
            let has_last_write = theirs.is_some() && lacking.is_none();
            let bound = bounds.into_iter().flatten().min();
            lag = lag.max(Lag::from_bound(bound.or(has_last_write.then(|| now - node.since))));
        }
        node.measured = Some((lag, now));
        Some(lag)
    }

    /// Returns the highest lag among the standby nodes that have their copies, and are not long
    /// gone.
    pub fn lag_of_site(&self) -> Option<Duration> {
        let state = self.0.lock();
        let measured = state
            .standbys
            .values()
            .filter_map(|it| it.measured)
            .filter(|(_, at)| at.elapsed() < ABSENCE_MAX);
        measured.filter_map(|(lag, at)| Some(lag.bound()?.saturating_add(at.elapsed()))).max()
    }

    pub fn record_site_complete_until(&self, moment: Instant) {
        self.0.lock().site_complete_until = Some(moment);
    }

    /// Tells the node `own` whether its site has the writes up to `moment`.
    pub fn progress(&self, own: NodeId, moment: Instant) -> SiteProgress {
        let state = self.0.lock();
        match state.standbys.get(&own) {
            None => SiteProgress::Complete,
            Some(_) if state.site_complete_until >= Some(moment) => SiteProgress::Complete,
            Some(node) if node.is_silent() => SiteProgress::CutOff,
            Some(_) => SiteProgress::Lagging,
        }
    }

    /// Records the lag that the leader has measured for this node.
    pub fn record_own_lag(&self, id: NodeId, lag: Lag) {
        if let Some(node) = self.0.lock().standbys.get_mut(&id) {
            node.measured = Some((lag, Instant::now()));
        }
    }
}

/// Leaves out the voters without a site, whose files may precede the standby.
fn sites_of_voters<'a>(
    members: &Membership,
    names: &'a BTreeMap<NodeId, String>,
) -> BTreeSet<&'a String> {
    members.ids().filter(|id| members.is_voter(*id)).filter_map(|id| names.get(&id)).collect()
}

fn standbys_among(members: &Membership, names: &BTreeMap<NodeId, String>) -> BTreeSet<NodeId> {
    let voters = members.ids().filter(|id| members.is_voter(*id));
    squall_api::sites::standbys_among(members.ids(), voters, |id| {
        names.get(&id).map(String::as_str)
    })
}

impl State {
    fn set_name(&mut self, id: NodeId, site: &str) {
        if !self.overridden.contains_key(&id)
            && self.names.get(&id).is_none_or(|known| known != site)
        {
            self.names.insert(id, site.to_owned());
            self.find_standbys();
            self.changes.notify();
        }
    }

    fn find_standbys(&mut self) {
        let ids = standbys_among(&self.members, &self.names);
        self.standbys.retain(|id, _| ids.contains(id));
        let since = Instant::now();
        for id in ids {
            let new = Standby {
                since,
                caught_up_at: BTreeMap::new(),
                groups: Vec::new(),
                measured: None,
            };
            self.standbys.entry(id).or_insert(new);
        }
    }
}

impl Standby {
    fn progress(&self, group: GroupId) -> Option<&GroupProgress> {
        self.groups.iter().find(|progress| progress.partition.group == group)
    }

    /// Whether it has applied an entry of `group`. The logs of its descendants continue that log.
    fn has(&self, group: &Partition, index: Index) -> bool {
        if let Some(progress) = self.progress(group.group) {
            return progress.applied >= index;
        }
        let descendants = self.groups.iter().filter(|GroupProgress { partition, .. }| {
            partition.group > group.group && group.scope.includes(partition.scope)
        });
        descendants.map(|progress| progress.applied).min().is_some_and(|applied| applied >= index)
    }

    fn is_silent(&self) -> bool {
        self.measured.is_none_or(|(_, at)| at.elapsed() > SILENCE_MAX)
    }
}

#[cfg(test)]
pub(super) mod tests {
    use bytes::Bytes;
    use squall_api::partitions::PartitionMap;
    use squall_raft::core::MemberChange;

    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    /// Each character is the site of a node, or `-` for none. The first nodes are the voters.
    pub fn sites(voters: u64, names: &str) -> (Arc<Sites>, Arc<Membership>) {
        let learner = |id| MemberChange::AddLearner { id, address: Bytes::new(), incarnation: 0 };
        let learners: Vec<_> = (voters + 1..=names.len() as u64).map(learner).collect();
        let members = Arc::new(Membership::of_voters(1..=voters).changed(&learners).unwrap());
        let named = (1..).zip(names.chars()).filter(|(_, name)| *name != '-');
        let names = named.map(|(id, name)| (id, name.to_string())).collect();
        let sites = Sites(Mutex::new(State { names, ..State::default() }));
        sites.set_members(members.clone());
        (Arc::new(sites), members)
    }

    fn report(applied: Index) -> Report {
        Report { site: "b".into(), applied, log_time_ms: applied, partitions: Vec::new() }
    }

    fn at(partition: Partition, applied: Index) -> GroupProgress {
        GroupProgress { partition, applied, log_time_ms: applied }
    }

    /// Records the report of node 2 at a node without partitions. Every write is an hour old.
    fn record(sites: &Sites, applied: Index, own_applied: Index) -> Option<Duration> {
        let own = [at(Partition::UNSPLIT, own_applied)];
        sites.record_report(2, report(applied), &own, |_| true, |_| Some(HOUR))?.bound()
    }

    #[test]
    fn worst_partition_decides_the_lag_and_the_copies() {
        let (sites, _) = sites(1, "ab");
        let map = PartitionMap::default().plan(0, 1).unwrap();
        let [first, second] = map.planned_partitions()[..] else { panic!("{map:?}") };
        let own = [at(Partition::UNSPLIT, 9), at(first, 20), at(second, 30)];
        let record = |partitions| {
            let report = Report { partitions, ..report(9) };
            sites.record_report(2, report, &own, |_| true, |_| Some(HOUR)).unwrap().bound()
        };
        let entries = [(first, 20), (second, 30)];
        assert_eq!(record(vec![at(first, 20)]), None, "a partition without a copy has no bound");
        assert_eq!(record(vec![at(first, 20), at(second, 29)]), Some(HOUR));
        assert_eq!((sites.standbys_with(&entries[..1]), sites.standbys_with(&entries)), (1, 0));
        assert_eq!(record(own[1..].to_vec()), Some(Duration::ZERO));
        assert_eq!(sites.standbys_with(&entries), 1);

        let divided = map.plan(0, 2).unwrap().planned_partitions();
        for (applied, copies) in [(0, 0), (31, 1)] {
            record(divided.iter().map(|partition| at(*partition, applied)).collect());
            assert_eq!(sites.standbys_with(&entries), copies);
        }
    }

    #[test]
    fn standby_is_a_learner_away_from_the_only_site_of_the_voters() {
        for (names, expected) in
            [("aabb", &[3, 4][..]), ("aaab", &[4]), ("--b-", &[3]), ("abcc", &[]), ("----", &[])]
        {
            let (sites, _) = sites(2, names);
            let standbys = Vec::from_iter((1..=4).filter(|id| sites.is_standby(*id)));
            assert_eq!(standbys, expected, "{names}");
        }
    }

    #[test]
    fn chosen_site_overrides_the_file_and_reports_until_it_is_unset() {
        let (sites, _) = sites(1, "aa");
        let mut layout = Layout::default();
        let record = layout.nodes.entry(2).or_default();
        (record.site, record.is_site_chosen) = (Some("b".into()), true);
        sites.learn(&layout);
        sites.record(2, "a");
        assert!(sites.is_standby(2));
        layout.nodes.insert(2, Default::default());
        sites.learn(&layout);
        assert_eq!(sites.of(2).as_deref(), Some("a"));
    }

    #[test]
    fn lag_is_the_age_of_missing_writes_and_grows_in_silence() {
        let (sites, _) = sites(1, "a-");
        assert_eq!(sites.lag(2, None), None);
        assert_eq!(record(&sites, 5, 9), Some(HOUR));
        assert_eq!(record(&sites, 9, 9), Some(Duration::ZERO));
        let after_a_pause = record(&sites, 9, 10);
        assert!(after_a_pause < Some(HOUR));

        let earlier = Instant::now() - 2 * SILENCE_MAX;
        sites.0.lock().standbys.get_mut(&2).unwrap().measured = Some((Lag::AtMost(HOUR), earlier));
        assert!(sites.lag(2, None).unwrap().bound() >= Some(HOUR + 2 * SILENCE_MAX));
        assert_eq!(sites.standbys_with(&[(Partition::UNSPLIT, 9)]), 0);
    }

    #[test]
    fn standby_node_knows_how_far_its_site_has_come() {
        let ((sites, _), moment) = (sites(1, "ab"), Instant::now());
        assert_eq!(sites.progress(1, moment), SiteProgress::Complete);
        assert_eq!(sites.progress(2, moment), SiteProgress::CutOff);
        sites.0.lock().standbys.get_mut(&2).unwrap().measured =
            Some((Lag::AtMost(HOUR), moment + HOUR));
        assert_eq!(sites.lag_of_site(), Some(HOUR));
        sites.record_site_complete_until(moment);
        assert_eq!(sites.progress(2, moment), SiteProgress::Complete);
        assert_eq!(sites.progress(2, moment + HOUR), SiteProgress::Lagging);
    }
}
