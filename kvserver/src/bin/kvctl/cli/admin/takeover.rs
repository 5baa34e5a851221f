//! `kvctl site takeover`: lets the nodes that respond continue without a lost quorum.
//!
//! The node's `takeover.rs` explains the steps. Each attempt treats the groups that have no quorum,
//! so a repetition continues one that was interrupted.

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;
use std::thread::sleep;
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Context, Result, anyhow, bail, ensure};
use clap::Args;
use serde_json::json;
use squall_api::features;
use squall_api::partitions::{GroupId, NodeReport, Redundancy, Survey};
use squall_api::sites::{SiteMember, SwitchRequest};
use squall_archive::Utc;
use squall_client::AdminClient;

use super::placement::{Watch, name_nodes, until_caught_up, until_whole};
use super::rewind::Cut;
use super::site;
use crate::cli::output::Progress;
use crate::cli::{Cluster, NOT_DONE};

/// The voters must stay silent for this long, so that an election is not taken for a disaster.
const SILENCE_MIN: Duration = Duration::from_secs(3);
/// How long a node that has probably survived may be silent.
const SLOW_NODE_WAIT: Duration = Duration::from_secs(20);
/// An idle leader sends rarely, so its followers miss it only after several election timeouts.
const ELECTIONS_TO_NOTICE: u32 = 12;
/// A standby node with a lower lag still receives the log of a leader.
const LAG_SECONDS_MIN: f64 = 2.0;
/// A node may replay a long log when it restarts.
const RESTART_TIMEOUT_MIN: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A log that is committed by a takeover may reveal a split, whose partitions need another. A
/// rewind may precede each.
const ROUNDS_MAX: usize = 6;

const ARCHIVE_HINT: &str = "if an archive has writes that are lost, `kvctl backup run` ends, and \
    needs a new URL; `kvctl backup log` lists those writes";

pub const HELP: &str = "\
Use this when the active site, or a majority of the voters, is lost for good. Run it once, on any
host that reaches the surviving nodes, while all of those are running. Each partition continues from
its most recent surviving copy. The survivors restart by themselves, with the same files and
addresses, and the lost nodes are no longer members. The command ends when the cluster is whole.

  kvctl site takeover west --dry-run    shows what would be lost
  kvctl site takeover west

It cannot be undone, and loses the writes that have reached no survivor. Make sure that the lost
nodes stay stopped: until they notice the takeover, they may accept writes that are then lost too.
To bring them back, start them with empty directories, and run `kvctl site add`. It is safe to
interrupt the command, and to repeat it once all survivors respond again.

A transaction across partitions stays whole: if one partition lacks its part, the others end before
theirs. --uneven keeps those writes.

If both sites are up, use `kvctl site switch`. If the root group has a quorum, and only partitions
are down, use `kvctl partition recover`.

Exit codes: 0 done; 1 done, but a partition has no surviving copy; 2 failed or refused.";

#[derive(Args)]
pub struct Takeover {
    /// The site that becomes active. Omit it only if the nodes have no sites.
    name: Option<String>,
    /// Show what would be lost, but change nothing.
    #[arg(long)]
    dry_run: bool,
    /// Continue even if a partition has no surviving copy.
    #[arg(long)]
    force: bool,
    /// Keep all surviving writes, even the parts of transactions whose other parts are lost.
    #[arg(long)]
    uneven: bool,
}

type Reports = BTreeMap<u64, NodeReport>;

/// What the nodes that respond show.
struct Scene {
    survivors: Vec<u64>,
    lost: Vec<u64>,
    /// The groups without a quorum that have a copy, and those that have none.
    down: Vec<GroupId>,
    without_copy: Vec<GroupId>,
    /// The groups with a quorum, also those that a lagging root does not list.
    serving: BTreeSet<GroupId>,
    root: Redundancy,
    /// Whether a voter of a group that is down is silent, but still a member.
    needs_lost_voter: bool,
}

