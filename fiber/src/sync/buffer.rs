//! A channel's FIFO buffer. Push and pop run under the channel's lock, so they neither allocate nor
//! free: a bounded buffer is preallocated, and an unbounded one exchanges blocks with its caller.

use core::mem::MaybeUninit;
use core::ptr::{self, NonNull};
use std::collections::VecDeque;

const BLOCK_VALUES: usize = if cfg!(loom) { 2 } else { 32 };

pub(super) enum Buffer<T> {
    /// Never grows.
    Bounded(VecDeque<T>),
    Unbounded(Chain<T>),
}

impl<T> Buffer<T> {
    pub(super) fn bounded(capacity: usize) -> Self {
        Self::Bounded(VecDeque::with_capacity(capacity))
    }

    pub(super) const fn unbounded() -> Self {
        Self::Unbounded(Chain::new())
    }

    #[inline]
    pub(super) fn len(&self) -> usize {
        match self {
            Self::Bounded(values) => values.len(),
            Self::Unbounded(chain) => chain.len,
        }
    }

    /// Whether the next push needs a new block first.
    #[inline]
    pub(super) fn wants_block(&self) -> bool {
        match self {
            Self::Bounded(_) => false,
            Self::Unbounded(chain) => chain.is_tail_full() && chain.spare.is_none(),
        }
    }

    /// Returns the block if it is not needed.
    #[must_use = "a block that is not wanted must be freed without the lock"]
    pub(super) fn offer(&mut self, block: Box<Block<T>>) -> Option<Box<Block<T>>> {
        match self {
            Self::Unbounded(chain) if chain.spare.is_none() => {
                chain.spare = Some(block);
                None
            }
            _ => Some(block),
        }
    }

    /// The caller has checked for free space.
    #[inline]
    pub(super) fn push(&mut self, value: T) {
        match self {
            Self::Bounded(values) => {
                debug_assert!(values.len() < values.capacity(), "a push must not allocate");
                values.push_back(value);
            }
            Self::Unbounded(chain) => chain.push(value),
        }
    }

    /// A block that has become empty is left in `retired`, to be freed without the lock.
    #[inline]
    pub(super) fn pop(&mut self, retired: &mut Option<Box<Block<T>>>) -> Option<T> {
        match self {
            Self::Bounded(values) => values.pop_front(),
            Self::Unbounded(chain) => chain.pop(retired),
        }
    }
}

pub(super) struct Block<T> {
    values: [MaybeUninit<T>; BLOCK_VALUES],
    next: *mut Block<T>,
}

impl<T> Block<T> {
    pub(super) fn new() -> Box<Self> {
        Box::new(Self {
            values: [const { MaybeUninit::uninit() }; BLOCK_VALUES],
            next: ptr::null_mut(),
        })
    }
}

/// A linked list of blocks. Values from `head[first]` up to, not including, `tail[end]` are
/// initialised. Without a head there is no tail and no value.
pub(super) struct Chain<T> {
    head: *mut Block<T>,
    first: usize,
    tail: *mut Block<T>,
    end: usize,
    len: usize,
    /// Avoids repeated allocation when the length oscillates.
    spare: Option<Box<Block<T>>>,
}

// SAFETY: the chain owns its blocks and the values in them.
unsafe impl<T: Send> Send for Chain<T> {}

impl<T> Chain<T> {
    const fn new() -> Self {
        Self { head: ptr::null_mut(), first: 0, tail: ptr::null_mut(), end: 0, len: 0, spare: None }
    }

    fn is_tail_full(&self) -> bool {
        self.tail.is_null() || self.end == BLOCK_VALUES
    }

    fn push(&mut self, value: T) {
        if self.is_tail_full() {
            let block =
                Box::into_raw(self.spare.take().expect("a block is given before it is needed"));
            match NonNull::new(self.tail) {
                // SAFETY: the tail is a block of the list, which the chain owns.
                Some(tail) => unsafe { (*tail.as_ptr()).next = block },
                None => self.head = block,
            }
            self.tail = block;
            self.end = 0;
        }
        // SAFETY: as above; slot `end` exists and is uninitialised.
        unsafe { (&mut (*self.tail).values)[self.end].write(value) };
        self.end += 1;
        self.len += 1;
    }

