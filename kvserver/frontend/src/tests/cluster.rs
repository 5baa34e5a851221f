//! A store of one state machine. It runs batches as a node does, without Raft and sessions.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use squall_api::features::LEVEL;
use squall_api::limits::SessionLimits;
use squall_kvserver_core::command::{Batch, Random};
use squall_kvserver_core::state_machine::{
    BatchOutcome, Entry, KvStateMachine, LeaderMemory, LogPosition, MachineOptions, Observer,
    Proposal, RemovalCounts,
};

use crate::change_feed::{ChangeFeed, Compacted, Page, Selection};
use crate::cluster::SingleStore;
use crate::{
    ApplyObserver, BackendError, BatchKind, ClientSession, ServerInfo, SharedState, StoreStats,
};

const NOW_MS: u64 = 1000;

pub(super) struct TestCluster {
    replica: Mutex<Replica>,
    observer: ApplyObserver,
    change_feed: ChangeFeed,
    /// The number of calls and the kind of each batch so far.
    pub batches: Mutex<Vec<(usize, BatchKind)>>,
    /// Fails all batches if set.
    pub failure: Mutex<Option<BackendError>>,
}

struct Replica {
    machine: KvStateMachine,
    applied_index: u64,
}

impl TestCluster {
    pub fn new(shared: Arc<SharedState>) -> Self {
        let options = MachineOptions { hash_key: 0, sessions: SessionLimits::DEFAULT };
        let replica = Replica { machine: KvStateMachine::new(options), applied_index: 0 };
        let cluster = Self {
            replica: Mutex::new(replica),
            observer: ApplyObserver::new(shared, Default::default(), None),
            change_feed: ChangeFeed::new(1 << 20),
            batches: Mutex::default(),
            failure: Mutex::default(),
        };
        // Raises the feature level.
        cluster.write(&Batch::default());
        cluster
    }

    fn read(&self, batch: &Batch) -> BatchOutcome {
        self.observer.reads_starting(batch);
        self.replica.lock().machine.query_batch(NOW_MS, batch, &mut Random(0))
    }

    fn write(&self, batch: &Batch) -> BatchOutcome {
        let proposal = Proposal {
            session: None,
            trace: None,
            level: Some(LEVEL),
            now_ms: NOW_MS,
            value_bytes_max: 1 << 20,
            commands: batch,
        };
        let entry = Entry::decode(&proposal.encode_batch(LeaderMemory::default())).unwrap();
        let Replica { machine, applied_index } = &mut *self.replica.lock();
        *applied_index += 1;
        let position = LogPosition { index: *applied_index, term: 1 };
        let outcome = machine.apply_entry(&entry, position, Some(&self.observer)).unwrap();
        let notifications = machine.take_notifications();
        let caller = batch.caller.as_deref();
        self.observer.request_applied(position.index, caller, notifications, machine.store());
        self.observer.entry_applied(position.index, machine.store());
        machine.flush_changes(|changes| self.change_feed.record_borrowed(changes.iter()));
        outcome
    }
}

impl SingleStore for TestCluster {
    fn execute(
        &self,
        _: &mut ClientSession,
        batch: &Batch,
        kind: BatchKind,
    ) -> Result<BatchOutcome, BackendError> {
        self.batches.lock().push((batch.calls.len(), kind));
        if let Some(error) = self.failure.lock().clone() {
            return Err(error);
        }
        Ok(match kind {
            BatchKind::Read => self.read(batch),
            BatchKind::Write => self.write(batch),
        })
    }

    fn changes(&self, selection: &Selection, seen: u64, wait: Duration) -> Result<Page, Compacted> {
        self.change_feed.read_selected(selection, seen, wait)
    }

    fn committed_index(&self) -> u64 {
        self.replica.lock().applied_index
    }

    fn has_leader(&self) -> bool {
        true
    }

    fn info(&self) -> ServerInfo {
        ServerInfo {
            raft_role: "leader".into(),
            raft_leader: Some(0),
            machine: self.replica.lock().machine.stats(NOW_MS),
            ..ServerInfo::default()
        }
    }

    fn store_stats(&self) -> StoreStats {
        let mut stats = StoreStats::default();
        stats.update(self.replica.lock().machine.store(), RemovalCounts::default());
        stats
    }

    fn save(&self) -> Result<(), String> {
        Ok(())
    }
}
