//! What the keys of `redis.conf` correspond to here. Messages about unknown keys use it, and so
//! does `kvctl import`.

use Equivalent::{ConfigSet, Instead, Key, Needless, NodeKey, NodeSet};

/// What takes the place of a key of Redis or Valkey.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Equivalent {
    /// This key of the file. It takes Redis's value, if that is in its range.
    Key(&'static str),
    /// This key of each node, as TOML spells it.
    NodeKey(&'static str),
    /// `CONFIG SET` with Redis's key and value. The cluster stores it.
    ConfigSet,
    /// `CONFIG SET` at each node, which holds until the node restarts.
    NodeSet,
    /// It needs the operator's decision; the text says what to do.
    Instead(&'static str),
    /// It does not apply; the text says why.
    Needless(&'static str),
}

/// Rows of names, separated by spaces. `*` ends a prefix, and the first match counts.
const ROWS: &[(&str, Equivalent)] = &[
    ("requirepass", Key("password")),
    ("bind", Key("listen")),
    ("maxmemory", Key("memory_bytes_max")),
    ("maxclients", Key("connections_max")),
    ("proto-max-bulk-len", Key("value_bytes_max")),
    ("timeout", Key("timeout")),
    ("tcp-keepalive", Key("tcp_keepalive")),
    ("slowlog-log-slower-than commandlog-execution-slower-than", Key("slowlog_threshold_us")),
    ("slowlog-max-len commandlog-slow-execution-max-len", Key("slowlog_entries_max")),
    ("tls-cert-file", Key("tls_certificate")),
    ("tls-key-file", Key("tls_key")),
    ("tls-ca-cert-file", Key("tls_ca_certificate")),
    ("loglevel", Key("log_level")),
    ("log-format", Instead("set log_format to text or json")),
    ("unixsocket", NodeKey("unix_socket")),
    ("unixsocketperm", Key("unix_socket_permissions")),
    ("unixsocketgroup", Instead("give the socket's directory that group and the setgid bit")),
    ("port tls-port", NodeKey("redis_port")),
    (
        "maxmemory-policy notify-keyspace-events stream-node-max-entries hll-sparse-max-bytes \
         hash-max-listpack-entries hash-max-listpack-value hash-max-ziplist-entries \
         hash-max-ziplist-value zset-max-listpack-entries zset-max-listpack-value \
         zset-max-ziplist-entries zset-max-ziplist-value set-max-intset-entries \
         set-max-listpack-entries set-max-listpack-value",
        ConfigSet,
    ),
    (
        "acllog-max-len tracking-table-max-keys latency-monitor-threshold busy-reply-threshold \
         lua-time-limit maxmemory-clients lfu-* latency-tracking* commandlog-* slowlog-entry-*",
        NodeSet,
    ),
    ("user aclfile", Instead("create the users with `ACL SETUSER`; the cluster stores them")),
    ("acl-pubsub-default", Instead("give a user `allchannels`; a new one has no channels")),
    ("rename-command", Instead("deny the command with `ACL SETUSER NAME -COMMAND`")),
    ("dir", Instead("start kvserver with --data-dir")),
    ("include", Instead("put all settings into one file")),
    ("io-threads*", Instead("start kvserver with --workers")),
    ("client-output-buffer-limit", Instead("set output_bytes_max, one limit for all clients")),
    ("client-query-buffer-limit", Instead("set key_bytes_max and value_bytes_max")),
    ("replicaof slaveof", Instead("list all nodes in the file; they elect their leader")),
    ("sentinel", Instead("give each node a Sentinel port, and set sentinel_name")),
    ("cluster-enabled", Instead("give each node a cluster port")),
    ("cluster-node-timeout", Instead("set election_timeout_ms")),
    (
        "cluster-announce-* replica-announce-* slave-announce-*",
        Instead("set the node's announced address"),
    ),
    ("loadmodule", Instead("nodes load no module, but have JSON and Bloom filters built in")),
    ("tls-ca-cert-dir", Instead("join the CAs' certificates in the file of tls_ca_certificate")),
    ("tls-key-file-pass", Instead("decrypt the key, and restrict who may read its file")),
    ("tls-auth-clients", Instead("set tls_auth_clients, which takes the same values")),
    ("tls-auth-clients-user", Instead("set tls_auth_clients_user, which takes the same values")),
    ("tls-auto-reload-interval", Needless("nodes reload certificates when the files change")),
    ("tls-*", Needless("all ports use one certificate, and TLS 1.2 or 1.3 with fixed ciphers")),
    ("databases cluster-databases", Needless("there are always 16 databases")),
    ("protected-mode", Needless("without a password only local clients connect")),
    (
        "masterauth masteruser primaryauth primaryuser",
        Needless("nodes authenticate each other with `password`"),
    ),
    (
        "save dbfilename append* aof* auto-aof-* no-appendfsync-on-rewrite rdb* bgsave* \
         stop-writes-on-bgsave-error",
        Needless("a majority of the nodes syncs every write to disk before the reply"),
    ),
    (
        "repl-* replica-* slave-* min-replicas-* min-slaves-* dual-channel-* propagation-* \
         import-mode",
        Needless("Raft replicates every write to a majority of the nodes"),
    ),
    ("cluster-* slot-migration-*", Needless("every node has all keys")),
    (
        "daemonize supervised pidfile oom-score-adj* shutdown-* set-proc-title \
         proc-title-template server-cpulist server_cpulist bio-cpulist bio_cpulist",
        Needless("a node runs in the foreground, under a service manager"),
    ),
    (
        "logfile syslog-* log-timestamp-format always-show-logo crash-* ignore-warnings \
         hide-user-data-from-log",
        Needless("a node logs to standard error"),
    ),
    (
        "active* lazyfree-* jemalloc-* disable-thp hz dynamic-hz maxmemory-samples \
         maxmemory-eviction-tenacity list-* stream-* array-* hash-seed \
         lookahead prefetch-* sanitize-dump-payload tcp-backlog max-new-*",
        Needless("it tunes a mechanism that only Redis has"),
    ),
    (
        "enable-* key-memory-histograms locale-collate bind-source-addr socket-mark-id mptcp \
         rdma-* vset-* availability-zone extended-redis-compatibility",
        Needless("nodes lack this feature"),
    ),
];

impl Equivalent {
    /// Looks up a key in any letter case. Returns `None` if Redis does not have it.
    pub fn of(redis_key: &str) -> Option<Equivalent> {
        let key = redis_key.to_ascii_lowercase();
        let matches =
            |name: &str| name.strip_suffix('*').map_or(name == key, |p| key.starts_with(p));
        ROWS.iter().find(|(names, _)| names.split(' ').any(matches)).map(|(_, row)| *row)
    }
}

/// Returns Redis's keys that the file has too, each with its name there.
pub(super) fn renamed_keys() -> impl Iterator<Item = (&'static str, &'static str)> {
    let renamed = ROWS.iter().filter_map(|(names, row)| match row {
        Key(ours) => Some((names, *ours)),
        _ => None,
    });
    renamed.flat_map(|(names, ours)| names.split(' ').map(move |name| (name, ours)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::keys;

    #[test]
    fn table_names_keys_that_exist() {
        for (_, row) in ROWS {
            match row {
                Key(name) => assert!(keys::names().contains(name), "{name}"),
                NodeKey(name) => assert!(keys::NODE_KEYS.contains(name), "{name}"),
                _ => {}
            }
        }
    }
}
