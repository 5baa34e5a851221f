//! What the state machine uses of `std` and of the runtime. No other module can name `std`.
//!
//! Nothing here lets a result depend on the node: the items move work between threads, or pass
//! bytes to and from the caller's streams. Add no clock, socket, file or source of randomness.

extern crate std;

use core::time::Duration;
pub(crate) use std::panic::{catch_unwind, resume_unwind};

pub use squall_fiber::offload_if;

/// The traits through which the caller passes snapshots and entries.
pub(crate) mod io {
    pub use super::std::io::{
        BufRead, BufWriter, Error, ErrorKind, IntoInnerError, Read, Result, Write, copy,
    };
}

/// For the threads that decode a snapshot or build an index.
pub(crate) mod sync {
    pub use super::std::sync::{Mutex, MutexGuard, OnceLock, PoisonError, mpsc};
}

/// Threads decode a snapshot and build an index. Only `DEBUG SLEEP` sleeps.
pub(crate) mod thread {
    pub use super::std::thread::{Builder, scope, sleep};
}

/// Lets the other fibers of this worker run, since nothing preempts a fiber.
///
/// A plain thread, such as one that replays an archive, continues. Its yield would go to other
/// processes, and on a busy host cost a time slice for each few microseconds of work.
pub(crate) fn yield_to_fibers() {
    if squall_fiber::in_fiber() {
        std::thread::yield_now();
    }
}

/// How many items [`paced`] passes between two yields.
const ITEMS_PER_YIELD: usize = 2048;

/// Yields periodically during a long loop, so that the loop does not delay consensus.
pub fn paced<I: IntoIterator>(items: I) -> impl Iterator<Item = I::Item> {
    let mut count = 0_usize;
    items.into_iter().inspect(move |_| {
        count += 1;
        if count.is_multiple_of(ITEMS_PER_YIELD) {
            yield_to_fibers();
        }
    })
}

/// Reads the wall clock for the planted bugs that do so. Other builds have no clock to read.
pub(crate) fn planted_wall_clock() -> Duration {
    #[cfg(feature = "planted-bugs")]
    return std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
    #[cfg(not(feature = "planted-bugs"))]
    unreachable!("this build has no planted bugs")
}