impl Scene {
    fn of(reports: &Reports) -> Self {
        let survey = Survey::of(reports.values());
        let (groups, members) = (survey.redundancies(), survey.members());
        let (survivors, lost): (Vec<_>, Vec<_>) =
            members.iter().partition(|id| reports.contains_key(id));
        let down = || groups.iter().filter(|it| it.is_down());
        let needs_lost_voter = down().flat_map(|it| &it.voters).any(|id| lost.contains(id));
        let (down, without_copy): (Vec<_>, _) =
            down().map(|it| it.group).partition(|group| survey.furthest(*group).is_some());
        let running = reports.values().flat_map(|it| &it.replicas).map(|it| it.partition.group);
        let has_quorum = |group| match groups.iter().find(|it| it.group == group) {
            Some(listed) => !listed.is_down(),
            None => survey.leader(group).is_some(),
        };
        let serving = running.filter(|group| has_quorum(*group)).collect();
        Self {
            survivors,
            lost,
            serving,
            down,
            without_copy,
            root: groups[0].clone(),
            needs_lost_voter,
        }
    }
}

impl Takeover {
    pub fn run(self, cluster: &Cluster) -> Result<ExitCode> {
        let (mut admin, line) = (cluster.admin(), Progress::interruptible(cluster.format)?);
        let reports = observe_silence(&mut admin, time_to_notice(cluster), &line)?;
        let scene = Scene::of(&reports);
        self.check(&mut admin, &reports, &scene)?;
        check_level(&mut admin, &scene.survivors)?;
        let loss =
            (!scene.down.is_empty()).then(|| Loss::of(&mut admin, &reports, &scene)).transpose()?;
        let mut cut = self.find_cut(cluster, &mut admin, &scene, &line)?;
        if !self.dry_run {
            let no_copy = list(&scene.without_copy);
            ensure!(
                self.force || scene.without_copy.is_empty() || loss.is_none(),
                "no node that responds has a copy of these partitions: {no_copy}. Start all \
                 surviving nodes; or add --force, and then use `kvctl partition recover`"
            );
            cut = self.take_over(cluster, &mut admin, reports, &line).context(
                "the takeover may have begun; repeat the command once all survivors respond",
            )?;
        }
        let is_bounded = self.uneven || !cut.uses_older_copy;
        let loss =
            loss.map(|it| Loss { complete_until_ms: it.complete_until_ms.filter(|_| is_bounded) });
        let (survivors, would) = (name_nodes(&scene.survivors), self.dry_run);
        let without = if scene.lost.is_empty() {
            "".into()
        } else {
            format!(", without {}", name_nodes(&scene.lost))
        };
        let mut text = match would {
            true => format!("The cluster would continue on {survivors}{without}."),
            false => format!("The cluster continues on {survivors}{without}."),
        };
        text.extend(loss.as_ref().map(|loss| format!("\n{}", loss.describe(&scene))));
        let uneven = Vec::from_iter(cut.rewinds.keys().copied());
        let (rewound, torn) = if self.uneven { (vec![], uneven) } else { (uneven, vec![]) };
        if !rewound.is_empty() {
            let (entries, groups) = (cut.entries, list(&rewound));
            text += &format!(
                "\nThat includes {entries} log entries of the partitions {groups}, which would \
                 tear transactions."
            );
        } else if !torn.is_empty() {
            text += &format!("\nThe partitions {} may have parts of transactions.", list(&torn));
        }
        let json = json!({
            "rewound_partitions": rewound,
            "torn_partitions": torn,
            "dry_run": would,
            "survivors": scene.survivors,
            "lost_nodes": scene.lost,
            "complete_until_unix_ms": loss.as_ref().and_then(|loss| loss.complete_until_ms),
            "partitions_without_copy": scene.without_copy,
        });
        line.report(json, format_args!("{text}"));
        if loss.is_some() {
            line.warn(format_args!("{ARCHIVE_HINT}"));
        }
        if would {
            return Ok(ExitCode::SUCCESS);
        }
        self.restore_voters(cluster, &mut admin)
            .context("the cluster serves, with too few replicas")?;
        if !scene.without_copy.is_empty() {
            let groups = list(&scene.without_copy);
            line.warn(format_args!("now run `kvctl partition recover {groups}`"));
            return Ok(NOT_DONE.into());
        }
        let mut watch = Watch::new(cluster, admin)?.with_timeout(cluster.timeout);
        let whole = until_whole(cluster, &mut watch, 0)
            .context("the cluster serves, with too few replicas")?;
        line.warn(format_args!("the cluster is whole.{}", whole.caveat()));
        Ok(ExitCode::SUCCESS)
    }

