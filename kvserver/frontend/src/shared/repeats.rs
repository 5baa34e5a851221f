//! The changes of function libraries and users that this node has made for cluster clients.
//!
//! Such a client sends the command to every primary, because each has its own in a Redis
//! Cluster. Here the first primary changes them for all, and the command fails or deletes nothing
//! at the others. Each of those then fetches the first one's reply, once; see `local/repeated.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use squall_resp::{Frame, array};

/// Longer than a client takes to visit all primaries.
const KEPT_FOR: Duration = Duration::from_secs(60);

/// By the digest of the command.
#[derive(Default)]
pub struct Repeats(Mutex<BTreeMap<u64, Command>>);

#[derive(Default)]
struct Command {
    /// The number of connections that are running it.
    running: usize,
    success: Option<Success>,
}

struct Success {
    reply: Frame,
    at: Instant,
    /// The nodes that have given this reply.
    given_by: BTreeSet<u64>,
}

impl Repeats {
    /// The result of [`Self::fetch`] while the command runs.
    pub const RUNNING: Frame = Frame::Integer(0);

    pub fn begin(&self, digest: u64) {
        let mut all = self.0.lock();
        all.retain(|_, command| command.running > 0 || command.recent_success().is_some());
        all.entry(digest).or_default().running += 1;
    }

    /// Follows [`Self::begin`] at `node`, with the reply if the command has succeeded.
    pub fn end(&self, digest: u64, node: u64, reply: Option<&Frame>) {
        let mut all = self.0.lock();
        let command = all.get_mut(&digest).expect("a running command is kept");
        command.running -= 1;
        if let Some(reply) = reply.cloned() {
            command.success = Some(Success { reply, at: Instant::now(), given_by: [node].into() });
        }
    }

    /// Returns an array with the reply, unless `node` has given it before.
    pub(super) fn fetch(&self, digest: u64, node: u64) -> Frame {
        let mut all = self.0.lock();
        let Some(command) = all.get_mut(&digest) else { return Frame::Nil };
        if let Some(success) = command.recent_success()
            && success.given_by.insert(node)
        {
            return array![success.reply.clone()];
        }
        if command.running > 0 { Self::RUNNING } else { Frame::Nil }
    }
}

impl Command {
    fn recent_success(&mut self) -> Option<&mut Success> {
        self.success.as_mut().filter(|success| success.at.elapsed() < KEPT_FOR)
    }
}
