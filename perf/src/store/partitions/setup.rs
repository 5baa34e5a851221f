//! The clusters that the benchmarks of partitions and placement compare.

use crate::cluster::{Cluster, Spec};
use crate::servers::{Kind, Options};
use crate::store::session::WAIT;
use anyhow::Result;
use std::fmt;
use std::path::Path;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Setup {
    /// One partition stands for a store that was never split. Without `workers`, the nodes choose.
    Squall { nodes: usize, partitions: u16, workers: Option<u16> },
    /// Three nodes of `--against`, never split.
    OtherBuild,
    /// Three primaries without replicas.
    RedisCluster,
}

impl Setup {
    pub const fn three_nodes(partitions: u16) -> Self {
        Setup::Squall { nodes: 3, partitions, workers: None }
    }

    /// Returns when the cluster has its partitions, and their leaders are spread.
    pub fn start(self, program: &Path, disk: &Path) -> Result<Cluster> {
        let (kind, nodes, partitions, workers) = match self {
            Setup::Squall { nodes, partitions, workers } => {
                (Kind::Squall, nodes, partitions, workers)
            }
            Setup::OtherBuild => (Kind::Squall, 3, 1, None),
            Setup::RedisCluster => (Kind::Redis, 3, 3, None),
        };
        let is_cluster = self != Setup::OtherBuild;
        let options = Options { followers: nodes - 1, workers, is_cluster, ..Options::default() };
        let mut cluster =
            Cluster::start(Spec { kind, program, disk, partitions, options, wait: WAIT })?;
        match self {
            Setup::Squall { partitions: 1, .. } => {}
            Setup::Squall { .. } => cluster.split(0, partitions)?,
            Setup::RedisCluster => cluster.join_primaries()?,
            Setup::OtherBuild => return Ok(cluster),
        }
        cluster.wait_for_leaders()?;
        Ok(cluster)
    }
}

impl fmt::Display for Setup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counted = |count: usize, noun: &str| match count {
            1 => format!("1 {noun}"),
            _ => format!("{count} {noun}s"),
        };
        match *self {
            Setup::Squall { nodes, partitions, workers } => {
                let partitions = counted(partitions.into(), "partition");
                write!(f, "{}, {partitions}", counted(nodes, "node"))?;
                workers.map_or(Ok(()), |count| write!(f, ", {}", counted(count.into(), "worker")))
            }
            Setup::OtherBuild => f.write_str("3 nodes, other build"),
            Setup::RedisCluster => f.write_str("Redis Cluster, 3 primaries"),
        }
    }
}
