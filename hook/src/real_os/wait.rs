//! The retry loop of all calls. After EAGAIN it waits as O_NONBLOCK and the timeouts specify.
//!
//! That a descriptor blocks, and for how long, is cached per descriptor until the process
//! changes it. Duplicates share settings, and the table does not link them. So a change through a
//! shared descriptor invalidates every cache, which costs two system calls per descriptor.

use super::kind::{self, Kind};
use super::nonblock;
use super::poll::is_ready;
use crate::errno::{Errno, Result};
use core::sync::atomic::{AtomicU32, Ordering};
use squall_fiber::{Current, WaitKind, Wake};
use squall_iomanager::descriptor::{self, Direction, Slot};
use std::io;
use std::os::fd::RawFd;
use std::time::{Duration, Instant};

// Always inlined: the processor mispredicts returns soon after a system call.
#[inline(always)]
pub(crate) fn retry<T>(
    fd: RawFd,
    slot: &Slot,
    direction: Direction,
    mut attempt: impl FnMut() -> Result<T>,
) -> Result<T> {
    let mut waiting = Waiting::new(fd, slot, direction);
    loop {
        let seen_edges = slot.edges(direction);
        let is_empty = || slot.has_queue() && slot.is_drained(seen_edges);
        // After a wake-up it must try: another reader may have passed its turn without an edge.
        let is_first_read = direction == Direction::Read && waiting.deadline.is_none();
        if is_first_read && is_empty() && waiting.may_wait(slot) {
            waiting.wait_in_turn(slot, seen_edges)?;
            continue;
        }
        match attempt() {
            Err(Errno::AGAIN) if direction == Direction::Read => {
                waiting.wait_in_turn(slot, seen_edges)?;
            }
            Err(Errno::AGAIN) => waiting.wait(slot, seen_edges)?,
            result => {
                // Only a wait sets the deadline.
                if direction == Direction::Read && waiting.deadline.is_some() {
                    end_turn(fd, slot);
                }
                return result;
            }
        }
    }
}

/// Wakes the next reader if something is left for it: one edge may stand for many messages.
#[inline]
pub(crate) fn end_turn(fd: RawFd, slot: &Slot) {
    if slot.has_queue() {
        let seen_edges = slot.edges(Direction::Read);
        if is_ready(fd, Direction::Read) { slot.pass_turn() } else { slot.note_drained(seen_edges) }
    }
}

/// [`retry`] for a nonempty read whose short counts are conclusive. Skips the attempt if the
/// previous read drained the socket.
#[inline(always)]
pub(crate) fn retry_stream(
    fd: RawFd,
    slot: &Slot,
    size: usize,
    mut attempt: impl FnMut() -> Result<usize>,
) -> Result<usize> {
    let mut waiting = Waiting::new(fd, slot, Direction::Read);
    loop {
        let seen_edges = slot.edges(Direction::Read);
        // A non-blocking call must try: the reactor may not have reported new data yet.
        if slot.is_drained(seen_edges) && waiting.may_wait(slot) {
            waiting.wait(slot, seen_edges)?;
            continue;
        }
        match attempt() {
            Err(Errno::AGAIN) => waiting.wait(slot, seen_edges)?,
            Ok(count) => {
                // 0 is the end of the stream, which every later read must report too.
                if 0 < count && count < size {
                    slot.note_drained(seen_edges);
                }
                return Ok(count);
            }
            error => return error,
        }
    }
}

/// The waits of one call, which share one deadline.
pub(crate) struct Waiting {
    fd: RawFd,
    direction: Direction,
    deadline: Option<Option<Instant>>,
    /// Detects reuse of the descriptor's number.
    generation: u32,
}

impl Waiting {
    pub(crate) fn new(fd: RawFd, slot: &Slot, direction: Direction) -> Self {
        Self { fd, direction, deadline: None, generation: slot.generation() }
    }

    /// Returns the deadline that the descriptor's settings give, or `EAGAIN` if non-blocking.
    fn read_deadline(&self, slot: &Slot) -> Result<Option<Instant>> {
        // Read the epoch first, so that a concurrent change invalidates the cache.
        let epoch = epoch(slot);
        match slot.timeout_ms(self.direction, epoch) {
            Some(0) => return Ok(None),
            Some(ms) => return Ok(Some(Instant::now() + Duration::from_millis(ms.into()))),
            None => {}
        }
        if is_nonblocking(self.fd)? {
            return Err(Errno::AGAIN);
        }
        let timeout = timeout(self.fd, self.direction);
        if let Some(ms) = whole_ms(timeout.unwrap_or_default()) {
            slot.set_timeout_ms(self.direction, epoch, ms);
        }
        Ok(timeout.map(|timeout| Instant::now() + timeout))
    }