    /// Fails if transactions cannot stay whole, and the operator has not accepted that.
    fn find_cut(
        &self,
        cluster: &Cluster,
        admin: &mut AdminClient,
        scene: &Scene,
        line: &Progress,
    ) -> Result<Cut> {
        if scene.down.iter().all(|group| group.is_root()) {
            return Ok(Cut::default());
        }
        line.show(format_args!("comparing the logs of the partitions"))?;
        let Scene { survivors, serving, without_copy, .. } = scene;
        let cut = match Cut::find(cluster.server, admin, survivors, serving, without_copy) {
            Err(error) if self.uneven => {
                line.warn(format_args!("any partition may have parts of transactions: {error:#}"));
                Cut::default()
            }
            found => found.context("cannot check the transactions; --uneven does without")?,
        };
        ensure!(
            self.uneven || cut.stuck.is_empty(),
            "the partitions {} have parts of transactions that others lack, and cannot drop them. \
             Start all surviving nodes, restore a backup, or accept those parts with --uneven",
            list(&cut.stuck)
        );
        Ok(cut)
    }

    /// Returns the cut that it has found, once each group that has a copy has a leader.
    fn take_over(
        &self,
        cluster: &Cluster,
        admin: &mut AdminClient,
        mut reports: Reports,
        line: &Progress,
    ) -> Result<Cut> {
        let mut cut = Cut::default();
        for _ in 0..ROUNDS_MAX {
            let scene @ Scene { survivors, down, .. } = &Scene::of(&reports);
            if down.is_empty() {
                return Ok(cut);
            }
            let takeover = fence(admin, survivors)?;
            let found = self.find_cut(cluster, admin, scene, line)?;
            reports = if self.uneven || found.rewinds.is_empty() {
                let heirs = admin.take_over(takeover, survivors, down)?;
                until_restarted(cluster, admin, survivors, line, |_, reports| {
                    let survey = Survey::of(reports.values());
                    let has_split = |group| survey.partitions().iter().all(|it| it.group != group);
                    heirs
                        .keys()
                        .all(|&it| survey.leader(it).is_some() || has_split(it) && !it.is_root())
                })?
            } else {
                found.order(admin, takeover)?;
                until_restarted(cluster, admin, survivors, line, |admin, reports| {
                    Scene::of(reports).down == *down && found.is_made(admin)
                })?
            };
            cut.add(found);
        }
        bail!("some partitions still have no quorum")
    }

    /// Refuses what is surely a slip.
    fn check(&self, admin: &mut AdminClient, reports: &Reports, scene: &Scene) -> Result<()> {
        let survey = Survey::of(reports.values());
        ensure!(!scene.survivors.is_empty(), "no node that responds has the cluster's data");
        let sites =
            BTreeSet::from_iter(scene.survivors.iter().filter_map(|id| survey.site_of(*id)));
        ensure!(
            self.name.as_deref().map_or(sites.is_empty(), |name| sites.contains(name)),
            "name the site of the nodes that respond, which is {}",
            if sites.is_empty() { "none".into() } else { Vec::from_iter(sites).join(" or ") }
        );
        if !scene.root.is_down() {
            let mut ends = scene.survivors.iter().map(|id| admin.log_ends(*id));
            let has_taken_over = ends.any(|ends| ends.is_ok_and(|ends| ends.takeovers > 0));
            let is_at_site = |id: &u64| survey.site_of(*id) == self.name.as_deref();
            let has_root_moved = has_taken_over && scene.root.voters.iter().any(is_at_site);
            // The root's only voter may have restarted before the other survivors.
            let is_half_done = scene.root.voters.len() == 1 && !scene.down.is_empty();
            let is_repeated = !scene.needs_lost_voter && (has_root_moved || is_half_done);
            ensure!(
                is_repeated,
                "the voters have a quorum, so nothing was changed. `kvctl site switch` swaps two \
                 sites that are up, and `kvctl partition recover` recovers single partitions"
            );
            return Ok(());
        }
        let members = admin.sites()?.members;
        let lag_of = |id| members.iter().find(|member| member.node_id == id)?.lag_seconds;
        let is_connected = |id: &&u64| lag_of(**id).is_some_and(|lag| lag < LAG_SECONDS_MIN);
        if let Some(id) = follower(reports).or(scene.survivors.iter().find(is_connected).copied()) {
            bail!(
                "node {id} still follows a leader, which this host cannot reach, so nothing was \
                 changed; if that leader has only just stopped, repeat the command"
            );
        }
        Ok(())
    }

