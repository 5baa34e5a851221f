//! The loads of the store benchmarks and Squall's targets for each.

use super::contender::Server::{self, *};
use crate::load::store::StoreFigures;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Figure {
    Rate,
    P50,
    P99,
    /// CPU time of all servers per request.
    ServerCpu,
    LeaderCpu,
}

impl Figure {
    pub fn name(self) -> &'static str {
        match self {
            Figure::Rate => "requests/s",
            Figure::P50 => "p50",
            Figure::P99 => "p99",
            Figure::ServerCpu => "servers' CPU per request",
            Figure::LeaderCpu => "leader's CPU per request",
        }
    }

    /// Times are in µs.
    pub fn of(self, figures: &StoreFigures) -> f64 {
        match self {
            Figure::Rate => figures.requests_per_s,
            Figure::P50 => figures.p50_us,
            Figure::P99 => figures.p99_us,
            Figure::ServerCpu => figures.server_cpu_us,
            Figure::LeaderCpu => figures.leader_cpu_us,
        }
    }
}

/// A limit on the ratio of Squall's figure to a peer's: a minimum for rates, otherwise a maximum.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Target {
    pub subject: Server,
    pub figure: Figure,
    pub peer: Server,
    pub limit: f64,
}

impl Target {
    /// Formats the target as `≥ 5 x etcd`.
    pub fn text(&self) -> String {
        let sign = if self.figure == Figure::Rate { '≥' } else { '≤' };
        format!("{sign} {} x {}", self.limit, self.peer.product())
    }

    pub fn is_met(&self, ratio: f64) -> bool {
        if self.figure == Figure::Rate { ratio >= self.limit } else { ratio <= self.limit }
    }
}

