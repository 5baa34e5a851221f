//! `kvctl partition recover`: starts a partition again that has lost its quorum for good.
//!
//! The node's `rebuild.rs` explains the steps.

use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use serde_json::json;
use squall_api::partitions::{GroupId, NodeState, NodeView, Operation, Overview, Partition};
use squall_archive::{Point, Utc};
use squall_client::AdminClient;
use squall_client::kvctl::replayer::Job;
use squall_client::kvctl::{RebuildSource, RebuildState};

use crate::cli::Cluster;
use crate::cli::admin::placement::{Watch, name_nodes, parse_group, redundancy};
use crate::cli::admin::staging::StagingDir;
use crate::cli::backup::{ConfigResult, Keys, on_large_stack, show_step};
use crate::cli::output::{Progress, mib};

pub const HELP: &str = "\
Use this when most nodes of a partition are lost for good, while the root group has a quorum. The
other partitions keep serving. The partition starts again from the most recent state that is left: a
surviving replica, or the archive of `kvctl backup` if the file or the environment names one.

  kvctl partition recover 3 --dry-run               shows what would be lost
  kvctl partition recover 3
  kvctl partition recover 3 --from s3://bucket/shop
  kvctl partition recover 3 --empty                 gives up its keys
  kvctl node remove 4 5                             afterwards, for the lost nodes

