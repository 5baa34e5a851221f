//! The settings of a front end: those that it starts with, and those that `CONFIG SET` changes
//! until the node restarts. `store/settings.rs` has the replicated ones.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64};
use std::time::Duration;

use parking_lot::Mutex;
use squall_api::limits::Limits;
use squall_client::config::{FollowerRole, LogFormat, Password, Settings};
use squall_rpc::tls::Tls;

use super::shared::{LFU_DECAY_MINUTES_DEFAULT, LFU_LOG_FACTOR_DEFAULT};

/// Redis's defaults for settings that the configuration file does not have.
const BUSY_THRESHOLD_MS_DEFAULT: u64 = 5000;
const DENIALS_MAX_DEFAULT: u64 = 128;
const TRACKED_KEYS_MAX_DEFAULT: u64 = 1_000_000;
const LOGGED_ARGUMENTS_MAX_DEFAULT: u64 = 32;
const LOGGED_ARGUMENT_BYTES_MAX_DEFAULT: u64 = 128;
const LARGE_BYTES_MIN_DEFAULT: u64 = 1 << 20;
const LARGE_ENTRIES_MAX_DEFAULT: u64 = 128;

/// The settings of a front end.
#[derive(Clone, Debug)]
pub struct FrontEndOptions {
    /// The password that `AUTH` requires.
    pub password: Option<Password>,
    /// Encrypts all connections if set.
    pub tls: Option<Tls>,
    /// The size limits of a request.
    pub limits: Limits,
    /// Further connections are refused with an error.
    pub connections_max: usize,
    /// The approximate limit of a client's output buffer.
    pub output_bytes_max: usize,
    /// The duration from which a request enters the slow log.
    pub slowlog_threshold: Duration,
    /// The capacity of the slow log.
    pub slowlog_entries_max: usize,
}

impl FrontEndOptions {
    #[doc(hidden)]
    pub fn of_settings(settings: &Settings) -> Self {
        Self {
            password: settings.password.clone(),
            tls: settings.tls.clone(),
            limits: settings.limits(),
            connections_max: settings.connections_max as usize,
            output_bytes_max: settings.output_bytes_max as usize,
            slowlog_threshold: Duration::from_micros(settings.slowlog_threshold_us),
            slowlog_entries_max: settings.slowlog_entries_max as usize,
        }
    }
}

impl Default for FrontEndOptions {
    fn default() -> Self {
        Self::of_settings(&Settings::defaults())
    }
}

/// The node's settings that the front end applies to sockets, or reports. As in the configuration
/// file, 0 turns each off.
#[derive(Clone, Debug, Default)]
pub struct NodeLimits {
    pub data_dir: String,
    pub idle_timeout_seconds: u64,
    pub keepalive_seconds: u64,
    pub memory_bytes_max: u64,
    pub has_sentinel_port: bool,
    pub follower_role: FollowerRole,
    pub log_format: LogFormat,
    pub unix_socket: Option<PathBuf>,
    pub unix_socket_permissions: Option<u32>,
}

/// A setting of the node that takes effect while it runs. The values are Redis's, so 0 or -1 may
/// turn one off.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tunable {
    SlowLogThresholdUs,
    SlowLogEntriesMax,
    LargeRequestBytesMin,
    LargeRequestsMax,
    LargeReplyBytesMin,
    LargeRepliesMax,
    LoggedArgumentsMax,
    LoggedArgumentBytesMax,
    LfuLogFactor,
    LfuDecayMinutes,
    LatencyThresholdMs,
    BusyThresholdMs,
    ConnectionsMax,
    IdleTimeoutSeconds,
    KeepaliveSeconds,
    ReplicasMin,
    DenialsMax,
    /// Must stay the last.
    TrackedKeysMax,
}

const TUNABLE_COUNT: usize = Tunable::TrackedKeysMax as usize + 1;

/// The current values of what `CONFIG` shows for this node.
pub(crate) struct Config {
    /// By [`Tunable`].
    tunables: [AtomicI64; TUNABLE_COUNT],
    /// The values of the settings that are texts, by name, as far as a client has set them.
    texts: Mutex<BTreeMap<String, String>>,
    /// The slow log shows values only after an operator has set its threshold as on Redis.
    pub shows_values: AtomicBool,
    pub node: NodeLimits,
}

impl Config {
    pub fn new(options: &FrontEndOptions, node: NodeLimits) -> Self {
        let config = Self {
            tunables: Default::default(),
            texts: Mutex::default(),
            shows_values: AtomicBool::new(false),
            node,
        };
        for (tunable, value) in [
            (Tunable::SlowLogThresholdUs, options.slowlog_threshold.as_micros() as u64),
            (Tunable::SlowLogEntriesMax, options.slowlog_entries_max as u64),
            (Tunable::LargeRequestBytesMin, LARGE_BYTES_MIN_DEFAULT),
            (Tunable::LargeRequestsMax, LARGE_ENTRIES_MAX_DEFAULT),
            (Tunable::LargeReplyBytesMin, LARGE_BYTES_MIN_DEFAULT),
            (Tunable::LargeRepliesMax, LARGE_ENTRIES_MAX_DEFAULT),
            (Tunable::LoggedArgumentsMax, LOGGED_ARGUMENTS_MAX_DEFAULT),
            (Tunable::LoggedArgumentBytesMax, LOGGED_ARGUMENT_BYTES_MAX_DEFAULT),
            (Tunable::LfuLogFactor, LFU_LOG_FACTOR_DEFAULT.into()),
            (Tunable::LfuDecayMinutes, LFU_DECAY_MINUTES_DEFAULT.into()),
            (Tunable::BusyThresholdMs, BUSY_THRESHOLD_MS_DEFAULT),
            (Tunable::DenialsMax, DENIALS_MAX_DEFAULT),
            (Tunable::TrackedKeysMax, TRACKED_KEYS_MAX_DEFAULT),
            (Tunable::ConnectionsMax, options.connections_max as u64),
            (Tunable::IdleTimeoutSeconds, config.node.idle_timeout_seconds),
            (Tunable::KeepaliveSeconds, config.node.keepalive_seconds),
        ] {
            config.set(tunable, value.try_into().unwrap_or(i64::MAX));
        }
        config
    }

    pub fn get(&self, tunable: Tunable) -> i64 {
        self.tunables[tunable as usize].load(Relaxed)
    }

    pub fn set(&self, tunable: Tunable, value: i64) {
        self.tunables[tunable as usize].store(value, Relaxed);
    }

    /// Returns the text that a client has set, or the default.
    pub fn remembered(&self, (name, default): (&str, &str)) -> String {
        self.texts.lock().get(name).map_or(default, String::as_str).to_owned()
    }

    pub fn remember(&self, name: &str, text: &str) {
        self.texts.lock().insert(name.into(), text.into());
    }

    /// Returns the lower of `maxmemory` and the limit of the configuration file; 0 for none.
    pub fn memory_bytes_max(&self, replicated: u64) -> u64 {
        let limits = [replicated, self.node.memory_bytes_max];
        limits.into_iter().filter(|limit| *limit > 0).min().unwrap_or(0)
    }
}
