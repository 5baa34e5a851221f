//! The loads, and what Squall is held to under each.

use squall_bench_harness::load::StoreFigures;

/// A store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Three nodes.
    Squall,
    /// Three nodes of etcd.
    Etcd,
    /// One redis-server, which replicates nothing and syncs every write.
    Redis,
}

impl Kind {
    /// All, in the order in which they take turns.
    pub const ALL: [Kind; 3] = [Kind::Squall, Kind::Etcd, Kind::Redis];

    /// For the command line.
    pub fn key(self) -> &'static str {
        match self {
            Kind::Squall => "squall",
            Kind::Etcd => "etcd",
            Kind::Redis => "redis",
        }
    }

    /// Its name in tables.
    pub fn label(self) -> &'static str {
        match self {
            Kind::Squall => "Squall, 3 nodes",
            Kind::Etcd => "etcd, 3 nodes",
            Kind::Redis => "redis-server, 1 node",
        }
    }

    /// Its program.
    pub fn program(self) -> &'static str {
        match self {
            Kind::Squall => "kvserver",
            Kind::Etcd => "etcd",
            Kind::Redis => "redis-server",
        }
    }
}

/// A figure that is compared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Figure {
    /// Requests per second.
    Rate,
    /// The middle latency.
    P50,
    /// The latency of the slowest hundredth.
    P99,
    /// Processor time of all servers per request.
    ServerCpu,
}

impl Figure {
    /// For people.
    pub fn name(self) -> &'static str {
        match self {
            Figure::Rate => "requests/s",
            Figure::P50 => "p50",
            Figure::P99 => "p99",
            Figure::ServerCpu => "servers' CPU per request",
        }
    }

    /// Out of what was measured.
    pub fn of(self, figures: &StoreFigures) -> f64 {
        match self {
            Figure::Rate => figures.requests_per_s,
            Figure::P50 => figures.p50_us,
            Figure::P99 => figures.p99_us,
            Figure::ServerCpu => figures.server_cpu_us,
        }
    }
}

/// What the ratio of Squall's figure to a peer's is held to: at least `limit` for a rate, at most for everything else.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Target {
    /// Which figure.
    pub figure: Figure,
    /// Whose.
    pub peer: Kind,
    /// The ratio.
    pub limit: f64,
}

impl Target {
    /// For people: `≥ 5 x etcd`.
    pub fn text(&self) -> String {
        let sign = if self.figure == Figure::Rate { '≥' } else { '≤' };
        format!("{sign} {} x {}", self.limit, self.peer.program())
    }

    /// Whether a ratio meets it.
    pub fn is_met(&self, ratio: f64) -> bool {
        if self.figure == Figure::Rate { ratio >= self.limit } else { ratio <= self.limit }
    }
}

/// One load, which all stores are put under in turn.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Load {
    /// For the command line.
    pub key: &'static str,
    /// For people.
    pub title: &'static str,
    /// The generator's `--operation`.
    pub operation: &'static str,
    /// Connections.
    pub clients: u32,
    /// Requests that each sends at once.
    pub pipeline: u32,
    /// Length of values.
    pub value_bytes: u32,
    /// Who is compared with Squall.
    pub peers: &'static [Kind],
    /// What Squall is held to.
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

/// All of them.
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

/// Seconds for which no write may succeed when the leader is killed.
pub const FAILOVER_S_MAX: f64 = 1.0;
/// Seconds in which a node must have loaded a million keys of 100 bytes.
pub const RECOVERY_S_MAX: f64 = 2.0;
/// By how much snapshots may lengthen the slowest thousandth of the writes.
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
