//! The cluster-wide settings, with the one table of their defaults and ranges.
//!
//! A row of the table defines a field, its key and its paragraph in a generated file. A test in
//! `keys.rs` compares the table with `docs/configuration.md`.
//!
//! Programs can build a [`Settings`] by a literal, so it cannot get another field. Add a new key
//! below `@server`, which puts it into [`ServerSettings`].

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::num::NonZeroU64;
use std::ops::RangeInclusive;
use std::path::PathBuf;

use siphasher::sip::SipHasher13;
use squall_rpc::tls::Tls;

use super::logging::LOG_LEVEL_DEFAULT;
use super::{AuditSettings, FollowerRole, LogFormat, NodeSettings, Password, Transition};
use crate::features::{LEVEL, LEVEL_FIRST};
use crate::limits::{Limits, SessionLimits};

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;
/// The name in Redis's own examples, and therefore in most applications.
pub(super) const SENTINEL_NAME_DEFAULT: &str = "mymaster";

/// A numeric setting.
pub(super) struct Number {
    pub name: &'static str,
    pub default: u64,
    pub range: RangeInclusive<u64>,
    /// The lines of the field's documentation, which a generated file repeats.
    pub meaning: &'static [&'static str],
    pub field: for<'a> fn(&'a mut Settings, &'a mut ServerSettings) -> &'a mut u64,
}

