//! Checks the addresses in a futex call, so that a wrong one gives EFAULT instead of a crash.
//!
//! A check is a system call, which would double the cost of a wait. So each page is checked once.
//! That misses a page that is unmapped afterwards, and one that shares its bit with a valid page.

use super::in_kernel;
use crate::errno::Errno;
use core::sync::atomic::{AtomicU32, AtomicU64, Ordering};

const PAGE_BYTES_MIN: usize = 4096;
const PAGES: usize = 1 << 18;

/// A bit for each page that was readable, modulo [`PAGES`].
static READABLE: [AtomicU64; PAGES / 64] = [const { AtomicU64::new(0) }; PAGES / 64];

/// Returns a reference if the address is aligned and readable.
///
/// # Safety
/// Readable memory at the address is a `T` for `'a`. A `T` is aligned to at least 4 bytes.
#[inline(always)]
pub(super) unsafe fn readable<'a, T>(address: usize) -> Option<&'a T> {
    let page = address / PAGE_BYTES_MIN % PAGES;
    let (bits, bit) = (&READABLE[page / 64], 1 << (page % 64));
    if !(address as *const T).is_aligned() || (address as isize) < PAGE_BYTES_MIN as isize {
        return None;
    }
    if (bits.load(Ordering::Relaxed) & bit) == 0 {
        if is_fault(address) {
            return None;
        }
        bits.fetch_or(bit, Ordering::Relaxed);
    }
    // SAFETY: by the contract.
    Some(unsafe { &*(address as *const T) })
}

#[cold]
fn is_fault(address: usize) -> bool {
    // SAFETY: the kernel compares the word, and wakes and moves no waiter.
    let compared = unsafe { in_kernel(address, libc::FUTEX_CMP_REQUEUE, [0, 0, address, 0]) };
    compared == Err(Errno(libc::EFAULT))
}

/// Returns the futex word if the address is aligned and writable. Always makes a system call.
///
/// # Safety
/// Writable memory at the address is a futex word for `'a`.
pub(super) unsafe fn writable<'a>(address: usize) -> Option<&'a AtomicU32> {
    // The kernel wakes a waiter if the old value equals the argument. No word is likely to have it.
    let add_nothing = libc::FUTEX_OP(libc::FUTEX_OP_ADD, 0, libc::FUTEX_OP_CMP_EQ, -2039);
    let (unused, rest) = (AtomicU32::new(0), [0, 0, address, add_nothing as usize]);
    // SAFETY: the word keeps its value, and its waiters must expect spurious wake-ups.
    unsafe { in_kernel(unused.as_ptr() as usize, libc::FUTEX_WAKE_OP, rest) }.ok()?;
    // SAFETY: by the contract.
    Some(unsafe { AtomicU32::from_ptr(address as *mut u32) })
}
