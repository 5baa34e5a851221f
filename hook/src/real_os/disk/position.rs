//! Decides whether a read may move a file position in several steps.
//!
//! The kernel makes each read atomic for all who share the position. Fibers that use one descriptor
//! take a lock instead. No lock reaches duplicates, other processes or plain threads, so each of
//! those marks the slot as shared. The fibers then read it with one blocking system call.

use crate::real_os::kind::{self, Kind};
use crate::real_os::was_shared_early;
use core::sync::atomic::{AtomicBool, Ordering};
use squall_iomanager::descriptor::{self, Slot};
use std::os::fd::RawFd;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// std's mutex, because the holder may suspend. Neighbouring descriptors belong to other workers.
#[repr(align(64))]
struct PositionLock(Mutex<()>);

static LOCKS: [PositionLock; 1024] = [const { PositionLock(Mutex::new(())) }; 1024];
static HAS_FORKED: AtomicBool = AtomicBool::new(false);
/// The numbers that threads have opened, possibly before their slots existed.
static OPENED: [AtomicBool; 1024] = [const { AtomicBool::new(false) }; 1024];

#[inline]
fn acquire(fd: RawFd) -> MutexGuard<'static, ()> {
    LOCKS[fd as usize % LOCKS.len()].0.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Excludes all other readers of the position, or returns `None` if that is impossible.
#[inline]
pub(super) fn lock(fd: RawFd, slot: &Slot) -> Option<MutexGuard<'static, ()>> {
    if slot.is_shared() {
        // Another fiber may be between the steps of a read from before the slot was marked.
        wait_for_holder(fd);
        return None;
    }
    let guard = acquire(fd);
    (!slot.is_shared()).then_some(guard)
}

/// Call before a plain thread reads from any descriptor.
#[inline(always)]
pub(crate) fn note_thread(fd: RawFd) {
    if let Some(slot) = descriptor::known_slot(fd)
        && slot.note() == Kind::File as u8
        && !slot.is_shared()
    {
        share_with_thread(fd, slot);
    }
}

#[cold]
fn share_with_thread(fd: RawFd, slot: &Slot) {
    slot.set_shared();
    wait_for_holder(fd);
}

/// Waits for the end of a read that has begun, where that cannot deadlock.
#[inline(never)]
fn wait_for_holder(fd: RawFd) {
    // A handler may have interrupted the holder itself, and a forked child has lost the holder.
    let may_wait = squall_fiber::with_current(|own| own.is_none_or(|own| own.may_suspend()));
    if may_wait && !squall_fiber::is_forked_child() {
        drop(acquire(fd));
    }
}

/// Call after a plain thread has opened a file.
pub(crate) fn note_opened(fd: RawFd) {
    OPENED.get(fd as usize).inspect(|it| it.store(true, Ordering::Relaxed));
}

/// Marks a file as shared unless this process has opened it, and has not passed it on unseen.
pub(crate) fn judge_origin(fd: RawFd) {
    let Some(slot) = descriptor::known_slot(fd) else { return };
    // A hook has created the descriptor, and the slot has recorded all that happened since.
    if slot.generation() != 0 {
        return;
    }
    let may_be_inherited = OPENED.get(fd as usize).is_none_or(|it| !it.load(Ordering::Relaxed));
    if may_be_inherited || HAS_FORKED.load(Ordering::Relaxed) || was_shared_early(fd, slot) {
        slot.set_shared();
    }
}

/// Call before the start of a child process, which inherits the positions. Async-signal-safe.
#[allow(unreachable_pub, reason = "the build for fiberize exports it")]
pub extern "C" fn note_child() {
    HAS_FORKED.store(true, Ordering::Relaxed);
    descriptor::known(0, u32::MAX)
        .filter_map(descriptor::known_slot)
        .filter(|slot| matches!(kind::of(slot), None | Some(Kind::File)))
        .for_each(Slot::set_shared);
}

pub(super) fn watch_forks() {
    // SAFETY: the handler only stores. Fails only without memory; forks are then not noticed.
    unsafe { libc::pthread_atfork(Some(note_child), None, None) };
}
