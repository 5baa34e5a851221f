//! Keeps the runtime away from the program's malloc. For `runtime.rs`, `carrier.rs` and `calls/`.
//!
//! A collector may stop a thread that holds a lock of malloc, and then signal the next one. If that
//! is a fiber, it needs a worker and a new carrier first, so neither may wait for that lock.
//!
//! This library therefore has its own heap. That leaves one allocation: the dynamic linker calls
//! `calloc` for the table of each new thread's thread-locals. It gets a piece from a stock, which
//! `pthread_create` fills while the caller still accepts signals.
//!
//! At a thread's end, glibc frees such tables under a lock that each new thread and fiber needs. A
//! carrier therefore leaves the tables to the next carrier, which frees them outside that lock.

use core::cell::Cell;
use core::ffi::c_void;
use core::sync::atomic::{AtomicUsize, Ordering};

use squall_fiber::lock::Lock;
use squall_fiber::{foreign, heap, is_forked_child};
use squall_fiberize_hooks::fiberize::{replace_calloc_of_linker, replace_free_of_linker};

use crate::glibc::Glibc;
use crate::place;

#[global_allocator]
static ALLOCATOR: foreign::Allocator = foreign::Allocator;

/// An entry of the linker's table.
const ENTRY_BYTES: usize = 2 * size_of::<usize>();
/// Entries for libraries that the program loads later.
const ENTRIES_SPARE: usize = 4;
/// Pieces for the runtime's own threads.
const PIECES_SPARE: usize = 8;

/// Zeroed memory from `calloc`.
struct Piece {
    address: usize,
    entries: usize,
}

static STOCK: Lock<heap::Vec<Piece>> = Lock::new(heap::vec());
/// The entries of a new piece; 0 before the first table.
static ENTRIES: AtomicUsize = AtomicUsize::new(0);
/// The addresses that ended carriers have not freed.
static LEFTOVERS: Lock<heap::Vec<usize>> = Lock::new(heap::vec());

thread_local! {
    static IS_ENDING_CARRIER: Cell<bool> = const { Cell::new(false) };
}

/// Call once, before the workers start.
pub(crate) fn supply_linker() {
    // SAFETY: the functions behave as `calloc` and `free`.
    unsafe {
        replace_calloc_of_linker(calloc_for_linker);
        replace_free_of_linker(free_for_linker);
    }
}

/// Frees what earlier carriers have left, and defers the linker's frees of the calling carrier.
pub(crate) fn prepare_end_of_carrier() {
    let leftovers = core::mem::replace(&mut *LEFTOVERS.lock(), heap::vec());
    for address in leftovers {
        // SAFETY: the linker has passed this allocation to `free_for_linker`, once.
        unsafe { libc::free(address as *mut c_void) };
    }
    IS_ENDING_CARRIER.set(true);
}

/// Recognizes a table by the size of its entries, and learns from it how large pieces must be.
unsafe extern "C" fn calloc_for_linker(count: usize, bytes: usize) -> *mut c_void {
    if bytes == ENTRY_BYTES && !is_forked_child() {
        if count > ENTRIES.load(Ordering::Relaxed) {
            ENTRIES.store(count + ENTRIES_SPARE, Ordering::Relaxed);
        }
        if let Some(address) = take_last_if(|piece| piece.entries >= count) {
            return address;
        }
    }
    // SAFETY: the linker's own arguments.
    unsafe { libc::calloc(count, bytes) }
}

unsafe extern "C" fn free_for_linker(address: *mut c_void) {
    if IS_ENDING_CARRIER.get() && !address.is_null() {
        LEFTOVERS.lock().push(address as usize);
    } else {
        // SAFETY: the linker's own argument.
        unsafe { libc::free(address) };
    }
}

/// Stocks a piece for each thread's carrier, and for the fiber that the caller is about to create.
pub(crate) fn restock() {
    let entries = ENTRIES.load(Ordering::Relaxed);
    let Some(glibc) = Glibc::get() else { return };
    if entries == 0 || is_forked_child() {
        return;
    }
    // The tables grow with the number of libraries.
    while let Some(outgrown) = take_last_if(|piece| piece.entries < entries) {
        // SAFETY: the piece came from `calloc`, and only the stock had it.
        unsafe { libc::free(outgrown) };
    }
    let wanted = glibc.threads.load(Ordering::Relaxed) as usize + PIECES_SPARE;
    let missing = wanted.saturating_sub(with_stock(|stock| stock.len()));
    for _ in 0..missing {
        // SAFETY: only allocates.
        let address = unsafe { libc::calloc(entries, ENTRY_BYTES) } as usize;
        if address != 0 {
            with_stock(|stock| stock.push(Piece { address, entries }));
        }
    }
}

fn take_last_if(is_wanted: impl Fn(&Piece) -> bool) -> Option<*mut c_void> {
    let piece = with_stock(|stock| if is_wanted(stock.last()?) { stock.pop() } else { None })?;
    Some(piece.address as *mut c_void)
}

/// Sysmon must not move a fiber that holds the lock, as it could in the `memcpy` of a growing list.
fn with_stock<R>(f: impl FnOnce(&mut heap::Vec<Piece>) -> R) -> R {
    place::in_runtime(|| f(&mut STOCK.lock()))
}
