//! The measure of imbalance, which all choices of nodes reduce.
//!
//! A class is a divided database, or all whole databases together. The imbalance is the sum over
//! the nodes of
//!
//! ```text
//! (sum over the classes of count² + size²) / weight
//! ```
//!
//! It is least if each node has the share of its weight, of each class and of the total size.

use alloc::vec;
use alloc::vec::Vec;
use core::cmp::Ordering;

use crate::cluster::Cluster;

/// Differences far below this are not worth a copy.
const UNIT_BYTES_MIN: f64 = (64 << 20) as f64;
/// Even an empty replica costs work. With this size, the number of all replicas evens out too,
/// but it does not outweigh the number within a class.
const SIZE_MIN: f64 = 0.6;
/// The class of the partitions with whole databases.
pub const WHOLE: usize = 0;

/// What one replica adds to the load of its node.
#[derive(Clone, Copy)]
pub struct Demand {
    pub class: usize,
    /// The replica's size, as a multiple of the mean size of a partition.
    pub size: f64,
    pub bytes: u64,
}

/// Returns the demand of each partition, and the number of classes.
pub fn demands(cluster: &Cluster) -> (Vec<Demand>, usize) {
    let partitions = &cluster.partitions;
    let mut classes: Vec<_> = partitions.iter().map(|p| p.divided_database).chain([None]).collect();
    classes.sort_unstable();
    classes.dedup();
    let total_bytes: f64 = partitions.iter().map(|p| p.bytes as f64).sum();
    let unit_bytes = UNIT_BYTES_MIN.max(total_bytes / partitions.len().max(1) as f64);
    let demands = partitions.iter().map(|p| Demand {
        class: classes.partition_point(|class| *class < p.divided_database),
        size: SIZE_MIN.max(p.bytes as f64 / unit_bytes),
        bytes: p.bytes,
    });
    (demands.collect(), classes.len())
}

/// Some replicas of one node.
#[derive(Clone)]
pub struct Load {
    pub weight: f64,
    /// The number of replicas in each class.
    pub counts: Vec<u32>,
    pub size: f64,
    pub bytes: u128,
}

impl Load {
    pub fn new(weight: u32, classes: usize) -> Self {
        Load { weight: weight.max(1).into(), counts: vec![0; classes], size: 0.0, bytes: 0 }
    }

    pub fn add(&mut self, demand: Demand) {
        self.counts[demand.class] += 1;
        self.size += demand.size;
        self.bytes += u128::from(demand.bytes);
    }

    pub fn remove(&mut self, demand: Demand) {
        self.counts[demand.class] -= 1;
        self.size -= demand.size;
        self.bytes -= u128::from(demand.bytes);
    }

    /// Returns by how much the imbalance rises with one more replica.
    pub fn cost(&self, Demand { class, size, .. }: Demand) -> f64 {
        (2.0 * self.counts[class] as f64 + 1.0 + size * (2.0 * self.size + size)) / self.weight
    }

    /// Returns by how much the imbalance falls without one of the replicas.
    pub fn relief(&self, Demand { class, size, .. }: Demand) -> f64 {
        (2.0 * self.counts[class] as f64 - 1.0 + size * (2.0 * self.size - size)) / self.weight
    }

    /// Returns `Greater` if a move from here to `to` makes the counts of `class` more even.
    pub fn compare_counts(&self, to: &Load, class: usize) -> Ordering {
        self.compare(to, |load| load.counts[class])
    }

    /// As [`Self::compare_counts`], for all classes together.
    pub fn compare_totals(&self, to: &Load) -> Ordering {
        self.compare(to, Load::total)
    }

    fn compare(&self, to: &Load, count: impl Fn(&Load) -> u32) -> Ordering {
        let relief = (2.0 * f64::from(count(self)) - 1.0) * to.weight;
        relief.total_cmp(&((2.0 * f64::from(count(to)) + 1.0) * self.weight))
    }

    /// Whether their mean is below the least size that counts.
    pub fn has_small_replicas(&self) -> bool {
        self.bytes as f64 <= f64::from(self.total()) * SIZE_MIN * UNIT_BYTES_MIN
    }

    pub fn total(&self) -> u32 {
        self.counts.iter().sum()
    }

    /// Whether one more replica leaves a tenth of the capacity for growth.
    pub fn has_room(&self, demand: Demand, capacity_bytes: Option<u64>) -> bool {
        let bytes = self.bytes + u128::from(demand.bytes);
        capacity_bytes.is_none_or(|capacity| bytes <= u128::from(capacity - capacity / 10))
    }
}
