//! Squall's nodes and `kvctl`, each in a cgroup. The caller owns the cgroups.

use super::cgroup::Cgroup;
use super::{Common, WAIT_TIMEOUT, wait_until};
use crate::process::Running;
use crate::store::contender::info_of;
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use squall_perf::servers::{Kind, Options, Store};
use std::path::{Path, PathBuf};
use std::process::Command;

/// Fields of `INFO`.
pub const COLD_BYTES: &str = "tier_cold_bytes";
pub const HOT_BYTES: &str = "tier_hot_bytes";
pub const HITS: &str = "tier_hits";
pub const MISSES: &str = "tier_misses";
pub const SNAPSHOT_BYTES: &str = "tier_snapshot_bytes";

pub struct Cluster {
    pub store: Store,
    kvctl: PathBuf,
    partitions: u16,
}

fn options(cgroup: Option<&Cgroup>) -> Options {
    Options { launcher: cgroup.map(Cgroup::launcher).unwrap_or_default(), ..Options::default() }
}

impl Cluster {
    /// Writes the configuration of one node. With 0 `hot_bytes_max`, it omits that key, which older
    /// programs reject.
    pub fn configure(
        common: &Common,
        kvserver: &Path,
        hot_bytes_max: u64,
        cgroup: Option<&Cgroup>,
    ) -> Result<Self> {
        let mut lines = common.set.clone();
        lines.push(format!("partitions={}", common.partitions));
        lines.extend((hot_bytes_max > 0).then(|| format!("hot_bytes_max={hot_bytes_max}")));
        let options = Options { settings: lines.join("\n") + "\n", ..options(cgroup) };
        let store = Store::configure(Kind::Squall, kvserver, &common.disk, &options)?;
        Ok(Self { store, kvctl: kvserver.with_file_name("kvctl"), partitions: common.partitions })
    }

    /// Starts the first node, and waits until it serves all partitions.
    pub fn start(&mut self) -> Result<()> {
        self.store.start_node(0)?;
        wait_until("the node to serve", || {
            self.store.check_running()?;
            Ok(self.store.call(0, &["DBSIZE"]).is_ok() && self.is_on(0))
        })
    }

    /// Starts a second node, and waits until it is a voter of every partition.
    pub fn add_member(&mut self, cgroup: &Cgroup) -> Result<()> {
        let number = self.store.start_joining_node(&options(Some(cgroup)))?;
        let id = (number + 1).to_string();
        self.kvctl(None, &["member", "add", &id])?;
        match self.partitions {
            1 => self.kvctl(None, &["member", "promote", &id])?,
            _ => self.kvctl(None, &["balance", "wait"])?,
        };
        // A node forwards the reads of a partition that it lacks, so they would verify nothing.
        wait_until("the new member to have every partition", || {
            self.store.check_running()?;
            Ok(self.is_on(number))
        })
    }

    /// Returns whether database 0 has all its partitions, with this node as a voter of each.
    fn is_on(&self, number: usize) -> bool {
        let output = self.command(None).args(["partition", "list"]).output();
        let list = output.ok().filter(|output| output.status.success());
        let list = list.and_then(|output| serde_json::from_slice::<Value>(&output.stdout).ok());
        let has = |list: &Value, item: usize| {
            list.as_array().is_some_and(|items| items.contains(&item.into()))
        };
        let is_held = |one: &&Value| has(&one["databases"], 0) && has(&one["voters"], number + 1);
        let partitions = list.as_ref().and_then(|list| list["partitions"].as_array());
        partitions.into_iter().flatten().filter(is_held).count() >= self.partitions.into()
    }

    /// Takes snapshots of all changes, so that every value can become cold.
    pub fn compact(&mut self) -> Result<()> {
        self.kvctl(None, &["compact"]).map(drop)
    }

    fn command(&self, cgroup: Option<&Cgroup>) -> Command {
        let mut command = cgroup.map_or(Command::new(&self.kvctl), |it| it.command(&self.kvctl));
        command.arg("--json").arg("--config").arg(self.store.file("cluster.conf"));
        command
    }

    pub fn start_kvctl(&self, cgroup: Option<&Cgroup>, words: &[&str]) -> Result<Running> {
        let mut command = self.command(cgroup);
        command.arg(format!("--timeout={}", WAIT_TIMEOUT.as_secs())).args(words);
        Running::start(&mut command).with_context(|| format!("starting {}", self.kvctl.display()))
    }

    /// Runs `kvctl`, and returns the JSON that it has printed.
    pub fn kvctl(&mut self, cgroup: Option<&Cgroup>, words: &[&str]) -> Result<Value> {
        let mut running = self.start_kvctl(cgroup, words)?;
        let name = format!("kvctl {}", words[..words.len().min(2)].join(" "));
        wait_until(&name, || {
            self.store.check_running()?;
            Ok(running.child.try_wait()?.is_some())
        })?;
        let status = running.child.wait()?;
        ensure!(status.success(), "{name} has failed ({status}): {}", last_line(&running));
        Ok(serde_json::from_str(&String::from_iter(&running.stdout)).unwrap_or_default())
    }

    /// Returns a field of `INFO`; `None` if the node does not run or lacks the field.
    pub fn info(&self, number: usize, field: &str) -> Option<u64> {
        info_of(&self.store, number, field)
    }
}

/// Returns the last message of a process that has exited. The earlier ones are progress.
pub fn last_line(running: &Running) -> String {
    running.stderr.iter().last().unwrap_or_default().trim_end().to_owned()
}
