//! Changes and inspects a Squall cluster with `kvctl`, as an operator does.

use super::Cluster;
use crate::process::{Running, command_under};
use crate::wait::Wait;
use anyhow::{Context, Result, ensure};
use serde::Deserialize;
use serde_json::Value;
use std::ffi::OsString;
use std::time::Duration;

/// Short, because benchmarks time whole commands.
const EXIT_POLL: Duration = Duration::from_millis(2);

/// A row of `kvctl partition list`.
#[derive(Deserialize)]
pub struct Partition {
    #[serde(rename = "partition")]
    pub group: u8,
    pub databases: Vec<u8>,
    pub first_slot: u16,
    pub last_slot: u16,
    pub leader: Option<u64>,
    pub voters: Vec<u64>,
    pub responding: Vec<u64>,
    pub bytes: u64,
}

impl Cluster {
    /// Starts `kvctl` after the words of `launcher`, and does not wait for it.
    pub fn start_kvctl(&self, launcher: &[OsString], words: &[&str]) -> Result<Running> {
        let mut command = command_under(launcher, &self.kvctl);
        command.arg("--json").arg("--config").arg(self.store.file("cluster.conf"));
        command.arg(format!("--timeout={}", self.wait.timeout.as_secs())).args(words);
        Running::start(&mut command).with_context(|| format!("starting {}", self.kvctl.display()))
    }

    /// Runs `kvctl` after the words of `launcher`, and returns the JSON that it has printed.
    pub fn kvctl_under(&mut self, launcher: &[OsString], words: &[&str]) -> Result<Value> {
        let mut running = self.start_kvctl(launcher, words)?;
        let name = format!("kvctl {}", words[..words.len().min(2)].join(" "));
        Wait { poll: EXIT_POLL, ..self.wait }.until(&name, || {
            self.store.check_running()?;
            Ok(running.child.try_wait()?.is_some())
        })?;
        let status = running.child.wait()?;
        ensure!(status.success(), "{name} has failed ({status}): {}", running.last_message());
        Ok(serde_json::from_str(&String::from_iter(&running.stdout)).unwrap_or_default())
    }

    pub fn kvctl(&mut self, words: &[&str]) -> Result<Value> {
        self.kvctl_under(&[], words)
    }

    /// Returns when the split has ended.
    pub fn split(&mut self, database: u8, partitions: u16) -> Result<()> {
        let (database, into) = (database.to_string(), format!("--into={partitions}"));
        self.kvctl(&["database", "split", &database, &into]).map(drop)
    }

    pub fn partitions(&mut self) -> Result<Vec<Partition>> {
        Ok(serde_json::from_value(self.kvctl(&["partition", "list"])?["partitions"].take())?)
    }

    /// Waits until database 0 has all its partitions, and this node serves as a voter of each.
    pub fn wait_for_voter(&mut self, node: usize) -> Result<()> {
        let id = node as u64 + 1;
        let is_held = |one: &&Partition| one.databases.contains(&0) && one.voters.contains(&id);
        let has_all = |cluster: &mut Self| {
            Ok(cluster.store.call(node, &["DBSIZE"]).is_ok() && {
                let all = cluster.partitions().unwrap_or_default();
                all.iter().filter(is_held).count() >= cluster.partitions.into()
            })
        };
        self.wait_until(&format!("node {id} to serve every partition"), has_all).map(drop)
    }

    /// Adds a node that has been started to join, and waits until it is a voter of every partition.
    pub fn add_voter(&mut self, node: usize) -> Result<()> {
        let id = (node + 1).to_string();
        self.kvctl(&["member", "add", &id])?;
        match self.partitions {
            1 => self.kvctl(&["member", "promote", &id])?,
            _ => self.kvctl(&["balance", "wait"])?,
        };
        self.wait_for_voter(node)
    }
}
