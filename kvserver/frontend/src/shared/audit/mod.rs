//! A node's audit log: who did what, one line of JSON each. `docs/audit.md` has the format.
//!
//! | file | responsibility |
//! |---|---|
//! | this one | Queues lines, has them written, and counts those that are lost. |
//! | `calls.rs` | Decides which commands get a line, and keeps passwords and values out of it. |
//! | `line.rs` | A line's fields, and their encoding. |
//! | `throttle.rs` | Limits the lines that one client can cause at no cost. |
//! | `files.rs` | Appends to the files, and rotates them. |
//!
//! The ports call it: `connection/audit.rs`, and the node's RPC and admin ports. The applier
//! reports what only it sees of scripts. A log that cannot be written never fails a request.

mod calls;
mod files;
mod line;
mod throttle;

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Instant;

use parking_lot::Mutex;
use squall_client::config::{AuditSettings, ServerSettings};

pub use self::calls::Requester;
use self::files::Files;
pub use self::line::{Actor, Entrance, Event, Line, Outcome, Within, printable};
use self::throttle::Throttle;
use crate::sync::StdMutex;

/// From this size of the queue on, a connection writes it. That slows down the clients which cause
/// more lines than the disk takes.
const WRITE_BYTES_MIN: usize = 256 << 10;
/// Further lines are lost. The frequent ones have the lower limit, which leaves room for a flush.
const QUEUE_BYTES_MAX: usize = 8 << 20;
const FREQUENT_BYTES_MAX: usize = 4 << 20;
const DEPARTED_CLIENTS_MAX: usize = 1024;

/// Why a node cannot begin its audit log.
#[derive(Debug, thiserror::Error)]
#[error("cannot write the audit log: {source}; let the node write there, or change audit_dir")]
pub struct OpenError {
    pub path: PathBuf,
    source: io::Error,
}

pub struct AuditLog {
    node: u64,
    settings: AuditSettings,
    /// Monotonic, because the wall clock may be corrected later.
    opened_at: Instant,
    queue: Mutex<Queue>,
    /// Held across the I/O, and taken before `queue`.
    writer: StdMutex<Writer>,
    /// The last clients that have sent scripts and left. This node may apply those scripts later.
    departed: Mutex<VecDeque<Actor>>,
    /// How many flushes of scripts have had their lines queued, and how many of those are on disk.
    queued_flushes: AtomicU64,
    written_flushes: AtomicU64,
    lines: AtomicU64,
    lost_lines: AtomicU64,
    is_failing: AtomicBool,
    is_closed: AtomicBool,
}

/// What the metrics show.
#[derive(Default)]
pub struct AuditStats {
    pub lines: u64,
    pub lost_lines: u64,
    pub is_failing: bool,
}

#[derive(Default)]
struct Queue {
    bytes: Vec<u8>,
    /// The lines that did not fit since the writer last took `bytes`.
    lost: u64,
    throttle: Throttle,
}

struct Writer {
    files: Files,
    /// What a failed write has left. The queue waits until this is empty, which bounds both.
    unwritten: Vec<u8>,
}

impl AuditLog {
    /// Begins the log of a node with a line for its start. Returns `None` if the log is off.
    ///
    /// # Errors
    /// If the file cannot be opened, except for a lack of space: that must not keep a node down.
    pub fn open(server: &ServerSettings, node: u64) -> Result<Option<Self>, OpenError> {
        let Some(dir) = &server.audit.dir else { return Ok(None) };
        let path = dir.join(format!("audit-node-{node}.jsonl"));
        let files = Files::new(path.clone(), server.audit_file_bytes_max, server.audit_files_max);
        match files.open() {
            Err(source) if !is_lack_of_space(&source) => return Err(OpenError { path, source }),
            _ => log::info!("node {node} writes its audit log to {}", path.display()),
        }
        let log = Self {
            node,
            settings: server.audit.clone(),
            opened_at: Instant::now(),
            queue: Mutex::default(),
            writer: StdMutex::new(Writer { files, unwritten: Vec::new() }),
            departed: Mutex::default(),
            queued_flushes: AtomicU64::new(0),
            written_flushes: AtomicU64::new(0),
            lines: AtomicU64::new(0),
            lost_lines: AtomicU64::new(0),
            is_failing: AtomicBool::new(false),
            is_closed: AtomicBool::new(false),
        };
        // A reader must be able to tell which commands the following lines would show.
        let AuditSettings { users, keys, has_values, .. } = &log.settings;
        let details = serde_json::json!({ "users": users, "keys": keys, "values": has_values });
        log.add(Line { details: Some(details), ..Line::of_node(Event::Start, Outcome::Ok) });
        Ok(Some(log))
    }

    /// Adds a line.
    ///
    /// # Blocking
    /// Until it is on disk, unless lines of its kind are frequent.
    pub fn add(&self, line: Line) {
        let is_frequent = line.event.is_frequent();
        let queued_bytes = self.add_without_wait(line);
        if !is_frequent || queued_bytes >= WRITE_BYTES_MIN {
            self.write_unless_failing();
        }
    }

