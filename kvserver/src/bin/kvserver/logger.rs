//! Logs to standard error through a bounded queue and a thread, so that a full pipe drops lines
//! instead of blocking the node.

use std::io::{self, Write};
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

const QUEUED_LINES_MAX: usize = 4096;
/// How long the program waits for its last lines when it exits.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// What the log's thread receives.
enum Message {
    Line(Vec<u8>),
    End,
}

pub struct Logger {
    lines: SyncSender<Message>,
    /// Disconnects when the thread has written everything.
    ended: Receiver<()>,
    node: Arc<OnceLock<String>>,
}

struct Queue {
    lines: SyncSender<Message>,
    /// The lines lost since the last one that was queued.
    dropped: u64,
}

impl Logger {
    /// Starts the log; each line names `origin`.
    pub fn start(origin: String) -> io::Result<Logger> {
        let (lines, queued) = mpsc::sync_channel::<Message>(QUEUED_LINES_MAX);
        let (running, ended) = mpsc::channel();
        std::thread::Builder::new().name("log".into()).spawn(move || {
            while let Ok(Message::Line(line)) = queued.recv() {
                let _ = io::stderr().write_all(&line);
            }
            drop(running);
        })?;
        let node = Arc::new(OnceLock::new());
        let known = node.clone();
        env_logger::Builder::from_env(env_logger::Env::default().default_filter_or("info"))
            .format(move |out, record| {
                let time = out.timestamp_millis();
                let level = record.level();
                let origin = known.get().unwrap_or(&origin);
                writeln!(out, "{time} {level:5} {origin} {}", record.args())
            })
            .target(env_logger::Target::Pipe(Box::new(Queue { lines: lines.clone(), dropped: 0 })))
            .init();
        Ok(Logger { lines, ended, node })
    }

    /// Makes a node the origin of all later lines.
    pub fn set_node(&self, id: u64) {
        self.node.get_or_init(|| format!("node-{id}"));
    }

    /// Flushes the queue and `last_line`, unless standard error blocks for too long.
    pub fn finish(self, last_line: String) {
        let _ = self.lines.try_send(Message::Line(last_line.into_bytes()));
        let _ = self.lines.try_send(Message::End);
        let _ = self.ended.recv_timeout(FLUSH_TIMEOUT);
    }
}

impl Write for Queue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut text = Vec::new();
        if self.dropped > 0 {
            writeln!(
                text,
                "kvserver: {} log lines were dropped: standard error was blocked",
                self.dropped
            )?;
        }
        text.extend_from_slice(line);
        self.dropped =
            if self.lines.try_send(Message::Line(text)).is_ok() { 0 } else { self.dropped + 1 };
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
