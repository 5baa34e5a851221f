//! Connects one replica's store with its snapshot files. Only the applier runs this code.

use std::io::{self, Read, Write};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use bytes::Bytes;
use squall_api::partitions::GroupId;
use squall_kvserver_core::state_machine::{Entry, KvStateMachine, MachineView};
use squall_kvserver_core::store::{Fetched, Manifest, SnapshotError, TierSizes};
use squall_raft::group::SnapshotView;
use squall_raft::snapshot::StateFile;

use super::{SnapshotSource, Tier, fetch_all};
use crate::node::oneshot;

/// What a replica publishes of its tier.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct TierState {
    pub sizes: TierSizes,
    /// How many snapshots have begun.
    pub saves: u64,
    /// The start of the latest one, until the records point at it, or it has failed.
    pub saving_since: Option<Instant>,
    /// How long that took the last time.
    pub save_time: Duration,
}

pub(crate) struct ReplicaTier {
    tier: Arc<Tier>,
    group: GroupId,
    state: TierState,
    /// Of the snapshot that is being written.
    manifest: Option<oneshot::Receiver<Manifest>>,
    /// For the next entries.
    fetched: Vec<Fetched>,
}

impl ReplicaTier {
    pub fn new(tier: Arc<Tier>, group: GroupId) -> Self {
        Self { tier, group, state: TierState::default(), manifest: None, fetched: Vec::new() }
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
        let values = machine.cold_values(Vec::from_iter(requests).iter().map(Entry::batch));
        // The entry that needs a damaged value fails by itself.
        self.fetched = fetch_all(&values).unwrap_or_default();
    }

    pub fn count_entry(&self, entry: &Bytes) {
        self.tier.gauges.changed_bytes.fetch_add(entry.len() as u64, Relaxed);
    }

    pub fn view_to_save(&mut self, machine: &mut KvStateMachine) -> Box<dyn SnapshotView> {
        // The next manifest replaces this one. Snapshots in quick succession would free nothing.
        while machine.store().is_relocating() {
            machine.tidy(self.tier.warm_bytes_max.load(Relaxed));
            std::thread::yield_now();
        }
        let (sender, manifest) = oneshot::pair();
        self.manifest = Some(manifest);
        self.state.saves += 1;
        self.state.saving_since = Some(Instant::now());
        Box::new(ListedView { view: machine.view(), manifest: sender, tier: self.tier.clone() })
    }

    pub fn saved(&mut self, machine: &mut KvStateMachine, file: Option<StateFile>) {
        if let Some((manifest, file)) = self.manifest.take().zip(file)
            && let Some(manifest) = manifest.wait()
        {
            machine.adopt_snapshot(manifest, self.open(file));
        }
    }

    pub fn discard(&mut self, machine: &mut KvStateMachine) {
        self.manifest = None;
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
        *machine = KvStateMachine::read_cold_snapshot(options, content, rule, self.open(file))?;
        Ok(())
    }

    fn open(&self, file: StateFile) -> Arc<SnapshotSource> {
        let source = Arc::new(SnapshotSource::new(self.group, file, self.tier.gauges.clone()));
        self.tier.files.lock().push(source.clone());
        source
    }

    /// Does a step of the store's own work. Returns whether more is left.
    pub fn tidy(&mut self, machine: &mut KvStateMachine) -> bool {
        self.fetched.clear();
        machine.tidy(self.tier.warm_bytes_max.load(Relaxed))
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
        let is_saving = self.manifest.is_some() || store.is_relocating();
        if let Some(since) = self.state.saving_since.take_if(|_| !is_saving) {
            self.state.save_time = since.elapsed();
        }
        self.state.sizes = store.tier_sizes();
        self.state
    }
}

/// A view that reports where it has written the values.
struct ListedView {
    view: MachineView,
    manifest: oneshot::Sender<Manifest>,
    tier: Arc<Tier>,
}

impl SnapshotView for ListedView {
    fn write_to(self: Box<Self>, out: &mut dyn Write) -> io::Result<()> {
        let manifest = self.view.write_with_manifest(&mut Counted { out, tier: &self.tier })?;
        self.manifest.send(manifest);
        Ok(())
    }
}

struct Counted<'a> {
    out: &'a mut dyn Write,
    tier: &'a Tier,
}

impl Write for Counted<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.out.write(bytes)?;
        self.tier.gauges.snapshot_bytes.fetch_add(written as u64, Relaxed);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}
