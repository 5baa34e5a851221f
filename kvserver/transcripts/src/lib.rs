//! Checks a server against transcripts: commands with the replies that redis-server gives.
//!
//! `docs/testing.md` describes the format. The tests of `squall-kvserver-core` run `store/` on a
//! state machine, and those of `squall-kvserver` run `connection/` on a node.

#![forbid(unsafe_code)]

mod format;
mod notation;
mod pattern;
mod play;
mod record;
mod tcp;

use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use squall_resp::{Frame, Protocol};

use format::{Action, Transcript};
pub use notation::on_the_wire;
use record::Scope;
pub use tcp::Connections;

/// The server under test. Each section of a transcript gets a new, empty one.
pub trait Server {
    /// Sends a command. Clients count from 1.
    fn send(&mut self, client: usize, arguments: Vec<Bytes>);

    /// Returns the next reply or message of a client, as it is decoded from the wire.
    ///
    /// # Errors
    /// If none arrives.
    fn receive(&mut self, client: usize) -> Result<Frame, NoReply>;

    /// Lets time pass.
    fn sleep(&mut self, duration: Duration);

    /// Returns the port on which it listens, if it has one.
    fn port(&self) -> Option<u16> {
        None
    }
}

/// Why a client has received nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoReply {
    /// The server has ended the connection.
    Closed,
    /// The server has sent no whole reply.
    TimedOut,
}

/// A folder of transcripts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Folder {
    /// `store/`: the commands that the state machine runs.
    Store,
    /// `connection/`: the commands that the front end runs.
    Connection,
}

impl Folder {
    /// Returns its path within the repository.
    pub fn name(self) -> &'static str {
        match self {
            Folder::Store => "kvserver/transcripts/store",
            Folder::Connection => "kvserver/transcripts/connection",
        }
    }

    /// Runs each transcript. With `SQUALL_RECORD=1` it first writes the replies into the files;
    /// with `SQUALL_RECORD=new` only those that are missing.
    ///
    /// `start` returns an empty server whose clients use the given protocol.
    ///
    /// # Panics
    /// If a transcript is malformed, or with a list of the replies that differ.
    pub fn check<S: Server>(self, start: impl Fn(Protocol) -> S + Sync) {
        let files = self.files();
        // A node spends most of a section waiting for its election, so the files run in parallel.
        let failures: Vec<String> = std::thread::scope(|scope| {
            let threads: Vec<_> =
                files.iter().map(|path| scope.spawn(|| self.check_file(path, &start))).collect();
            let results = threads.into_iter().map(|thread| thread.join());
            results.flat_map(|result| result.unwrap_or_else(|panic| resume_unwind(panic))).collect()
        });
        assert!(
            failures.is_empty(),
            "\n{}\n{} replies differ. `make transcripts` records the replies of new lines from \
             Redis 8; start a line with `@valkey` if only Valkey has the command, and with \
             `@squall` if both lack it or differ on purpose. See docs/testing.md.",
            failures.join("\n"),
            failures.len()
        );
    }

    /// Returns the arguments of all commands in its transcripts.
    ///
    /// # Panics
    /// If a transcript is malformed.
    pub fn commands(self) -> Vec<Vec<Bytes>> {
        let sections = self.files().into_iter().flat_map(|path| self.read(&path).sections);
        let steps = sections.flat_map(|section| section.steps);
        steps
            .filter_map(|step| match step.action {
                Action::Call(arguments) | Action::Send(arguments) => Some(arguments),
                Action::Receive | Action::Sleep(_) => None,
            })
            .collect()
    }

    /// Returns a description of each reply that differs.
    fn check_file<S: Server>(self, path: &Path, start: impl Fn(Protocol) -> S) -> Vec<String> {
        let mut failures = Vec::new();
        if let Some(scope) = std::env::var_os("SQUALL_RECORD") {
            let scope = if scope == "new" { Scope::New } else { Scope::All };
            let mut transcript = self.read(path);
            for mismatch in record::record(&mut transcript, scope, &start) {
                failures.push(format!("{}:{mismatch} (from the judge)\n", self.label(path)));
            }
            std::fs::write(path, transcript.to_string()).expect("a transcript is writable");
        }
        for section in &self.read(path).sections {
            for mismatch in play::check(section, &start) {
                failures.push(format!("{}:{mismatch}\n", self.label(path)));
            }
        }
        failures
    }

    fn files(self) -> Vec<PathBuf> {
        // Not a path from compile time: checkouts that share a build would use each other's files.
        let current = std::env::current_dir().expect("a test runs in the folder of its crate");
        let entries = current.ancestors().find_map(|root| root.join(self.name()).read_dir().ok());
        let entries = entries.expect("the tests run in the repository");
        let mut files: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
        files.retain(|path| path.extension().is_some_and(|extension| extension == "txt"));
        files.sort();
        files
    }

    fn read(self, path: &Path) -> Transcript {
        let text = std::fs::read_to_string(path).expect("a transcript is UTF-8");
        Transcript::parse(&text).unwrap_or_else(|error| panic!("{}:{error}", self.label(path)))
    }

    fn label(self, path: &Path) -> String {
        format!("{}/{}", self.name(), path.file_name().unwrap_or_default().display())
    }
}
