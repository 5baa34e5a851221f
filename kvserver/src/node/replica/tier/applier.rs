//! Connects one replica's store with its snapshots and spills. Only the applier runs this code.

use std::io::{self, Read, Write};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{Acquire, Relaxed};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use squall_kvserver_core::state_machine::{Entry, KvStateMachine, MachineView};
use squall_kvserver_core::store::{Fetched, Manifest, SnapshotError, Store, TierSizes, Unreadable};
use squall_raft::group::SnapshotView;
use squall_raft::snapshot::StateFile;

use super::large_values::LargeValues;
use super::spiller::{SpillPlace, Spiller};
use super::unsaved::Unsaved;
use super::{FileSource, Tier, fetch_all};
use crate::node::oneshot;

/// The applier reads this much ahead of its entries.
const PREFETCHED_BYTES_MAX: u64 = 8 << 20;
/// A replay that cannot spill may exceed what a follower accepts on a full disk by this much. So a
/// node can start with all that it had in memory when it stopped.
const REPLAY_EXTRA_BYTES: u64 = 64 << 20;

/// What a replica publishes of its tier.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct TierState {
    /// The replica uses the tier, and has counted its values.
    pub is_known: bool,
    pub sizes: TierSizes,
    pub unsaved: Unsaved,
    pub is_spilling: bool,
    pub has_failed_spill: bool,
    /// The start of the latest snapshot, until the records point at it, or it has failed.
    pub saving_since: Option<Instant>,
    /// How long that took the last time.
    pub save_time: Duration,
    /// The node's count of failed reads when the replica has last looked at its files.
    pub failed_reads: u64,
    /// A snapshot must replace one of them.
    pub has_damaged_file: bool,
    /// Neither the disk nor a peer has had a cold value, and no snapshot has succeeded since.
    pub is_damaged: bool,
    /// The snapshots in a row that have failed for that.
    pub unreadable_snapshots: u32,
}

impl TierState {
    /// Follows the replacement of files. The next report looks at those that remain.
    fn forget_damage(&mut self) {
        (self.is_damaged, self.has_damaged_file) = (false, false);
        (self.failed_reads, self.unreadable_snapshots) = (0, 0);
    }

    /// Returns the size of the large values that stay outside the limit, because they change.
    pub fn busy_bytes(&self) -> u64 {
        self.sizes.unsaved_bytes - self.unsaved.spillable_bytes
    }
}

pub(crate) struct ReplicaTier {
    tier: Arc<Tier>,
    state: TierState,
    /// The snapshot that is being written.
    saving: Option<Saving>,
    /// The files that it has opened. Records decide how long they stay open.
    files: Vec<Weak<FileSource>>,
    /// Those that the latest snapshot replaces, until the records point at it.
    replaced_files: Vec<Weak<FileSource>>,
    spiller: Spiller,
    large: LargeValues,
    /// The cold values that were fetched in advance for the next entries.
    fetched: Vec<Fetched>,
}

struct Saving {
    outcome: oneshot::Receiver<Result<Manifest, Unreadable>>,
    /// The files from before its view.
    earlier_files: Vec<Weak<FileSource>>,
    /// Ends the write.
    is_abandoned: Arc<AtomicBool>,
}

impl ReplicaTier {
    pub fn new(tier: Arc<Tier>, place: SpillPlace) -> Self {
        let state = TierState { is_known: true, ..TierState::default() };
        Self {
            spiller: Spiller::new(tier.clone(), place),
            large: LargeValues::default(),
            replaced_files: Vec::new(),
            tier,
            state,
            saving: None,
            files: Vec::new(),
            fetched: Vec::new(),
        }
    }

    /// Follows a split. The children may need any of the files, so none is superseded.
    pub fn pass_files_on(&mut self) {
        self.files.clear();
        self.replaced_files.clear();
        self.saving.iter_mut().for_each(|saving| saving.earlier_files.clear());
        self.spiller.abandon();
    }

    pub fn spilled_bytes(&self) -> u64 {
        self.spiller.spilled_bytes
    }

    /// Records that a request has met a damaged value.
    pub fn note_damage(&mut self) {
        self.state.is_damaged = true;
    }

