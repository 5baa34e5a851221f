//! The loads of the store benchmarks, and the servers that take part in each.

use super::contender::Server::{self, *};
use crate::cluster::{Load, Request, WRITE};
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

/// The extent of a run. Each includes the smaller ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scope {
    Quick,
    Page,
    Full,
}

/// A load on some servers.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Case {
    /// The name for `--only`.
    pub key: &'static str,
    pub title: &'static str,
    /// The smallest run that has this load.
    pub scope: Scope,
    pub servers: &'static [Server],
    pub load: Load,
}

/// The loads that the READMEs show, with the title of their row. `--page` measures them longest.
pub const HEADLINE: [(&str, &str); 2] = [("write-64", "`SET`/s"), ("read-64", "`GET`/s")];

/// Without the servers that use `WAITAOF`, which only affects writes.
const READERS: &[Server] = &[Squall, SquallAlone, Redis, Redis8, Valkey9];
const WRITERS: &[Server] =
    &[Squall, SquallAlone, Redis, Redis8, Valkey9, Redis8Waitaof, Valkey9Waitaof];
const WRITERS_AND_ETCD: &[Server] =
    &[Squall, SquallAlone, Etcd, Redis, Redis8, Valkey9, Redis8Waitaof, Valkey9Waitaof];

const ETCD_AND_REDIS: &[Server] = &[Squall, Etcd, Redis];

pub const READ: Load = Load { request: Request::Get, ..WRITE };

const fn command(key: &'static str, title: &'static str, words: &'static str) -> Case {
    let load = Load { request: Request::Command(words), ..WRITE };
    Case { key, title, scope: Scope::Page, servers: &[Squall, Redis], load }
}

/// Counts requests per key, as a rate limiter does.
pub const SCRIPT: &str = "redis.call('INCR', KEYS[1]) redis.call('EXPIRE', KEYS[1], 86400) \
    return redis.call('GET', KEYS[1])";

/// The loads on stores with the keys of [`WRITE`]. The reads precede the writes of longer values.
pub const CASES: [Case; 18] = [
    Case {
        key: "write-1",
        title: "writes, 64 B, 1 client",
        scope: Scope::Page,
        servers: &[Squall, SquallAlone, Etcd, Redis, Redis8Waitaof, Valkey9Waitaof],
        load: Load { clients: 1, ..WRITE },
    },
    Case {
        key: "write-16",
        title: "writes, 64 B, 16 clients",
        scope: Scope::Full,
        servers: ETCD_AND_REDIS,
        load: Load { clients: 16, ..WRITE },
    },
    Case {
        key: "write-64",
        title: "writes, 64 B, 64 clients",
        scope: Scope::Quick,
        servers: WRITERS_AND_ETCD,
        load: WRITE,
    },
    Case {
        key: "write-256",
        title: "writes, 64 B, 256 clients",
        scope: Scope::Full,
        servers: ETCD_AND_REDIS,
        load: Load { clients: 256, ..WRITE },
    },
    Case {
        key: "write-p16",
        title: "writes, 64 B, 64 clients, 16 at once each",
        scope: Scope::Quick,
        servers: WRITERS,
        load: Load { pipeline: 16, ..WRITE },
    },
    Case {
        key: "read-1",
        title: "linearizable reads, 64 B, 1 client",
        scope: Scope::Page,
        servers: &[Squall, SquallAlone, SquallLease, Etcd, Redis],
        load: Load { clients: 1, ..READ },
    },
    Case {
        key: "read-64",
        title: "linearizable reads, 64 B, 64 clients",
        scope: Scope::Quick,
        servers: &[Squall, SquallAlone, SquallLease, Etcd, Redis, Redis8, Valkey9],
        load: READ,
    },
    Case {
        key: "read-p16",
        title: "linearizable reads, 64 B, 64 clients, 16 at once each",
        scope: Scope::Quick,
        servers: READERS,
        load: Load { pipeline: 16, ..READ },
    },
    Case {
        key: "script",
        title: "EVALSHA of three commands, 64 clients",
        scope: Scope::Quick,
        servers: WRITERS,
        load: Load { request: Request::Script(SCRIPT), ..WRITE },
    },
    Case {
        key: "publish",
        title: "PUBLISH without subscribers, 64 clients",
        scope: Scope::Quick,
        servers: READERS,
        load: Load { request: Request::Command("PUBLISH {key} {value}"), ..WRITE },
    },
    command("incr", "INCR, 64 clients", "INCR number:{key}"),
    command("hset", "HSET, 64 clients", "HSET hash {key} {value}"),
    command("lpush", "LPUSH, 64 clients", "LPUSH list:{key} {value}"),
    command("zincrby", "ZINCRBY, 64 clients", "ZINCRBY scores 1 {key}"),
    command("xadd", "XADD, 64 clients", "XADD stream MAXLEN ~ 1000 * field {value}"),
    Case {
        key: "write-64-1k",
        title: "writes, 1 KiB, 64 clients",
        scope: Scope::Full,
        servers: ETCD_AND_REDIS,
        load: Load { value_bytes: 1024, ..WRITE },
    },
    Case {
        key: "write-256-1k",
        title: "writes, 1 KiB, 256 clients",
        scope: Scope::Full,
        servers: ETCD_AND_REDIS,
        load: Load { clients: 256, value_bytes: 1024, ..WRITE },
    },
    Case {
        key: "write-100k",
        title: "writes, 100 KB, 64 clients",
        scope: Scope::Quick,
        servers: WRITERS,
        load: Load { keys: 100, value_bytes: 100_000, ..WRITE },
    },
];

/// The data of the large stores.
pub const MANY_STRINGS: Load = Load { keys: 1_000_000, value_bytes: 100, ..WRITE };
pub const MANY_STRINGS_TITLE: &str = "1,000,000 strings of 100 B";

/// The load on the large stores. At first, every third write adds a key.
pub const MANY_KEYS: Case = Case {
    key: "write-many",
    title: "writes, 64 B, 64 clients, 1,500,000 keys",
    scope: Scope::Page,
    servers: WRITERS,
    load: Load { keys: 1_500_000, ..WRITE },
};

/// The other data of the memory experiment.
pub const MANY_HASHES: Load = Load {
    request: Request::Command(
        "HSET {key} field0 {value} field1 {value} field2 {value} field3 {value} field4 {value}",
    ),
    keys: 300_000,
    value_bytes: 11,
    ..WRITE
};
pub const MANY_HASHES_TITLE: &str = "300,000 hashes of five fields";

/// The servers of the memory and recovery experiments.
pub const MEASURED_AT_REST: &[Server] = READERS;

pub fn all_cases() -> impl Iterator<Item = Case> {
    CASES.into_iter().chain([MANY_KEYS])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_find_values_of_the_stated_length() {
        let loads = CASES.map(|case| case.load);
        let last_read = loads.iter().rposition(|load| load.request == Request::Get).unwrap();
        assert!(loads[..=last_read].iter().all(|load| load.value_bytes == WRITE.value_bytes));
    }
}
