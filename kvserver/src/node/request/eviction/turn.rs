//! Lets one partition of the node evict at a time, so that they do not all free the same excess.
//!
//! The holder waits for its own partition, which may be stuck. So a turn expires.

use std::time::{Duration, Instant};

use squall_kvserver_frontend::sync::{Condvar, StdMutex};

#[derive(Default)]
pub(super) struct Turns {
    /// When the current turn expires.
    current: StdMutex<Option<Instant>>,
    ended: Condvar,
}

pub(super) struct Turn<'a> {
    of: &'a Turns,
    expires_at: Instant,
}

impl Turns {
    /// Waits until the current turn has ended or expired, and begins one of `length`.
    pub fn take(&self, length: Duration) -> Turn<'_> {
        let mut current = self.current.lock();
        while let Some(expires_at) = current.filter(|at| *at > Instant::now()) {
            let left = expires_at.saturating_duration_since(Instant::now());
            (current, _) =
                self.ended.wait_timeout_while(current, left, |it| *it == Some(expires_at));
        }
        Turn { of: self, expires_at: *current.insert(Instant::now() + length) }
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.of.current.lock().take_if(|expires_at| *expires_at == self.expires_at);
        self.of.ended.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expired_turn_holds_up_no_other_and_does_not_end_it() {
        let turns = Turns::default();
        let stuck = turns.take(Duration::from_millis(10));
        let next = turns.take(Duration::from_secs(3600));
        drop(stuck);
        assert_eq!(*turns.current.lock(), Some(next.expires_at));
        drop(next);
        assert_eq!(*turns.current.lock(), None);
    }
}
