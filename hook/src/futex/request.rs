//! Decodes `futex` and its successors, such as `futex_wake`. Changes no word and no queue.
//!
//! Invalid arguments decode to [`Request::Other`], so that the kernel chooses the error.

use super::memory::{readable, writable};
use super::owned::{Action, Owned};
use super::{ANY_BIT, deadline_on, duration};
use crate::errno::{Errno, Result};
use core::ffi::{c_int, c_long};
use core::sync::atomic::{AtomicU32, Ordering};
use libc::{CLOCK_MONOTONIC, CLOCK_REALTIME, clockid_t, timespec};
use std::time::Instant;

/// The numbers are the same on all architectures.
const SYS_FUTEX_WAITV: c_long = 449;
const SYS_FUTEX_WAKE: c_long = 454;
const SYS_FUTEX_WAIT: c_long = 455;
const SYS_FUTEX_REQUEUE: c_long = 456;
/// `FUTEX2_SIZE_U32 | FUTEX2_PRIVATE`.
const PRIVATE_WORD: u32 = 2 | 128;

#[inline]
pub(crate) fn is_futex_call(number: c_long) -> bool {
    matches!(number, libc::SYS_futex | SYS_FUTEX_WAITV | SYS_FUTEX_WAKE..=SYS_FUTEX_REQUEUE)
}