It cannot be undone: all old replicas of the partition are deleted, also at a standby site and on a
lost node that returns. The command ends when new ones are made. kvctl needs memory for the
partition's keys, and space for two copies in TMPDIR. If the root group has no quorum, see `kvctl
site takeover --help`.";

#[derive(Args)]
pub struct Recover {
    /// The partitions' numbers, as in `kvctl partition list`.
    #[arg(value_name = "PARTITION", value_parser = parse_group, required = true)]
    groups: Vec<GroupId>,
    /// Use this archive, or this directory of `kvctl snapshot save`.
    #[arg(long, value_name = "URL")]
    from: Option<String>,
    /// Start without keys.
    #[arg(long, conflicts_with = "from")]
    empty: bool,
    /// Continue even if another source has later writes, or the archive cannot be read.
    #[arg(long)]
    force: bool,
    /// Show what would be lost, but change nothing.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    keys: Keys,
}

/// A state for a partition, and the words for its source.
struct Candidate {
    state: RebuildState,
    source: String,
}

struct Work<'a> {
    cluster: &'a Cluster,
    admin: AdminClient,
    line: Progress,
    dir: &'a Path,
}

impl Recover {
    pub fn run(self, cluster: &Cluster, file: &ConfigResult) -> Result<ExitCode> {
        let staging = StagingDir::temporary_for("a recovery may have begun; repeat the command")?;
        let (admin, line) = (cluster.admin(), Progress::new(cluster.format));
        let mut work = Work { cluster, admin, line, dir: staging.dir() };
        let mut has_recovered = false;
        for &group in &self.groups {
            let overview = work.admin.overview()?;
            ensure!(
                overview.balancer.is_some(),
                "the root group has no leader; start its nodes, or see `kvctl site takeover --help`"
            );
            let view = overview.partitions.iter().find(|view| view.partition.group == group);
            let view = view.with_context(|| format!("there is no partition {group}"))?;
            let groups = redundancy(&mut work.admin, &overview);
            if groups.iter().any(|it| it.group == group && !it.is_down()) {
                let json = json!({ "partition": group, "is_recovered": false });
                work.line.report(
                    json,
                    format_args!("Partition {group} has a quorum, and is left as it is."),
                );
                continue;
            }
            let candidate = self.choose(&mut work, view.partition, file)?;
            if !self.dry_run {
                work.install(&overview, group, &candidate.state)?;
                has_recovered = true;
            }
            self.report(&work.line, view.partition, &candidate);
        }
        if has_recovered {
            let overview = work.wait_for_copies(&self.groups)?;
            let down = overview.nodes.iter().filter(|node| node.state != NodeState::Up);
            let ids = Vec::from_iter(down.map(|node| node.id));
            if !ids.is_empty() {
                let (nodes, words) = (name_nodes(&ids), ids.iter().map(u64::to_string));
                let words = Vec::from_iter(words).join(" ");
                work.line.warn(format_args!("to give up {nodes}, run `kvctl node remove {words}`"));
            }
        }
        Ok(ExitCode::SUCCESS)
    }

    fn choose(
        &self,
        work: &mut Work,
        partition: Partition,
        file: &ConfigResult,
    ) -> Result<Candidate> {
        let group = partition.group;
        let replica = work.rebuild_state(partition, RebuildSource::Replica, "its replica")?;
        let other = match &self.from {
            _ if self.empty => work.rebuild_state(partition, RebuildSource::Empty, "nothing")?,
            Some(dir) if !dir.contains("://") => {
                let part = Path::new(dir).join(format!("group-{group}.snap"));
                work.rebuild_state(partition, RebuildSource::File(&part), dir)?
            }
            None if !Keys::has_default_archive(file) => None,
            url => match self.restore(work, partition, url.as_deref(), file) {
                Err(error) if url.is_none() && replica.is_some() => {
                    ensure!(
                        self.force,
                        "the archive may have later writes, but {error:#}; add --force to use the \
                         surviving replica"
                    );
                    work.line.warn(format_args!("the archive is not used: {error:#}"));
                    None
                }
                result => result?,
            },
        };
        let is_chosen = self.empty || self.from.is_some();
        match (replica, other) {
            (Some(replica), Some(other))
                if replica.state.last_write_ms > other.state.last_write_ms =>
            {
                ensure!(
                    !is_chosen || self.force,
                    "{} may have later writes, and has {} keys, so nothing was changed; omit the \
                     option to use that replica, or add --force",
                    replica.source,
                    replica.state.keys
                );
                Ok(if is_chosen { other } else { replica })
            }
            (_, Some(only)) | (Some(only), None) => Ok(only),
            (None, None) => bail!(
                "no replica of partition {group} responds; start one of its nodes, restore it with \
                 --from URL, or give up its keys with --empty"
            ),
        }
    }

    fn restore(
        &self,
        work: &mut Work,
        partition: Partition,
        url: Option<&str>,
        file: &ConfigResult,
    ) -> Result<Option<Candidate>> {
        let archive = self.keys.access(url, file)?.open()?;
        let lineage = archive.lineage(None)?;
        let (dir, format) = (work.new_dir()?, work.cluster.format);
        let parts = on_large_stack(work.cluster.server, |replayer| {
            let line = Progress::new(format);
            let progress = &|step| show_step(&line, step);
            let job = Job { archive: &archive, catalog: lineage.root(), dir: &dir, progress };
            Ok(replayer.restore_groups(job, &lineage, &[(partition.group, Point::Latest)])?)
        })?;
        work.rebuild_state(partition, RebuildSource::File(&parts[0].file), "the archive")
    }

    fn report(&self, line: &Progress, partition: Partition, candidate: &Candidate) {
        let (Partition { group, scope, .. }, Candidate { state, source }) = (partition, candidate);
        let loss = match state.last_write_ms.filter(|_| !self.empty) {
            Some(time_ms) => format!("at most its writes after {}", Utc(time_ms)),
            None => "all its keys".into(),
        };
        let verb = if self.dry_run { "would start" } else { "serves" };
        let origin = if self.empty { "".into() } else { format!(" from {source}") };
        line.report(
            json!({
                "partition": group,
                "is_recovered": !self.dry_run,
                "source": source,
                "keys": state.keys,
                "last_write_unix_ms": state.last_write_ms.filter(|_| !self.empty),
            }),
            format_args!(
                "Partition {group} ({scope}) {verb} again, with {} keys{origin}.\nLoss: {loss}.",
                state.keys
            ),
        );
    }
}

impl Work<'_> {
    fn new_dir(&self) -> Result<PathBuf> {
        Ok(tempfile::tempdir_in(self.dir)?.keep())
    }

    fn rebuild_state(
        &mut self,
        partition: Partition,
        from: RebuildSource,
        name: &str,
    ) -> Result<Option<Candidate>> {
        let dir = self.new_dir()?;
        let state = self.cluster.server.rebuild_state(&mut self.admin, partition, from, &dir)?;
        let describe = |id| format!("the replica of node {id}");
        Ok(state.map(|state| Candidate { source: state.node.map_or(name.into(), describe), state }))
    }

    /// A recovered partition begins with one replica. Waits while the balancer adds the others.
    fn wait_for_copies(&self, groups: &[GroupId]) -> Result<Overview> {
        let mut watch = Watch::new(self.cluster, self.cluster.admin())?.without_obstacles();
        let overview = watch.until(0, "the copies continue; see `kvctl wait`", |overview| {
            let planned = overview.steps.iter().filter(|_| !overview.is_paused);
            let moving = overview.moving().map(|view| view.partition.group);
            let mut busy = planned.filter_map(|step| step.group).chain(moving);
            Ok(match busy.find(|group| groups.contains(group)) {
                Some(group) => ControlFlow::Continue(format!("copying partition {group}")),
                None => ControlFlow::Break(overview.clone()),
            })
        })?;
        for short in overview.redundancy.iter().filter(|it| groups.contains(&it.group)) {
            let (name, ready) = (short.name(), short.voters_ready());
            if !short.is_full() {
                let wanted = short.voters_wanted;
                self.line.warn(format_args!("{name} has only {ready} of {wanted} replicas"));
            }
        }
        Ok(overview)
    }

    /// Returns once the partition has a leader.
    fn install(&mut self, overview: &Overview, group: GroupId, state: &RebuildState) -> Result<()> {
        let can_lead = |it: &&NodeView| it.state == NodeState::Up && !it.is_standby;
        let nodes = overview.nodes.iter().filter(can_lead);
        let node = nodes.min_by_key(|it| (it.is_draining, Some(it.id) != state.node, it.bytes));
        let (node, index) = (node.context("no node of the active site responds")?.id, state.index);
        self.admin.stage(node, (group, index), &state.file, &mut |sent, total| {
            self.line.show(format_args!("sending: {} of {} MiB", mib(sent), mib(total)))
        })?;
        let version = self.admin.operate(Operation::Rebuild { group, node, index })?;
        let mut watch = Watch::new(self.cluster, self.cluster.admin())?.without_obstacles();
        let result =
            watch.until(version, "the cluster continues; see `kvctl partition list`", |overview| {
                let is_up = overview.node(node).is_some_and(|it| it.state == NodeState::Up);
                ensure!(is_up, "node {node} has stopped; start it, and it continues");
                let is_down = overview
                    .partitions
                    .iter()
                    .any(|it| it.partition.group == group && it.leader.is_none());
                Ok(match is_down {
                    true => {
                        ControlFlow::Continue(format!("node {node} is loading partition {group}"))
                    }
                    false => ControlFlow::Break(()),
                })
            });
        // The other replicas are deleted by now, and that node may not return.
        if result.is_err()
            && let Ok(dir) = keep(group, &state.file)
        {
            let dir = dir.display();
            self.line.warn(format_args!("the partition's state is kept for --from {dir}"));
        }
        result
    }
}

/// Moves a partition's state to a directory that outlasts the command.
fn keep(group: GroupId, file: &Path) -> std::io::Result<PathBuf> {
    let dir = tempfile::Builder::new().prefix("squall-partition-").tempdir()?;
    std::fs::rename(file, dir.path().join(format!("group-{group}.snap")))?;
    Ok(dir.keep())
}
