//! The cluster that every benchmark of the store measures: Squall's nodes, or those of a peer.
//!
//! [`Store`] owns the processes. What to start and what to measure is up to each benchmark.
//!
//! | file | responsibility |
//! |---|---|
//! | `mod.rs` | Starts the nodes, waits for them and observes them. |
//! | `kvctl.rs` | Changes and inspects the cluster with `kvctl`, as an operator does. |
//! | `slots.rs` | Finds the node that serves each partition. |
//! | `load.rs` | Describes a load, and runs the load generator. |

mod kvctl;
mod load;
mod slots;

pub use kvctl::Partition;
pub use load::{Load, Request, Route, WRITE, period};

use crate::load::cpu_time_of;
use crate::process::memory_bytes_of;
use crate::servers::{Kind, Options, Store};
use crate::wait::Wait;
use anyhow::{Context, Result};
use std::net::SocketAddr;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// What a cluster consists of.
pub struct Spec<'a> {
    pub kind: Kind,
    /// The server. Squall's `kvctl` is in the same folder.
    pub program: &'a Path,
    /// The cluster creates its folder in this one.
    pub disk: &'a Path,
    /// Of database 0. With 1, the store is never split. Each primary of a Redis Cluster has one.
    pub partitions: u16,
    pub options: Options,
    pub wait: Wait,
}

/// Dropping it kills the nodes and deletes their data.
pub struct Cluster {
    pub store: Store,
    kind: Kind,
    kvctl: PathBuf,
    partitions: u16,
    password: Option<String>,
    wait: Wait,
}

impl Cluster {
    /// Creates the folder and the configuration, and starts no node.
    pub fn configure(spec: Spec) -> Result<Self> {
        let Spec { kind, program, disk, partitions, mut options, wait } = spec;
        // Builds from before partitions reject the key.
        if partitions > 1 {
            options.settings += &format!("partitions={partitions}\n");
        }
        let store = Store::configure(kind, program, disk, &options)?;
        let kvctl = program.with_file_name("kvctl");
        Ok(Self { store, kind, kvctl, partitions, password: options.password, wait })
    }

    /// Starts all nodes, and waits for a leader.
    pub fn start(spec: Spec) -> Result<Self> {
        let mut cluster = Self::configure(spec)?;
        cluster.nodes().try_for_each(|node| cluster.store.start_node(node))?;
        cluster.store.leader()?;
        Ok(cluster)
    }

    /// Returns the time until `is_done` holds. Fails if a node exits.
    pub fn wait_until(
        &mut self,
        what: &str,
        mut is_done: impl FnMut(&mut Self) -> Result<bool>,
    ) -> Result<Duration> {
        self.wait.until(what, || {
            self.store.check_running()?;
            is_done(self)
        })
    }

    pub fn nodes(&self) -> Range<usize> {
        0..self.store.node_count()
    }

    /// Returns the Redis port of each node.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.nodes().map(|node| self.store.address(node)).collect()
    }

    /// Returns a number from a node's `INFO`; `None` if the node does not run or lacks the field.
    pub fn info(&self, node: usize, field: &str) -> Option<u64> {
        let info = self.store.call(node, &["INFO"]).ok()?;
        info.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':')?.parse().ok())
    }

    /// Returns a number from the `/status` of a Squall node, if the node responds.
    pub fn status(&self, node: usize, field: &str) -> Option<u64> {
        self.store.status(node)?[field].as_u64()
    }

    /// Returns a counter of a Squall node, such as `log_syncs`, summed over its labels.
    pub fn counter(&self, node: usize, name: &str) -> Result<f64> {
        let (page, name) = (self.store.metrics(node)?, format!("squall_{name}_total"));
        let value = |line: &str| {
            let rest = line.strip_prefix(&name).filter(|rest| rest.starts_with([' ', '{']))?;
            rest.rsplit(' ').next()?.parse::<f64>().ok()
        };
        let sum = page.lines().filter_map(value).reduce(|sum, next| sum + next);
        sum.with_context(|| format!("a node lacks the metric {name}"))
    }

    /// Returns the resident memory of the largest node.
    pub fn resident_bytes(&self) -> Result<u64> {
        let mut sizes = self.store.processes().into_iter().map(|id| memory_bytes_of(id, "VmRSS"));
        sizes.try_fold(0, |largest, bytes| Ok(largest.max(bytes?)))
    }

    /// Returns the CPU time of all nodes so far.
    pub fn cpu_time(&self) -> Result<Duration> {
        self.store.processes().into_iter().map(cpu_time_of).sum()
    }

    /// Makes each node begin to replace its log with a snapshot.
    pub fn start_snapshots(&self) -> Result<()> {
        self.nodes().try_for_each(|node| self.store.call(node, &["BGREWRITEAOF"]).map(drop))
    }

    /// Waits until no node writes a snapshot, which would slow another cluster's round.
    pub fn wait_for_snapshots(&mut self) -> Result<()> {
        let are_done = |cluster: &mut Self| {
            let running = cluster.nodes().map(|node| cluster.info(node, "aof_rewrite_in_progress"));
            Ok(running.sum::<Option<u64>>().context("no reply to INFO")? == 0)
        };
        self.wait_until("the snapshots", are_done).map(drop)
    }

    /// Has Squall take its snapshots now. It would otherwise do so during another cluster's round.
    pub fn settle(&mut self) -> Result<()> {
        if self.kind != Kind::Squall {
            return Ok(());
        }
        self.start_snapshots()?;
        self.wait_for_snapshots()
    }
}