    /// Gives the root all the voters that it can have at the site.
    fn restore_voters(&self, cluster: &Cluster, admin: &mut AdminClient) -> Result<()> {
        let reports = admin.partition_reports()?;
        let survey = Survey::of(reports.values());
        let root = survey.redundancies().swap_remove(0);
        let mut watch = Watch::new(cluster, cluster.admin())?.with_timeout(cluster.timeout);
        let is_there = |id: &&u64| survey.site_of(**id) == self.name.as_deref();
        let learners = Vec::from_iter(root.learners.iter().filter(is_there));
        for id in &learners {
            until_caught_up(cluster, &mut watch, **id)?;
        }
        match &self.name {
            Some(site) if !root.voters.iter().all(|id| is_there(&id)) => {
                site::switch(cluster, &SwitchRequest { site: site.clone(), is_forced: true })?;
            }
            // The balancer chooses the voters.
            _ if !survey.partitions().is_empty() => {}
            _ => learners.into_iter().try_for_each(|id| admin.promote(*id).map(drop))?,
        }
        Ok(())
    }
}

fn list(groups: &[GroupId]) -> String {
    Vec::from_iter(groups.iter().map(ToString::to_string)).join(" ")
}

/// Returns for how long a node may still name a leader that is gone.
fn time_to_notice(cluster: &Cluster) -> Duration {
    let election = Duration::from_millis(cluster.config.settings.election_timeout_ms);
    cluster.timeout + election * ELECTIONS_TO_NOTICE
}

/// Returns a node that has contact with a leader of the root.
fn follower(reports: &Reports) -> Option<u64> {
    let follows =
        |it: &&NodeReport| it.replica(GroupId::ROOT).is_some_and(|it| it.leader.is_some());
    reports.values().find(follows).map(|report| report.node_id)
}

/// Tells the silent members that may be only slow. A takeover would leave them out for good, with
/// the writes that only they have.
struct SlowNodes {
    members: Vec<SiteMember>,
    started: Instant,
    last_responses: BTreeMap<u64, Instant>,
}

impl SlowNodes {
    fn new(admin: &mut AdminClient) -> Self {
        // Without the sites, every silent member may be slow.
        let members = admin.sites().map(|sites| sites.members).unwrap_or_default();
        Self { members, started: Instant::now(), last_responses: BTreeMap::new() }
    }

    fn record(&mut self, scene: &Scene) {
        self.last_responses.extend(scene.survivors.iter().map(|id| (*id, Instant::now())));
    }

    /// A node may be slow if it has responded before, or if it shares a site with one that does.
    fn is_any_awaited(&self, scene: &Scene) -> bool {
        let site_of = |id: &u64| self.members.iter().find(|it| it.node_id == *id)?.site.as_ref();
        let sites = BTreeSet::from_iter(scene.survivors.iter().map(site_of));
        let silent_since = |id| {
            let is_beside_survivor = sites.contains(&site_of(id));
            self.last_responses.get(id).or(is_beside_survivor.then_some(&self.started))
        };
        scene.lost.iter().filter_map(silent_since).any(|since| since.elapsed() < SLOW_NODE_WAIT)
    }
}

/// Returns the reports once the root has a quorum, or has had none for [`SILENCE_MIN`]. The nodes
/// get `timeout` more to notice that their leader is gone. It also waits for [`SlowNodes`].
fn observe_silence(admin: &mut AdminClient, timeout: Duration, line: &Progress) -> Result<Reports> {
    let mut slow_nodes = SlowNodes::new(admin);
    let started = Instant::now();
    loop {
        let reports = admin.partition_reports()?;
        let scene = Scene::of(&reports);
        slow_nodes.record(&scene);
        let is_settled = if scene.root.has_quorum() {
            let is_half_done = !scene.down.is_empty() && !scene.needs_lost_voter;
            !(is_half_done && slow_nodes.is_any_awaited(&scene))
        } else {
            let silence = SILENCE_MIN + follower(&reports).map_or(Duration::ZERO, |_| timeout);
            started.elapsed() >= silence && !slow_nodes.is_any_awaited(&scene)
        };
        if is_settled {
            return Ok(reports);
        }
        line.show(format_args!("waiting for the other nodes to respond"))?;
        sleep(POLL_INTERVAL);
    }
}