    /// Reads the cold values of the next entries together, which would otherwise wait in turn.
    pub fn fetch_for<'a>(
        &mut self,
        machine: &KvStateMachine,
        entries: impl Iterator<Item = &'a Bytes>,
    ) {
        self.fetched.clear();
        if machine.store().tier_sizes().cold_bytes == 0 {
            return;
        }
        let requests = entries.flat_map(|entry| Entry::decode_all(entry).unwrap_or_default());
        let mut values =
            machine.cold_values_of_writes(Vec::from_iter(requests).iter().map(Entry::batch));
        let mut bytes = 0;
        values.retain(|value| {
            bytes += value.bytes();
            bytes <= PREFETCHED_BYTES_MAX
        });
        // The entry that needs a damaged value fails by itself.
        self.fetched = fetch_all(&values).unwrap_or_default();
    }

    pub fn count_entry(&self, entry: &Bytes) {
        self.tier.gauges.changed_bytes.fetch_add(entry.len() as u64, Relaxed);
    }

    pub fn view_to_save(&mut self, machine: &mut KvStateMachine) -> Box<dyn SnapshotView> {
        let ((sender, outcome), is_abandoned) = (oneshot::pair(), Arc::<AtomicBool>::default());
        self.spiller.end_file();
        let earlier_files = std::mem::take(&mut self.files);
        self.saving = Some(Saving { outcome, earlier_files, is_abandoned: is_abandoned.clone() });
        self.state.saving_since = Some(Instant::now());
        let (view, tier) = (machine.view(), self.tier.clone());
        Box::new(ListedView { view, outcome: sender, is_abandoned, tier })
    }

    pub fn saved(&mut self, machine: &mut KvStateMachine, file: Option<StateFile>) {
        // Also a file that is not used: the node closes it.
        let source = file.map(|file| self.tier.open(file));
        let Some(Saving { outcome, mut earlier_files, .. }) = self.saving.take() else { return };
        match (outcome.wait(), source) {
            (Some(Ok(manifest)), Some(source)) => {
                self.files.push(Arc::downgrade(&source));
                self.replaced_files.append(&mut earlier_files);
                self.state.forget_damage();
                machine.adopt_snapshot(manifest, source);
            }
            (Some(Err(Unreadable)), _) => {
                self.note_damage();
                self.state.unreadable_snapshots += 1;
            }
            _ => {}
        }
        self.files.append(&mut earlier_files);
    }

    pub fn discard(&mut self, machine: &mut KvStateMachine) {
        // The view of a snapshot in progress would keep the keys of the old state in memory.
        if let Some(saving) = self.saving.take() {
            saving.is_abandoned.store(true, Relaxed);
            self.replaced_files.extend(saving.earlier_files);
        }
        self.replaced_files.append(&mut self.files);
        self.spiller.abandon();
        self.state.forget_damage();
        *machine = KvStateMachine::with_tier(machine.options(), self.tier.rule);
        // The threads that load the next state allocate elsewhere.
        squall_hook::release_free_memory();
    }

    pub fn restore(
        &mut self,
        machine: &mut KvStateMachine,
        content: &mut dyn Read,
        file: StateFile,
    ) -> Result<(), SnapshotError> {
        let (options, rule) = (machine.options(), self.tier.rule);
        let source = self.tier.open(file);
        *machine = KvStateMachine::read_cold_snapshot(options, content, rule, source.clone())?;
        self.files.push(Arc::downgrade(&source));
        Ok(())
    }

    /// Does a step of the store's own work. Returns whether more is left.
    pub fn tidy(&mut self, machine: &mut KvStateMachine) -> bool {
        self.fetched.clear();
        self.spiller.poll(machine.store_mut());
        let has_work = machine.tidy(self.tier.warm_bytes_max.load(Relaxed));
        self.count_unsaved(machine.store());
        self.spill(machine.store());
        has_work
    }

    /// Precedes a few entries. Waits for spills while the whole limit is in use: nothing slows a
    /// replay, and a short entry may change large values.
    pub fn make_room(&mut self, machine: &mut KvStateMachine) {
        loop {
            self.tidy(machine);
            let is_spilling = self.spiller.is_writing() || machine.store().is_adopting_spill();
            if !is_spilling
                || self.tier.unsaved.get().paced_bytes <= self.tier.write_budget().full_bytes()
            {
                return;
            }
            self.spiller.finish(machine.store_mut());
            std::thread::yield_now();
        }
    }

    /// Whether a replay must wait for the disk's space.
    pub fn is_full(&self) -> bool {
        let bytes_max = 2 * self.tier.write_budget().full_bytes() + REPLAY_EXTRA_BYTES;
        self.spiller.has_failed() && self.tier.unsaved.get().paced_bytes > bytes_max
    }

    fn count_unsaved(&mut self, store: &Store) {
        self.state.sizes = store.tier_sizes();
        let TierSizes { unsaved_bytes, large_bytes, .. } = self.state.sizes;
        if large_bytes > 0 {
            let of_node =
                self.tier.unsaved.get().large_bytes - self.state.unsaved.large_bytes + large_bytes;
            let excess_bytes = of_node.saturating_sub(self.tier.budget().large_bytes_max());
            if let Some((key, bytes)) = self.large.review(store, excess_bytes, Instant::now()) {
                self.tier.gauges.note_busy(key, bytes);
            }
        }
        let small_bytes = unsaved_bytes - large_bytes;
        let spillable_bytes = small_bytes + self.large.resting_bytes.min(large_bytes);
        let paced_bytes = if self.large.is_crowded { spillable_bytes } else { small_bytes };
        let replicas = u64::from(spillable_bytes > 0);
        let unsaved = Unsaved { spillable_bytes, paced_bytes, large_bytes, replicas };
        self.tier.unsaved.replace(&mut self.state.unsaved, unsaved);
    }

    /// Starts a batch if one is due.
    fn spill(&mut self, store: &Store) {
        let Some(bytes) =
            self.tier.budget().batch_bytes(self.state.unsaved, self.tier.unsaved.get())
        else {
            return self.spiller.forget_failure();
        };
        if self.spiller.is_ready()
            && !self.tier.prefers_snapshots()
            && !store.is_adopting_spill()
            && let Some(batch) = store.spill_batch(bytes, |id| self.large.is_at_rest(id))
        {
            self.spiller.start(batch, store, &mut self.files);
        }
    }

    /// Passes the counts to the node's gauges, and returns the current state.
    pub fn report(&mut self, machine: &KvStateMachine) -> TierState {
        let (store, gauges) = (machine.store(), &self.tier.gauges);
        let uses = store.take_tier_uses();
        for (counter, count) in [(&gauges.hits, uses.hits), (&gauges.misses, uses.misses)] {
            if count > 0 {
                counter.fetch_add(count, Relaxed);
            }
        }
        let failed_reads = gauges.failed_reads.load(Acquire);
        if std::mem::replace(&mut self.state.failed_reads, failed_reads) != failed_reads {
            let mut files = self.files.iter().filter_map(Weak::upgrade);
            self.state.has_damaged_file |= files.any(|file| file.is_damaged());
        }
        if !store.is_relocating() {
            for file in self.replaced_files.drain(..).filter_map(|file| file.upgrade()) {
                file.is_superseded.store(true, Relaxed);
            }
        }
        let is_saving = self.saving.is_some() || store.is_relocating();
        if let Some(since) = self.state.saving_since.take_if(|_| !is_saving) {
            self.state.save_time = since.elapsed();
        }
        if self.state.sizes != store.tier_sizes() {
            self.count_unsaved(store);
        }
        self.state.is_spilling = self.spiller.is_writing();
        self.state.has_failed_spill = self.spiller.has_failed();
        self.state
    }
}

