//! The watched keys and the queued commands of a connection. `local/multi.rs` runs them.

use std::collections::BTreeMap;

use bytes::Bytes;
use squall_kvserver_core::command::{Call, Local, Spec};
use squall_kvserver_core::store::Settings;
use squall_resp::{Frame, error};

use crate::clients::QueuedCommands;

/// The transaction state of one connection. `EXEC` resets it, whatever its result, as do `DISCARD`
/// and `RESET`.
#[derive(Default)]
pub(crate) struct Transaction {
    /// Does not change while `queue` is open: `WATCH` is refused then, and `UNWATCH` is queued.
    pub watched: Watched,
    /// Is open from `MULTI` on.
    pub queue: Option<Queue>,
    /// `EXEC` runs the queued local commands, which must not wait. Invariant: nothing is watched or
    /// queued meanwhile.
    pub is_running: bool,
    /// Set while a queued local command runs that depends on the store.
    pub position: Option<Box<Position>>,
}

/// The state at the place of a local command in its transaction; see `local/position.rs`.
#[derive(Default)]
pub(crate) struct Position {
    /// The store's reply to the call that stood in for the command.
    pub reply: Option<Frame>,
    /// The idle time or the frequency of its key.
    pub key_use: Option<i64>,
    pub settings: Option<Settings>,
}

#[derive(Default)]
pub(crate) struct Watched {
    /// By database and key.
    pub keys: BTreeMap<(u8, Bytes), Observation>,
    /// The size of `keys`. One `WATCH` may take it beyond `request_bytes_max`; the next is refused.
    pub bytes: usize,
}

/// What the first `WATCH` of a key has seen.
pub(crate) struct Observation {
    pub version: u64,
    /// The store's revision at that time.
    pub revision: u64,
}

#[derive(Default)]
pub(crate) struct Queue {
    /// Incomplete if `has_errors`. Invariant: none has the flag `IMMEDIATE` or `NO_MULTI`.
    pub calls: Vec<Call>,
    /// The size of all calls since `MULTI`, also of those that an error has dropped.
    pub bytes: usize,
    /// A command was refused, so `EXEC` runs none.
    pub has_errors: bool,
}

impl Transaction {
    pub fn is_queueing(&self) -> bool {
        self.queue.is_some()
    }

    pub fn position(&self) -> Option<&Position> {
        self.position.as_deref()
    }

    /// Returns the number and the size of the queued commands.
    pub fn queued(&self) -> Option<QueuedCommands> {
        let queue = self.queue.as_ref()?;
        Some(QueuedCommands { count: queue.calls.len(), bytes: queue.bytes })
    }

    pub fn calls(&self) -> &[Call] {
        self.queue.as_ref().map_or(&[], |queue| &queue.calls)
    }

    /// Fails the open transaction after a refused command. Returns the reply.
    pub fn note_refusal(&mut self, spec: Option<&Spec>, error: Frame) -> Frame {
        if spec.is_some_and(|spec| spec.is(Local::Exec)) {
            *self = Self::default();
            return aborted(error);
        }
        if let Some(queue) = &mut self.queue {
            queue.has_errors = true;
            queue.calls = Vec::new();
        }
        error
    }
}

/// Returns the reply of an `EXEC` that fails for `cause`.
pub(crate) fn aborted(cause: Frame) -> Frame {
    let Frame::Error(text) = cause else { return cause };
    error!("EXECABORT Transaction discarded because of: {}", text.trim_start_matches("ERR "))
}