    #[inline]
    fn pop(&mut self, retired: &mut Option<Box<Block<T>>>) -> Option<T> {
        if self.len == 0 { None } else { self.pop_first(retired) }
    }

    /// The chain must not be empty.
    fn pop_first(&mut self, retired: &mut Option<Box<Block<T>>>) -> Option<T> {
        // SAFETY: `head[first]` is initialised and is read once.
        let value = unsafe { (&(*self.head).values)[self.first].assume_init_read() };
        self.first += 1;
        self.len -= 1;
        if self.len == 0 {
            // The last value was in the tail, so one block is left. Reuse it from its start.
            debug_assert_eq!(self.head, self.tail);
            (self.first, self.end) = (0, 0);
        } else if self.first == BLOCK_VALUES {
            self.drop_head(retired);
        }
        Some(value)
    }

    /// All values of the head have been read, and it is not the tail.
    fn drop_head(&mut self, retired: &mut Option<Box<Block<T>>>) {
        // SAFETY: the head came from `Box::into_raw` and leaves the list here.
        let mut block = unsafe { Box::from_raw(self.head) };
        self.head = block.next;
        self.first = 0;
        block.next = ptr::null_mut();
        match self.spare {
            None => self.spare = Some(block),
            Some(_) => *retired = Some(block),
        }
    }
}

impl<T> Drop for Chain<T> {
    fn drop(&mut self) {
        // Frees all blocks but the last.
        while self.pop(&mut None).is_some() {}
        if let Some(last) = NonNull::new(self.head) {
            // SAFETY: the only block left, which came from `Box::into_raw`.
            drop(unsafe { Box::from_raw(last.as_ptr()) });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::rc::Rc;

    fn push<T>(buffer: &mut Buffer<T>, value: T) {
        if buffer.wants_block() {
            assert!(buffer.offer(Block::new()).is_none());
        }
        buffer.push(value);
    }

    #[test]
    fn keeps_the_order_across_blocks() {
        let mut buffer = Buffer::unbounded();
        let (mut written, mut read, mut freed) = (0, 0, 0);
        // Grows to several blocks and runs empty, again and again.
        for round in 0..50 {
            for _ in 0..round * 3 % 200 {
                push(&mut buffer, written);
                written += 1;
            }
            for _ in 0..round * 7 % 200 {
                let mut retired = None;
                match buffer.pop(&mut retired) {
                    Some(value) => assert_eq!(value, read),
                    None => break,
                }
                read += 1;
                freed += usize::from(retired.is_some());
            }
            assert_eq!(buffer.len(), written - read);
        }
        assert!(freed > 5, "only {freed} blocks were given back");
    }

    #[test]
    fn does_not_allocate_while_its_length_goes_up_and_down() {
        let mut buffer = Buffer::unbounded();
        push(&mut buffer, 0);
        push(&mut buffer, 0);
        for _ in 0..10 * BLOCK_VALUES {
            assert_eq!(buffer.pop(&mut None), Some(0));
            assert_eq!(buffer.pop(&mut None), Some(0));
            assert!(!buffer.wants_block());
            buffer.push(0);
            buffer.push(0);
        }
    }

    #[test]
    fn drops_what_is_left() {
        let value = Rc::new(());
        for count in [0, 1, BLOCK_VALUES, 3 * BLOCK_VALUES + 1] {
            let mut buffer = Buffer::unbounded();
            for _ in 0..count {
                push(&mut buffer, Rc::clone(&value));
            }
            buffer.pop(&mut None);
            drop(buffer);
            assert_eq!(Rc::strong_count(&value), 1);
        }
    }

    #[test]
    fn refuses_blocks_that_it_does_not_need() {
        let mut buffer = Buffer::<u8>::unbounded();
        assert!(buffer.offer(Block::new()).is_none());
        assert!(buffer.offer(Block::new()).is_some());
        assert!(Buffer::<u8>::bounded(1).offer(Block::new()).is_some());
    }
}