    #[inline(never)]
    pub(crate) fn may_wait(&mut self, slot: &Slot) -> bool {
        if self.deadline.is_none() {
            self.deadline = self.read_deadline(slot).ok();
        }
        self.deadline.is_some()
    }

    /// Calls [`wait_for_edge`]. Fails with `EAGAIN` if the descriptor is non-blocking or times out.
    #[inline(never)]
    pub(crate) fn wait(&mut self, slot: &Slot, seen_edges: u32) -> Result<()> {
        let deadline = self.next_deadline(slot)?;
        wait_for_edge(slot, self.direction, seen_edges, self.generation, deadline, Errno::AGAIN)
    }

    /// As [`Waiting::wait`], but calls [`wait_for_turn`].
    #[inline(never)]
    fn wait_in_turn(&mut self, slot: &Slot, seen_edges: u32) -> Result<()> {
        let deadline = self.next_deadline(slot)?;
        wait_for_turn(slot, seen_edges, self.generation, deadline, Errno::AGAIN)
    }

    #[inline(always)]
    fn next_deadline(&mut self, slot: &Slot) -> Result<Option<Instant>> {
        Ok(match self.deadline {
            // The kernel checks a pipe's O_NONBLOCK before every wait, and others once per call.
            Some(deadline) if !matches!(kind::of(slot), Some(Kind::NoWait | Kind::PollFirst)) => {
                deadline
            }
            _ => *self.deadline.insert(self.read_deadline(slot)?),
        })
    }
}

/// Waits for an edge of the descriptor that had the slot in `generation`. Fails with `on_timeout`
/// at the deadline, `EBADF` if it was closed, `ECANCELED` or `ETIMEDOUT` if interrupted.
#[inline(always)]
pub(crate) fn wait_for_edge(
    slot: &Slot,
    direction: Direction,
    seen_edges: u32,
    generation: u32,
    deadline: Option<Instant>,
    on_timeout: Errno,
) -> Result<()> {
    outcome(slot.wait(direction, seen_edges, deadline), slot, generation, on_timeout)
}

/// As [`wait_for_edge`], but an edge wakes one reader. That must wait again or call [`end_turn`].
#[inline(always)]
pub(crate) fn wait_for_turn(
    slot: &Slot,
    seen_edges: u32,
    generation: u32,
    deadline: Option<Instant>,
    on_timeout: Errno,
) -> Result<()> {
    outcome(slot.wait_in_turn(seen_edges, deadline), slot, generation, on_timeout)
}

#[inline(always)]
fn outcome(wake: io::Result<Wake>, slot: &Slot, generation: u32, on_timeout: Errno) -> Result<()> {
    match wake {
        // The number may have been reused since the wake-up.
        Ok(Wake::Ready) if slot.generation() == generation => Ok(()),
        Ok(Wake::Ready | Wake::Closed) => Err(Errno::BADF),
        Ok(Wake::TimedOut) => Err(on_timeout),
        Ok(Wake::Cancelled) => Err(Errno::CANCELED),
        Ok(Wake::Expired) => Err(Errno::TIMEDOUT),
        Err(error) => Err(Errno(error.raw_os_error().unwrap_or(libc::EIO))),
    }
}

/// Exponential backoff for calls that have no readiness event.
pub(crate) struct Backoff {
    next: Duration,
    longest: Duration,
}

impl Backoff {
    pub(crate) fn up_to(longest: Duration) -> Self {
        Self { next: Duration::from_millis(1).min(longest), longest }
    }

    /// # Errors
    /// `EAGAIN` if `deadline` has passed; `ECANCELED` or `ETIMEDOUT` if the fiber was interrupted.
    pub(crate) fn sleep(&mut self, current: Current<'_>, deadline: Option<Instant>) -> Result<()> {
        let now = Instant::now();
        if deadline.is_some_and(|deadline| deadline <= now) {
            return Err(Errno::AGAIN);
        }
        let end = deadline.map_or(now + self.next, |deadline| deadline.min(now + self.next));
        self.next = (self.next * 2).min(self.longest);
        match current.begin_interruptible_wait(WaitKind::Sleep, 0).block_interruptible(Some(end)) {
            Wake::Cancelled => Err(Errno::CANCELED),
            Wake::Expired => Err(Errno::TIMEDOUT),
            Wake::Ready | Wake::TimedOut | Wake::Closed => Ok(()),
        }
    }
}

