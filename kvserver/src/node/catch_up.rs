//! Lets a follower apply the writes that it has forwarded, before it shows its own state.
//!
//! The leader's response usually arrives before the commit does. A write only counts itself here;
//! the commands that need its effect wait (`frontend/connection/own_writes.rs`).

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use super::executor::Executor;
use super::state_machine::Query;

/// A node that lags or is cut off must stay diagnosable.
const WAIT_MAX: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct ForwardedWrites {
    completed: AtomicU64,
    /// How many of them this node has waited for.
    caught_up: AtomicU64,
}

impl ForwardedWrites {
    pub fn count(&self) {
        self.completed.fetch_add(1, Relaxed);
    }
}

impl Executor {
    /// Waits until this node has applied the writes that it has acknowledged to its clients. Gives
    /// up without a leader, and after [`WAIT_MAX`].
    pub fn catch_up(&self) {
        let completed = self.forwarded.completed.load(Relaxed);
        if self.forwarded.caught_up.load(Relaxed) >= completed {
            return;
        }
        let (deadline, (sender, applied)) = (Instant::now() + WAIT_MAX, mpsc::sync_channel(1));
        let reply = move |_| _ = sender.send(());
        match self.group.soft_state().leader {
            None => return,
            Some(id) if id == self.group.id() => self.group.read_with(Query::default(), reply),
            Some(_) => match self.follower_reads.next_index(deadline) {
                Some(index) => self.group.read_at(index, Query::default(), reply),
                None => drop(reply),
            },
        }
        _ = applied.recv_timeout(deadline.saturating_duration_since(Instant::now()));
        self.forwarded.caught_up.fetch_max(completed, Relaxed);
    }
}
