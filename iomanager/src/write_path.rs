//! Chooses who waits for a small O_DIRECT write: the ring, or the worker's thread. For `ring.rs`.
//!
//! The ring keeps the worker free, but a kernel thread completes its writes and flushes the disk's
//! cache. While other programs use every processor, that thread often waits 4 ms for one, although
//! the write takes 0.1 ms. The disk's interrupt wakes a thread in `pwrite` directly.
//!
//! So a worker whose ring is slow tries its own thread. If that is slow too, the disk is the cause,
//! and the worker keeps to the ring: other fibers must not wait for a slow disk.
//!
//! Writes that overlap keep to the ring too. There they share the flushes of the disk's cache, and
//! the worker would wait for each in turn.

use std::time::{Duration, Instant};

/// A larger write would block the worker for too long.
pub(crate) const BYTES_MAX: usize = 64 << 10;

/// The durations from which a write counts as slow.
const SLOW_IN_RING: Duration = Duration::from_micros(1500);
const SLOW_ON_WORKER: Duration = Duration::from_micros(750);
/// A slow write adds its path's penalty to the score, and this score ends the path.
const SCORE_MAX: u8 = 12;
/// A fast write subtracts 1, so the ring ends if more than a fifth of its writes are slow.
const PENALTY_IN_RING: u8 = 4;
/// A fast write clears the score: it proves a fast disk, however many others waited for a CPU.
const PENALTY_ON_WORKER: u8 = 1;
/// The slow writes that suffice to find the disk still slow.
const PROBES: u8 = 4;
/// After this time the ring gets another try.
const TIME_ON_WORKER: Duration = Duration::from_secs(2);
/// The ring stays for this time after writes have overlapped.
const TIME_AFTER_OVERLAP: Duration = Duration::from_millis(125);
/// Limits of the exponential backoff after the worker was slow too.
const BACKOFF_MIN: Duration = Duration::from_millis(125);
const BACKOFF_MAX: Duration = Duration::from_secs(32);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Path {
    Ring,
    Worker,
}

#[derive(Debug)]
pub(crate) struct PathChooser {
    path: Path,
    /// The latest end of the worker's path, or the earliest end of the ring's.
    until: Instant,
    ring_score: u8,
    /// Outlasts the path, which may see only a few writes.
    worker_score: u8,
    backoff: Duration,
}

impl PathChooser {
    pub(crate) fn new(now: Instant) -> Self {
        Self { path: Path::Ring, until: now, ring_score: 0, worker_score: 0, backoff: BACKOFF_MIN }
    }

    /// Returns the path for a write that begins now.
    pub(crate) fn choose(&mut self, now: Instant) -> Path {
        if self.path == Path::Worker && now >= self.until {
            self.path = Path::Ring;
        }
        self.path
    }

    /// Notes that a write begins while another is in the ring.
    pub(crate) fn record_overlap(&mut self, now: Instant) {
        if self.path == Path::Ring {
            self.until = self.until.max(now + TIME_AFTER_OVERLAP);
        }
    }

    /// Counts a write that has just ended.
    pub(crate) fn record(&mut self, path: Path, began: Instant, now: Instant) {
        if path != self.path {
            return;
        }
        let (score, slow, penalty) = match path {
            Path::Ring => (&mut self.ring_score, SLOW_IN_RING, PENALTY_IN_RING),
            Path::Worker => (&mut self.worker_score, SLOW_ON_WORKER, PENALTY_ON_WORKER),
        };
        *score = match path {
            _ if now - began >= slow => SCORE_MAX.min(*score + penalty),
            Path::Ring => score.saturating_sub(1),
            Path::Worker => 0,
        };
        match (path, *score) {
            (Path::Ring, SCORE_MAX) if now >= self.until => {
                (self.path, self.until, self.ring_score) = (Path::Worker, now + TIME_ON_WORKER, 0);
            }
            (Path::Worker, SCORE_MAX) => {
                (self.path, self.until) = (Path::Ring, now + self.backoff);
                self.worker_score = SCORE_MAX - PROBES * PENALTY_ON_WORKER;
                self.backoff = BACKOFF_MAX.min(2 * self.backoff);
            }
            (Path::Worker, 0) => self.backoff = BACKOFF_MIN,
            _ => {}
        }
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;

    /// Writes for 100 s, and returns the percentage of the time in which the worker was blocked.
    fn blocked_percent(mut micros: impl FnMut(Path) -> u64) -> u64 {
        let (start, mut blocked) = (Instant::now(), Duration::ZERO);
        let (mut chooser, mut now) = (PathChooser::new(start), start);
        while now - start < Duration::from_secs(100) {
            let (path, began) = (chooser.choose(now), now);
            now += Duration::from_micros(micros(path));
            chooser.record(path, began, now);
            blocked += if path == Path::Worker { now - began } else { Duration::ZERO };
        }
        blocked.as_secs()
    }

    #[test]
    fn fast_ring_keeps_the_writes_despite_outliers() {
        let mut micros = [200, 200, 200, 200, 200, 9000].into_iter().cycle();
        assert_eq!(blocked_percent(|_| micros.next().unwrap()), 0);
    }

    #[test]
    fn busy_host_moves_the_writes_to_the_worker() {
        let mut micros = [200, 4000, 4000, 9000].into_iter().cycle();
        let busy = |path| if path == Path::Ring { 4000 } else { micros.next().unwrap() };
        assert_eq!(blocked_percent(busy), 99);
    }

    #[test]
    fn writes_return_to_the_ring_when_the_host_is_idle_again() {
        let mut slow = std::iter::repeat_n(4000, 3);
        assert_eq!(blocked_percent(|_| slow.next().unwrap_or(200)), 2);
    }

    #[test]
    fn overlapping_writes_keep_to_a_slow_ring_and_a_lone_writer_leaves_it() {
        let mut now = Instant::now();
        let mut chooser = PathChooser::new(now);
        let mut write_slowly = |overlaps| {
            if overlaps {
                chooser.record_overlap(now);
            }
            let (path, began) = (chooser.choose(now), now);
            now += Duration::from_millis(4);
            chooser.record(path, began, now);
            path
        };
        assert!((0..1000).all(|_| write_slowly(true) == Path::Ring));
        assert!((0..40).any(|_| write_slowly(false) == Path::Worker));
    }

    #[test]
    fn slow_disk_hardly_blocks_the_worker() {
        for micros in [2000, 10_000] {
            assert_eq!(blocked_percent(|_| micros), 0);
        }
    }
}
