//! Bounds what a leader admits between two looks at the store's size.
//!
//! That size counts a write only once it is applied. Near a limit on memory, further writes
//! therefore wait for those in progress, and are then admitted or refused by the new size.

use squall_kvserver_core::command::{Batch, Call, flag};
use squall_kvserver_frontend::sync::{Condvar, StdMutex};

use crate::node::request::memory::MemoryLimits;

/// About what the store takes for a key, in addition to its name and value.
const KEY_BYTES: usize = 64;

#[derive(Default)]
pub(super) struct InFlight {
    bytes: StdMutex<u64>,
    shrunk: Condvar,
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
        memory: &MemoryLimits,
        batches: impl Iterator<Item = &'a Batch>,
    ) -> Option<Reservation<'_>> {
        let bytes = memory.is_limited().then(|| batches.map(expected_growth).sum::<u64>())?;
        (bytes > 0).then(|| self.wait_for(bytes, memory))
    }

    #[inline(never)] // Its frame would deepen the stack of every connection.
    fn wait_for(&self, bytes: u64, memory: &MemoryLimits) -> Reservation<'_> {
        let is_full = |held: &mut u64| *held > 0 && *held + bytes > memory.allowance_bytes();
        *self.shrunk.wait_while(self.bytes.lock(), is_full) += bytes;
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