/// Fails unless the cluster has had the feature level. One survivor that knows so is enough.
fn check_level(admin: &mut AdminClient, survivors: &[u64]) -> Result<()> {
    let mut highest = None;
    for id in survivors {
        highest = highest.max(admin.log_ends(*id)?.level);
    }
    ensure!(
        highest.is_none_or(|level| level >= features::RECOVERIES),
        "a takeover needs feature level {}, so nothing was changed; see `kvserver recover --help`",
        features::RECOVERIES
    );
    Ok(())
}

/// Makes the survivors refuse all other nodes.
fn fence(admin: &mut AdminClient, survivors: &[u64]) -> Result<squall_api::partitions::Takeover> {
    let mut number = 0;
    for id in survivors {
        number = number.max(admin.log_ends(*id)?.takeovers);
    }
    let random = getrandom::u32().map_err(|error| anyhow!("no random numbers: {error}"))?;
    let number = number.checked_add(1).context("the cluster has had too many takeovers")?;
    let takeover = squall_api::partitions::Takeover { number, random };
    survivors.iter().try_for_each(|id| admin.fence(*id, takeover).map(drop))?;
    Ok(takeover)
}

/// Returns the reports once all survivors respond, and `is_done`.
fn until_restarted(
    cluster: &Cluster,
    admin: &mut AdminClient,
    survivors: &[u64],
    line: &Progress,
    is_done: impl Fn(&mut AdminClient, &Reports) -> bool,
) -> Result<Reports> {
    let started = Instant::now();
    loop {
        sleep(POLL_INTERVAL);
        let reports = admin.partition_reports().unwrap_or_default();
        if survivors.iter().all(|id| reports.contains_key(id)) && is_done(admin, &reports) {
            return Ok(reports);
        }
        ensure!(
            started.elapsed() < cluster.timeout.max(RESTART_TIMEOUT_MIN),
            "not all of {} have restarted; see their logs. A long replay needs a longer --timeout",
            name_nodes(survivors)
        );
        line.show(format_args!("waiting for the nodes to restart"))?;
    }
}

struct Loss {
    /// The survivors have every write up to this Unix time, if one is known.
    complete_until_ms: Option<u64>,
}

impl Loss {
    /// A standby node's lag bounds the loss, and so does the last write of a copy.
    fn of(admin: &mut AdminClient, reports: &Reports, scene: &Scene) -> Result<Self> {
        let (survey, members) = (Survey::of(reports.values()), admin.sites()?.members);
        let now_ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
        let complete_until_ms = |group: &GroupId| {
            let bounds = members.iter().filter_map(|member| {
                let replica = reports.get(&member.node_id)?.replica(*group)?;
                let by_lag =
                    member.lag_seconds.map(|lag| now_ms.saturating_sub((lag * 1e3) as u64));
                by_lag.max(Some(replica.last_write_ms).filter(|ms| *ms > 0))
            });
            bounds.max()
        };
        // After a split the root has no keys.
        let with_keys =
            scene.down.iter().filter(|it| !it.is_root() || survey.partitions().is_empty());
        let bound = with_keys.map(complete_until_ms).min();
        Ok(Self { complete_until_ms: bound.unwrap_or(Some(now_ms)) })
    }

    fn describe(&self, scene: &Scene) -> String {
        let writes = match self.complete_until_ms {
            Some(time_ms) => format!("at most the writes after {}", Utc(time_ms)),
            None => "the writes that have reached no survivor, of any age".into(),
        };
        match &scene.without_copy[..] {
            [] => format!("Loss: {writes}."),
            groups => format!("Loss: {writes}, and all keys of the partitions {}.", list(groups)),
        }
    }
}
