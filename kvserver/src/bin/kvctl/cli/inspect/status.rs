//! `kvctl status`: prints the status of every member.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::resume_unwind;
use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};

use serde::Deserialize;
use serde_json::{Value, json};
use squall_api::partitions::{Redundancy, Survey};
use squall_client::admin_client::Seats;
use squall_client::config::{NodeConfig, Settings};
use squall_client::explain;
use squall_client::http::{self, StatusError};
use squall_client::status::{NodeStatus, PeerRole, RaftStatus, Role};
use squall_health::{latest_archives, rough_period, standby_lag_ms};

use crate::cli::output::{Column, OutputFormat, Table, mib, or_dash, say, utc, warn_about_node};
use crate::cli::{Cluster, FAILED, NO_LEADER_HINT};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The role that is shown for a member without a status.
const UNREACHABLE: &str = "unreachable";

const NODES: Table<10> = Table([
    Column::left("node", 5),
    Column::left("role", 13),
    Column::right("term", 5),
    Column::right("leader", 6).gap(2),
    Column::right("commit", 11),
    Column::right("applied", 11),
    Column::right("keys", 11),
    Column::right("log MiB", 9),
    Column::right("snapshot MiB", 13),
    Column::last("redis").gap(2),
]);

const LEADERS: Table<4> = Table([
    Column::left("node", 5),
    Column::right("partitions", 13),
    Column::right("leads", 6),
    Column::last("groups that it leads").gap(2),
]);

const SITES: Table<4> = Table([
    Column::left("node", 5),
    Column::left("member", 13),
    Column::right("lag s", 9),
    Column::last("site").gap(2),
]);

const ARCHIVES: Table<4> = Table([
    Column::left("backups", 9),
    Column::right("age", 8),
    Column::left("newest", 20).gap(2),
    Column::last("archive").gap(2),
]);

#[derive(clap::Args)]
pub struct Status {
    /// Wait until every member has caught up with a leader, or fail after the timeout. Prefer
    /// `kvctl wait`.
    #[arg(long, hide = true)]
    wait: bool,
    /// Show the cluster's availability over this period instead, such as 30d or 12h.
    #[arg(long, value_name = "PERIOD", conflicts_with = "wait")]
    since: Option<humantime::Duration>,
}

/// A member, and its response.
struct Member {
    node: NodeConfig,
    page: Result<Page, StatusError>,
}

/// The admin port's `/status`.
struct Page {
    status: NodeStatus,
    /// As it was sent, so that `--json` also prints what a later release adds.
    json: Value,
}

impl Status {
    /// Succeeds if each group has a leader and, with `--wait`, all members have caught up with it.
    pub fn run(self, cluster: &Cluster) -> anyhow::Result<ExitCode> {
        if let Some(period) = self.since {
            return super::availability::run(cluster, period.into());
        }
        let (members, partitions, is_healthy) = if self.wait {
            wait_until_caught_up(cluster)
        } else {
            let members = fetch_members(cluster);
            let partitions = partitions(&members, fetch_seats(cluster, &members).as_ref());
            let has_leaders =
                leader(&members).is_some() && leaderless(&members, &partitions).is_empty();
            (members, partitions, has_leaders)
        };
        match cluster.format {
            OutputFormat::Text => {
                print_table(&members);
                if !partitions.is_empty() {
                    print_partitions(&members);
                }
                print_sites(&members);
                print_archives(&members);
                print_warnings(cluster, &members, &partitions);
            }
            OutputFormat::Json => {
                say!("{:#}", members.iter().map(Member::to_json).collect::<Value>());
            }
        }
        if self.wait && !is_healthy {
            eprintln!(
                "kvctl: not every member has caught up with a leader within {}",
                squall_hook::Rounded(cluster.timeout)
            );
        }
        Ok(if is_healthy { ExitCode::SUCCESS } else { ExitCode::from(FAILED) })
    }
}

/// Returns the last responses, the partitions, and whether all members had caught up before the
/// timeout. A replica that joins does not count, because its copy may take long.
fn wait_until_caught_up(cluster: &Cluster) -> (Vec<Member>, BTreeSet<u8>, bool) {
    let started = Instant::now();
    // The first commit index that a leader reports: under load, followers never reach the latest.
    let mut goal = None;
    let mut partition_goals = BTreeMap::new();
    loop {
        let members = fetch_members(cluster);
        let mut have_caught_up = false;
        if let Some(leader) = leader(&members) {
            let goal = *goal.get_or_insert(leader.commit);
            have_caught_up = members.iter().all(|member| member.follows_up_to(goal));
        }
        for led in members.iter().filter_map(Member::status).flat_map(NodeStatus::led_partitions) {
            partition_goals.entry(led.group).or_insert(led.commit);
        }
        let seats = fetch_seats(cluster, &members);
        let partitions = partitions(&members, seats.as_ref());
        have_caught_up &= partitions.iter().all(|&group| {
            let holds =
                |own: &&Member| seats.as_ref().is_none_or(|all| all.has(own.node.id, group));
            let follow =
                |goal: &u64| members.iter().filter(holds).all(|own| own.follows_in(group, *goal));
            partition_goals.get(&group).is_some_and(follow)
        });
        have_caught_up = have_caught_up && (partitions.is_empty() || has_all_voters(cluster));
        if have_caught_up || started.elapsed() >= cluster.timeout {
            return (members, partitions, have_caught_up);
        }
        thread::sleep(POLL_INTERVAL);
    }
}

