//! A static table of addresses and field offsets for `tools/gdb/squall.py`, which then finds the
//! fibers of a process or core file by symbols alone. [`Table::magic`] versions the layout.

use crate::fiber::{Inner, WaitKind};
use crate::heap;
use crate::lock::Lock;
use crate::state::State;
use core::mem::offset_of;
use core::ptr;
use core::sync::atomic::{AtomicPtr, Ordering};

/// Slots that are allocated at a time.
pub(crate) const CHUNK: usize = 512;

/// Registry slots, in a linked list that a debugger can follow.
#[repr(C)]
pub(crate) struct Chunk {
    next: AtomicPtr<Chunk>,
    previous: AtomicPtr<Chunk>,
    pub(crate) slots: [AtomicPtr<Inner>; CHUNK],
}

/// Guards the links of all chunks.
static LINKS: Lock<()> = Lock::new(());

impl Chunk {
    /// Creates empty slots, listed until they are dropped.
    pub(crate) fn new() -> heap::Box<Self> {
        let empty = || AtomicPtr::new(ptr::null_mut());
        let mut chunk = heap::boxed(Self {
            next: empty(),
            previous: empty(),
            slots: [const { AtomicPtr::new(ptr::null_mut()) }; CHUNK],
        });
        let _links = LINKS.lock();
        let first = SQUALL_DEBUGGER.first_chunk.load(Ordering::Relaxed);
        chunk.next.store(first, Ordering::Relaxed);
        let this = ptr::from_mut(&mut *chunk);
        // SAFETY: a listed chunk is alive, because dropping it takes it out, under the same lock.
        if let Some(first) = unsafe { first.as_ref() } {
            first.previous.store(this, Ordering::Relaxed);
        }
        SQUALL_DEBUGGER.first_chunk.store(this, Ordering::Release);
        chunk
    }
}

impl Drop for Chunk {
    fn drop(&mut self) {
        let _links = LINKS.lock();
        let (next, previous) =
            (self.next.load(Ordering::Relaxed), self.previous.load(Ordering::Relaxed));
        // SAFETY: as in `new`.
        unsafe {
            if let Some(next) = next.as_ref() {
                next.previous.store(previous, Ordering::Relaxed);
            }
            match previous.as_ref() {
                Some(previous) => previous.next.store(next, Ordering::Relaxed),
                None => SQUALL_DEBUGGER.first_chunk.store(next, Ordering::Relaxed),
            }
        }
    }
}

/// Machine words, except for the first and last field. Offsets are in bytes.
#[repr(C)]
struct Table {
    magic: [u8; 8],
    first_chunk: AtomicPtr<Chunk>,
    chunk_next: usize,
    chunk_slots: usize,
    chunk_slot_count: usize,
    fiber_id: usize,
    /// Two words: address (0 without a name) and length.
    fiber_name: usize,
    fiber_home: usize,
    fiber_stack_bytes: usize,
    fiber_guard_end: usize,
    fiber_stack_top: usize,
    /// The registers of a suspended fiber. The stack pointer of any other is 0.
    fiber_sp: usize,
    fiber_pc: usize,
    fiber_fp: usize,
    fiber_runs: usize,
    fiber_since_ms: usize,
    /// The lowest two bits are 0 unless it waits.
    fiber_state: usize,
    /// One byte: an index into `wait_kinds`.
    fiber_wait_kind: usize,
    fiber_wait_detail: usize,
    /// Names, with a space after each.
    wait_kinds: [u8; 256],
}

#[used]
#[unsafe(no_mangle)]
static SQUALL_DEBUGGER: Table = Table {
    magic: *b"SQUALL02",
    first_chunk: AtomicPtr::new(ptr::null_mut()),
    chunk_next: offset_of!(Chunk, next),
    chunk_slots: offset_of!(Chunk, slots),
    chunk_slot_count: CHUNK,
    fiber_id: offset_of!(Inner, id),
    fiber_name: offset_of!(Inner, name),
    fiber_home: offset_of!(Inner, home),
    fiber_stack_bytes: offset_of!(Inner, stack_bytes),
    fiber_guard_end: offset_of!(Inner, guard_end),
    fiber_stack_top: offset_of!(Inner, trace.stack_top),
    fiber_sp: offset_of!(Inner, trace.sp),
    fiber_pc: offset_of!(Inner, trace.pc),
    fiber_fp: offset_of!(Inner, trace.fp),
    fiber_runs: offset_of!(Inner, trace.runs),
    fiber_since_ms: offset_of!(Inner, trace.since_ms),
    fiber_state: offset_of!(Inner, state) + State::WORD_OFFSET,
    fiber_wait_kind: offset_of!(Inner, wait_kind),
    fiber_wait_detail: offset_of!(Inner, wait_detail),
    wait_kinds: wait_kinds(),
};

const fn wait_kinds() -> [u8; 256] {
    let mut names = [0; 256];
    let list = WaitKind::NAME_LIST.as_bytes();
    names.split_at_mut(list.len()).0.copy_from_slice(list);
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kinds_of_waits_are_in_the_order_of_their_numbers() {
        for (number, kind) in WaitKind::ALL.iter().copied().enumerate() {
            assert_eq!(kind as usize, number);
            assert!(!WaitKind::NAMES[number].contains(' '));
        }
    }

    #[test]
    fn chunks_leave_the_list_from_either_end_and_from_the_middle() {
        let listed = |chunk: &Chunk| {
            let _links = LINKS.lock();
            let mut next = SQUALL_DEBUGGER.first_chunk.load(Ordering::Relaxed);
            // SAFETY: listed chunks are alive, and the lock keeps them so.
            while let Some(listed) = unsafe { next.as_ref() } {
                if ptr::eq(listed, chunk) {
                    return true;
                }
                next = listed.next.load(Ordering::Relaxed);
            }
            false
        };
        let [first, second, third] = [Chunk::new(), Chunk::new(), Chunk::new()];
        assert!(listed(&first) && listed(&second) && listed(&third));
        drop(second);
        assert!(listed(&first) && listed(&third));
        drop(third);
        assert!(listed(&first));
    }
}