/// Most calls on the blocking pool cannot be interrupted, so an interrupted fiber starts none.
pub(crate) fn refuse_if_interrupted(current: Current<'_>) -> Result<()> {
    current.interruption().map_or(Ok(()), |interrupt| Err(Errno::of_interrupt(interrupt)))
}

/// Counts the changes of O_NONBLOCK or a timeout that may affect any descriptor.
static SETTINGS_EPOCH: AtomicU32 = AtomicU32::new(1);

/// Both counters only grow, so their sum changes whenever one does.
#[inline]
fn epoch(slot: &Slot) -> u32 {
    SETTINGS_EPOCH.load(Ordering::Acquire).wrapping_add(slot.settings())
}

/// Call for a new blocking connection, which has the receive timeout of its listener.
pub(super) fn inherit_settings(listener: &Slot, connection: &Slot) {
    let since = epoch(connection);
    if listener.unconditional_since(Direction::Read) == epoch(listener) {
        connection.set_unconditional_since(Direction::Read, since);
    }
}

/// Call after O_NONBLOCK or a timeout has changed.
pub(crate) fn settings_changed(fd: RawFd) {
    match descriptor::known_slot(fd) {
        Some(slot) if !slot.is_shared() && !super::was_shared_early(fd, slot) => {
            slot.settings_changed();
        }
        _ => {
            SETTINGS_EPOCH.fetch_add(1, Ordering::Release);
        }
    }
}

/// Calls `set`, which sets the direction's timeout and returns it if it has succeeded. Updates the
/// cache instead of invalidating it, because many programs set a timeout before each call.
pub(crate) fn change_timeout(
    fd: RawFd,
    changed: Direction,
    set: impl FnOnce() -> Option<Duration>,
) {
    let known = descriptor::known_slot(fd).map(|slot| (slot, epoch(slot)));
    let new = set().and_then(whole_ms);
    settings_changed(fd);
    // Of two changes that overlap, the one that is counted later invalidates the cache.
    let Some((slot, before)) = known else { return };
    for direction in [Direction::Read, Direction::Write] {
        if let Some(old) = slot.timeout_ms(direction, before)
            && let Some(ms) = if direction == changed { new } else { Some(old) }
            && epoch(slot) == before.wrapping_add(1)
        {
            slot.set_timeout_ms(direction, before.wrapping_add(1), ms);
        }
    }
}

/// Rounds up, as the kernel does to its ticks.
fn whole_ms(timeout: Duration) -> Option<u32> {
    timeout.as_micros().div_ceil(1000).try_into().ok()
}

pub(crate) fn is_nonblocking(fd: RawFd) -> Result<bool> {
    Ok((nonblock::flags(fd)? & libc::O_NONBLOCK) != 0)
}

/// SO_RCVTIMEO or SO_SNDTIMEO; `None` if not set or not a socket.
pub(crate) fn timeout(fd: RawFd, direction: Direction) -> Option<Duration> {
    let option = match direction {
        Direction::Read => libc::SO_RCVTIMEO,
        Direction::Write => libc::SO_SNDTIMEO,
    };
    // SAFETY: any bytes are a valid `timeval`.
    let value: libc::timeval = unsafe { kind::typed_option(fd, option) }.ok()?;
    let set = (value.tv_sec, value.tv_usec) != (0, 0);
    set.then(|| Duration::new(value.tv_sec as u64, value.tv_usec as u32 * 1000))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::real_os::note_shared;

    /// Each reactor duplicates its epoll instance, usually before the first slot exists.
    #[test]
    fn early_duplicate_affects_only_changes_through_its_own_number() {
        let [duplicate, changed, other] = [500_000, 500_001, 500_002];
        note_shared(duplicate);
        let other = descriptor::slot(other).unwrap();
        let before = epoch(other);
        settings_changed(changed);
        assert_eq!(epoch(other), before);
        settings_changed(duplicate);
        assert_ne!(epoch(other), before);
    }
}
