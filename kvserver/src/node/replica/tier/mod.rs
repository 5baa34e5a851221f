//! Keeps a node's values within `hot_bytes_max`. The store's part is `store/tier/` of the core.
//!
//! The limit covers the *unsaved* bytes, which are changed values and unapplied entries, and the
//! *warm* values, which a file has too. Warm values get what the unsaved bytes leave. Spills lower
//! those, and the node slows the writes if its spills or snapshots lag.
//!
//! | file | job |
//! |---|---|
//! | `budget.rs` | Divides the limit. `upkeep/tier_controller.rs` applies that. |
//! | `pace.rs` | Makes writes wait. |
//! | `applier.rs` | Connects one replica's store with its files. |
//! | `spiller.rs`, `large_values.rs` | Writes spills; when a large value may go. |
//! | `unsaved.rs` | Sums the unsaved bytes of all replicas. |
//! | `source.rs` | Reads those files, for many values at once. |

mod applier;
mod budget;
mod large_values;
mod pace;
mod source;
mod spiller;
mod unsaved;

use std::num::NonZeroU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock};

use squall_kvserver_core::store::ColdRule;
use squall_kvserver_frontend::sync::StdMutex;
use squall_raft::snapshot::StateFile;

pub(super) use self::applier::ReplicaTier;
pub(crate) use self::applier::TierState;
pub(crate) use self::budget::{Budget, Room};
pub(crate) use self::pace::Admitted;
use self::pace::WritePace;
use self::source::{FileSource, ReadLimit, SpareBuffers};
pub(crate) use self::source::{OtherReplicas, fetch_all};
pub(crate) use self::spiller::SpillPlace;
use self::unsaved::UnsavedSums;
use super::TierGauges;

/// Stands for the limit of a node that no longer has one. Its values return when they are used.
const UNLIMITED_BYTES: u64 = 1 << 56;

/// A node's tier. It is empty until the node has a `hot_bytes_max`, at its start or later.
pub(crate) type TierSlot = Arc<OnceLock<Arc<Tier>>>;

/// What the replicas of a node share.
pub(crate) struct Tier {
    snapshot_log_bytes: u64,
    /// The limit by which writes are slowed. It follows a lower `hot_bytes_max` only once spills
    /// have made room, or all writes would stop until then.
    paced_bytes_max: AtomicU64,
    pub pace: WritePace,
    pub reads: ReadLimit,
    pub gauges: Arc<TierGauges>,
    /// The limit on the warm values of each replica.
    pub warm_bytes_max: AtomicU64,
    pub unsaved: UnsavedSums,
    /// The values for which writes wait, and the unapplied entries, as of the controller's round.
    pub paced_bytes: AtomicU64,
    /// How far logs and spills may grow together, by the free space; see `upkeep/disk_budget.rs`.
    pub growth_bytes_max: AtomicU64,
    /// Any replica has found that. The pace holds for all of them.
    pub is_disk_full: AtomicBool,
    /// Numbers the spill files.
    spill_files: AtomicU64,
    rule: ColdRule,
    others: Arc<dyn OtherReplicas>,
    buffers: SpareBuffers,
    /// The snapshots and spills that are open.
    files: StdMutex<Vec<Arc<FileSource>>>,
}

impl Tier {
    pub fn new(
        hot_bytes_max: NonZeroU64,
        snapshot_log_bytes: u64,
        gauges: Arc<TierGauges>,
        others: Arc<dyn OtherReplicas>,
    ) -> Self {
        gauges.hot_bytes_max.store(hot_bytes_max.get(), Relaxed);
        Self {
            snapshot_log_bytes,
            paced_bytes_max: AtomicU64::new(UNLIMITED_BYTES),
            pace: WritePace::default(),
            reads: ReadLimit::default(),
            gauges,
            others,
            buffers: SpareBuffers::default(),
            warm_bytes_max: AtomicU64::new(0),
            unsaved: UnsavedSums::default(),
            paced_bytes: AtomicU64::new(0),
            growth_bytes_max: AtomicU64::new(0),
            is_disk_full: AtomicBool::new(false),
            spill_files: AtomicU64::new(1),
            rule: ColdRule::within(hot_bytes_max.get()),
            files: StdMutex::default(),
        }
    }

    /// Returns the node's `hot_bytes_max`, unless an operator has removed it.
    pub fn limit(&self) -> Option<NonZeroU64> {
        NonZeroU64::new(self.gauges.hot_bytes_max.load(Relaxed))
    }

    pub fn set_limit(&self, limit: Option<NonZeroU64>) {
        self.gauges.hot_bytes_max.store(limit.map_or(0, u64::from), Relaxed);
    }

    fn limit_bytes(&self) -> u64 {
        self.limit().map_or(UNLIMITED_BYTES, u64::from)
    }

    /// Returns the thresholds for spills and warm values.
    pub fn budget(&self) -> Budget {
        Budget::new(self.limit_bytes(), self.snapshot_log_bytes)
    }

    /// Returns the thresholds for writes.
    pub fn write_budget(&self) -> Budget {
        let bytes_max = self.limit_bytes().max(self.paced_bytes_max.load(Relaxed));
        Budget::new(bytes_max, self.snapshot_log_bytes)
    }

    /// Whether writes still have more room than the limit gives them.
    pub fn is_shrinking(&self) -> bool {
        self.paced_bytes_max.load(Relaxed) > self.limit_bytes()
    }

    /// Whether snapshots must save the values that a new limit displaces. Their spills might take
    /// the space of the snapshots that would free it.
    pub fn prefers_snapshots(&self) -> bool {
        self.is_shrinking()
            && self.unsaved.get().spillable_bytes > self.growth_bytes_max.load(Relaxed) / 4
    }

    /// Holds the writes to the present limit.
    pub fn enforce_limit(&self) {
        self.paced_bytes_max.store(self.limit_bytes(), Relaxed);
    }

    pub fn rule(&self) -> ColdRule {
        self.rule
    }

    fn open(&self, file: StateFile) -> Arc<FileSource> {
        let source = Arc::new(FileSource::new(file, self));
        self.files.lock().push(source.clone());
        source
    }

    /// Closes the files that no record needs.
    pub fn close_unused_files(&self) {
        let is_unused = |file: &mut Arc<FileSource>| Arc::strong_count(file) == 1;
        close(Vec::from_iter(self.files.lock().extract_if(.., is_unused)));
    }

    /// Closes the files that only views need, once they have taken half of the disk's free space.
    /// An export that is slower than the writes holds one of each snapshot, and then fails.
    pub fn close_superseded_files(&self, free_bytes: impl FnOnce() -> Option<u64>) {
        let mut files = self.files.lock().clone();
        files.retain(|file| file.is_superseded.load(Relaxed));
        let bytes: u64 = files.iter().map(|file| file.size_bytes()).sum();
        if bytes > 0 && free_bytes().is_some_and(|free_bytes| free_bytes < bytes) {
            log::warn!(
                "exports or consistency checks keep {bytes} bytes of deleted snapshot files open, \
                 more than the disk has free; those exports or checks may now fail"
            );
            close(Vec::from_iter(files.iter().filter_map(|file| file.revoke())));
        }
    }
}

/// Closing a deleted file frees its space, which can take a second. So no applier may do it.
fn close<File: Send + 'static>(files: Vec<File>) {
    if !files.is_empty() {
        squall_hook::spawn_named("close-snapshots", || squall_fiber::run_blocking(|| drop(files)));
    }
}
