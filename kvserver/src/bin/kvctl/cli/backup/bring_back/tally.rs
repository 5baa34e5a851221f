//! Counts what has become of each key and library, and prints it.

use std::fmt;
use std::time::Instant;

use anyhow::{Result, ensure};
use serde::Serialize;
use serde_json::json;

use super::plan::Key;
use crate::cli::output::{Progress, bytes_json, plain};
use crate::cli::words::excerpt;

/// The summary names this many of the kept keys.
const NAMED_KEYS_MAX: usize = 3;
/// Further keys that cannot be written are only counted.
const NAMED_REFUSALS_MAX: u64 = 100;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    Added,
    Replaced,
    /// The cluster has it, and it stays as it is.
    Kept,
    /// Its time has passed since the backup.
    Expired,
}

impl Outcome {
    fn name(self) -> &'static str {
        match self {
            Self::Added => "added",
            Self::Replaced => "replaced",
            Self::Kept => "kept",
            Self::Expired => "expired",
        }
    }
}

/// The keys whose names are printed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Listing {
    All,
    FirstKept,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Ending {
    Done,
    DryRun,
    /// An error or an interruption has left keys unwritten.
    Stopped,
}

#[derive(Default, PartialEq, Eq, Serialize)]
struct Counts {
    added: u64,
    replaced: u64,
    kept: u64,
    expired: u64,
}

impl Counts {
    fn count(&mut self, outcome: Outcome) {
        *match outcome {
            Outcome::Added => &mut self.added,
            Outcome::Replaced => &mut self.replaced,
            Outcome::Kept => &mut self.kept,
            Outcome::Expired => &mut self.expired,
        } += 1;
    }

    fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} added, {} replaced, {} kept", self.added, self.replaced, self.kept)
    }
}

pub struct Tally<'a> {
    progress: &'a Progress,
    listing: Listing,
    started: Instant,
    keys: Counts,
    libraries: Counts,
    /// At most [`NAMED_KEYS_MAX`].
    first_kept: Vec<String>,
    /// The keys that cannot be written.
    refusals: u64,
}

impl<'a> Tally<'a> {
    pub fn new(progress: &'a Progress, listing: Listing) -> Self {
        let (keys, libraries, first_kept, refusals) = Default::default();
        Self { progress, listing, started: Instant::now(), keys, libraries, first_kept, refusals }
    }

    /// Whether no key is counted.
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    pub fn count_key(&mut self, Key { database, name, .. }: &Key, outcome: Outcome) {
        self.keys.count(outcome);
        if self.listing == Listing::All {
            let (event, key) = (outcome.name(), bytes_json(name));
            self.progress.report(
                json!({ "event": event, "db": database, "key": key }),
                format_args!("{event:<8} db {database:<2} {}", plain(name)),
            );
        } else if outcome == Outcome::Kept && self.first_kept.len() < NAMED_KEYS_MAX {
            self.first_kept.push(excerpt(name));
        }
    }

    pub fn count_refusal(&mut self, Key { database, name, .. }: &Key, error: &anyhow::Error) {
        self.refusals += 1;
        if self.refusals <= NAMED_REFUSALS_MAX {
            let key = excerpt(name);
            self.progress.warn(format_args!("omitted key {key} of database {database}: {error:#}"));
        }
    }

    pub fn check_no_refusals(&self) -> Result<()> {
        ensure!(self.refusals == 0, "{} of the keys cannot be written", self.refusals);
        Ok(())
    }

    pub fn count_library(&mut self, name: &str, outcome: Outcome) {
        self.libraries.count(outcome);
        if self.listing == Listing::All {
            let event = outcome.name();
            self.progress.report(
                json!({ "event": event, "library": name }),
                format_args!("{event:<8} library {name}"),
            );
        }
    }

    pub fn report(&self, ending: Ending) {
        let Self { keys, libraries, .. } = self;
        let seconds = self.started.elapsed().as_secs_f64();
        let mut text = match ending {
            Ending::Done => format!("done in {seconds:.1} s"),
            Ending::DryRun => "dry run, nothing was written".into(),
            Ending::Stopped => format!("stopped after {seconds:.1} s"),
        };
        text += &format!("\nkeys: {keys}, {} expired since the backup", keys.expired);
        if !libraries.is_empty() {
            text += &format!("\nfunction libraries: {libraries}");
        }
        let json = json!({
            "event": if ending == Ending::Stopped { "stopped" } else { "done" },
            "dry_run": ending == Ending::DryRun,
            "keys": keys,
            "libraries": libraries,
            "seconds": seconds,
        });
        self.progress.report(json, format_args!("{text}"));
        if !self.first_kept.is_empty() {
            self.progress.warn(format_args!(
                "kept the keys that exist now, such as {}; --list names all of them, and \
                 --replace overwrites them",
                self.first_kept.join(", ")
            ));
        }
    }
}
