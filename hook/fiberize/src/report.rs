//! `--report`: says on standard error which threads need a kernel thread, and why.
//!
//! Signal handlers call this file, so it uses neither malloc nor stdio.

use core::ffi::CStr;
use core::fmt;
use core::sync::atomic::{AtomicUsize, Ordering};
use std::io::{Cursor, Write};

use crate::glibc::Module;
use crate::thread::Name;
use crate::{settings, sys};

/// Defines [`Reason`] from a table: each [`Outcome`], then its reasons with their texts.
macro_rules! reasons {
    ($($outcome:ident: $($reason:ident = $text:literal),*;)*) => {
        /// Why a thread needs a kernel thread.
        #[derive(Clone, Copy)]
        pub(crate) enum Reason { $($($reason,)*)* }

        impl Reason {
            fn explain(self) -> (&'static Outcome, &'static str) {
                match self { $($(Self::$reason => (&$outcome, $text),)*)* }
            }
        }
    };
}

reasons! {
    KEPT: Requested = "--keep-threads names its file",
        OwnStack = "it has a stack of the program's, or one above 1 GiB",
        Guard = "its stack needs a guard of more than one page",
        Scheduling = "its attributes set affinity or scheduling",
        Inherits = "it inherits kernel state that the workers lack",
        Constructor = "a library's constructor creates it",
        Allocator = "it belongs to the memory allocator",
        Interposed = "the program replaces libc's calls itself",
        Go = "Go schedules its own threads",
        Forked = "the process was forked from one with fibers",
        Unsupported = "private thread-locals do not work here (see squall-doctor)",
        NoResources = "there is no memory or pthread key for the workers",
        NoWorkers = "there are no threads or descriptors for the workers";
    PINNED: Signals = "it receives or waits for signals",
        SavesMask = "it saves its signal mask with sigsetjmp or getcontext",
        Cancelled = "it is cancelled",
        OwnsLock = "it takes a lock whose owner the kernel or other processes must know",
        KernelState = "it uses state that the kernel keeps for each thread",
        KernelObject = "it uses a ring, counter or other object of one kernel thread",
        CpuClock = "its CPU time is measured";
    BORROWED: Computes = "it computes for 10 ms without a wait",
        Blocks = "it blocks in a call without a hook",
        SignalsProcess = "it accepts a signal that is sent to its process",
        Starts = "it starts a process or a plain thread";
}

/// A longer line is cut.
const LINE_BYTES_MAX: usize = 512;

/// What happens to a thread, and how often it has.
struct Outcome {
    text: &'static str,
    count: AtomicUsize,
}

impl Outcome {
    const fn new(text: &'static str) -> Self {
        Self { text, count: AtomicUsize::new(0) }
    }
}

static KEPT: Outcome = Outcome::new("stays a thread");
static PINNED: Outcome = Outcome::new("becomes a thread");
static BORROWED: Outcome = Outcome::new("borrows a thread");
static FIBERS: AtomicUsize = AtomicUsize::new(0);
static FIBERS_PEAK: AtomicUsize = AtomicUsize::new(0);

pub(crate) fn print(text: fmt::Arguments<'_>) {
    let mut line = Cursor::new([0; LINE_BYTES_MAX]);
    let _ = writeln!(line, "fiberize[{}]: {text}", std::process::id());
    // SAFETY: the buffer has that many bytes.
    unsafe {
        sys::kernel!(SYS_write, libc::STDERR_FILENO, line.get_ref().as_ptr(), line.position())
    };
}

/// Counts a new fiber. `running` includes it.
pub(crate) fn count_fiber(running: usize) {
    FIBERS.fetch_add(1, Ordering::Relaxed);
    FIBERS_PEAK.fetch_max(running, Ordering::Relaxed);
}

/// True once for each of the first 256 keys. It takes no lock, so a forked child can call it.
fn is_new(key: usize) -> bool {
    const FREE: usize = 0;
    static SEEN: [AtomicUsize; 256] = [const { AtomicUsize::new(FREE) }; 256];
    for slot in &SEEN {
        match slot.compare_exchange(FREE, key, Ordering::Relaxed, Ordering::Relaxed) {
            Ok(_) => return true,
            Err(seen) if seen == key => return false,
            Err(_) => {}
        }
    }
    false
}

/// Counts the event, and prints the first for each start routine and reason.
pub(crate) fn note(routine: usize, name: &Name, reason: Reason) {
    let (outcome, explanation) = reason.explain();
    outcome.count.fetch_add(1, Ordering::Relaxed);
    let key = (routine << u8::BITS) | reason as usize;
    if !settings::get().reports || !is_new(key) {
        return;
    }
    let name = CStr::from_bytes_until_nul(name).unwrap_or_default().to_bytes().escape_ascii();
    let module = Module::at(routine);
    let file = module.as_ref().map_or("?", Module::file_name);
    let offset = routine - module.as_ref().map_or(0, |module| module.addresses.start);
    print(format_args!("\"{name}\" ({file}+{offset:#x}) {}: {explanation}", outcome.text));
}

/// Called in a forked child, which reports only its own threads.
pub(crate) fn reset() {
    for counter in [&FIBERS, &FIBERS_PEAK, &KEPT.count, &PINNED.count, &BORROWED.count] {
        counter.store(0, Ordering::Relaxed);
    }
}

pub(crate) extern "C" fn print_summary() {
    let fibers = FIBERS.load(Ordering::Relaxed);
    let peak = FIBERS_PEAK.load(Ordering::Relaxed);
    let kept = KEPT.count.load(Ordering::Relaxed);
    let pinned = PINNED.count.load(Ordering::Relaxed);
    let borrowed = BORROWED.count.load(Ordering::Relaxed);
    if fibers + kept != 0 {
        print(format_args!(
            "fibers: {fibers} (at most {peak} at a time), stayed threads: {kept}, \
             became threads: {pinned}, borrowed a thread: {borrowed}"
        ));
    }
}
