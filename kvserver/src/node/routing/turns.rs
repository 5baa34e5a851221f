//! Lets a node's transactions for the same keys run one after the other, oldest first.
//!
//! They would otherwise meet at the leaders. Each would release its locks there, and take them
//! again one by one, which about halves the rate of a busy key. Only speed depends on this file.

use std::collections::BTreeMap;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use squall_kvserver_core::command::{Batch, Call};
use squall_kvserver_core::host::paced;

/// If a queue stands still for this long, its transactions begin all the same. So the waits for a
/// lost partition do not add up.
const STANDSTILL_MAX: Duration = Duration::from_millis(500);

/// A checksum of a request's keys, in any order. A collision only causes a wait.
type Keys = u32;

#[derive(Default)]
pub(super) struct Turns(Mutex<BTreeMap<Keys, Queue>>);

#[derive(Default)]
struct Queue {
    /// Invariant: the number of its [`Turn`]s, and not 0.
    length: usize,
    /// Counts the turns that have taken less than [`STANDSTILL_MAX`].
    progress: u64,
    end_of_last: Option<mpsc::Receiver<()>>,
}

/// A place in a queue. Dropping it wakes the next one.
pub(super) struct Turn<'a> {
    turns: &'a Turns,
    keys: Keys,
    started: Instant,
    end_of_previous: Option<mpsc::Receiver<()>>,
    _end: mpsc::Sender<()>,
}

impl Turns {
    /// Returns `None` for a request that names no key.
    pub fn join(&self, request: &Batch) -> Option<Turn<'_>> {
        let keys = paced(request.all_calls().flat_map(Call::keys))
            .map(|key| crc32c::crc32c_append(request.database.into(), key))
            .reduce(u32::wrapping_add)?;
        let (sender, receiver) = mpsc::channel();
        let mut queues = self.0.lock();
        let queue = queues.entry(keys).or_default();
        queue.length += 1;
        let end_of_previous = queue.end_of_last.replace(receiver);
        Some(Turn { turns: self, keys, started: Instant::now(), end_of_previous, _end: sender })
    }
}

impl Turn<'_> {
    pub fn must_wait(&self) -> bool {
        self.end_of_previous.is_some()
    }

    pub fn wait(&mut self) {
        let Some(end) = self.end_of_previous.take() else { return };
        let progress = || self.turns.0.lock()[&self.keys].progress;
        loop {
            let before = progress();
            let has_ended = end.recv_timeout(STANDSTILL_MAX) != Err(RecvTimeoutError::Timeout);
            if has_ended || progress() == before {
                break;
            }
        }
        self.started = Instant::now();
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        let was_quick = self.started.elapsed() < STANDSTILL_MAX;
        let mut queues = self.turns.0.lock();
        let queue = queues.get_mut(&self.keys).expect("a queue outlives its turns");
        queue.length -= 1;
        queue.progress += u64::from(was_quick);
        if queue.length == 0 {
            queues.remove(&self.keys);
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn only_requests_for_the_same_keys_wait_and_not_for_ever() {
        let turns = Turns::default();
        let mut all = [["a", "b"], ["a", "c"], ["b", "a"]].map(|keys| {
            let calls = vec![Call::of("del", &keys.map(Bytes::from))];
            turns.join(&Batch { calls, ..Batch::default() }).unwrap()
        });
        assert_eq!(all.each_ref().map(Turn::must_wait), [false, false, true]);
        all[2].wait();
        drop(all);
        assert!(turns.0.lock().is_empty());
    }
}
