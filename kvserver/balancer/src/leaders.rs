//! Spreads the leaders over the active site, by transfers along augmenting paths.
//!
//! A node may share no partition with a node that leads too few. Then each node on a path between
//! them passes one leadership to the next, which changes only the counts at the two ends. The
//! caller starts all transfers together, and the plan has at most one for each partition.
//!
//! The leaders of hot partitions are placed by their rates alone, and the others even out the
//! counts around them. So neither aim undoes a transfer of the other. A transfer by rate lowers the
//! sum of the squares of the nodes' rates, by a margin, so those cannot form a cycle either.

use alloc::collections::{BTreeSet, VecDeque};
use alloc::vec;
use alloc::vec::Vec;

use crate::load::WHOLE;
use crate::site::Site;
use crate::step::{Action, Plan, Reason};

/// A hot partition goes to a node whose rate is lower by this multiple of the partition's own. At
/// 1 the two nodes would only change places. With this, the way back needs a change of the rates
/// that is as large as the partition's.
const RATE_GAP_MIN: f64 = 1.5;

/// The working copy. Hosts and groups have the indexes of the site.
struct Leaders {
    /// The number of groups that each host leads.
    totals: Vec<usize>,
    /// The number of groups that each host leads, by class.
    counts: Vec<Vec<usize>>,
    /// By host: the groups that it leads, and could pass on.
    led: Vec<Vec<usize>>,
    groups: Vec<Leadership>,
}

struct Leadership {
    class: usize,
    hot_rate: Option<u64>,
    leader: Option<usize>,
    /// The hosts that could take it. Empty if it must stay.
    candidates: Vec<usize>,
}

pub fn plan(site: &Site, plan: &mut Plan) {
    debug_assert!(site.is_active());
    let mut leaders = Leaders::new(site, plan);
    for host in (0..site.hosts.len()).filter(|host| site.hosts[*host].node.is_draining) {
        leaders.vacate(host);
    }
    // One at a time, because each is a short pause for many clients.
    let by_rate = leaders.best_transfer_by_rate();
    if let Some((group, to, _)) = by_rate {
        leaders.assign(group, to);
    }
    leaders
        .groups
        .iter_mut()
        .filter(|it| it.hot_rate.is_some())
        .for_each(|it| it.candidates.clear());
    leaders.even_out_totals();
    while leaders.even_out_classes(site.classes) {}

    for (index, (group, leadership)) in site.groups.iter().zip(&leaders.groups).enumerate() {
        let Some(old) = group.partition.leader.and_then(|node| site.host_of(node)) else {
            continue;
        };
        let Some(new) = leadership.leader.filter(|new| *new != old) else { continue };
        let (from, to) = (site.hosts[old].node, site.hosts[new].node.id);
        let reason = match &by_rate {
            _ if from.is_draining => Reason::Draining { node: from.id },
            Some((hot, _, reason)) if *hot == index => reason.clone(),
            _ => Reason::UnevenLeaders,
        };
        let partition = group.partition.id;
        plan.add(Action::TransferLeader { partition, from: from.id, to }, reason);
    }
}

impl Leaders {
    fn new(site: &Site, plan: &Plan) -> Self {
        let hosts = site.hosts.len();
        let mut leaders = Leaders {
            totals: vec![0; hosts],
            counts: vec![vec![0; site.classes]; hosts],
            led: vec![Vec::new(); hosts],
            groups: Vec::new(),
        };
        // The transfer of a partition with an earlier step would wait, and break its path.
        let changing: BTreeSet<_> =
            plan.steps.iter().filter_map(|s| s.action.partition()).collect();
        for (index, group) in site.groups.iter().enumerate() {
            let leader = group.partition.leader.and_then(|node| site.host_of(node));
            // A move of the leader's replica brings its own transfer.
            let may_transfer = group.is_calm
                && !changing.contains(&group.partition.id)
                && group.staying().any(|replica| Some(replica.host) == leader);
            let candidates = group.staying().filter(|replica| {
                may_transfer && replica.is_current && site.hosts[replica.host].node.is_available()
            });
            let candidates = candidates.map(|replica| replica.host).collect();
            let (class, hot_rate) = (group.demand.class, group.partition.hot_rate);
            leaders.groups.push(Leadership { class, hot_rate, leader: None, candidates });
            if let Some(leader) = leader {
                leaders.assign(index, leader);
            }
        }
        leaders
    }

    fn assign(&mut self, group: usize, to: usize) {
        let class = self.groups[group].class;
        if let Some(from) = self.groups[group].leader.replace(to) {
            self.totals[from] -= 1;
            self.counts[from][class] -= 1;
            self.led[from].retain(|other| *other != group);
        }
        self.totals[to] += 1;
        self.counts[to][class] += 1;
        self.led[to].push(group);
    }

    /// Returns each group that `host` could pass on, with each host that could take it.
    fn transfers(&self, host: usize) -> impl Iterator<Item = (usize, usize)> {
        self.led[host]
            .iter()
            .flat_map(|&g| self.groups[g].candidates.iter().map(move |&to| (g, to)))
    }

    fn vacate(&mut self, host: usize) {
        while let Some((group, to)) = self.transfers(host).min_by_key(|(_, to)| self.totals[*to]) {
            self.assign(group, to);
        }
    }

