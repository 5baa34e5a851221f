//! How a blocking command makes its client wait. The state machine tells the command through the
//! [`Writer`] whether it may wait, and afterwards takes the [`Wait`] that it has left there.

use core::num::NonZeroU64;

use super::prelude::*;

/// What a blocking command does when it finds nothing.
#[derive(Debug)]
pub(crate) enum Blocking {
    /// It replies as after a timeout: in a transaction or a script.
    Never,
    Allowed,
    /// It has waited, and this key has changed. It may wait again.
    Woken(Bytes),
    /// Set by the command. Its reply does not count.
    Waits(Wait),
}

/// What a command waits for.
#[derive(Clone, Debug)]
pub(crate) struct Wait {
    pub keys: Vec<Bytes>,
    pub value_type: Type,
    pub timeout_ms: Option<NonZeroU64>,
    /// The log time at which the command runs again, even if no key has changed.
    pub retry_ms: Option<u64>,
    /// The command to repeat, with `$` resolved.
    pub args: Vec<Bytes>,
}

impl Writer<'_> {
    /// Whether the command runs on its own, for a client that can wait.
    pub(crate) fn may_wait(&self) -> bool {
        !matches!(self.blocking, Blocking::Never)
    }

    /// Whether the command runs again after a wait, within the entry of another client.
    pub(crate) fn is_woken(&self) -> bool {
        matches!(self.blocking, Blocking::Woken(_))
    }

    /// Whether a blocking command tries this key: a woken one tries only the key that changed.
    pub(crate) fn tries(&self, key: &[u8]) -> bool {
        match &self.blocking {
            Blocking::Woken(changed) => changed == key,
            _ => true,
        }
    }

    /// Makes the client wait for one of `keys`, if the command has a timeout and may wait. As in
    /// Redis, a timeout of 0 never ends.
    pub(crate) fn wait(
        &mut self,
        args: &[Bytes],
        keys: &[Bytes],
        value_type: Type,
        timeout_ms: Option<u64>,
    ) {
        let Some(timeout_ms) = timeout_ms else { return };
        if !self.may_wait() {
            return;
        }
        // A slice would keep a whole message between nodes in memory.
        let copy = |all: &[Bytes]| all.iter().map(|bytes| Bytes::copy_from_slice(bytes)).collect();
        let timeout_ms = NonZeroU64::new(timeout_ms);
        let wait =
            Wait { keys: copy(keys), value_type, timeout_ms, retry_ms: None, args: copy(args) };
        self.blocking = Blocking::Waits(wait);
    }

    /// Lets a client that has begun to wait try again at a log time, if there is one.
    pub(crate) fn retry_wait_at(&mut self, at_ms: impl FnOnce(Reader) -> Option<u64>) {
        let retry_ms = if self.may_wait() { at_ms(self.read()) } else { None };
        if let Blocking::Waits(wait) = &mut self.blocking {
            wait.retry_ms = retry_ms;
        }
    }

    /// Follows a command: returns what it waits for, and keeps later commands from waiting.
    #[inline]
    pub(crate) fn take_wait(&mut self) -> Option<Wait> {
        match core::mem::replace(&mut self.blocking, Blocking::Never) {
            Blocking::Waits(wait) => Some(wait),
            _ => None,
        }
    }
}
