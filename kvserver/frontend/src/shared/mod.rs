//! The state that a node's connections share with each other, the applier and the other nodes.
//!
//! Nothing here is replicated. Each part has one job, and its own lock or atomics. [`SharedState`]
//! holds those that the node uses, too: the applier through [`ApplyObserver`], and other nodes by
//! [`BroadcastRequest`]s. Neither ever waits for a client. `FrontEnd` holds those that only
//! connections use: [`LongScripts`], [`ScriptHistory`], [`CommandLogs`] and [`HotKeys`].

mod access;
mod activity;
mod applier;
pub mod audit;
mod backlog;
mod blocked;
mod broadcast;
mod command_log;
mod crossings;
mod denials;
mod hot_keys;
mod key_use;
mod lease;
mod log_filter;
mod long_scripts;
mod meter;
mod monitor_line;
mod own_slots;
mod per_worker;
mod repeats;
mod script_history;
mod stats;
mod subscribers;
mod tracking;
mod vacancy;
mod workers;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, Instant};

use squall_api::partitions::{GROUPS_MAX, GroupId};
use squall_client::config::{Password, Transition};
use squall_kvserver_core::command::{Owner, Topic};
use squall_kvserver_core::store::users::Users;

use self::access::Access;
pub(crate) use self::access::{Identity, NO_AUTH, WRONG_PASSWORD};
pub use self::activity::{Completed, Outcomes};
pub use self::applier::ApplyObserver;
use self::audit::AuditLog;
pub use self::backlog::{Backlog, KeyPage, KeyRequest, Notice, NoticePage};
use self::blocked::BlockedClients;
pub use self::broadcast::BroadcastRequest;
pub(crate) use self::broadcast::{integers, sums};
pub(crate) use self::command_log::{CommandLogKind, CommandLogs, request_bytes};
use self::crossings::Crossings;
pub(crate) use self::denials::DenialContext;
pub(crate) use self::hot_keys::{HotKeyOptions, HotKeySession, HotKeys, Ranking};
use self::key_use::KeyUse;
pub(crate) use self::key_use::{LFU_DECAY_MINUTES_DEFAULT, LFU_LOG_FACTOR_DEFAULT};
pub(crate) use self::lease::PauseMode;
use self::lease::{Lease, Pauses};
use self::log_filter::LogFilter;
pub(crate) use self::long_scripts::LongScript;
use self::long_scripts::LongScripts;
pub(crate) use self::meter::Usage;
pub(crate) use self::monitor_line::{REDACTED, monitor_line, redacted};
pub use self::per_worker::PerWorker;
pub(crate) use self::repeats::Repeats;
pub(crate) use self::script_history::ScriptHistory;
use self::stats::Stats;
pub(crate) use self::stats::{Baseline, CommandCounters, Spike};
use self::subscribers::Subscribers;
pub use self::tracking::KeyStep;
use self::tracking::Tracking;
pub(crate) use self::tracking::{Tracker, for_resp2};
pub use self::vacancy::VACANCY_RELIED_ON;
pub use self::workers::{
    FixedWorkers, MAIN_WORKER, MovableTask, TaskKind, Workers, return_to_main_worker,
    serving_workers,
};
use super::Port;
use super::clients::Clients;
use crate::sync::{Condvar, StdMutex};

/// Holds the parts that the node needs, too. It exists before the front end does, because the
/// applier starts first.
pub struct SharedState {
    /// Identifies this run of the node in the log.
    pub owner: Owner,
    pub clients: Clients,
    pub access: Access,
    /// `None` if the audit log is off.
    pub audit: Option<Box<AuditLog>>,
    pub blocked: BlockedClients,
    /// Held across yields while a message is matched against many patterns.
    pub subscribers: StdMutex<Subscribers>,
    /// The subscribers of the Sentinel port, who receive only this node's events.
    sentinel_subscribers: StdMutex<Subscribers>,
    /// Holds while some node has a monitor.
    pub monitor_lease: Lease,
    pub pauses: Pauses,
    pub tracking: Arc<Tracking>,
    pub key_use: KeyUse,
    pub stats: Stats,
    pub crossings: Crossings,
    pub log_filter: LogFilter,
    pub workers: Arc<Workers>,
    /// The node keeps values on disk, which a pipeline may have to read.
    pub has_tier: AtomicBool,
    pub(crate) repeats: Repeats,
    pub(crate) long_scripts: LongScripts,
    /// By group: the last entry whose messages and wakeups are delivered, or being delivered.
    applied_indexes: Box<[AppliedIndex; GROUPS_MAX]>,
    /// A node has requested one of those since [`Self::wait_for_progress_request`] last returned.
    is_progress_requested: StdMutex<bool>,
    progress_requested: Condvar,
    is_stopping: AtomicBool,
}

