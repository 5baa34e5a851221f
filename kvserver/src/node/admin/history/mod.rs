//! A node's record of itself: the last hour in detail in memory; a week of its load, its
//! availability, and the reports about archives, on disk.
//!
//! One task writes them, and reminds of certificates that expire. Reports and metrics read them.

mod archives;
mod journal;
mod reminder;
mod samples;
mod week;

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use squall_api::ArchiveRequest;
use squall_api::partitions::{Layout, Split};
use squall_api::status::ArchiveStatus;
use squall_client::config::Settings;
use squall_health::certificates::Certificate;
use squall_health::{Sample, Service, Span, Totals, Window, Workload};
use squall_kvserver_frontend::FrontEnd;
use squall_kvserver_frontend::sync::StdMutex;
use squall_raft::core::types::NodeId;

use self::archives::Archives;
use self::journal::Journal;
use self::reminder::Reminder;
pub(super) use self::samples::resident_bytes;
use self::samples::{Sampler, Samples};
pub(super) use self::week::{Week, step_ms};
use super::totals::{self, Groups};
use crate::node::routing::RoutingTable;
use crate::node::shared::Shared;

const ARCHIVES_FILE: &str = "archives.json";
const JOURNAL_FILE: &str = "availability.jsonl";
const WEEK_FILE: &str = "history.bin";
const TICK: Duration = Duration::from_millis(250);
const SAVE_INTERVAL: Duration = Duration::from_secs(60);
/// How soon the saving task notices that the group has stopped.
const SAVE_POLL_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) struct History {
    samples: Samples,
    journal: Mutex<Journal>,
    week: Mutex<Week>,
    archives: Mutex<Archives>,
    /// The split in progress, and since when this node has known its stage.
    split: Mutex<Option<(Split, Instant)>>,
    /// Since when this node has known that the balancer is paused.
    paused_at: Mutex<Option<Instant>>,
    /// Locked while they are written.
    files: StdMutex<Files>,
}

struct Files {
    /// The node's directory.
    dir: PathBuf,
    /// What the file has. A node that has never had a report has no file.
    saved_archives: Archives,
}

impl History {
    /// Loads the records in a node's directory. One that cannot be read begins again.
    pub fn open(dir: &Path) -> Self {
        let archives = load_archives(&dir.join(ARCHIVES_FILE));
        Self {
            samples: Samples::default(),
            journal: Mutex::new(Journal::load(&dir.join(JOURNAL_FILE))),
            week: Mutex::new(load_week(&dir.join(WEEK_FILE))),
            archives: Mutex::new(archives.clone()),
            split: Mutex::default(),
            paused_at: Mutex::default(),
            files: StdMutex::new(Files { dir: dir.to_owned(), saved_archives: archives }),
        }
    }

    /// Runs until the group stops.
    pub fn record(&self, table: &RoutingTable, front_end: &FrontEnd, settings: &Settings) {
        let shared = &*table.root().shared;
        let mut sampler = Sampler::new(table, front_end);
        let mut ticked_at = Instant::now();
        let mut last_leader: Option<NodeId> = None;
        let certificates = || Certificate::both(settings.tls.as_ref()).into_iter().flatten();
        let mut reminders: Vec<_> = certificates().map(Reminder::new).collect();
        while let Some(status) = shared.group.status() {
            for (reminder, current) in reminders.iter_mut().zip(certificates()) {
                reminder.check(shared.id, current);
            }
            let now_ms = shared.cluster_time_ms();
            let leader = shared.unless_lost(status.raft.leader);
            if let Some(id) = leader {
                self.week.lock().note_leader(now_ms, status.raft.term, id);
                if last_leader.is_some() && last_leader != leader {
                    shared.node.front_state.stats.count_leader_change();
                }
                last_leader = leader;
            }

            let outcomes = shared.node.front_state.stats.take_outcomes();
            let length = std::mem::replace(&mut ticked_at, Instant::now()).elapsed();
            let service =
                if totals::has_leaders(table) { Service::Serving } else { Service::Leaderless };
            self.journal.lock().tick(now_ms, length, service, &outcomes);
            self.note_split(shared.gauges.placement().map.current());
            self.note_pause(&shared.gauges.layout());

            if sampler.is_due(now_ms) {
                let groups = Groups::read(table);
                let disk_bytes = groups.log_bytes() + groups.snapshot_bytes();
                let sample = sampler.add_to(&self.samples, disk_bytes);
                self.week.lock().add(&sample);
            }
            std::thread::sleep(TICK);
        }
    }

    fn note_split(&self, current: Option<&Split>) {
        let mut known = self.split.lock();
        if known.as_ref().map(|(split, _)| split) != current {
            *known = current.map(|split| (split.clone(), Instant::now()));
        }
    }

    /// Returns for how long the split in progress has been at its stage.
    pub(super) fn split_stage_ms(&self) -> Option<u64> {
        self.split.lock().as_ref().map(|(_, since)| since.elapsed().as_millis() as u64)
    }

    fn note_pause(&self, layout: &Layout) {
        let mut paused_at = self.paused_at.lock();
        *paused_at = layout.is_paused.then(|| paused_at.unwrap_or_else(Instant::now));
    }

