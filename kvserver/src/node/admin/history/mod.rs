//! A node's record of itself: the last hour in memory, and its availability on disk.
//!
//! One task writes both, and reminds of certificates that expire. Reports and metrics read them.

mod journal;
mod reminder;
mod samples;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use squall_client::config::Settings;
use squall_client::latency::Latencies;
use squall_health::certificates::Certificate;
use squall_health::{Sample, Service, Span, Totals, Window, Workload};
use squall_raft::core::types::NodeId;

use self::journal::Journal;
use self::reminder::Reminder;
pub(super) use self::samples::resident_bytes;
use self::samples::{Sampler, Samples};
use crate::frontend::FrontEnd;
use crate::node::shared::Shared;
use crate::sync::StdMutex;

const TICK: Duration = Duration::from_millis(250);
const SAVE_INTERVAL: Duration = Duration::from_secs(60);
/// How soon the saving task notices that the group has stopped.
const SAVE_POLL_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) struct History {
    samples: Samples,
    journal: Mutex<Journal>,
    /// Locked while the file is written.
    file: StdMutex<PathBuf>,
}

impl History {
    /// Loads the availability record in a node's directory.
    pub fn open(dir: &Path) -> Self {
        let file = dir.join("availability.jsonl");
        Self {
            samples: Samples::default(),
            journal: Mutex::new(Journal::load(&file)),
            file: StdMutex::new(file),
        }
    }

    /// Runs until the group stops.
    pub fn record(
        &self,
        shared: &Shared,
        latencies: &Latencies,
        front_end: &FrontEnd,
        settings: &Settings,
    ) {
        let mut sampler = Sampler::new(shared, latencies, front_end);
        let mut ticked_at = Instant::now();
        let mut last_leader: Option<NodeId> = None;
        let certificates = || Certificate::both(settings.tls.as_ref()).into_iter().flatten();
        let mut reminders: Vec<_> = certificates().map(Reminder::new).collect();
        while let Some(status) = shared.group.status() {
            for (reminder, current) in reminders.iter_mut().zip(certificates()) {
                reminder.check(shared.id, current);
            }
            let now_ms = shared.cluster_time_ms();
            let leader = status.raft.leader;
            if leader.is_some() {
                if last_leader.is_some() && last_leader != leader {
                    shared.front_state.stats.lock().activity.workload.leader_changes += 1;
                }
                last_leader = leader;
            }

            let outcomes = std::mem::take(&mut shared.front_state.stats.lock().activity.outcomes);
            let length = std::mem::replace(&mut ticked_at, Instant::now()).elapsed();
            let service = if leader.is_some() { Service::Serving } else { Service::Leaderless };
            self.journal.lock().tick(now_ms, length, service, &outcomes);

            if sampler.is_due(now_ms) {
                sampler.add_to(&self.samples, status.log_disk_bytes);
            }
            std::thread::sleep(TICK);
        }
    }

    /// Returns the workload of a window, and the samples that it requests.
    pub(super) fn report(&self, shared: &Shared, window: &Window) -> (Workload, Vec<Sample>) {
        self.samples.report(shared, window)
    }

    /// See [`Journal::spans`].
    pub(super) fn spans_since(&self, start_ms: u64) -> Vec<Span> {
        self.journal.lock().spans(start_ms)
    }

    /// Returns the sums since the process started.
    pub(super) fn totals(&self) -> Totals {
        self.journal.lock().totals()
    }

    /// Saves the journal periodically until the group stops. It has a task of its own, because a
    /// slow disk must not delay [`Self::record`].
    pub fn keep_saved(&self, shared: &Shared) {
        let mut saved_at = Instant::now();
        while shared.is_running() {
            if saved_at.elapsed() >= SAVE_INTERVAL {
                self.save();
                saved_at = Instant::now();
            }
            std::thread::sleep(SAVE_POLL_INTERVAL);
        }
    }

    pub fn save(&self) {
        let file = self.file.lock();
        if let Err(error) = journal::save(&file, &self.spans_since(0)) {
            log::warn!("cannot save the availability record {}: {error}", file.display());
        }
    }
}