fn has_all_voters(cluster: &Cluster) -> bool {
    let reports = cluster.admin().partition_reports();
    reports.is_ok_and(|all| Survey::of(all.values()).redundancies().iter().all(Redundancy::is_full))
}

/// Requests the pages in parallel, because each node of a site that is cut off takes a timeout.
fn fetch_members(cluster: &Cluster) -> Vec<Member> {
    let settings = &cluster.config.settings;
    thread::scope(|scope| {
        let fetch = |node| scope.spawn(move || Member { page: fetch_page(settings, &node), node });
        let threads = Vec::from_iter(cluster.members().into_iter().map(fetch));
        let results = threads.into_iter().map(|thread| thread.join());
        results.map(|result| result.unwrap_or_else(|panic| resume_unwind(panic))).collect()
    })
}

/// Sends no request if the pages show that the cluster was never split, or that no node runs.
fn fetch_seats(cluster: &Cluster, members: &[Member]) -> Option<Seats> {
    let statuses = Vec::from_iter(members.iter().filter_map(Member::status));
    // The nodes that do not respond may have all replicas.
    let may_be_split = statuses.iter().any(|status| !status.partitions.is_empty())
        || (1..members.len()).contains(&statuses.len());
    may_be_split.then(|| cluster.admin().seats())?
}

fn fetch_page(settings: &Settings, node: &NodeConfig) -> Result<Page, StatusError> {
    let mut json = http::get_json(settings, node.admin_address(), "/status")?;
    let status = NodeStatus::deserialize(&json).map_err(|_| StatusError::Malformed("a status"))?;
    // A node of an earlier release sends only the old name.
    if let Some(Value::Array(members)) = json.get_mut("members") {
        for member in members {
            if let Some(role) = member.get("part").cloned() {
                member["peer_role"] = role;
            }
        }
    }
    Ok(Page { status, json })
}

fn leader(members: &[Member]) -> Option<&RaftStatus> {
    members.iter().filter_map(Member::status).find(|status| status.is_leader())?.raft.as_ref()
}

/// Returns the partitions that have seats. If every node has all, those are the ones that the
/// root's leader has or, without one, that any member has.
fn partitions(members: &[Member], seats: Option<&Seats>) -> BTreeSet<u8> {
    if let Some(seats) = seats {
        return seats.groups().collect();
    }
    let statuses = members.iter().filter_map(Member::status);
    let best = statuses.max_by_key(|status| (status.is_leader(), status.partitions.len()));
    best.iter().flat_map(|status| &status.partitions).map(|partition| partition.group).collect()
}

fn leaderless(members: &[Member], partitions: &BTreeSet<u8>) -> BTreeSet<u8> {
    let led = members.iter().filter_map(Member::status).flat_map(NodeStatus::led_partitions);
    partitions - &BTreeSet::from_iter(led.map(|partition| partition.group))
}

fn list(groups: impl IntoIterator<Item = u8>) -> String {
    Vec::from_iter(groups.into_iter().map(|group| group.to_string())).join(" ")
}

impl Member {
    fn status(&self) -> Option<&NodeStatus> {
        self.page.as_ref().ok().map(|page| &page.status)
    }

    fn raft(&self) -> Option<&RaftStatus> {
        self.status()?.raft.as_ref()
    }

    /// Returns whether the member knows a leader, and has applied the entry `index`.
    fn follows_up_to(&self, index: u64) -> bool {
        self.raft().is_some_and(|raft| raft.leader.is_some() && raft.applied >= index)
    }

    /// As [`Self::follows_up_to`], in a partition.
    fn follows_in(&self, group: u8, index: u64) -> bool {
        let partition = self.status().and_then(|status| status.partition(group));
        partition.is_some_and(|own| own.leader.is_some() && own.applied >= index)
    }

    fn to_json(&self) -> Value {
        match &self.page {
            Ok(page) => page.json.clone(),
            Err(error) => {
                json!({ "node_id": self.node.id, "role": UNREACHABLE, "error": explain(error) })
            }
        }
    }

