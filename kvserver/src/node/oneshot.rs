//! A oneshot channel. `std::sync::mpsc` would cost three allocations and four locks per request.

use std::sync::Arc;
use std::thread::{self, Thread};
use std::time::Instant;

use parking_lot::Mutex;

struct Shared<T> {
    state: Mutex<State<T>>,
    /// The task that created the pair.
    waiting: Thread,
}

enum State<T> {
    Empty,
    Sent(T),
    /// The sender was dropped without a value.
    Closed,
}

pub(super) struct Sender<T>(Arc<Shared<T>>);

/// Only the task that created the pair may wait on it.
pub(super) struct Receiver<T>(Arc<Shared<T>>);

pub(super) fn pair<T>() -> (Sender<T>, Receiver<T>) {
    let shared = Arc::new(Shared { state: Mutex::new(State::Empty), waiting: thread::current() });
    (Sender(Arc::clone(&shared)), Receiver(shared))
}

impl<T> Shared<T> {
    fn replace(&self, state: State<T>) -> State<T> {
        std::mem::replace(&mut *self.state.lock(), state)
    }
}

impl<T> Sender<T> {
    pub fn send(self, value: T) {
        self.0.replace(State::Sent(value));
        // `drop` wakes the receiver.
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        {
            let mut state = self.0.state.lock();
            if matches!(*state, State::Empty) {
                *state = State::Closed;
            }
        }
        self.0.waiting.unpark();
    }
}

impl<T> Receiver<T> {
    /// Blocks until the value arrives; `None` if the sender was dropped without one.
    pub fn wait(self) -> Option<T> {
        loop {
            match self.0.replace(State::Empty) {
                State::Sent(value) => return Some(value),
                State::Closed => return None,
                // Wakeups can be spurious.
                State::Empty => thread::park(),
            }
        }
    }

    /// As [`Self::wait`], but returns `None` at `deadline`.
    pub fn wait_until(self, deadline: Instant) -> Option<T> {
        while matches!(*self.0.state.lock(), State::Empty) {
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return None;
            }
            thread::park_timeout(left);
        }
        self.wait()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_arrives_before_or_during_the_wait() {
        let (sender, receiver) = pair();
        sender.send(1);
        assert_eq!(receiver.wait(), Some(1));
        let (sender, receiver) = pair();
        let other = thread::spawn(move || sender.send(2));
        assert_eq!(receiver.wait(), Some(2));
        other.join().unwrap();
    }

    #[test]
    fn a_dropped_sender_ends_the_wait() {
        let (sender, receiver) = pair::<()>();
        let other = thread::spawn(move || drop(sender));
        assert_eq!(receiver.wait(), None);
        other.join().unwrap();
    }
}
