//! `VecDeque::pop_front_if` for compilers before Rust 1.93. Shared with `squall-raft`.

use alloc::collections::VecDeque;

pub trait TakeFront<T> {
    /// Removes and returns the first item if it meets the condition.
    fn take_front_if(&mut self, condition: impl FnOnce(&T) -> bool) -> Option<T>;
}

impl<T> TakeFront<T> for VecDeque<T> {
    fn take_front_if(&mut self, condition: impl FnOnce(&T) -> bool) -> Option<T> {
        if condition(self.front()?) { self.pop_front() } else { None }
    }
}