    /// Returns the hot group whose transfer evens out the rates most, its target, and the reason.
    fn best_transfer_by_rate(&self) -> Option<(usize, usize, Reason)> {
        let rate_of =
            |led: &Vec<usize>| led.iter().filter_map(|it| self.groups[*it].hot_rate).sum();
        let rates: Vec<u64> = self.led.iter().map(rate_of).collect();
        let gain = |from: usize, (group, to): (usize, usize)| {
            let own = self.groups[group].hot_rate? as f64;
            let gap = rates[from] as f64 - rates[to] as f64;
            (gap > RATE_GAP_MIN * own).then_some((own * (gap - own), from, group, to))
        };
        let all = (0..rates.len())
            .flat_map(|from| self.transfers(from).filter_map(move |it| gain(from, it)));
        let (_, from, group, to) = all.max_by(|one, other| one.0.total_cmp(&other.0))?;
        Some((group, to, Reason::HotLeaders { from_rate: rates[from], to_rate: rates[to] }))
    }

    /// Ends when no path leads from a host to one that leads at least two fewer.
    fn even_out_totals(&mut self) {
        let mut is_finished = vec![false; self.totals.len()];
        loop {
            let open = (0..self.totals.len()).filter(|host| !is_finished[*host]);
            let Some(start) = open.max_by_key(|host| self.totals[*host]) else { return };
            let mut search = Search::new(self.totals.len(), start);
            let mut end = None;
            while let (None, Some(host)) = (end, search.queue.pop_front()) {
                for (group, to) in self.transfers(host) {
                    search.reach(to, host, Some(group));
                }
                let lightest =
                    self.transfers(host).map(|(_, to)| to).min_by_key(|h| self.totals[*h]);
                end = lightest.filter(|to| self.totals[*to] + 2 <= self.totals[start]);
            }
            match end {
                Some(end) => search.path_to(end).for_each(|(group, to)| self.assign(group, to)),
                // These hosts reach only each other, and none leads more than `start`.
                None => search.reached().for_each(|host| is_finished[host] = true),
            }
        }
    }

    /// Makes one pass over the divided databases, and returns whether any became more even.
    fn even_out_classes(&mut self, classes: usize) -> bool {
        let mut has_changed = false;
        for class in (0..classes).filter(|class| *class != WHOLE) {
            for host in 0..self.totals.len() {
                while self.counts[host][class] >= 2 && self.shed(host, class) {
                    has_changed = true;
                }
            }
        }
        has_changed
    }

    /// Passes a leadership in `class` from `start` to a host with at least two fewer of them, if
    /// the totals and the other classes can stay as even as they are.
    ///
    /// The search looks for a cycle. Its way out has transfers within the class, and its way back
    /// compensates for them. Each host is a vertex on either way.
    fn shed(&mut self, start: usize, class: usize) -> bool {
        let hosts = self.totals.len();
        let back = |host| hosts + host;
        let mut search = Search::new(2 * hosts, start);
        let mut lowest_total = usize::MAX;
        while let Some(vertex) = search.queue.pop_front() {
            let host = vertex % hosts;
            if vertex == back(start) {
                search.path_to(vertex).for_each(|(group, to)| self.assign(group, to % hosts));
                return true;
            }
            if vertex == host {
                if self.counts[host][class] + 2 <= self.counts[start][class] {
                    search.reach(back(host), vertex, None);
                }
                for (group, to) in self.transfers(host) {
                    if self.groups[group].class == class {
                        search.reach(to, vertex, Some(group));
                    }
                }
                continue;
            }
            // The host keeps the extra leadership if one with a higher total gives one up.
            if self.totals[host] < lowest_total {
                lowest_total = self.totals[host];
                for higher in (0..hosts).filter(|other| self.totals[*other] > lowest_total) {
                    search.reach(back(higher), vertex, None);
                }
            }
            for (group, to) in self.transfers(host) {
                let other = self.groups[group].class;
                let is_harmless =
                    other == WHOLE || self.counts[host][other] > self.counts[to][other];
                if other != class && is_harmless {
                    search.reach(back(to), vertex, Some(group));
                }
            }
        }
        false
    }
}

/// A breadth-first search, so a path has the fewest transfers.
struct Search {
    start: usize,
    queue: VecDeque<usize>,
    /// By vertex, once reached: the previous vertex, and the group that is passed on from it.
    arrivals: Vec<Option<(usize, Option<usize>)>>,
}

impl Search {
    fn new(vertices: usize, start: usize) -> Self {
        let mut search = Search { start, queue: VecDeque::new(), arrivals: vec![None; vertices] };
        search.reach(start, start, None);
        search
    }

    fn reach(&mut self, vertex: usize, previous: usize, group: Option<usize>) {
        if self.arrivals[vertex].is_none() {
            self.arrivals[vertex] = Some((previous, group));
            self.queue.push_back(vertex);
        }
    }

    fn reached(&self) -> impl Iterator<Item = usize> {
        (0..self.arrivals.len()).filter(|vertex| self.arrivals[*vertex].is_some())
    }

    /// Returns the groups on the path, each with the vertex that receives it.
    fn path_to(&self, mut vertex: usize) -> impl Iterator<Item = (usize, usize)> {
        let mut path = Vec::new();
        while vertex != self.start {
            let (previous, group) = self.arrivals[vertex].expect("the search has reached it");
            path.extend(group.map(|group| (group, vertex)));
            vertex = previous;
        }
        path.into_iter()
    }
}
