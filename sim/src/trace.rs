//! The record of a run: a digest of all events, and a readable timeline.

use core::fmt;
use core::hash::{Hash, Hasher};
use std::time::Duration;

/// An input of the digest. Events must reveal any divergence between two runs of a seed, and must
/// not contain memory addresses or process-wide counters. The order of variants is hashed too.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Event {
    /// The scheduler chose a fiber.
    Pick { runnable: usize, index: usize },
    /// Time jumped while all fibers waited.
    Sleep { nanos: u64 },
    /// A system call returned. `about` identifies its argument.
    Call { process: usize, call: Call, about: u64, result: Result<u64, i32> },
    /// A TCP segment or a datagram moved.
    Segment { connection: u64, to: usize, what: Passage, kind: SegmentKind, bytes: u32 },
    /// A line was added to the timeline. Rewording a note therefore changes the run's digest.
    Note { digest: u64 },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Call {
    Accept,
    Bind,
    Close,
    Connect,
    Control,
    Entries,
    Listen,
    Lock,
    MakeDirectory,
    Open,
    Option,
    Peer,
    Poll,
    Random,
    Read,
    ReadAt,
    Receive,
    Refused,
    Remove,
    Rename,
    Resolve,
    Seek,
    Send,
    SetLength,
    Shutdown,
    Sleep,
    Socket,
    Status,
    Sync,
    Write,
    WriteAt,
    // New calls follow here, so that earlier digests stay.
    ChangeDirectory,
    SetMode,
    Thread,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Passage {
    Sent,
    Arrived,
    Stalled,
    Lost,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum SegmentKind {
    Open,
    Accept,
    Data,
    Finish,
    Reset,
    Datagram,
}

/// A line of a run's timeline.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Line {
    /// True time since the start.
    pub at: Duration,
    /// Empty for events of the world itself.
    pub host: String,
    /// The note, log line or event.
    pub text: String,
}

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:>12.6} {:<10} {}", self.at.as_secs_f64(), self.host, self.text)
    }
}

/// Formats the last lines of a timeline for the report of a failure.
pub(crate) fn end_of(timeline: &[Line]) -> String {
    const SHOWN_LINES: usize = 60;
    if timeline.is_empty() {
        return "the timeline is empty".into();
    }
    let shown = &timeline[timeline.len().saturating_sub(SHOWN_LINES)..];
    shown.iter().fold("the end of the timeline:".into(), |text, line| format!("{text}\n{line}"))
}

#[derive(Debug)]
pub(crate) struct Trace {
    digest: Digest,
    events: u64,
    /// Notes and log lines.
    lines: Vec<Line>,
    /// Every event becomes a line.
    detailed: bool,
}

/// A 64-bit hash that is equal in every process, unlike std's `RandomState`.
#[derive(Debug, Default, Clone, Copy)]
struct Digest(u64);

impl Digest {
    fn mix(&mut self, word: u64) {
        // A multiplication carries upwards only; the shift brings the upper bits back down.
        let product = (self.0 ^ word).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        self.0 = product ^ (product >> 29);
    }
}

impl Hasher for Digest {
    fn write(&mut self, bytes: &[u8]) {
        for chunk in bytes.chunks(8) {
            let mut word = [0; 8];
            word[..chunk.len()].copy_from_slice(chunk);
            self.mix(u64::from_le_bytes(word));
        }
        self.mix(bytes.len() as u64);
    }

    fn write_u32(&mut self, word: u32) {
        self.mix(word.into());
    }

    fn write_u64(&mut self, word: u64) {
        self.mix(word);
    }

    fn write_usize(&mut self, word: usize) {
        self.mix(word as u64);
    }

    fn write_isize(&mut self, word: isize) {
        self.mix(word as u64);
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

pub(crate) fn digest(bytes: &[u8]) -> u64 {
    let mut digest = Digest::default();
    digest.write(bytes);
    digest.finish()
}

impl Trace {
    pub(crate) fn new(detailed: bool) -> Self {
        Self { digest: Digest::default(), events: 0, lines: Vec::new(), detailed }
    }

    pub(crate) fn record(&mut self, now: u64, host: &str, event: Event) {
        self.events += 1;
        self.digest.mix(now);
        event.hash(&mut self.digest);
        if self.detailed {
            self.push(now, host, format!("{event:?}"));
        }
    }

    pub(crate) fn note(&mut self, now: u64, host: &str, text: String) {
        self.record(now, host, Event::Note { digest: digest(text.as_bytes()) });
        self.push(now, host, text);
    }

    fn push(&mut self, now: u64, host: &str, text: String) {
        self.lines.push(Line { at: Duration::from_nanos(now), host: host.to_owned(), text });
    }

    pub(crate) fn events(&self) -> u64 {
        self.events
    }

    pub(crate) fn digest(&self) -> u64 {
        self.digest.finish()
    }

    pub(crate) fn take_lines(&mut self) -> Vec<Line> {
        core::mem::take(&mut self.lines)
    }
}
