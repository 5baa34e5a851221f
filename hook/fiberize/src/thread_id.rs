//! What `gettid` returns in a fiber. For `thread.rs`.
//!
//! Programs store that number in shared memory and in file names, so no other process may have it.
//! Its low bits are therefore the kernel's id of a thread that lives as long as the fibers, the
//! *anchor*. Its high bits, which are 0 in the kernel's ids, select one of 255 fibers.
//!
//! The first anchor is the process's id. Each later one is a carrier that never gets a fiber. A
//! fiber takes its id at its first `gettid`, so most programs need none of those.

use core::ffi::c_int;
use core::sync::atomic::{AtomicI32, Ordering};

use squall_fiber::heap::Queue;
use squall_fiber::lock::Lock;
use squall_fiber::rest;

use crate::carrier::Spare;
use crate::{place, report};

/// The kernel's ids are below `PID_MAX_LIMIT`.
const KERNEL_BITS: u32 = 22;
/// The ids end below the two flags of a futex that names its owner.
const IDS_PER_ANCHOR: c_int = (libc::FUTEX_TID_MASK >> KERNEL_BITS) as c_int;
/// In place of an id that the fiber has not needed yet.
const UNTAKEN: c_int = 0;

/// `None` before the first anchor.
static FREE: Lock<Option<FreeIds>> = Lock::new(None);

/// The ids that no fiber has.
#[derive(Default)]
struct FreeIds {
    /// Longest unused first.
    ids: Queue<c_int>,
    /// Anchors end at a rest, so the ids are valid only in this epoch.
    epoch: u32,
}

impl FreeIds {
    fn of_process() -> Self {
        let mut free = Self { ids: Queue::new(), epoch: rest::epoch() };
        free.add_anchor(std::process::id() as c_int);
        free
    }

    fn add_anchor(&mut self, anchor: c_int) {
        for index in 1..=IDS_PER_ANCHOR {
            self.ids.push_back((index << KERNEL_BITS) | anchor);
        }
    }
}

pub(crate) fn is_of_fiber(id: c_int) -> bool {
    id >= 1 << KERNEL_BITS
}

/// [`UNTAKEN`] by default. Only its fiber writes it.
#[derive(Default)]
pub(crate) struct ThreadId(AtomicI32);

impl ThreadId {
    /// Called by the fiber. Async-signal-safe.
    pub(crate) fn get(&self) -> c_int {
        match self.0.load(Ordering::Relaxed) {
            UNTAKEN => place::without_handlers(|| {
                // A signal handler may have come between.
                if self.is(UNTAKEN) {
                    self.0.store(take(), Ordering::Relaxed);
                }
                self.0.load(Ordering::Relaxed)
            }),
            id => id,
        }
    }

    /// Returns the id if the fiber has taken one.
    pub(crate) fn taken(&self) -> Option<c_int> {
        Some(self.0.load(Ordering::Relaxed)).filter(|id| *id != UNTAKEN)
    }

    pub(crate) fn is(&self, id: c_int) -> bool {
        self.0.load(Ordering::Relaxed) == id
    }

    /// Called by the fiber after the program's last code.
    pub(crate) fn release(&self) {
        if let Some(id) = self.taken() {
            FREE.lock().get_or_insert_default().ids.push_back(id);
        }
    }
}

fn take() -> c_int {
    FREE.lock().take_if(|free| free.epoch != rest::epoch());
    loop {
        if let Some(id) = FREE.lock().get_or_insert_with(FreeIds::of_process).ids.pop_front() {
            return id;
        }
        let Some(spare) = Spare::take() else { return take_local() };
        FREE.lock().get_or_insert_default().add_anchor(spare.retire());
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
