//! The runtime's oneshot channel, for tasks that treat all failures alike.

use std::time::Instant;

use squall_fiber::sync::{OneshotReceiver, OneshotSender, oneshot};

pub(super) struct Sender<T>(OneshotSender<T>);

pub(super) struct Receiver<T>(OneshotReceiver<T>);

pub(super) fn pair<T>() -> (Sender<T>, Receiver<T>) {
    let (sender, receiver) = oneshot();
    (Sender(sender), Receiver(receiver))
}

impl<T> Sender<T> {
    /// Drops the value if the receiver has given up.
    pub fn send(self, value: T) {
        drop(self.0.send(value));
    }
}

impl<T> Receiver<T> {
    /// Blocks until the value arrives; `None` if the sender was dropped without one.
    pub fn wait(self) -> Option<T> {
        self.0.recv().ok()
    }

    /// As [`Self::wait`], but returns `None` at `deadline`.
    pub fn wait_until(self, deadline: Instant) -> Option<T> {
        self.0.recv_timeout(deadline.saturating_duration_since(Instant::now())).ok()
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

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
