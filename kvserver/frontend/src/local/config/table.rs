//! The parameters of Redis 7 and 8 and of Valkey 9 that are the same on every node, by what they
//! mean here. `parameter.rs` has those that depend on the node.

use std::ops::RangeInclusive;

use super::syntax::Syntax::{self, Bytes, Custom, Integer, OneOf, Switch, Text};
use super::syntax::{frequency, oom_scores, save_points, shutdown_options, slice_size};
use crate::settings::Tunable;

const INT_MAX: i64 = i32::MAX as i64;
const LONG_MAX: i64 = i64::MAX;

/// What an operator does instead of changing a fixed parameter.
pub mod remedy {
    pub const ADDRESSES: &str = "the configuration file has the addresses and ports";
    pub const ANNOUNCED: &str = "set announce_ip and the announced ports in the configuration file";
    pub const CHANNELS: &str = "give each user the rule allchannels";
    pub const COLLATION: &str = "SORT ALPHA compares bytes";
    pub const FILES: &str = "`kvctl backup` and `kvctl export` write files";
    pub const IMPORT: &str = "use `kvctl import`";
    pub const LOG: &str = "logs go to standard error, in the log_format of the configuration file";
    pub const MEMBERS: &str = "add a node with `kvctl node add`";
    pub const PROCESS: &str = "use OOMScoreAdjust of the service manager";
    pub const PROTECTED: &str = "other hosts can connect once a password is set";
    pub const TLS: &str =
        "set tls_certificate, tls_key and tls_ca_certificate in the configuration file";
    pub const USERS: &str = "the cluster stores each ACL SETUSER";
}

/// Further names, each with the one that the other tables have.
pub const ALIASES: &[(&str, &str)] = &[
    ("aof_rewrite_cpulist", "aof-rewrite-cpulist"),
    ("bgsave_cpulist", "bgsave-cpulist"),
    ("bio_cpulist", "bio-cpulist"),
    ("cluster-slave-no-failover", "cluster-replica-no-failover"),
    ("cluster-slave-validity-factor", "cluster-replica-validity-factor"),
    ("commandlog-execution-slower-than", "slowlog-log-slower-than"),
    ("commandlog-slow-execution-max-len", "slowlog-max-len"),
    ("hash-max-ziplist-entries", "hash-max-listpack-entries"),
    ("hash-max-ziplist-value", "hash-max-listpack-value"),
    ("list-max-ziplist-size", "list-max-listpack-size"),
    ("lua-time-limit", "busy-reply-threshold"),
    ("min-slaves-max-lag", "min-replicas-max-lag"),
    ("min-slaves-to-write", "min-replicas-to-write"),
    ("primaryauth", "masterauth"),
    ("primaryuser", "masteruser"),
    ("repl-ping-slave-period", "repl-ping-replica-period"),
    ("server_cpulist", "server-cpulist"),
    ("slave-announce-ip", "replica-announce-ip"),
    ("slave-announce-port", "replica-announce-port"),
    ("slave-ignore-maxmemory", "replica-ignore-maxmemory"),
    ("slave-lazy-flush", "replica-lazy-flush"),
    ("slave-priority", "replica-priority"),
    ("slave-read-only", "replica-read-only"),
    ("slave-serve-stale-data", "replica-serve-stale-data"),
    ("slaveof", "replicaof"),
    ("zset-max-ziplist-entries", "zset-max-listpack-entries"),
    ("zset-max-ziplist-value", "zset-max-listpack-value"),
];

