//! A oneshot channel. `std::sync::mpsc` would cost three allocations and four locks per request.

use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, Thread};

struct Shared<T> {
    state: Mutex<State<T>>,
    waiting: Thread,
}

enum State<T> {
    Awaited,
    Given(T),
    /// The sender was dropped without a value.
    Over,
}

pub(super) struct Sender<T>(Arc<Shared<T>>);

/// Only the task that created the pair may wait on it.
pub(super) struct Receiver<T>(Arc<Shared<T>>);

pub(super) fn pair<T>() -> (Sender<T>, Receiver<T>) {
    let shared = Arc::new(Shared { state: Mutex::new(State::Awaited), waiting: thread::current() });
    (Sender(Arc::clone(&shared)), Receiver(shared))
}

impl<T> Shared<T> {
    fn replace(&self, state: State<T>) -> State<T> {
        std::mem::replace(&mut *self.state.lock().unwrap_or_else(PoisonError::into_inner), state)
    }
}

impl<T> Sender<T> {
    pub fn send(self, answer: T) {
        self.0.replace(State::Given(answer));
        // `drop` wakes the receiver.
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        {
            let mut state = self.0.state.lock().unwrap_or_else(PoisonError::into_inner);
            if matches!(*state, State::Awaited) {
                *state = State::Over;
            }
        }
        self.0.waiting.unpark();
    }
}

impl<T> Receiver<T> {
    /// Blocks until the value arrives; `None` if the sender was dropped without one.
    pub fn wait(self) -> Option<T> {
        loop {
            match self.0.replace(State::Awaited) {
                State::Given(answer) => return Some(answer),
                State::Over => return None,
                // Wakeups can be spurious.
                State::Awaited => thread::park(),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_arrives_before_or_after_somebody_waits() {
        let (sender, answer) = pair();
        sender.send(1);
        assert_eq!(answer.wait(), Some(1));
        let (sender, answer) = pair();
        let other = thread::spawn(move || sender.send(2));
        assert_eq!(answer.wait(), Some(2));
        other.join().unwrap();
    }

    #[test]
    fn a_dropped_sender_ends_the_wait() {
        let (sender, answer) = pair::<()>();
        let other = thread::spawn(move || drop(sender));
        assert_eq!(answer.wait(), None);
        other.join().unwrap();
    }
}