    pub(super) fn paused_ms(&self) -> Option<u64> {
        self.paused_at.lock().map(|since| since.elapsed().as_millis() as u64)
    }

    /// Returns the workload of a window, and the samples that it requests.
    pub(super) fn report(&self, shared: &Shared, window: &Window) -> (Workload, Vec<Sample>) {
        self.samples.report(shared, window)
    }

    /// See [`Week::last`].
    pub(super) fn last(&self, period_ms: u64, now_ms: u64) -> Week {
        self.week.lock().last(period_ms, now_ms)
    }

    /// See [`Journal::spans`].
    pub(super) fn spans_since(&self, start_ms: u64) -> Vec<Span> {
        self.journal.lock().spans(start_ms)
    }

    /// Returns the sums since the process started.
    pub(super) fn totals(&self) -> Totals {
        self.journal.lock().totals()
    }

    pub(super) fn archives(&self, now_ms: u64) -> Vec<ArchiveStatus> {
        self.archives.lock().statuses(now_ms)
    }

    /// Serves the RPC `KV_ARCHIVE`, and returns the locations that it has forgotten.
    ///
    /// # Blocking
    /// A report never waits for the disk. Forgetting does, because nothing repeats it.
    pub fn serve_archive(&self, request: &ArchiveRequest, now_ms: u64) -> io::Result<Vec<String>> {
        match request {
            ArchiveRequest::Report(report) => {
                let dropped = self.archives.lock().record(report, now_ms);
                if let Some(location) = &dropped {
                    log::warn!("too many archives are reported: forgetting {location}");
                }
                Ok(Vec::from_iter(dropped))
            }
            ArchiveRequest::Forget(location) => {
                let forgotten = self.archives.lock().forget(location.as_deref());
                for location in &forgotten {
                    log::info!("forgetting the archive {location}, as requested");
                }
                self.save_archives(&mut self.files.lock())?;
                Ok(forgotten)
            }
        }
    }

    /// Saves the records periodically until the group stops. It has a task of its own, because a
    /// slow disk must not delay [`Self::record`].
    pub fn keep_saved(&self, shared: &Shared) {
        let mut saved_at = Instant::now();
        let mut has_saved_start = false;
        while shared.is_running() {
            // An outage counts only from the first record on, so a crash must not erase that one.
            let must_save_start = !has_saved_start && self.journal.lock().is_new();
            has_saved_start |= must_save_start;
            if must_save_start || saved_at.elapsed() >= SAVE_INTERVAL {
                self.week.lock().thin_out(shared.cluster_time_ms());
                self.save();
                saved_at = Instant::now();
            } else {
                self.save_new_archives();
            }
            std::thread::sleep(SAVE_POLL_INTERVAL);
        }
    }

    /// An archive that a crash erased from all nodes would never raise an alert.
    fn save_new_archives(&self) {
        let mut files = self.files.lock();
        let is_saved = self.archives.lock().has_locations_of(&files.saved_archives);
        if !is_saved {
            // `save` tries again, and logs the failure.
            _ = self.save_archives(&mut files);
        }
    }

    fn save_archives(&self, files: &mut Files) -> io::Result<()> {
        let archives = self.archives.lock().clone();
        if archives != files.saved_archives {
            replace(&files.dir.join(ARCHIVES_FILE), &serde_json::to_vec(&archives)?)?;
            files.saved_archives = archives;
        }
        Ok(())
    }

    pub fn save(&self) {
        let mut files = self.files.lock();
        if let Err(error) = self.save_archives(&mut files) {
            let file = files.dir.join(ARCHIVES_FILE);
            log::warn!("cannot save the record {}: {error}", file.display());
        }
        let week = self.week.lock().to_file();
        let journal = journal::to_file(&self.spans_since(0));
        for (name, content) in [(JOURNAL_FILE, journal), (WEEK_FILE, Ok(week))] {
            let file = files.dir.join(name);
            if let Err(error) = content.and_then(|content| replace(&file, &content)) {
                log::warn!("cannot save the record {}: {error}", file.display());
            }
        }
    }
}

fn load_archives(file: &Path) -> Archives {
    let archives = fs::read(file).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
    archives.unwrap_or_else(|error| {
        if error.kind() != io::ErrorKind::NotFound {
            let file = file.display();
            log::warn!("archives are unknown until their next report: cannot read {file}: {error}");
        }
        Archives::default()
    })
}

fn load_week(file: &Path) -> Week {
    let problem = match fs::read(file).map(|bytes| Week::from_file(&bytes)) {
        Ok(Some(week)) => return week,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Week::default(),
        Ok(None) => "it is damaged".to_owned(),
        Err(error) => error.to_string(),
    };
    log::warn!("the console's charts begin again: cannot read {}: {problem}", file.display());
    Week::default()
}

/// Replaces a file atomically.
fn replace(file: &Path, content: &[u8]) -> io::Result<()> {
    let temporary = file.with_extension("tmp");
    let mut out =
        File::options().write(true).create(true).truncate(true).mode(0o600).open(&temporary)?;
    let written = out.write_all(content).and_then(|()| out.sync_all());
    let replaced = written.and_then(|()| fs::rename(&temporary, file));
    // On a full disk, the log needs the space.
    replaced.inspect_err(|_| _ = fs::remove_file(&temporary))
}
