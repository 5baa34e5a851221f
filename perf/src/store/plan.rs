//! The loads of the store benchmarks and Squall's targets for each.

use crate::load::store::StoreFigures;
use squall_perf::servers::Kind;

/// Each store with its name for `--stores` and its label, in the order of measurement.
pub const STORES: [(Kind, &str, &str); 3] = [
    (Kind::Squall, "squall", "Squall, 3 nodes"),
    (Kind::Etcd, "etcd", "etcd, 3 nodes"),
    (Kind::Redis, "redis", "redis-server, 1 node"),
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Figure {
    Rate,
    P50,
    P99,
    /// CPU time of all servers per request.
    ServerCpu,
}

impl Figure {
    pub fn name(self) -> &'static str {
        match self {
            Figure::Rate => "requests/s",
            Figure::P50 => "p50",
            Figure::P99 => "p99",
            Figure::ServerCpu => "servers' CPU per request",
        }
    }

    pub fn of(self, figures: &StoreFigures) -> f64 {
        match self {
            Figure::Rate => figures.requests_per_s,
            Figure::P50 => figures.p50_us,
            Figure::P99 => figures.p99_us,
            Figure::ServerCpu => figures.server_cpu_us,
        }
    }
}

/// A limit on the ratio of Squall's figure to a peer's: a minimum for rates, otherwise a maximum.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Target {
    pub figure: Figure,
    pub peer: Kind,
    pub limit: f64,
}

impl Target {
    /// Formats the target as `≥ 5 x etcd`.
    pub fn text(&self) -> String {
        let sign = if self.figure == Figure::Rate { '≥' } else { '≤' };
        format!("{sign} {} x {}", self.limit, self.peer.program())
    }

    pub fn is_met(&self, ratio: f64) -> bool {
        if self.figure == Figure::Rate { ratio >= self.limit } else { ratio <= self.limit }
    }
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Load {
    /// The name for `--only`.
    pub key: &'static str,
    pub title: &'static str,
    /// The load generator's `--operation`.
    pub operation: &'static str,
    pub clients: u32,
    pub pipeline: u32,
    pub value_bytes: u32,
    pub peers: &'static [Kind],
    pub targets: &'static [Target],
}

const fn etcd(figure: Figure, limit: f64) -> Target {
    Target { figure, peer: Kind::Etcd, limit }
}

const fn redis(figure: Figure, limit: f64) -> Target {
    Target { figure, peer: Kind::Redis, limit }
}

const BOTH: &[Kind] = &[Kind::Etcd, Kind::Redis];
const WRITE: Load = Load {
    key: "",
    title: "",
    operation: "put",
    clients: 64,
    pipeline: 1,
    value_bytes: 64,
    peers: BOTH,
    targets: &[],
};
const READ: Load = Load { operation: "get", ..WRITE };

pub const LOADS: [Load; 9] = [
    Load {
        key: "write-1",
        title: "writes, 64 B, 1 client",
        clients: 1,
        targets: &[etcd(Figure::P50, 0.4), etcd(Figure::P99, 1.0)],
        ..WRITE
    },
    Load {
        key: "write-16",
        title: "writes, 64 B, 16 clients",
        clients: 16,
        targets: &[etcd(Figure::P99, 1.0)],
        ..WRITE
    },
    Load {
        key: "write-64",
        title: "writes, 64 B, 64 clients",
        targets: &[
            etcd(Figure::Rate, 5.0),
            etcd(Figure::P99, 1.0),
            etcd(Figure::ServerCpu, 0.2),
            redis(Figure::Rate, 0.8),
            redis(Figure::ServerCpu, 1.9),
        ],
        ..WRITE
    },
    Load {
        key: "write-256",
        title: "writes, 64 B, 256 clients",
        clients: 256,
        targets: &[etcd(Figure::Rate, 5.0), etcd(Figure::P99, 1.0)],
        ..WRITE
    },
    Load {
        key: "write-p16",
        title: "writes, 64 B, 64 clients, 16 at once each",
        pipeline: 16,
        peers: &[Kind::Redis],
        targets: &[redis(Figure::Rate, 0.75)],
        ..WRITE
    },
    Load {
        key: "write-64-1k",
        title: "writes, 1 KiB, 64 clients",
        value_bytes: 1024,
        targets: &[etcd(Figure::Rate, 5.0), etcd(Figure::P99, 1.0), redis(Figure::Rate, 1.0)],
        ..WRITE
    },
    Load {
        key: "write-256-1k",
        title: "writes, 1 KiB, 256 clients",
        clients: 256,
        value_bytes: 1024,
        targets: &[etcd(Figure::Rate, 5.0), etcd(Figure::P99, 1.0)],
        ..WRITE
    },
    Load { key: "read-1", title: "linearizable reads, 64 B, 1 client", clients: 1, ..READ },
    Load {
        key: "read-64",
        title: "linearizable reads, 64 B, 64 clients",
        targets: &[
            etcd(Figure::Rate, 10.0),
            redis(Figure::Rate, 0.85),
            redis(Figure::ServerCpu, 1.4),
        ],
        ..READ
    },
];

/// Target: seconds without a successful write after the leader is killed.
pub const FAILOVER_S_MAX: f64 = 1.0;
/// Target: seconds that a node takes to load a million keys of 100 bytes.
pub const RECOVERY_S_MAX: f64 = 2.0;
/// Target: the factor by which snapshots increase the p99.9 latency of writes.
pub const SNAPSHOTS_P999_MAX: f64 = 2.0;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn targets_are_about_stores_that_take_part() {
        for load in LOADS {
            assert!(
                load.targets.iter().all(|target| load.peers.contains(&target.peer)),
                "{}",
                load.key
            );
        }
    }

    #[test]
    fn more_requests_and_less_time_are_better() {
        assert!(etcd(Figure::Rate, 5.0).is_met(5.1) && !etcd(Figure::Rate, 5.0).is_met(4.9));
        assert!(etcd(Figure::P99, 1.0).is_met(0.9) && !etcd(Figure::P99, 1.0).is_met(1.1));
        assert_eq!(redis(Figure::Rate, 0.7).text(), "≥ 0.7 x redis-server");
    }
}