/// Addresses and words are those of private futexes.
pub(super) enum Request<'a> {
    Wait {
        word: &'a AtomicU32,
        expected: u32,
        deadline: Option<Instant>,
        bits: u32,
    },
    /// A wait that the table does not serve: for a shared futex, or for several.
    WaitInKernel,
    Wake {
        address: usize,
        count: usize,
        bits: u32,
    },
    WakeAndChange {
        address: usize,
        counts: [usize; 2],
        word: &'a AtomicU32,
        change: Change,
    },
    Requeue {
        from: usize,
        to: usize,
        counts: [usize; 2],
        expected: Option<(&'a AtomicU32, u32)>,
    },
    Owned(Owned<'a>),
    /// Involves no fiber, and does not wait.
    Other,
}

/// The kernel's `struct futex_waitv`.
#[repr(C)]
struct Entry {
    value: u64,
    address: usize,
    flags: u32,
    reserved: u32,
}

impl Request<'_> {
    /// # Safety
    /// The arguments are those of the system call, and stay valid while the result is used.
    #[inline]
    pub(super) unsafe fn parse(number: c_long, arguments: [c_long; 6]) -> Self {
        const WAIT: c_int = libc::FUTEX_WAIT_BITSET | libc::FUTEX_PRIVATE_FLAG;
        let arguments = arguments.map(|argument| argument as usize);
        let [address, operation, value, time, _, bits] = arguments;
        // std's locks wait this way, so it comes before the general decoding.
        if (number, operation as c_int, time, bits as u32) == (libc::SYS_futex, WAIT, 0, ANY_BIT)
            // SAFETY: by the contract.
            && let Some(word) = unsafe { readable(address) }
        {
            return Self::Wait { word, expected: value as u32, deadline: None, bits: ANY_BIT };
        }
        // SAFETY: by the contract.
        let request = unsafe {
            match number {
                libc::SYS_futex => Self::multiplexed(arguments),
                _ => Self::successor(number, arguments),
            }
        };
        request.unwrap_or(Self::Other)
    }

    /// # Safety
    /// As for [`Self::parse`].
    #[inline]
    unsafe fn multiplexed(arguments: [usize; 6]) -> Option<Self> {
        let [address, operation, value, time, second, third] = arguments;
        let operation = operation as c_int;
        let command = operation & !(libc::FUTEX_PRIVATE_FLAG | libc::FUTEX_CLOCK_REALTIME);
        let is_private = (operation & libc::FUTEX_PRIVATE_FLAG) != 0;
        let clock = match command {
            _ if (operation & libc::FUTEX_CLOCK_REALTIME) == 0 => CLOCK_MONOTONIC,
            libc::FUTEX_WAIT_BITSET | libc::FUTEX_WAIT_REQUEUE_PI | libc::FUTEX_LOCK_PI2 => {
                CLOCK_REALTIME
            }
            _ => return None,
        };
        let (expected, third) = (value as u32, third as u32);
        // The kernel wakes one waiter even for a count of 0.
        let at_least_one = |count| (count as c_int).max(1) as usize;
        // SAFETY: by the contract.
        unsafe {
            let owned = |address, action| {
                Some(Self::Owned(Owned { word: writable(address)?, is_private, action }))
            };
            Some(match command {
                libc::FUTEX_LOCK_PI => owned(address, Action::Lock(until(CLOCK_REALTIME, time)?))?,
                libc::FUTEX_LOCK_PI2 => owned(address, Action::Lock(until(clock, time)?))?,
                libc::FUTEX_TRYLOCK_PI => owned(address, Action::TryLock)?,
                libc::FUTEX_UNLOCK_PI => owned(address, Action::Unlock)?,
                libc::FUTEX_WAIT_REQUEUE_PI if address != second => {
                    let (condition, deadline) = (readable(address)?, until(clock, time)?);
                    owned(second, Action::Await { condition, expected, deadline })?
                }
                libc::FUTEX_CMP_REQUEUE_PI if address != second && expected == 1 => {
                    let (condition, count) = (readable(address)?, count(time)? + 1);
                    owned(second, Action::Notify { condition, expected: third, count })?
                }
                libc::FUTEX_WAIT | libc::FUTEX_WAIT_BITSET if !is_private => Self::WaitInKernel,
                _ if !is_private => return None,
                libc::FUTEX_WAIT => {
                    let after = |time| Instant::now().checked_add(duration(time));
                    let deadline = timeout(time)?.and_then(after);
                    Self::Wait { word: readable(address)?, expected, deadline, bits: ANY_BIT }
                }
                libc::FUTEX_WAIT_BITSET if third != 0 => {
                    let deadline = until(clock, time)?;
                    Self::Wait { word: readable(address)?, expected, deadline, bits: third }
                }
                libc::FUTEX_WAKE => {
                    Self::Wake { address, count: at_least_one(value), bits: ANY_BIT }
                }
                libc::FUTEX_WAKE_BITSET => {
                    Self::Wake { address, count: at_least_one(value), bits: third }
                }
                libc::FUTEX_WAKE_OP => Self::WakeAndChange {
                    address: key(address)?,
                    counts: [value, time].map(at_least_one),
                    word: writable(second)?,
                    change: Change(third),
                },
                libc::FUTEX_REQUEUE => Self::requeue([address, second], [value, time], None)?,
                libc::FUTEX_CMP_REQUEUE => {
                    Self::requeue([address, second], [value, time], Some(third))?
                }
                _ => return None,
            })
        }
    }

    /// # Safety
    /// As for [`Self::parse`].
    #[cold]
    unsafe fn successor(number: c_long, arguments: [usize; 6]) -> Option<Self> {
        let [first, second, third, fourth, ..] = arguments;
        match number {
            SYS_FUTEX_WAIT | SYS_FUTEX_WAITV => Some(Self::WaitInKernel),
            SYS_FUTEX_WAKE if fourth as u32 == PRIVATE_WORD && third as c_int != 0 => {
                let (count, bits) = ((third as c_int).max(1) as usize, second.try_into().ok()?);
                Some(Self::Wake { address: first, count, bits })
            }
            SYS_FUTEX_REQUEUE if second as u32 == 0 => {
                // SAFETY: by the contract.
                let entries: &[Entry; 2] = unsafe { readable(first)? };
                let is_valid = |entry: &Entry| {
                    (entry.flags, entry.reserved, entry.value >> 32) == (PRIVATE_WORD, 0, 0)
                };
                let [from, to] = Some(entries).filter(|entries| entries.iter().all(is_valid))?;
                let expected = Some(from.value as u32);
                // SAFETY: by the contract.
                unsafe { Self::requeue([from.address, to.address], [third, fourth], expected) }
            }
            _ => None,
        }
    }

    /// # Safety
    /// As for [`Self::parse`].
    unsafe fn requeue(
        [from, to]: [usize; 2],
        [to_wake, to_move]: [usize; 2],
        expected: Option<u32>,
    ) -> Option<Self> {
        let expected = match expected {
            // SAFETY: by the contract.
            Some(value) => Some((unsafe { readable(from)? }, value)),
            None => None,
        };
        let counts = [count(to_wake)?, count(to_move)?];
        Some(Self::Requeue { from: key(from)?, to: key(to)?, counts, expected })
    }
}