/// It has a cache line of its own, because the appliers run on different cores.
#[derive(Default)]
#[repr(align(64))]
struct AppliedIndex(AtomicU64);

impl SharedState {
    /// `password` is that of the configuration file.
    pub fn new(owner: Owner, password: Option<&Password>) -> Self {
        Self::during(owner, password, &Transition::default())
    }

    /// Works like `new`, and also admits the clients that `transition` admits.
    pub fn during(owner: Owner, password: Option<&Password>, transition: &Transition) -> Self {
        let started = Instant::now();
        Self {
            owner,
            clients: Clients::of_node(owner.node_id),
            blocked: BlockedClients::default(),
            subscribers: StdMutex::default(),
            sentinel_subscribers: StdMutex::default(),
            monitor_lease: Lease::new(started),
            pauses: Pauses::new(started),
            tracking: Arc::default(),
            key_use: KeyUse::new(),
            access: Access::new(password, transition),
            audit: None,
            stats: Stats::default(),
            crossings: Crossings::new(started),
            log_filter: LogFilter::default(),
            workers: Arc::default(),
            has_tier: AtomicBool::new(false),
            repeats: Repeats::default(),
            long_scripts: LongScripts::default(),
            applied_indexes: Box::new(std::array::from_fn(|_| AppliedIndex::default())),
            is_progress_requested: StdMutex::default(),
            progress_requested: Condvar::default(),
            is_stopping: AtomicBool::new(false),
        }
    }

    #[must_use]
    pub fn with_audit_log(self, audit: Option<AuditLog>) -> Self {
        Self { audit: audit.map(Box::new), ..self }
    }

    /// Announces that the node is about to end the input of all connections.
    pub fn set_stopping(&self) {
        self.is_stopping.store(true, Relaxed);
    }

    /// Whether the end of a connection's input may come from the node instead of the client.
    pub fn is_stopping(&self) -> bool {
        self.is_stopping.load(Relaxed)
    }

    /// Whether a `KILL` waits for the script of the connection with this `CLIENT ID`.
    #[doc(hidden)]
    pub fn must_stop_script(&self, client: u64) -> bool {
        self.long_scripts.must_stop(client)
    }

    pub fn applied_index(&self, group: GroupId) -> u64 {
        self.applied_indexes[group.index()].0.load(Relaxed)
    }

    /// As [`Self::applied_index`], for a node that waits until this one has caught up.
    fn request_progress(&self, group: GroupId) -> u64 {
        *self.is_progress_requested.lock() = true;
        self.progress_requested.notify_one();
        self.applied_index(group)
    }

    /// Returns whether a node has requested an applied index since the last call, or within
    /// `timeout`. That of a partition which this node lacks advances only when it polls.
    pub fn wait_for_progress_request(&self, timeout: Duration) -> bool {
        let is_requested = self.is_progress_requested.lock();
        let (mut is_requested, _) =
            self.progress_requested.wait_timeout_while(is_requested, timeout, |is_set| !*is_set);
        std::mem::take(&mut is_requested)
    }

    /// Counts what a group has applied without a request: a snapshot, or a new leader's entry.
    pub fn raise_applied_index(&self, group: GroupId, index: u64) {
        self.applied_indexes[group.index()].0.fetch_max(index, Relaxed);
    }

    /// Returns the subscribers that the clients of `port` join.
    pub fn subscribers_at(&self, port: Port) -> &StdMutex<Subscribers> {
        match port {
            Port::Redis | Port::Cluster => &self.subscribers,
            Port::Sentinel => &self.sentinel_subscribers,
        }
    }

    pub fn publish_sentinel_event(&self, channel: &'static str, event: String) {
        let subscribers = self.sentinel_subscribers.lock();
        subscribers.publish(Topic::Channel, &channel.into(), &event.into(), None);
    }

    pub fn is_monitored(&self) -> bool {
        self.monitor_lease.is_held()
    }

    /// Replaces this node's users if these are newer.
    #[inline]
    pub fn offer_users(&self, users: &Users) {
        if users.version > self.access.version() {
            self.access.install(users, &self.clients, &self.subscribers);
        }
    }

    /// Disconnects the clients that wait for the log, so that they move to another node, and the
    /// monitors that may have lost their access. For a node that is cut off.
    pub fn disconnect_waiting_clients(&self) {
        self.clients.disconnect_waiting();
        self.access.expel_unconfirmed_listeners(&self.clients);
    }
}
