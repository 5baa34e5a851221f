//! What `gettid` returns in a fiber. For `thread.rs`.
//!
//! Programs store that number in shared memory and in file names, so no other process may have it.
//! Its low bits are therefore the kernel's id of a thread that lives as long as the fibers, the
//! *anchor*. Its high bits, which are 0 in the kernel's ids, select one of 255 fibers.
//!
//! The first anchor is the process's id. Each later one is a carrier that never gets a fiber. A
//! fiber takes its id at its first `gettid`, so most programs need none of those.

use crate::carrier::Spare;
use crate::{place, report};
use core::ffi::c_int;
use core::sync::atomic::{AtomicI32, Ordering};
use squall_fiber::heap::Queue;
use squall_fiber::lock::Lock;
use squall_fiber::rest;

/// The kernel's ids are below `PID_MAX_LIMIT`.
const KERNEL_BITS: u32 = 22;
/// The ids end below the two flags of a futex that names its owner.
const IDS_PER_ANCHOR: c_int = (libc::FUTEX_TID_MASK >> KERNEL_BITS) as c_int;

/// The ids that no fiber has, longest unused first, and their epoch: anchors end at a rest. `None`
/// before the first anchor.
static FREE: Lock<Option<(Queue<c_int>, u32)>> = Lock::new(None);

pub(crate) fn is_of_fiber(id: c_int) -> bool {
    id >= 1 << KERNEL_BITS
}

/// 0 until the fiber needs it.
#[derive(Default)]
pub(crate) struct ThreadId(AtomicI32);

impl ThreadId {
    /// Called by the fiber. Async-signal-safe.
    pub(crate) fn get(&self) -> c_int {
        match self.0.load(Ordering::Relaxed) {
            0 => place::undisturbed(|| {
                // A signal handler may have come between.
                if self.is(0) {
                    self.0.store(take(), Ordering::Relaxed);
                }
                self.0.load(Ordering::Relaxed)
            }),
            id => id,
        }
    }

    /// Returns the id if the fiber has taken one.
    pub(crate) fn taken(&self) -> Option<c_int> {
        Some(self.0.load(Ordering::Relaxed)).filter(|id| *id != 0)
    }

    pub(crate) fn is(&self, id: c_int) -> bool {
        self.0.load(Ordering::Relaxed) == id
    }

    /// Called by the fiber after the program's last code.
    pub(crate) fn release(&self) {
        if let id @ 1.. = self.0.load(Ordering::Relaxed) {
            FREE.lock().get_or_insert_default().0.push_back(id);
        }
    }
}

fn take() -> c_int {
    let add = |free: &mut Queue<c_int>, anchor: c_int| {
        (1..=IDS_PER_ANCHOR).for_each(|index| free.push_back((index << KERNEL_BITS) | anchor));
    };
    let first = || {
        let mut free = Queue::new();
        add(&mut free, std::process::id() as c_int);
        (free, rest::epoch())
    };
    FREE.lock().take_if(|(_, epoch)| *epoch != rest::epoch());
    loop {
        if let Some(id) = FREE.lock().get_or_insert_with(first).0.pop_front() {
            return id;
        }
        let Some(spare) = Spare::take() else { return take_local() };
        add(&mut FREE.lock().get_or_insert_default().0, spare.retire());
    }
}

/// The last resort, because `gettid` cannot fail.
fn take_local() -> c_int {
    const FIRST: c_int = (IDS_PER_ANCHOR + 1) << KERNEL_BITS;
    static NEXT: AtomicI32 = AtomicI32::new(FIRST);
    let id = NEXT.fetch_add(1, Ordering::Relaxed);
    if id == FIRST {
        report::print(format_args!("gettid may repeat in other processes: no thread can start"));
    }
    id
}
