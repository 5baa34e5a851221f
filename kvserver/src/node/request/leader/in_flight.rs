//! Bounds what a leader admits between two looks at the store's size.
//!
//! That size counts a write only once it is applied. Near a limit on memory, further writes
//! therefore wait for those in progress, and are then admitted or refused by the new size. The
//! replicas catch the writes that take more than their arguments show; see `Stop::Outgrown`.

use std::time::Duration;

use squall_kvserver_core::command::{Batch, Call, flag};
use squall_kvserver_frontend::sync::{Condvar, StdMutex};

use super::Leader;

/// About what the store takes for a key, in addition to its name and value.
const KEY_BYTES: usize = 64;
/// More than any allowance, and little enough to be added up.
const ALL_BYTES: u64 = 1 << 48;
const DISK_POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(super) struct InFlight {
    bytes: StdMutex<u64>,
    shrunk: Condvar,
    /// Held by the write that is next, so that small ones cannot overtake a large one for ever.
    next: StdMutex<()>,
}

/// Counts an entry until it is dropped.
pub(super) struct Reservation<'a> {
    of: &'a InFlight,
    bytes: u64,
}

impl InFlight {
    /// Waits until the allowance has room for `batches`, or nothing else is in progress. Returns
    /// `None` if they cannot pass a limit.
    #[inline]
    pub fn reserve<'a>(
        &self,
        leader: &Leader,
        batches: impl Iterator<Item = &'a Batch>,
    ) -> Option<Reservation<'_>> {
        let bytes =
            leader.memory.is_limited().then(|| batches.map(expected_growth).sum::<u64>())?;
        (bytes > 0).then(|| self.wait_for(bytes, leader))
    }

    /// Waits until nothing else is in progress, and lets nothing else begin.
    pub fn reserve_all(&self, leader: &Leader) -> Reservation<'_> {
        self.wait_for(ALL_BYTES, leader)
    }

    /// Returns by how much the writes in progress may grow the store, as far as that is known.
    pub fn expected_bytes(&self) -> u64 {
        *self.bytes.lock() % ALL_BYTES
    }

    #[inline(never)] // Its frame would deepen the stack of every connection.
    fn wait_for(&self, bytes: u64, leader: &Leader) -> Reservation<'_> {
        let is_full = |held: &mut u64| *held > 0 && *held + bytes > leader.memory.allowance_bytes();
        let _next = self.next.lock();
        let mut held = self.bytes.lock();
        // Writes in progress may never commit on full disks, and a refusal must not wait for them.
        while is_full(&mut held) && !leader.shared.disks.may_block_writes() {
            (held, _) = self.shrunk.wait_timeout_while(held, DISK_POLL_INTERVAL, is_full);
        }
        *held += bytes;
        Reservation { of: self, bytes }
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        *self.of.bytes.lock() -= self.bytes;
        self.of.shrunk.notify_all();
    }
}

fn expected_growth(batch: &Batch) -> u64 {
    let growing = batch.all_calls().filter(|call| call.spec.has(flag::DENYOOM | flag::LUA));
    let bytes = |call: &Call| KEY_BYTES + call.args.iter().map(|it| it.len()).sum::<usize>();
    growing.map(bytes).sum::<usize>() as u64
}
