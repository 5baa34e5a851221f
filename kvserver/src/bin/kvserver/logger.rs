//! Logs to standard error through a bounded queue and a thread, so that a full pipe drops lines
//! instead of blocking the node.
//!
//! The configuration file has the format, so the thread writes nothing until that file is read.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, Write};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use env_filter::Filter;
use log::Level;
use parking_lot::{Mutex, RwLock};
use serde::Serialize;
use squall_kvserver::config::{LogFormat, ServerSettings};

const QUEUED_LINES_MAX: usize = 4096;
/// How long the program waits for its last lines when it exits.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
/// Takes precedence over `log_level` in the configuration file.
const FILTER_VARIABLE: &str = "RUST_LOG";

/// What the log's thread receives.
enum Message {
    Entry(Entry),
    /// The program's last words, which the text format shows as they are.
    Failure(String),
    End,
}

struct Entry {
    time: SystemTime,
    level: Level,
    module: String,
    message: String,
    /// The entries that were lost right before this one.
    dropped: u64,
}

/// An [`Entry`] as JSON.
#[derive(Serialize)]
struct Object<'a> {
    time: String,
    level: &'a str,
    origin: &'a str,
    module: &'a str,
    message: &'a str,
}

pub struct Logger {
    sink: Arc<Sink>,
    /// Releases the thread.
    format: mpsc::Sender<LogFormat>,
    /// Disconnects when the thread has written everything.
    ended: Receiver<()>,
}

/// What `log`'s macros reach.
struct Sink {
    filter: RwLock<Filter>,
    filter_text: Mutex<String>,
    queue: SyncSender<Message>,
    dropped: AtomicU64,
    origin: Arc<Origin>,
}

/// The name of this process in each line.
struct Origin {
    initial: String,
    node: OnceLock<String>,
}

impl Logger {
    /// Starts the log; each line names `origin`.
    pub fn start(origin: String) -> io::Result<Logger> {
        let (queue, queued) = mpsc::sync_channel(QUEUED_LINES_MAX);
        let (format, chosen) = mpsc::channel();
        let (running, ended) = mpsc::channel();
        let origin = Arc::new(Origin { initial: origin, node: OnceLock::new() });
        let sink = Arc::new(Sink {
            filter: RwLock::new(env_filter::Builder::new().build()),
            filter_text: Mutex::default(),
            queue,
            dropped: AtomicU64::new(0),
            origin: origin.clone(),
        });
        std::thread::Builder::new().name("log".into()).spawn(move || {
            write_all(&queued, chosen.recv().unwrap_or_default(), &origin);
            drop(running);
        })?;
        sink.start_filter(&ServerSettings::default());
        // The logger lasts as long as the process.
        log::set_logger(Box::leak(Box::new(sink.clone())))
            .map_err(|error| io::Error::other(error.to_string()))?;
        Ok(Logger { sink, format, ended })
    }

    /// Applies the settings of the configuration file, and starts to write. Call it once.
    pub fn configure(&self, settings: &ServerSettings) {
        self.sink.start_filter(settings);
        if settings.log_format == LogFormat::Json {
            log_panics_as_json(self.sink.origin.clone());
        }
        let _ = self.format.send(settings.log_format);
    }

    /// Makes a node the origin of all later lines.
    pub fn set_node(&self, id: u64) {
        self.sink.origin.node.get_or_init(|| format!("node-{id}"));
    }

    /// Returns the filter, and the function that replaces it.
    pub fn filter_control(&self) -> (String, impl Fn(&str) + Send + 'static + use<>) {
        let sink = self.sink.clone();
        (self.sink.filter_text.lock().clone(), move |text: &str| sink.set_filter(text))
    }

    /// Flushes the queue and `failure`, unless standard error blocks for too long.
    pub fn finish(self, failure: String) {
        // Without a configuration, the thread uses the default.
        drop(self.format);
        if !failure.is_empty() {
            let _ = self.sink.queue.try_send(Message::Failure(failure));
        }
        let _ = self.sink.queue.try_send(Message::End);
        let _ = self.ended.recv_timeout(FLUSH_TIMEOUT);
    }
}

impl Sink {
    fn start_filter(&self, settings: &ServerSettings) {
        self.set_filter(&std::env::var(FILTER_VARIABLE).unwrap_or(settings.log_level.clone()));
    }

    fn set_filter(&self, text: &str) {
        // A released filter names the front end as a module of the server.
        let modules = text.replace("squall_kvserver::frontend", "squall_kvserver_frontend");
        let filter = env_filter::Builder::new().parse(&modules).build();
        log::set_max_level(filter.filter());
        *self.filter.write() = filter;
        *self.filter_text.lock() = text.to_owned();
    }
}

impl log::Log for Sink {
    fn enabled(&self, metadata: &log::Metadata) -> bool {
        self.filter.read().enabled(metadata)
    }

    fn log(&self, record: &log::Record) {
        if !self.filter.read().matches(record) {
            return;
        }
        let dropped = self.dropped.swap(0, Relaxed);
        let entry = Entry::now(record.level(), record.target(), record.args().to_string());
        if self.queue.try_send(Message::Entry(Entry { dropped, ..entry })).is_err() {
            self.dropped.fetch_add(dropped + 1, Relaxed);
        }
    }

    fn flush(&self) {}
}

impl Entry {
    fn now(level: Level, module: &str, message: String) -> Self {
        Self { time: SystemTime::now(), level, module: module.to_owned(), message, dropped: 0 }
    }

    /// Writes it with one call, since the processes of a local cluster share standard error.
    fn write(&self, format: LogFormat, origin: &Origin) {
        let Self { level, module, message, .. } = self;
        let time = humantime::format_rfc3339_millis(self.time).to_string();
        let origin = origin.node.get().unwrap_or(&origin.initial);
        let line = if format == LogFormat::Json {
            let object = Object { time, level: level.as_str(), origin, module, message };
            serde_json::to_string(&object).expect("an object of strings is valid JSON") + "\n"
        } else {
            format!("{time} {level:5} {origin} {message}\n")
        };
        let _ = io::stderr().write_all(line.as_bytes());
    }
}

fn write_all(queued: &Receiver<Message>, format: LogFormat, origin: &Origin) {
    let write_own = |level, text: String| {
        if format == LogFormat::Json {
            let message = text.trim_end().trim_start_matches("kvserver: ").to_owned();
            Entry::now(level, env!("CARGO_CRATE_NAME"), message).write(format, origin);
        } else {
            let _ = io::stderr().write_all(text.as_bytes());
        }
    };
    for message in queued {
        match message {
            Message::Entry(entry) => {
                if entry.dropped > 0 {
                    let (count, cause) = (entry.dropped, "standard error was blocked");
                    let text = format!("kvserver: {count} log lines were dropped: {cause}\n");
                    write_own(Level::Warn, text);
                }
                entry.write(format, origin);
            }
            Message::Failure(text) => write_own(Level::Error, text),
            Message::End => return,
        }
    }
}

/// Replaces the default report of a panic. It bypasses the queue, since the process may abort next.
fn log_panics_as_json(origin: Arc<Origin>) {
    std::panic::set_hook(Box::new(move |panic| {
        let mut message = panic.to_string();
        let backtrace = Backtrace::capture();
        if backtrace.status() == BacktraceStatus::Captured {
            message += &format!("\n{backtrace}");
        }
        Entry::now(Level::Error, "panic", message).write(LogFormat::Json, &origin);
    }));
}
