//! Finds out what a fiber waits for, and which fiber holds that. For `cycles.rs`.
//!
//! The locks of `sync` and of pthreads record their holder. Those of std, and readers, do not. But
//! a holder's stack usually has the lock's address, for the unlock. Such a holder is a *guess*.

use crate::backtrace::Backtrace;
use crate::fiber::{Inner, WaitKind};
use crate::reference::FiberRef;
use crate::sync::Holder;
use crate::sys;
use core::ops::RangeInclusive;
use core::sync::atomic::Ordering;

/// The words of a pthread mutex and of a pthread read-write lock that have the holder's thread id.
const PTHREAD_OWNERS: [usize; 2] = [2, 6];
/// std's mutex, when it has waiters.
const STD_CONTENDED: u32 = 2;
/// The bits of std's read-write lock.
const STD_LOCKED: u32 = (1 << 30) - 1;
const STD_READERS_WAIT: u32 = 1 << 30;
const STD_WRITERS_WAIT: u32 = 1 << 31;
/// Optimized code may keep only the address of the structure that contains the lock.
const STRUCTURE_BYTES_MAX: usize = 1024;
/// The value that a lock guards begins within this distance.
const LOCK_BYTES_MAX: usize = 16;
/// Locks are usually taken near the wait.
const SEARCHED_STACK_BYTES_MAX: usize = 64 << 10;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Awaited {
    EndOf(u64),
    /// A lock of `sync`.
    Lock(usize),
    Pthread(usize),
    /// The futex looks like one of std's locks, but so can a condition variable.
    MaybeStd(usize),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Evidence {
    Record,
    /// The stack has the lock's address.
    Address,
    /// The stack has an address near the lock, or the lock is a static.
    Hint,
}

pub(super) struct Waiter {
    pub(super) fiber: FiberRef,
    pub(super) awaited: Awaited,
}

impl Awaited {
    /// `None` for a wait that no single fiber must end.
    pub(super) fn by(fiber: &Inner) -> Option<Self> {
        match fiber.waits_for() {
            (WaitKind::Join, id @ 1..) => Some(Self::EndOf(id)),
            (WaitKind::Lock, address) => Some(Self::Lock(address as usize)),
            (WaitKind::Futex, address) if fiber.is_polling() => {
                Some(Self::Pthread(address as usize))
            }
            (WaitKind::Futex, address) => Self::at_futex(address as usize),
            _ => None,
        }
    }

    fn at_futex(address: usize) -> Option<Self> {
        let is_held_with = |word: u32, flag| (word & flag) != 0 && (word & STD_LOCKED) != 0;
        let [word] = read::<u32, 1>(address)?;
        if word == STD_CONTENDED || (is_held_with(word, STD_READERS_WAIT) && word != u32::MAX) {
            return Some(Self::MaybeStd(address));
        }
        // A writer waits at the word after the lock's state.
        let lock = address.checked_sub(size_of::<u32>())?;
        is_held_with(read::<u32, 1>(lock)?[0], STD_WRITERS_WAIT).then_some(Self::MaybeStd(lock))
    }

    pub(super) fn lock(self) -> Option<usize> {
        match self {
            Self::EndOf(_) => None,
            Self::Lock(address) | Self::Pthread(address) | Self::MaybeStd(address) => Some(address),
        }
    }

    /// Returns the indices of the waiters that hold it.
    pub(super) fn holders(self, waiters: &[Waiter]) -> (Vec<usize>, Evidence) {
        let find = |is_holder: &dyn Fn(&Waiter) -> bool| -> Vec<usize> {
            (0..waiters.len()).filter(|index| is_holder(&waiters[*index])).collect()
        };
        let recorded = match self {
            Self::EndOf(id) => {
                waiters.binary_search_by_key(&id, |it| it.fiber.id).into_iter().collect()
            }
            Self::Lock(address) => match read::<usize, 1>(address) {
                Some([Holder::READERS]) => return self.guess(address, find),
                holder => find(&|waiter| Some([waiter.fiber.as_ptr().addr()]) == holder),
            },
            Self::Pthread(address) => {
                let words = read::<i32, 8>(address).unwrap_or_default();
                let is_owner = |id| PTHREAD_OWNERS.iter().any(|index| words[*index] == id);
                find(&|waiter| waiter.fiber.pseudo_thread_id().is_some_and(is_owner))
            }
            Self::MaybeStd(address) => return self.guess(address, find),
        };
        (recorded, Evidence::Record)
    }

    fn guess(
        self,
        lock: usize,
        find: impl Fn(&dyn Fn(&Waiter) -> bool) -> Vec<usize>,
    ) -> (Vec<usize>, Evidence) {
        // Each waiter for the lock has its address, and only one for another lock can be guessed.
        let is_other = |waiter: &Waiter| waiter.awaited.lock() != Some(lock);
        let exact = find(&|it| is_other(it) && has_on_stack(&it.fiber, lock..=lock));
        if !exact.is_empty() {
            return (exact, Evidence::Address);
        }
        let (near, is_static) = (lock.saturating_sub(STRUCTURE_BYTES_MAX)..=lock, is_static(lock));
        let may_hold = |it: &Waiter| is_static || has_on_stack(&it.fiber, near.clone());
        (find(&|it| is_other(it) && it.awaited.lock().is_some() && may_hold(it)), Evidence::Hint)
    }
}

impl Waiter {
    /// Whether the functions on its stack confirm that it waits for a lock. Takes long.
    pub(super) fn is_confirmed(&self, backtrace: &Backtrace) -> bool {
        let is_of_lock = |name: &str| {
            ["lock_contended", "read_contended", "write_contended"]
                .iter()
                .any(|it| name.contains(it))
        };
        !matches!(self.awaited, Awaited::MaybeStd(_))
            || backtrace.frames().iter().filter_map(|it| it.function.as_deref()).any(is_of_lock)
    }
}

/// Whether the fiber uses the lock or its value, as a holder that waits for input does. A parent
/// at the end of its scope has only lent the lock.
pub(super) fn uses_lock(fiber: &Inner, lock: usize) -> bool {
    fiber.waits_for().0 != WaitKind::Join
        && Awaited::by(fiber).and_then(Awaited::lock) != Some(lock)
        && has_on_stack(fiber, lock..=lock + LOCK_BYTES_MAX)
}

fn has_on_stack(fiber: &Inner, addresses: RangeInclusive<usize>) -> bool {
    let bytes = fiber.trace.stack_depth().min(SEARCHED_STACK_BYTES_MAX);
    let mut words = vec![0usize; bytes / size_of::<usize>()];
    copy(fiber.trace.sp.load(Ordering::Relaxed), &mut words)
        && words.iter().any(|word| addresses.contains(word))
}

fn is_static(address: usize) -> bool {
    unsafe extern "C" {
        /// Of glibc 2.35. Unlike `dladdr` it takes no lock, which a fiber could hold.
        fn _dl_find_object(address: usize, module: *mut [usize; 16]) -> libc::c_int;
    }
    // SAFETY: only fills the structure, which has at most 14 words.
    unsafe { _dl_find_object(address, &mut [0; 16]) == 0 }
}

fn read<T: Integer, const N: usize>(address: usize) -> Option<[T; N]> {
    let mut values = [T::default(); N];
    copy(address, &mut values).then_some(values)
}

/// Any bytes are a valid value.
trait Integer: Copy + Default {}
impl Integer for i32 {}
impl Integer for u32 {}
impl Integer for usize {}

/// Reads through the kernel, because the memory is gone if the wait has ended meanwhile.
fn copy<T: Integer>(address: usize, values: &mut [T]) -> bool {
    let iov_len = size_of_val(values);
    let own = libc::iovec { iov_base: values.as_mut_ptr().cast(), iov_len };
    let other = libc::iovec { iov_base: address as *mut _, iov_len };
    let arguments =
        [std::process::id().into(), &raw const own as i64, 1, &raw const other as i64, 1, 0];
    // SAFETY: fills the integers.
    unsafe { sys::raw_syscall(libc::SYS_process_vm_readv, arguments) == iov_len as i64 }
}
