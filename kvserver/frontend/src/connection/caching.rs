//! Which keys a connection tracks for its client's cache. `local/tracking.rs` has the commands.

use squall_kvserver_core::command::flag;

use super::Connection;

/// Which keys a client gets invalidations for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum TrackingMode {
    /// Those that it has read.
    AllReads,
    /// Those that it has read right after `CLIENT CACHING YES`.
    OptIn,
    /// Those that it has read, except right after `CLIENT CACHING NO`.
    OptOut,
    /// All with one of its prefixes.
    Broadcast,
}

impl TrackingMode {
    /// Returns whether a client may change to `new` while tracking stays on.
    pub fn may_become(self, new: TrackingMode) -> bool {
        use TrackingMode::{AllReads, OptIn, OptOut};
        self == new
            || matches!((self, new), (AllReads, OptIn | OptOut) | (OptIn | OptOut, AllReads))
    }
}

/// The state of `CLIENT TRACKING` for one connection.
#[derive(Default)]
pub(crate) struct Caching {
    /// `None` while tracking is off.
    pub mode: Option<TrackingMode>,
    /// `CLIENT CACHING` applies to the next command or transaction.
    pub is_opted: bool,
    /// The client has requested its id, so another connection may redirect to it.
    pub may_be_target: bool,
}

impl Caching {
    pub fn is_on(&self) -> bool {
        self.mode.is_some()
    }

    /// Returns whether the keys that the next command reads are tracked.
    pub fn tracks_reads(&self) -> bool {
        match self.mode {
            Some(TrackingMode::AllReads) => true,
            Some(TrackingMode::OptIn) => self.is_opted,
            Some(TrackingMode::OptOut) => !self.is_opted,
            Some(TrackingMode::Broadcast) | None => false,
        }
    }
}

impl Connection<'_> {
    /// Turns `CLIENT TRACKING` off.
    pub fn stop_tracking(&mut self) {
        if self.caching.mode.take().is_some() {
            self.front.shared.tracking.lock().remove_tracker(self.client.id);
            self.client.state().redirect = None;
            self.caching.is_opted = false;
        }
    }

    /// Follows each command. `CLIENT CACHING` applies to the next command or transaction, which so
    /// needs its own batch.
    #[inline]
    pub fn end_caching_choice(&mut self) {
        if self.caching.is_opted
            && !self.transaction.is_queueing()
            && !self.last_command.is_some_and(|spec| spec.has(flag::KEEPS_CACHING))
        {
            self.drain_pipeline();
            self.caching.is_opted = false;
        }
    }
}