    fn to_row(&self, table: &Table<10>) -> String {
        let status = self.status();
        let raft = self.raft();
        table.row([
            &self.node.id,
            &status.map_or(UNREACHABLE, role_of),
            &or_dash(raft.map(|raft| raft.term)),
            &or_dash(raft.and_then(|raft| raft.leader)),
            &or_dash(raft.map(|raft| raft.commit)),
            &or_dash(raft.map(|raft| raft.applied)),
            &or_dash(status.map(|status| status.keys)),
            &or_dash(raft.map(|raft| mib(raft.log_bytes))),
            &or_dash(raft.map(|raft| mib(raft.snapshot_bytes))),
            &self.node.redis_address(),
        ])
    }
}

/// Uses the word that the other lists have for a follower that does not vote.
fn role_of(status: &NodeStatus) -> &'static str {
    match status.member(status.node_id) {
        _ if status.role != Role::Follower => status.role.name(),
        Some(own) if own.standby => "standby",
        Some(own) if own.role() == PeerRole::Learner => "learner",
        _ => status.role.name(),
    }
}

fn print_table(members: &[Member]) {
    let table = members.iter().filter_map(Member::raft).fold(NODES, |table, raft| {
        let table = table.fitting("term", raft.term).fitting("commit", raft.commit);
        table.fitting("applied", raft.applied)
    });
    say!("{}", table.header());
    for member in members {
        say!("{}", member.to_row(&table));
    }
}

fn print_partitions(members: &[Member]) {
    say!("\n{}", LEADERS.header());
    for status in members.iter().filter_map(Member::status) {
        let led = Vec::from_iter(status.led_partitions().map(|partition| partition.group));
        let (id, count) = (status.node_id, status.partitions.len());
        say!("{}", LEADERS.row([&id, &count, &led.len(), &list(led.iter().copied())]));
    }
}

/// Lists the members as the leader knows them or, without one, as any node does.
fn print_sites(members: &[Member]) {
    let statuses = || members.iter().filter_map(Member::status);
    let best = statuses().max_by_key(|status| (status.is_leader(), status.members().len()));
    let listed = best.map_or(&[][..], NodeStatus::members);
    if listed.iter().all(|member| member.site.is_none()) {
        return;
    }
    say!("\n{}", SITES.header());
    for member in listed {
        let role = if member.standby { "standby" } else { member.role().name() };
        let lag_ms = standby_lag_ms(statuses(), member.node_id);
        let lag = or_dash(lag_ms.map(|ms| format!("{:.1}", ms as f64 / 1000.0)));
        say!("{}", SITES.row([&member.node_id, &role, &lag, &or_dash(member.site.as_ref())]));
    }
}

fn print_archives(members: &[Member]) {
    let archives = latest_archives(members.iter().filter_map(Member::status));
    if !archives.is_empty() {
        say!("\n{}", ARCHIVES.header());
    }
    for archive in &archives {
        let (age, newest) = (rough_period(archive.age_ms), archive.newest_unix_ms.map(utc));
        say!(
            "{}",
            ARCHIVES.row([&archive.state.name(), &age, &or_dash(newest), &archive.location])
        );
    }
    for archive in &archives {
        if let Some(failure) = &archive.failure {
            eprintln!("kvctl: archive {}: {failure}", archive.location);
        }
    }
}

fn print_warnings(cluster: &Cluster, members: &[Member], partitions: &BTreeSet<u8>) {
    for member in members {
        if let Err(error) = &member.page {
            warn_about_node(member.node.id, error);
        }
    }
    for status in members.iter().filter_map(Member::status) {
        print_clock_and_file_warnings(status);
    }
    for status in members.iter().filter_map(Member::status) {
        if status.raft.as_ref().is_some_and(|raft| raft.disk_full) {
            let id = status.node_id;
            eprintln!("kvctl: node {id}: its disk is full; delete keys or free space");
        }
    }
    if members.iter().filter_map(Member::status).any(|each| each.is_leader() && each.read_only) {
        eprintln!("kvctl: the cluster is read-only; `CONFIG SET read-only no` allows writes");
    }
    let leaderless = leaderless(members, partitions);
    if !leaderless.is_empty() {
        eprintln!("kvctl: partitions without a leader: {}", list(leaderless));
    }
    // A cluster that refuses this client may be well.
    if leader(members).is_none() && !cluster.warn_if_refused() {
        eprintln!("{NO_LEADER_HINT}");
    }
}

fn print_clock_and_file_warnings(status: &NodeStatus) {
    let NodeStatus { node_id: id, clock_offset_ms, clock_jumps, damaged_files, .. } = *status;
    if status.clock_is_off {
        eprintln!("kvctl: node {id}: its clock is {clock_offset_ms} ms off the cluster's time");
    }
    if clock_jumps > 0 {
        eprintln!("kvctl: node {id}: jumps of its clock since its start: {clock_jumps}");
    }
    if damaged_files > 0 {
        eprintln!("kvctl: node {id}: damaged files since its start: {damaged_files}");
    }
}