impl Drop for ReplicaTier {
    fn drop(&mut self) {
        self.tier.unsaved.replace(&mut self.state.unsaved, Unsaved::default());
    }
}

/// A view that reports where it has written the values.
struct ListedView {
    view: MachineView,
    /// Other failures send nothing.
    outcome: oneshot::Sender<Result<Manifest, Unreadable>>,
    is_abandoned: Arc<AtomicBool>,
    tier: Arc<Tier>,
}

impl SnapshotView for ListedView {
    fn write_to(self: Box<Self>, out: &mut dyn Write) -> io::Result<()> {
        let Self { view, outcome, is_abandoned, tier } = *self;
        let mut out = Counted { out, is_abandoned: &is_abandoned, tier: &tier };
        match view.write_with_manifest(&mut out) {
            Ok(manifest) => outcome.send(Ok(manifest)),
            Err(error) => {
                if error.get_ref().is_some_and(|cause| cause.is::<Unreadable>()) {
                    outcome.send(Err(Unreadable));
                }
                return Err(error);
            }
        }
        Ok(())
    }
}

struct Counted<'a> {
    out: &'a mut dyn Write,
    is_abandoned: &'a AtomicBool,
    tier: &'a Tier,
}

impl Write for Counted<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.is_abandoned.load(Relaxed) {
            return Err(io::Error::other(
                "cancelled, because the leader's snapshot replaces this one",
            ));
        }
        let written = self.out.write(bytes)?;
        self.tier.gauges.snapshot_bytes.fetch_add(written as u64, Relaxed);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}