/// The extent of a run. Each includes the smaller ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scope {
    Quick,
    Page,
    Full,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Request {
    Put,
    Get,
    /// The load generator's `--command`.
    Command(&'static str),
    /// `EVALSHA` of this script, with one key.
    Script(&'static str),
}

/// The rates to reach, as multiples of redis-server's.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Goals {
    pub three_nodes: f64,
    pub one_node: f64,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Load {
    /// The name for `--only`.
    pub key: &'static str,
    pub title: &'static str,
    /// The smallest run that has this load.
    pub scope: Scope,
    pub request: Request,
    pub clients: u32,
    pub pipeline: u32,
    pub keys: u32,
    pub value_bytes: u32,
    pub servers: &'static [Server],
    /// A load with goals also has the target [`LEADER_CPU_MAX`].
    pub goals: Option<Goals>,
    pub other_targets: &'static [Target],
}

impl Load {
    pub fn targets(&self) -> impl Iterator<Item = Target> {
        let of_goals = self.goals.into_iter().flat_map(|goals| {
            [
                redis(Figure::Rate, goals.three_nodes),
                Target { subject: SquallAlone, ..redis(Figure::Rate, goals.one_node) },
                redis(Figure::LeaderCpu, LEADER_CPU_MAX),
            ]
        });
        of_goals.chain(self.other_targets.iter().copied())
    }
}

const fn etcd(figure: Figure, limit: f64) -> Target {
    Target { subject: Squall, figure, peer: Etcd, limit }
}

const fn redis(figure: Figure, limit: f64) -> Target {
    Target { subject: Squall, figure, peer: Redis, limit }
}

const fn goals(three_nodes: f64, one_node: f64) -> Option<Goals> {
    Some(Goals { three_nodes, one_node })
}

/// Without the servers that use `WAITAOF`, which only affects writes.
const READERS: &[Server] = &[Squall, SquallAlone, Redis, Redis8, Valkey9];
const WRITERS: &[Server] =
    &[Squall, SquallAlone, Redis, Redis8, Valkey9, Redis8Waitaof, Valkey9Waitaof];
const WRITERS_AND_ETCD: &[Server] =
    &[Squall, SquallAlone, Etcd, Redis, Redis8, Valkey9, Redis8Waitaof, Valkey9Waitaof];

pub const WRITE: Load = Load {
    key: "",
    title: "",
    scope: Scope::Full,
    request: Request::Put,
    clients: 64,
    pipeline: 1,
    keys: 10_000,
    value_bytes: 64,
    servers: &[Squall, Etcd, Redis],
    goals: None,
    other_targets: &[],
};

const fn command(key: &'static str, title: &'static str, words: &'static str) -> Load {
    let request = Request::Command(words);
    Load { key, title, scope: Scope::Page, request, servers: &[Squall, Redis], ..WRITE }
}

/// Counts requests per key, as a rate limiter does.
pub const SCRIPT: &str = "redis.call('INCR', KEYS[1]) redis.call('EXPIRE', KEYS[1], 86400) \
    return redis.call('GET', KEYS[1])";

/// The loads on stores with the keys of [`WRITE`]. The reads precede the writes of longer values.
pub const LOADS: [Load; 18] = [
    Load {
        key: "write-1",
        title: "writes, 64 B, 1 client",
        scope: Scope::Page,
        clients: 1,
        servers: &[Squall, SquallAlone, Etcd, Redis, Redis8Waitaof, Valkey9Waitaof],
        other_targets: &[etcd(Figure::P50, 0.4), etcd(Figure::P99, 1.0)],
        ..WRITE
    },
    Load {
        key: "write-16",
        title: "writes, 64 B, 16 clients",
        clients: 16,
        other_targets: &[etcd(Figure::P99, 1.0)],
        ..WRITE
    },
    Load {
        key: "write-64",
        title: "writes, 64 B, 64 clients",
        scope: Scope::Quick,
        servers: WRITERS_AND_ETCD,
        goals: goals(0.8, 1.1),
        other_targets: &[
            etcd(Figure::Rate, 5.0),
            etcd(Figure::P99, 1.0),
            etcd(Figure::ServerCpu, 0.2),
            redis(Figure::ServerCpu, 1.9),
        ],
        ..WRITE
    },
    Load {
        key: "write-256",
        title: "writes, 64 B, 256 clients",
        clients: 256,
        other_targets: &[etcd(Figure::Rate, 5.0), etcd(Figure::P99, 1.0)],
        ..WRITE
    },
    Load {
        key: "write-p16",
        title: "writes, 64 B, 64 clients, 16 at once each",
        scope: Scope::Quick,
        pipeline: 16,
        servers: WRITERS,
        goals: goals(1.0, 1.8),
        ..WRITE
    },
    Load {
        key: "read-1",
        title: "linearizable reads, 64 B, 1 client",
        scope: Scope::Page,
        request: Request::Get,
        clients: 1,
        servers: &[Squall, SquallAlone, SquallLease, Etcd, Redis],
        ..WRITE
    },
    Load {
        key: "read-64",
        title: "linearizable reads, 64 B, 64 clients",
        scope: Scope::Quick,
        request: Request::Get,
        servers: &[Squall, SquallAlone, SquallLease, Etcd, Redis, Redis8, Valkey9],
        goals: goals(0.95, 1.0),
        other_targets: &[etcd(Figure::Rate, 10.0), redis(Figure::ServerCpu, 1.4)],
        ..WRITE
    },
    Load {
        key: "read-p16",
        title: "linearizable reads, 64 B, 64 clients, 16 at once each",
        scope: Scope::Quick,
        request: Request::Get,
        pipeline: 16,
        servers: READERS,
        goals: goals(0.95, 1.0),
        ..WRITE
    },
    Load {
        key: "script",
        title: "EVALSHA of three commands, 64 clients",
        scope: Scope::Quick,
        request: Request::Script(SCRIPT),
        servers: WRITERS,
        goals: goals(0.55, 1.0),
        ..WRITE
    },
    Load {
        key: "publish",
        title: "PUBLISH without subscribers, 64 clients",
        scope: Scope::Quick,
        request: Request::Command("PUBLISH {key} {value}"),
        servers: READERS,
        goals: goals(0.95, 1.0),
        ..WRITE
    },
    command("incr", "INCR, 64 clients", "INCR number:{key}"),
    command("hset", "HSET, 64 clients", "HSET hash {key} {value}"),
    command("lpush", "LPUSH, 64 clients", "LPUSH list:{key} {value}"),
    command("zincrby", "ZINCRBY, 64 clients", "ZINCRBY scores 1 {key}"),
    command("xadd", "XADD, 64 clients", "XADD stream MAXLEN ~ 1000 * field {value}"),
    Load {
        key: "write-64-1k",
        title: "writes, 1 KiB, 64 clients",
        value_bytes: 1024,
        other_targets: &[etcd(Figure::Rate, 5.0), etcd(Figure::P99, 1.0), redis(Figure::Rate, 1.0)],
        ..WRITE
    },
    Load {
        key: "write-256-1k",
        title: "writes, 1 KiB, 256 clients",
        clients: 256,
        value_bytes: 1024,
        other_targets: &[etcd(Figure::Rate, 5.0), etcd(Figure::P99, 1.0)],
        ..WRITE
    },
    Load {
        key: "write-100k",
        title: "writes, 100 KB, 64 clients",
        scope: Scope::Quick,
        keys: 100,
        value_bytes: 100_000,
        servers: WRITERS,
        goals: goals(0.5, 1.0),
        ..WRITE
    },
];

/// The data of the large stores.
pub const MANY_STRINGS: Load =
    Load { title: "1,000,000 strings of 100 B", keys: 1_000_000, value_bytes: 100, ..WRITE };

/// The load on the large stores. At first, every third write adds a key.
pub const MANY_KEYS: Load = Load {
    key: "write-many",
    title: "writes, 64 B, 64 clients, 1,500,000 keys",
    scope: Scope::Page,
    keys: 1_500_000,
    servers: WRITERS,
    goals: goals(0.75, 1.1),
    ..WRITE
};

/// The other data of the memory experiment.
pub const MANY_HASHES: Load = Load {
    title: "300,000 hashes of five fields",
    request: Request::Command(
        "HSET {key} field0 {value} field1 {value} field2 {value} field3 {value} field4 {value}",
    ),
    keys: 300_000,
    value_bytes: 11,
    ..WRITE
};

/// The servers of the memory and recovery experiments.
pub const MEASURED_AT_REST: &[Server] = READERS;

/// Target: the leader's CPU time per request, as a multiple of redis-server's.
pub const LEADER_CPU_MAX: f64 = 1.1;
/// Target: seconds without a successful write after the leader is killed.
pub const FAILOVER_S_MAX: f64 = 1.0;
/// Target: seconds that a node takes to load a million keys of 100 bytes.
pub const RECOVERY_S_MAX: f64 = 2.0;
/// Target: the same, as a multiple of redis-server's time.
pub const RECOVERY_RATIO_MAX: f64 = 1.0;
/// Target: the factor by which snapshots increase the p99.9 latency of writes.
pub const SNAPSHOTS_P999_MAX: f64 = 2.0;

pub fn all_loads() -> impl Iterator<Item = Load> {
    LOADS.into_iter().chain([MANY_KEYS])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn targets_are_about_stores_that_take_part() {
        for load in all_loads() {
            let mut servers = load.targets().flat_map(|target| [target.subject, target.peer]);
            assert!(servers.all(|server| load.servers.contains(&server)), "{}", load.key);
        }
    }

    #[test]
    fn reads_find_values_of_the_stated_length() {
        let last_read = LOADS.iter().rposition(|load| load.request == Request::Get).unwrap();
        assert!(LOADS[..=last_read].iter().all(|load| load.value_bytes == WRITE.value_bytes));
    }

    #[test]
    fn more_requests_and_less_time_are_better() {
        assert!(etcd(Figure::Rate, 5.0).is_met(5.1) && !etcd(Figure::Rate, 5.0).is_met(4.9));
        assert!(etcd(Figure::P99, 1.0).is_met(0.9) && !etcd(Figure::P99, 1.0).is_met(1.1));
        assert_eq!(redis(Figure::Rate, 0.7).text(), "≥ 0.7 x redis-server");
    }
}