    /// Queues a line for the next write. Returns the size of the queue.
    fn add_without_wait(&self, line: Line) -> usize {
        if line.is_throttled() && !self.queue.lock().throttle.admits(&line, Instant::now()) {
            return 0;
        }
        let encoded = line.encode(self.node);
        let bytes_max = if line.event.is_frequent() { FREQUENT_BYTES_MAX } else { QUEUE_BYTES_MAX };
        let mut queue = self.queue.lock();
        if queue.bytes.len() < bytes_max {
            queue.bytes.extend(encoded);
        } else {
            queue.lost += 1;
            self.lost_lines.fetch_add(1, Relaxed);
        }
        queue.bytes.len()
    }

    /// Precedes the replies to scripts. The applier only queues the lines of their flushes, because
    /// a slow disk must not stop it.
    ///
    /// # Blocking
    /// Until those lines are on disk.
    pub fn write_script_flushes(&self) {
        if self.written_flushes.load(Acquire) < self.queued_flushes.load(Acquire) {
            self.write_unless_failing();
        }
    }

    /// Follows the queueing of such a line.
    fn note_script_flush(&self) {
        self.queued_flushes.fetch_add(1, Release);
    }

    /// Only [`Self::write`] tries again after a failure, so that requests keep their speed.
    fn write_unless_failing(&self) {
        if !self.is_failing.load(Relaxed) {
            self.write();
        }
    }

    /// Writes and syncs the queued lines. The node calls it several times a second.
    ///
    /// # Blocking
    /// For the disk.
    pub fn write(&self) {
        let mut writer = self.writer.lock();
        let flushes = self.queued_flushes.load(Acquire);
        let result = self.append(&mut writer).and_then(|()| {
            writer.unwritten = self.take_queued();
            self.append(&mut writer)
        });
        if result.is_ok() {
            self.written_flushes.store(flushes, Release);
        }
        let path = writer.files.path();
        match (self.is_failing.swap(result.is_err(), Relaxed), result) {
            (false, Err(error)) => warn_of_failure(path, &error),
            (true, Ok(())) => log::info!("the audit log {} is written again", path.display()),
            _ => {}
        }
    }

    fn append(&self, Writer { files, unwritten }: &mut Writer) -> io::Result<()> {
        while !unwritten.is_empty() {
            let bytes = files.append(unwritten)?;
            self.lines.fetch_add(count_lines(&unwritten[..bytes]), Relaxed);
            unwritten.drain(..bytes);
        }
        Ok(())
    }

    /// Empties the queue, and adds the lines that say what it lacks.
    fn take_queued(&self) -> Vec<u8> {
        let mut queue = self.queue.lock();
        let (mut bytes, lost) = (std::mem::take(&mut queue.bytes), std::mem::take(&mut queue.lost));
        let mut summaries = queue.throttle.take_summaries(Instant::now());
        drop(queue);
        if lost > 0 {
            log::warn!("the audit log has lost {lost} lines");
            summaries
                .push(Line { count: Some(lost), ..Line::of_node(Event::Lost, Outcome::Omitted) });
        }
        bytes.extend(summaries.iter().flat_map(|line| line.encode(self.node)));
        bytes
    }

    /// Ends the log with a line for the node's stop. Only the first call has an effect.
    ///
    /// # Blocking
    /// For the disk.
    pub fn close(&self, outcome: Outcome) {
        if self.is_closed.swap(true, Relaxed) {
            return;
        }
        self.queue.lock().throttle.end_period();
        self.write();
        self.add(Line::of_node(Event::Stop, outcome));
        let writer = self.writer.lock();
        let queue = self.queue.lock();
        let lost = count_lines(&writer.unwritten) + count_lines(&queue.bytes) + queue.lost;
        if lost > 0 {
            log::warn!("the audit log has lost its last {lost} lines");
        }
    }

    pub fn stats(&self) -> AuditStats {
        AuditStats {
            lines: self.lines.load(Relaxed),
            lost_lines: self.lost_lines.load(Relaxed),
            is_failing: self.is_failing.load(Relaxed),
        }
    }

    /// Keeps the address of a client that has sent scripts, and is about to leave.
    pub(crate) fn note_departure(&self, actor: Actor) {
        let mut departed = self.departed.lock();
        departed.push_front(actor);
        departed.truncate(DEPARTED_CLIENTS_MAX);
    }

    pub(super) fn departed(&self, client: u64) -> Option<Actor> {
        self.departed.lock().iter().find(|actor| actor.client == Some(client)).cloned()
    }
}

fn count_lines(bytes: &[u8]) -> u64 {
    memchr::memchr_iter(b'\n', bytes).count() as u64
}

fn is_lack_of_space(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

fn warn_of_failure(path: &Path, error: &io::Error) {
    log::warn!(
        "cannot write the audit log {}: {error}; requests continue, and lines are lost once {} MiB \
         of them wait",
        path.display(),
        FREQUENT_BYTES_MAX >> 20
    );
}