/// These take effect on the node. The kernel refuses a longer `tcp-keepalive`.
pub const TUNABLES: &[(&str, Tunable, RangeInclusive<i64>)] = &[
    ("acllog-max-len", Tunable::DenialsMax, 0..=LONG_MAX),
    ("busy-reply-threshold", Tunable::BusyThresholdMs, 0..=LONG_MAX),
    ("commandlog-large-reply-max-len", Tunable::LargeRepliesMax, 0..=LONG_MAX),
    ("commandlog-large-request-max-len", Tunable::LargeRequestsMax, 0..=LONG_MAX),
    ("commandlog-reply-larger-than", Tunable::LargeReplyBytesMin, -1..=LONG_MAX),
    ("commandlog-request-larger-than", Tunable::LargeRequestBytesMin, -1..=LONG_MAX),
    ("latency-monitor-threshold", Tunable::LatencyThresholdMs, 0..=LONG_MAX),
    ("lfu-decay-time", Tunable::LfuDecayMinutes, 0..=INT_MAX),
    ("lfu-log-factor", Tunable::LfuLogFactor, 0..=INT_MAX),
    ("maxclients", Tunable::ConnectionsMax, 1..=u32::MAX as i64),
    ("min-replicas-to-write", Tunable::ReplicasMin, 0..=INT_MAX),
    ("slowlog-entry-max-argc", Tunable::LoggedArgumentsMax, 2..=INT_MAX),
    ("slowlog-entry-max-string-len", Tunable::LoggedArgumentBytesMax, 1..=LONG_MAX),
    ("slowlog-log-slower-than", Tunable::SlowLogThresholdUs, -1..=LONG_MAX),
    ("slowlog-max-len", Tunable::SlowLogEntriesMax, 0..=LONG_MAX),
    ("tcp-keepalive", Tunable::KeepaliveSeconds, 0..=i16::MAX as i64),
    ("timeout", Tunable::IdleTimeoutSeconds, 0..=INT_MAX),
    ("tracking-table-max-keys", Tunable::TrackedKeysMax, 0..=LONG_MAX),
];

/// Names with their values.
type Values = &'static [(&'static str, &'static str)];

/// Redis cannot change these while it runs, or a client would rely on an effect that is missing.
/// The latter have a remedy.
pub const FIXED: &[(Option<&str>, Values)] = &[
    (
        None,
        &[
            ("always-show-logo", "no"),
            ("aof-rewrite-cpulist", ""),
            ("bgsave-cpulist", ""),
            ("bio-cpulist", ""),
            ("cluster-config-file", "nodes.conf"),
            ("cluster-databases", "1"),
            ("cluster-enabled", "no"),
            ("daemonize", "no"),
            ("disable-thp", "no"),
            ("enable-debug-command", "local"),
            ("enable-module-command", "no"),
            ("enable-protected-configs", "no"),
            ("hash-seed", ""),
            ("io-threads", "1"),
            ("io-threads-do-reads", "no"),
            ("mptcp", "no"),
            ("pidfile", ""),
            ("rdbchecksum", "yes"),
            ("rdma-completion-vector", "-1"),
            ("rdma-rx-size", "1048576"),
            ("repl-mptcp", "no"),
            ("server-cpulist", ""),
            ("set-proc-title", "no"),
            ("socket-mark-id", "0"),
            ("supervised", "no"),
            ("syslog-facility", "local0"),
            ("syslog-ident", "redis"),
            ("tcp-backlog", "4096"),
            ("unixsocketgroup", ""),
        ],
    ),
    (
        Some("give each filter its own with BF.RESERVE or BF.INSERT"),
        &[("bf-error-rate", "0.01"), ("bf-expansion-factor", "2"), ("bf-initial-size", "100")],
    ),
    (
        Some(remedy::ADDRESSES),
        &[("bind-source-addr", ""), ("cluster-port", "0"), ("rdma-bind", ""), ("rdma-port", "0")],
    ),
    (
        Some(remedy::ANNOUNCED),
        &[
            ("cluster-announce-bus-port", "0"),
            ("cluster-announce-client-ipv4", ""),
            ("cluster-announce-client-ipv6", ""),
            ("cluster-announce-client-port", "0"),
            ("cluster-announce-client-tls-port", "0"),
            ("cluster-announce-hostname", ""),
            ("cluster-announce-human-nodename", ""),
            ("cluster-announce-ip", ""),
            ("cluster-announce-port", "0"),
            ("cluster-announce-tls-port", "0"),
            ("replica-announce-ip", ""),
            ("replica-announce-port", "0"),
        ],
    ),
    (Some(remedy::CHANNELS), &[("acl-pubsub-default", "resetchannels")]),
    (Some(remedy::COLLATION), &[("locale-collate", "")]),
    (
        Some(remedy::FILES),
        &[
            ("appenddirname", "appendonlydir"),
            ("appendfilename", "appendonly.aof"),
            ("dbfilename", "dump.rdb"),
        ],
    ),
    (Some(remedy::IMPORT), &[("import-mode", "no")]),
    (
        Some(remedy::LOG),
        &[("log-timestamp-format", "iso8601"), ("logfile", ""), ("syslog-enabled", "no")],
    ),
    (Some(remedy::MEMBERS), &[("replicaof", "")]),
    (Some(remedy::PROCESS), &[("oom-score-adj", "no")]),
    (Some(remedy::PROTECTED), &[("protected-mode", "yes")]),
    (
        Some(remedy::TLS),
        &[
            ("tls-auto-reload-interval", "0"),
            ("tls-ca-cert-dir", ""),
            ("tls-ca-cert-file", ""),
            ("tls-cert-file", ""),
            ("tls-ciphers", ""),
            ("tls-ciphersuites", ""),
            ("tls-client-cert-file", ""),
            ("tls-client-key-file", ""),
            ("tls-client-key-file-pass", ""),
            ("tls-dh-params-file", ""),
            ("tls-key-file", ""),
            ("tls-key-file-pass", ""),
            ("tls-prefer-server-ciphers", "no"),
            ("tls-protocols", ""),
            ("tls-session-cache-size", "20480"),
            ("tls-session-cache-timeout", "300"),
            ("tls-session-caching", "yes"),
        ],
    ),
    (Some(remedy::USERS), &[("aclfile", "")]),
];