/// Checks the address of a futex that the call does not access.
fn key(address: usize) -> Option<usize> {
    (address.is_multiple_of(4) && address as isize >= 0).then_some(address)
}

fn count(argument: usize) -> Option<usize> {
    (argument as c_int).try_into().ok()
}

/// Returns `None` for an invalid timeout, and `Some(None)` for null.
///
/// # Safety
/// Readable memory at the address is a timespec for `'a`.
#[inline]
unsafe fn timeout<'a>(address: usize) -> Option<Option<&'a timespec>> {
    if address == 0 {
        return Some(None);
    }
    // SAFETY: by the contract.
    let time: &timespec = unsafe { readable(address)? };
    (time.tv_sec >= 0 && (0..1_000_000_000).contains(&time.tv_nsec)).then_some(Some(time))
}

/// As [`timeout`], for an absolute time.
///
/// # Safety
/// As for [`timeout`].
#[inline]
unsafe fn until(clock: clockid_t, address: usize) -> Option<Option<Instant>> {
    // SAFETY: by the contract.
    Some(unsafe { timeout(address) }?.and_then(|time| deadline_on(clock, time)))
}

/// The last argument of `FUTEX_WAKE_OP`: an operation, a comparison, and an operand for each.
#[derive(Clone, Copy)]
pub(super) struct Change(u32);

impl Change {
    /// Changes the word, and returns whether its old value passes the comparison.
    pub(super) fn apply(self, word: &AtomicU32) -> Result<bool> {
        let (operation, comparison) = ((self.0 >> 28) as c_int, ((self.0 >> 24) & 15) as c_int);
        // Both are signed and have 12 bits.
        let [operand, compared] = [8, 20].map(|shift| ((self.0 << shift) as i32) >> 20);
        let is_shift = (operation & libc::FUTEX_OP_OPARG_SHIFT) != 0;
        let operand = if is_shift { 1 << (operand & 31) } else { operand as u32 };
        let old = match operation & !libc::FUTEX_OP_OPARG_SHIFT {
            libc::FUTEX_OP_SET => word.swap(operand, Ordering::SeqCst),
            libc::FUTEX_OP_ADD => word.fetch_add(operand, Ordering::SeqCst),
            libc::FUTEX_OP_OR => word.fetch_or(operand, Ordering::SeqCst),
            libc::FUTEX_OP_ANDN => word.fetch_and(!operand, Ordering::SeqCst),
            libc::FUTEX_OP_XOR => word.fetch_xor(operand, Ordering::SeqCst),
            _ => return Err(Errno(libc::ENOSYS)),
        } as i32;
        match comparison {
            libc::FUTEX_OP_CMP_EQ => Ok(old == compared),
            libc::FUTEX_OP_CMP_NE => Ok(old != compared),
            libc::FUTEX_OP_CMP_LT => Ok(old < compared),
            libc::FUTEX_OP_CMP_LE => Ok(old <= compared),
            libc::FUTEX_OP_CMP_GT => Ok(old > compared),
            libc::FUTEX_OP_CMP_GE => Ok(old >= compared),
            _ => Err(Errno(libc::ENOSYS)),
        }
    }
}