/// Defines both structs and [`NUMBERS`] from rows of `"key" => field = default, range;`.
macro_rules! settings {
    (
        $($(#[doc = $doc:literal])+ $key:literal => $field:ident = $default:expr, $range:expr;)+
        @server
        $(
            $(#[doc = $server_doc:literal])+
            $server_key:literal => $server_field:ident = $server_default:expr, $server_range:expr;
        )+
    ) => {
        /// The settings that all nodes share.
        #[derive(Clone, Debug)]
        pub struct Settings {
            /// Identifies the cluster in every file and handshake. It also keys the store's hash,
            /// so clients should not see all of it.
            pub cluster_id: u128,
            /// The file names no id, so it was derived from the initial addresses.
            pub cluster_id_is_derived: bool,
            /// The clients' password. Without one, only this machine may connect.
            pub password: Option<Password>,
            /// The certificates, if connections are encrypted.
            pub tls: Option<Tls>,
            /// The address to bind to instead of the node's own.
            pub listen: Option<IpAddr>,
            /// Whether `read_mode` is `lease`.
            pub lease_reads: bool,
            /// The host names of the nodes that have one, by id.
            pub host_names: BTreeMap<u64, String>,
            /// Further `Host` names that the admin port accepts.
            pub admin_hosts: Vec<String>,
            /// The `HOST:PORT` and the path to which nodes send traces.
            pub otlp_endpoint: Option<(String, String)>,
            /// The bounds of the session table. No file sets them: they must be equal on all nodes.
            pub sessions: SessionLimits,
            $($(#[doc = $doc])+ pub $field: u64,)+
        }

        impl Settings {
            /// Returns the settings of a file that sets nothing, with the cluster id 0.
            #[doc(hidden)]
            pub fn defaults() -> Self {
                Self {
                    cluster_id: 0,
                    cluster_id_is_derived: false,
                    password: None,
                    tls: None,
                    listen: None,
                    lease_reads: false,
                    host_names: BTreeMap::new(),
                    admin_hosts: Vec::new(),
                    otlp_endpoint: None,
                    sessions: SessionLimits::DEFAULT,
                    $($field: $default,)+
                }
            }
        }

        /// Further settings, which only nodes read. [`ConfigFile`](super::ConfigFile) has them.
        #[derive(Clone, Debug)]
        #[non_exhaustive]
        pub struct ServerSettings {
            /// The name by which Sentinel clients request the cluster.
            pub sentinel_name: String,
            /// What a follower calls itself at the Redis port.
            pub follower_role: FollowerRole,
            /// The site whose nodes are learners in a new or restored cluster.
            pub standby_site: Option<String>,
            /// The form of the log's lines.
            pub log_format: LogFormat,
            /// The levels of the log at the start, such as `info,squall_raft=debug`.
            pub log_level: String,
            /// The mode of each node's Unix socket. Without one, the umask decides.
            pub unix_socket_permissions: Option<u32>,
            /// The archive of `kvctl backup`, unless an option names another.
            pub backup_url: Option<String>,
            /// The file with that archive's encryption key.
            pub backup_key_file: Option<PathBuf>,
            /// The file with the S3 credentials for that archive.
            pub backup_credentials_file: Option<PathBuf>,
            /// The audit log.
            #[doc(hidden)]
            pub audit: AuditSettings,
            /// The settings of each node of the file, by id.
            pub nodes: BTreeMap<u64, NodeSettings>,
            /// What the node also accepts while the password or the use of TLS changes.
            #[doc(hidden)]
            pub transition: Transition,
            $($(#[doc = $server_doc])+ pub $server_field: u64,)+
        }

        impl Default for ServerSettings {
            fn default() -> Self {
                Self {
                    sentinel_name: SENTINEL_NAME_DEFAULT.to_owned(),
                    follower_role: FollowerRole::default(),
                    standby_site: None,
                    log_format: LogFormat::default(),
                    log_level: LOG_LEVEL_DEFAULT.to_owned(),
                    unix_socket_permissions: None,
                    backup_url: None,
                    backup_key_file: None,
                    backup_credentials_file: None,
                    audit: AuditSettings::default(),
                    nodes: BTreeMap::new(),
                    transition: Transition::default(),
                    $($server_field: $server_default,)+
                }
            }
        }

        pub(super) const NUMBERS: &[Number] = &[
            $(Number {
                name: $key,
                default: $default,
                range: $range,
                meaning: &[$($doc),+],
                field: |settings, _| &mut settings.$field,
            },)+
            $(Number {
                name: $server_key,
                default: $server_default,
                range: $server_range,
                meaning: &[$($server_doc),+],
                field: |_, server| &mut server.$server_field,
            },)+
        ];
    };
}

settings! {
    /// A follower campaigns after 1 to 2 times this value without a message from the leader. Lower
    /// values fail over sooner, but cause needless elections on a busy machine.
    "election_timeout_ms" => election_timeout_ms = 500, 50..=60_000;
    /// The interval between a leader's heartbeats: at most a third of the election timeout.
    "heartbeat_interval_ms" => heartbeat_ms = 100, 5..=20_000;
    /// For lease reads: how much two nodes' clocks may differ in speed. A lease is shorter than the
    /// election timeout by this share. Clocks under NTP differ by less than 0.1 %.
    "clock_drift_percent" => clock_drift_percent = 10, 0..=50;
    /// How long a request waits for a leader before it fails with CLUSTERDOWN; 0 does not wait.
    "leader_wait_timeout_ms" => no_leader_wait_ms = 5_000, 0..=600_000;
    /// The least growth of the log after which a node takes a snapshot and compacts the log.
    "snapshot_log_bytes" => snapshot_log_bytes = 256 * MIB, MIB..=1024 * GIB;
    /// The longest key.
    "key_bytes_max" => key_bytes_max = Limits::DEFAULT.key_bytes_max, 1..=512 * MIB;
    /// The longest value.
    "value_bytes_max" => value_bytes_max = Limits::DEFAULT.value_bytes_max, 1..=512 * MIB;
    /// The limit on a node's Redis connections; further ones get an error.
    "connections_max" => connections_max = 10_000, 1..=1_000_000;
    /// Seconds after which an idle Redis client is disconnected; 0 for never.
    "timeout" => timeout_seconds = 0, 0..=31_536_000;
    /// Idle seconds after which TCP probes a Redis client's host; 0 for never.
    "tcp_keepalive" => tcp_keepalive_seconds = 300, 0..=32_767;
    /// The pause between two passes that verify a node's files at 16 MiB/s; 0 disables them.
    "scrub_interval_ms" => scrub_interval_ms = 3_600_000, 0..=31_536_000_000;
    /// The limit on buffered replies for a Redis client that does not read them.
    "output_bytes_max" => output_bytes_max = 64 * MIB, 64 * KIB..=16 * GIB;
    /// The size of the change feed (CHANGES). A watcher that lags further must reread its keys.
    "watch_history_bytes" => watch_history_bytes = 16 * MIB, 64 * KIB..=64 * GIB;
    /// The store size, including indexes, above which writes that may allocate fail with OOM; 0 for
    /// no limit. The process uses somewhat more.
    "memory_bytes_max" => memory_bytes_max = 0, 0..=1024 * 1024 * GIB;
    /// Requests that take at least this long enter the slow log; 0 logs all.
    "slowlog_threshold_us" => slowlog_threshold_us = 10_000, 0..=3_600_000_000;
    /// The number of requests that the slow log keeps.
    "slowlog_entries_max" => slowlog_entries_max = 128, 0..=1_000_000;
    /// With an otlp_endpoint, also trace one in this many requests without a trace id; 0 for none.
    "trace_one_in" => trace_one_in = 0, 0..=1_000_000_000;
    /// The highest feature level to use. Once all members support a level, the cluster adopts it
    /// and cannot be downgraded. To allow a rollback, set the level that `kvctl status --json`
    /// showed before the upgrade.
    "feature_level_max" => feature_level_max = LEVEL as u64, LEVEL_FIRST as _..=LEVEL as _;

    @server
    /// The pause between two comparisons of the replicas; 0 disables them, and the repair.
    "compare_interval_ms" => compare_interval_ms = 300_000, 0..=31_536_000_000;
    /// The highest rate at which a node reads its state for such a comparison.
    "compare_bytes_per_second" => compare_bytes_per_second = 128 * MIB, MIB..=1024 * GIB;
    /// A snapshot is due once log and spill have grown by this share of a group's data, and by
    /// snapshot_log_bytes.
    "snapshot_log_percent" => snapshot_log_percent = 100, 0..=1000;
    /// The partitions of database 0 in a new cluster. With 1 the cluster is not split.
    "partitions" => partitions = 1, 1..=squall_api::partitions::PARTITIONS_MAX as u64 - 1;
    /// The replicas of each database, from the first split on. Later, use `kvctl config set`.
    "replicas" => replicas = 3, 1..=squall_api::partitions::REPLICAS_MAX as u64;
    /// After this silence of a node, its replicas are made again on other nodes.
    "lost_after_ms" => lost_after_ms = 600_000, 1000..=31_536_000_000;
    /// The highest rate at which a node sends a partition to a new replica.
    "move_bytes_per_second" => move_bytes_per_second = 64 * MIB, 1024..=1024 * GIB;
    /// A divided database is split further when its partitions exceed this; 0 disables that.
    "partition_bytes_max" => partition_bytes_max = 8 * GIB, 0..=1024 * GIB;
    /// The memory for values of a node, including the changed ones; the other values
    /// stay on disk. 0 keeps all values in memory.
    "hot_bytes_max" => hot_bytes_max = 0, 0..=1024 * 1024 * GIB;
    /// With an audit_dir, the size at which a node begins a new file of its audit log.
    "audit_file_bytes_max" => audit_file_bytes_max = 64 * MIB, 64 * KIB..=1024 * GIB;
    /// The number of those files that a node keeps, including the current one.
    "audit_files_max" => audit_files_max = 8, 2..=1000;
}

impl ServerSettings {
    /// Returns the memory for values of node `id`: its own setting, or else that of the cluster.
    /// `None` keeps all values in memory.
    pub fn hot_bytes_max_of(&self, id: u64) -> Option<NonZeroU64> {
        let own = self.nodes.get(&id).and_then(|node| node.hot_bytes_max);
        NonZeroU64::new(own.unwrap_or(self.hot_bytes_max))
    }
}

impl Settings {
    /// Returns the request limits. A request may hold the largest key and value, plus 1 MiB.
    pub fn limits(&self) -> Limits {
        Limits {
            key_bytes_max: self.key_bytes_max,
            value_bytes_max: self.value_bytes_max,
            request_bytes_max: self.key_bytes_max + self.value_bytes_max + MIB,
        }
    }

    /// Returns the id for the RPC handshake. It grants full access, so it depends on the password.
    #[doc(hidden)]
    pub fn handshake_id(&self) -> [u8; 16] {
        self.handshake_id_with(self.password.as_ref())
    }

    pub(super) fn handshake_id_with(&self, password: Option<&Password>) -> [u8; 16] {
        let Some(password) = password else { return self.cluster_id.to_be_bytes() };
        let high = (self.cluster_id >> 64) as u64;
        let low = self.cluster_id as u64;
        let half = |number| {
            u128::from(SipHasher13::new_with_keys(high, low ^ number).hash(password.expose()))
        };
        (half(0) << 64 | half(1)).to_be_bytes()
    }

    /// Returns the first 8 digits of the cluster id, which are safe to show.
    pub fn cluster_id_short(&self) -> String {
        format!("{:08x}", self.cluster_id >> 96)
    }
}
