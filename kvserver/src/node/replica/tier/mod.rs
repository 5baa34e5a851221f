//! Keeps a node's values within `hot_bytes_max`. The store's part is `store/tier/` of the core.
//!
//! The limit covers the *unsaved* bytes, which are changed values and log entries, and the *warm*
//! values, which a snapshot has too. Warm values get what the unsaved bytes leave. Only a snapshot
//! lowers those, so the node takes more of them, and then slows the writes.
//!
//! | file | job |
//! |---|---|
//! | `budget.rs` | Divides the limit. `partitions/cooler.rs` applies that. |
//! | `pace.rs` | Makes writes wait while snapshots lag. |
//! | `applier.rs` | Connects one replica's store with its snapshot files. |
//! | `source.rs` | Reads those files, for many values at once. |

mod applier;
mod budget;
mod pace;
mod source;

use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use squall_api::partitions::GroupId;
use squall_kvserver_core::store::ColdRule;

pub(super) use self::applier::ReplicaTier;
pub(crate) use self::applier::TierState;
pub(crate) use self::budget::Budget;
use self::pace::WritePace;
use self::source::SnapshotSource;
pub(crate) use self::source::fetch_all;
use super::TierGauges;
use crate::sync::StdMutex;

/// What the replicas of a node share.
pub(crate) struct Tier {
    pub budget: Budget,
    pub pace: WritePace,
    pub gauges: Arc<TierGauges>,
    /// For each replica.
    pub warm_bytes_max: AtomicU64,
    rule: ColdRule,
    /// The snapshot files that are open.
    files: StdMutex<Vec<Arc<SnapshotSource>>>,
}

impl Tier {
    pub fn new(
        hot_bytes_max: NonZeroU64,
        snapshot_log_bytes: u64,
        gauges: Arc<TierGauges>,
    ) -> Self {
        gauges.hot_bytes_max.store(hot_bytes_max.get(), Relaxed);
        Self {
            budget: Budget::new(hot_bytes_max.get(), snapshot_log_bytes),
            pace: WritePace::default(),
            gauges,
            warm_bytes_max: AtomicU64::new(0),
            rule: ColdRule::within(hot_bytes_max.get()),
            files: StdMutex::default(),
        }
    }

    pub fn rule(&self) -> ColdRule {
        self.rule
    }

    /// Returns the groups whose open files have a damaged value.
    pub fn damaged_groups(&self) -> Vec<GroupId> {
        self.files.lock().iter().filter(|file| file.is_damaged()).map(|file| file.group).collect()
    }

    /// Closes the files that no record needs. That frees their space, which can take a second, so
    /// no applier may be the last owner.
    pub fn close_unused_files(&self) {
        let is_unused = |file: &mut Arc<SnapshotSource>| Arc::strong_count(file) == 1;
        let unused = Vec::from_iter(self.files.lock().extract_if(.., is_unused));
        if !unused.is_empty() {
            squall_hook::spawn_named("close-snapshots", || {
                squall_fiber::run_blocking(|| drop(unused))
            });
        }
    }
}
