//! One answer from one activity to another: what a request waits for. A channel does it, too, with three allocations and four locks
//! for each request.

use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, Thread};

struct Shared<T> {
    state: Mutex<State<T>>,
    waiting: Thread,
}

enum State<T> {
    Awaited,
    Given(T),
    /// Taken, or never to come.
    Over,
}

/// Gives the answer.
pub(super) struct Sender<T>(Arc<Shared<T>>);

/// Waits for the answer. Belongs to the activity that made the pair.
pub(super) struct Receiver<T>(Arc<Shared<T>>);

/// Both ends, for an answer that the calling activity will wait for.
pub(super) fn pair<T>() -> (Sender<T>, Receiver<T>) {
    let shared = Arc::new(Shared { state: Mutex::new(State::Awaited), waiting: thread::current() });
    (Sender(Arc::clone(&shared)), Receiver(shared))
}

impl<T> Shared<T> {
    fn replace(&self, state: State<T>) -> State<T> {
        // Nothing panics while it is locked.
        std::mem::replace(&mut *self.state.lock().unwrap_or_else(PoisonError::into_inner), state)
    }
}

impl<T> Sender<T> {
    /// Never blocks. An answer that nobody waits for any more is dropped with the last end.
    pub fn send(self, answer: T) {
        self.0.replace(State::Given(answer));
        // Dropping this end wakes.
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
    /// The answer; `None` if the sender was dropped without one.
    ///
    /// # Blocking
    /// Until either.
    pub fn wait(self) -> Option<T> {
        loop {
            match self.0.replace(State::Awaited) {
                State::Given(answer) => return Some(answer),
                State::Over => return None,
                // Others may wake this activity for reasons of their own.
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