/// These tune what only Redis has. Each has its default there.
pub const INERT: &[(&str, &str, Syntax)] = &[
    ("active-defrag-cycle-max", "25", Integer(1, 99)),
    ("active-defrag-cycle-min", "1", Integer(1, 99)),
    ("active-defrag-cycle-us", "500", Integer(0, 100_000)),
    ("active-defrag-ignore-bytes", "104857600", Bytes(1)),
    ("active-defrag-max-scan-fields", "1000", Integer(1, LONG_MAX)),
    ("active-defrag-threshold-lower", "10", Integer(0, 1000)),
    ("active-defrag-threshold-upper", "100", Integer(0, 1000)),
    ("active-expire-effort", "1", Integer(1, 10)),
    ("activedefrag", "no", Switch),
    ("activerehashing", "yes", Switch),
    ("aof-disable-auto-gc", "no", Switch),
    ("aof-load-corrupt-tail-max-size", "0", Integer(0, LONG_MAX)),
    ("aof-load-truncated", "yes", Switch),
    ("aof-rewrite-incremental-fsync", "yes", Switch),
    ("aof-timestamp-enabled", "no", Switch),
    ("aof-use-rdb-preamble", "yes", Switch),
    ("array-slice-size", "4096", Custom(slice_size)),
    ("array-sparse-kmax", "10", Integer(0, 256)),
    ("array-sparse-kmin", "5", Integer(0, 256)),
    ("auto-aof-rewrite-min-size", "67108864", Bytes(0)),
    ("auto-aof-rewrite-percentage", "100", Integer(0, INT_MAX)),
    ("availability-zone", "", Text),
    ("cluster-allow-pubsubshard-when-down", "yes", Switch),
    ("cluster-allow-reads-when-down", "no", Switch),
    ("cluster-allow-replica-migration", "yes", Switch),
    ("cluster-blacklist-ttl", "60", Integer(0, LONG_MAX)),
    ("cluster-compatibility-sample-ratio", "0", Integer(0, 100)),
    ("cluster-config-save-behavior", "sync", OneOf("sync, best-effort")),
    ("cluster-link-sendbuf-limit", "0", Bytes(0)),
    ("cluster-manual-failover-timeout", "5000", Integer(1, INT_MAX)),
    ("cluster-migration-barrier", "1", Integer(0, INT_MAX)),
    ("cluster-node-timeout", "15000", Integer(0, LONG_MAX)),
    ("cluster-preferred-endpoint-type", "ip", OneOf("ip, hostname, unknown-endpoint")),
    ("cluster-replica-no-failover", "no", Switch),
    ("cluster-replica-validity-factor", "10", Integer(0, INT_MAX)),
    ("cluster-require-full-coverage", "yes", Switch),
    ("cluster-slot-migration-handoff-max-lag-bytes", "1048576", Bytes(0)),
    ("cluster-slot-migration-log-max-len", "1000", Integer(0, LONG_MAX)),
    ("cluster-slot-migration-write-pause-timeout", "10000", Integer(0, LONG_MAX)),
    ("cluster-slot-stats-enabled", "no", OneOf("no, yes, cpu, net, mem")),
    ("crash-log-enabled", "yes", Switch),
    ("crash-memcheck-enabled", "yes", Switch),
    ("dual-channel-replication-enabled", "no", Switch),
    ("dynamic-hz", "yes", Switch),
    ("extended-redis-compatibility", "no", Switch),
    ("hide-user-data-from-log", "no", Switch),
    ("hz", "10", Custom(frequency)),
    ("ignore-warnings", "", Text),
    ("jemalloc-bg-thread", "yes", Switch),
    ("key-memory-histograms", "no", Switch),
    ("lazyfree-lazy-eviction", "no", Switch),
    ("lazyfree-lazy-expire", "no", Switch),
    ("lazyfree-lazy-server-del", "no", Switch),
    ("lazyfree-lazy-user-del", "no", Switch),
    ("lazyfree-lazy-user-flush", "no", Switch),
    ("list-compress-depth", "0", Integer(0, INT_MAX)),
    ("list-max-listpack-size", "-2", Integer(-INT_MAX - 1, INT_MAX)),
    ("lookahead", "16", Integer(1, INT_MAX)),
    ("masterauth", "", Text),
    ("masteruser", "", Text),
    ("max-new-connections-per-cycle", "10", Integer(1, 1000)),
    ("max-new-tls-connections-per-cycle", "1", Integer(1, 1000)),
    ("maxmemory-eviction-tenacity", "10", Integer(0, 100)),
    ("maxmemory-samples", "5", Integer(1, 64)),
    ("min-replicas-max-lag", "10", Integer(0, INT_MAX)),
    ("no-appendfsync-on-rewrite", "no", Switch),
    ("oom-score-adj-values", "0 200 800", Custom(oom_scores)),
    ("prefetch-batch-max-size", "16", Integer(0, 128)),
    ("proc-title-template", "{title} {listen-addr} {server-mode}", Text),
    ("propagation-error-behavior", "ignore", OneOf("ignore, panic, panic-on-replicas")),
    ("rdb-del-sync-files", "no", Switch),
    ("rdb-save-incremental-fsync", "yes", Switch),
    ("rdb-version-check", "strict", OneOf("strict, relaxed")),
    ("rdbcompression", "yes", Switch),
    ("repl-backlog-size", "1048576", Bytes(1)),
    ("repl-backlog-ttl", "3600", Integer(0, LONG_MAX)),
    ("repl-disable-tcp-nodelay", "no", Switch),
    ("repl-diskless-load", "disabled", OneOf("disabled, on-empty-db, swapdb, flushdb")),
    ("repl-diskless-sync", "yes", Switch),
    ("repl-diskless-sync-delay", "5", Integer(0, INT_MAX)),
    ("repl-diskless-sync-max-replicas", "0", Integer(0, INT_MAX)),
    ("repl-ping-replica-period", "10", Integer(1, INT_MAX)),
    ("repl-timeout", "60", Integer(1, INT_MAX)),
    ("replica-announced", "yes", Switch),
    ("replica-full-sync-buffer-limit", "0", Bytes(0)),
    ("replica-ignore-disk-write-errors", "no", Switch),
    ("replica-ignore-maxmemory", "yes", Switch),
    ("replica-lazy-flush", "no", Switch),
    ("replica-priority", "100", Integer(0, INT_MAX)),
    ("replica-read-only", "yes", Switch),
    ("replica-serve-stale-data", "yes", Switch),
    ("sanitize-dump-payload", "no", OneOf("no, yes, clients")),
    ("save", "", Custom(save_points)),
    ("shutdown-on-sigint", "default", Custom(shutdown_options)),
    ("shutdown-on-sigterm", "default", Custom(shutdown_options)),
    ("shutdown-timeout", "10", Integer(0, INT_MAX)),
    ("slot-migration-max-failover-repl-bytes", "0", Bytes(0)),
    ("stop-writes-on-bgsave-error", "yes", Switch),
    ("stream-idmp-duration", "100", Integer(1, 86_400)),
    ("stream-idmp-maxsize", "100", Integer(1, 10_000)),
    ("stream-node-max-bytes", "4096", Bytes(0)),
    ("vset-force-single-threaded-execution", "no", Switch),
];
