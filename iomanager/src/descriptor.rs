//! The process-wide descriptor table: registration, readiness and waiters of each descriptor.
//!
//! A descriptor is registered once, edge-triggered and for both directions, with the reactor of the
//! worker on which a fiber first waits for it. Later waits make no system call, unless many events
//! without a waiter have ended the registration, or a placed reader has moved to another worker.
//!
//! No event is lost. Each direction counts its edges. A caller reads the counter, tries its call,
//! and on EAGAIN waits until the counter differs. An edge in between has already changed it, and
//! registering a ready descriptor causes an edge.
//!
//! Reads that would fail are skipped. A short read proves that a stream socket was empty. The
//! reader records the count from before its call ([`Slot::note_drained`]). While the counter keeps
//! that value, the next reader waits without trying. This is safe because:
//! - Later data is counted later, even if the kernel merges its edge with an uncollected one. Every
//!   wait ensures a registration, which reports data that arrived without one.
//! - The end of the stream, an error and urgent data can also shorten a read. Their edges say so,
//!   and disable the shortcut for the descriptor (`Slot::on_edge`).
//! - Other readers of the socket, in any process, only remove data.
//!
//! The hooks decide which sockets and calls qualify. A stale record could match only after 2^32
//! edges between two reads.
//!
//! Readers take turns. An edge wakes one of the fibers in [`Slot::wait_in_turn`], however many
//! there are. If its call leaves the descriptor readable, it wakes the next ([`Slot::pass_turn`]).
//! A fiber that joins the queue later has found the descriptor empty, so it needs a later edge.
//!
//! Stale events are dropped. The kernel reuses descriptor numbers immediately, so the epoll token
//! includes the slot's generation. `audit.rs` finds the closes that did not call [`forget`].

use crate::reactor::{Reactor, ReactorDriver};
use crate::waiters::{Callback, Waiter, Waiters};
use core::sync::atomic::{AtomicBool, AtomicPtr, AtomicU8, AtomicU32, AtomicU64, Ordering};
use squall_fiber::lock::Lock;
use squall_fiber::{WaitKind, Wake, Waker, heap, with_current};
use std::io;
use std::os::fd::RawFd;
use std::sync::Arc;
use std::time::Instant;

/// Which way data moves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    /// Readable, or ready to accept, or closed by the peer.
    Read,
    /// Writable, or connected.
    Write,
}

impl Direction {
    pub(crate) const BOTH: [Direction; 2] = [Direction::Read, Direction::Write];

    fn wait_kind(self) -> WaitKind {
        match self {
            Direction::Read => WaitKind::Readable,
            Direction::Write => WaitKind::Writable,
        }
    }
}

#[derive(Default)]
struct State {
    /// `Some` while there are waiters. May be a closed reactor until `leave_reactor` has run.
    registered_with: Option<Arc<Reactor>>,
    waiters: [Waiters; 2],
    /// Readers of which an edge wakes only the first. A single reader is in `waiters` instead.
    queue: Option<heap::Box<heap::Queue<Waker>>>,
    /// The audit of a worker lists the slot.
    is_audited: bool,
    /// Edges that found no waiter, since the last wait.
    idle_edges: u8,
}

impl State {
    fn queue_len(&self) -> usize {
        self.queue.as_ref().map_or(0, |queue| queue.len())
    }

    fn has_waiters(&self) -> bool {
        !self.waiters.iter().all(Waiters::is_empty) || self.queue_len() > 0
    }

    /// Takes the waiters of a direction, including the queue.
    fn take_all(&mut self, direction: Direction) -> Waiters {
        let mut all = self.waiters[direction as usize].take();
        if let Some(mut queue) = self.queue.take_if(|_| direction == Direction::Read) {
            while let Some(waker) = queue.pop_front() {
                all.push(Waiter::Fiber(waker));
            }
        }
        all
    }
}

/// The state of one descriptor number.
///
/// With many descriptors, cache misses here dominate a wait. A slot is one prefetched line pair.
#[repr(align(128))]
pub struct Slot {
    fd: RawFd,
    /// Counts reuses of the number. Written under the state's lock.
    generation: AtomicU32,
    /// Written under the state's lock.
    edges: [AtomicU32; 2],
    /// The count of read edges when a read last drained the descriptor; 0 if never.
    drained_at: AtomicU32,
    /// Set by an event after which short reads prove nothing.
    has_end: AtomicBool,
    /// Set with each addition to the state's queue, and cleared when that is found empty.
    has_queue: AtomicBool,
    /// The hooks' kind of descriptor; 0 if unknown.
    note: AtomicU8,
    is_shared: AtomicBool,
    settings: AtomicU32,
    /// An epoch in the upper half, and the timeout as of that epoch in the lower.
    timeouts: [AtomicU64; 2],
    state: Lock<State>,
}

const _: () = assert!(size_of::<Slot>() == 128);

impl core::fmt::Debug for Slot {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_struct("Slot").field("fd", &self.fd).finish_non_exhaustive()
    }
}

/// Edges without a waiter that cost about as much as registering the descriptor again.
const IDLE_EDGES_MAX: u8 = 8;

const CHUNK: usize = 1024;
const CHUNKS: usize = 1024;
/// Chunks of slots, allocated on first use and never freed.
static TABLE: [AtomicPtr<Slot>; CHUNKS] = [const { AtomicPtr::new(core::ptr::null_mut()) }; CHUNKS];

/// Returns a descriptor's slot, allocating its chunk if needed. `None` outside 0..2^20.
#[inline]
pub fn slot(fd: RawFd) -> Option<&'static Slot> {
    let index = usize::try_from(fd).ok()?;
    let chunk = TABLE.get(index / CHUNK)?;
    let mut first = chunk.load(Ordering::Acquire);
    if first.is_null() {
        first = allocate_chunk(chunk, index / CHUNK * CHUNK);
    }
    // SAFETY: a chunk has CHUNK slots, is never freed, and only shared references to it exist.
    Some(unsafe { &*first.add(index % CHUNK) })
}

/// Returns a descriptor's slot if its chunk exists. Does not allocate.
pub fn known_slot(fd: RawFd) -> Option<&'static Slot> {
    let index = usize::try_from(fd).ok()?;
    let first = TABLE.get(index / CHUNK)?.load(Ordering::Acquire);
    // SAFETY: as in `slot`.
    (!first.is_null()).then(|| unsafe { &*first.add(index % CHUNK) })
}

/// Lists the numbers in `first..=last` whose slots exist.
pub fn known(first: u32, last: u32) -> impl Iterator<Item = RawFd> {
    let last = (last as usize).min(CHUNK * CHUNKS - 1);
    let first = first as usize;
    (first / CHUNK..=last / CHUNK)
        .filter(|chunk| !TABLE[*chunk].load(Ordering::Acquire).is_null())
        .flat_map(move |chunk| first.max(chunk * CHUNK)..=last.min((chunk + 1) * CHUNK - 1))
        .map(|index| index as RawFd)
}

#[cold]
fn allocate_chunk(chunk: &AtomicPtr<Slot>, first_fd: usize) -> *mut Slot {
    let mut slots = heap::collect((first_fd..first_fd + CHUNK).map(|fd| Slot {
        fd: fd as RawFd,
        generation: AtomicU32::new(0),
        edges: [AtomicU32::new(0), AtomicU32::new(0)],
        drained_at: AtomicU32::new(0),
        has_end: AtomicBool::new(false),
        has_queue: AtomicBool::new(false),
        note: AtomicU8::new(0),
        is_shared: AtomicBool::new(false),
        settings: AtomicU32::new(1),
        timeouts: [AtomicU64::new(0), AtomicU64::new(0)],
        state: Lock::new(State::default()),
    }));
    match chunk.compare_exchange(
        core::ptr::null_mut(),
        slots.as_mut_ptr(),
        Ordering::AcqRel,
        Ordering::Acquire,
    ) {
        Ok(_) => slots.leak().as_mut_ptr(),
        Err(theirs) => theirs,
    }
}

impl Slot {
    /// Returns the edge count. Read it before a call, and pass it to [`Slot::wait`] after EAGAIN.
    #[inline]
    pub fn edges(&self, direction: Direction) -> u32 {
        self.edges[direction as usize].load(Ordering::Acquire)
    }

    /// Returns how often the number was reused. Compare it after a wait: the descriptor may have
    /// been closed and reopened before the fiber ran.
    #[inline]
    pub fn generation(&self) -> u32 {
        self.generation.load(Ordering::Acquire)
    }

    /// Records that a read drained the descriptor. `seen_edges` is the count from before the read.
    #[inline]
    pub fn note_drained(&self, seen_edges: u32) {
        self.drained_at.store(seen_edges, Ordering::Relaxed);
    }

    /// Returns whether the descriptor is known to be empty. Then call [`Slot::wait`] directly.
    #[inline]
    pub fn is_drained(&self, seen_edges: u32) -> bool {
        // The load of the edges orders this: `on_edge` sets `has_end` before it counts the edge.
        self.drained_at.load(Ordering::Relaxed) == seen_edges && seen_edges != 0 && !self.has_end()
    }

    /// Returns whether an edge has reported a hang-up, an error or urgent data.
    #[inline]
    pub fn has_end(&self) -> bool {
        self.has_end.load(Ordering::Relaxed)
    }

    /// Returns the byte that the hooks store for the descriptor; 0 after [`forget`].
    #[inline]
    pub fn note(&self) -> u8 {
        self.note.load(Ordering::Relaxed)
    }

    /// Sets [`Slot::note`].
    pub fn set_note(&self, note: u8) {
        self.note.store(note, Ordering::Relaxed);
    }

    /// Returns whether the open file is known to have other descriptors; false after [`forget`].
    pub fn is_shared(&self) -> bool {
        self.is_shared.load(Ordering::Relaxed)
    }

    /// Sets [`Slot::is_shared`].
    pub fn set_shared(&self) {
        self.is_shared.store(true, Ordering::Relaxed);
    }

    /// Returns a counter that [`Slot::settings_changed`] increments.
    #[inline]
    pub fn settings(&self) -> u32 {
        self.settings.load(Ordering::Acquire)
    }

    /// Counts a change of O_NONBLOCK or a timeout.
    pub fn settings_changed(&self) {
        self.settings.fetch_add(1, Ordering::Release);
    }

    /// Returns the epoch of the last [`Slot::set_unconditional_since`]; 0 after [`forget`].
    #[inline]
    pub fn unconditional_since(&self, direction: Direction) -> u32 {
        let timeout = self.timeouts[direction as usize].load(Ordering::Relaxed);
        if timeout as u32 == 0 { (timeout >> 32) as u32 } else { 0 }
    }

    /// Records that the direction blocks without a timeout, as of the hooks' settings `epoch`.
    pub fn set_unconditional_since(&self, direction: Direction, epoch: u32) {
        self.set_timeout_ms(direction, epoch, 0);
    }

    /// Returns the timeout that was recorded for `epoch`. 0 means that the direction has none.
    #[doc(hidden)]
    #[inline]
    pub fn timeout_ms(&self, direction: Direction, epoch: u32) -> Option<u32> {
        let timeout = self.timeouts[direction as usize].load(Ordering::Relaxed);
        ((timeout >> 32) as u32 == epoch).then_some(timeout as u32)
    }

    /// Records that the direction blocks for so long, as of the hooks' settings `epoch`.
    #[doc(hidden)]
    pub fn set_timeout_ms(&self, direction: Direction, epoch: u32, timeout_ms: u32) {
        let timeout = (u64::from(epoch) << 32) | u64::from(timeout_ms);
        self.timeouts[direction as usize].store(timeout, Ordering::Relaxed);
    }

    /// Waits for an edge after `seen_edges`, the deadline, a close or an interrupt.
    ///
    /// # Errors
    /// Registration failed: `EPERM` for a regular file, `EBADF`, `ENOSPC`, `ENOSYS` if no reactor.
    ///
    /// # Panics
    /// Outside a fiber.
    ///
    /// # Blocking
    /// Suspends the fiber.
    pub fn wait(
        &self,
        direction: Direction,
        seen_edges: u32,
        deadline: Option<Instant>,
    ) -> io::Result<Wake> {
        self.wait_as(direction, seen_edges, deadline, |state, waker| {
            state.waiters[direction as usize].push(Waiter::Fiber(waker));
        })
    }

    /// Waits as [`Slot::wait`] does for reading, but an edge wakes only the longest waiter. After
    /// [`Wake::Ready`] the caller must wait again after EAGAIN, or see [`Slot::has_queue`].
    ///
    /// # Errors
    /// As [`Slot::wait`].
    ///
    /// # Panics
    /// Outside a fiber.
    ///
    /// # Blocking
    /// Suspends the fiber.
    pub fn wait_in_turn(&self, seen_edges: u32, deadline: Option<Instant>) -> io::Result<Wake> {
        self.wait_as(Direction::Read, seen_edges, deadline, |state, waker| {
            let has_queue = state.queue_len() > 0;
            match &mut state.waiters[Direction::Read as usize].first {
                first @ None if !has_queue => *first = Some(waker),
                _ => {
                    let queue = state.queue.get_or_insert_with(|| heap::boxed(heap::Queue::new()));
                    queue.push_back(waker);
                    self.has_queue.store(true, Ordering::Relaxed);
                }
            }
        })
    }

    /// Returns whether readers may wait for their turn. Then a reader that has had its turn must
    /// call [`Slot::pass_turn`], unless the descriptor is empty.
    #[inline]
    pub fn has_queue(&self) -> bool {
        // The state's lock orders this: the caller was woken after the others had joined.
        self.has_queue.load(Ordering::Relaxed)
    }

    /// Wakes the reader that has been in [`Slot::wait_in_turn`] for the longest.
    ///
    /// # Blocking
    /// Never.
    pub fn pass_turn(&self) {
        loop {
            let mut state = self.state.lock();
            let next = state.queue.as_mut().and_then(|queue| queue.pop_front());
            self.has_queue.store(state.queue_len() > 0, Ordering::Relaxed);
            drop(state);
            // A wait that has just timed out or been cancelled cannot take the turn.
            if next.is_none_or(|waker| waker.wake(Wake::Ready)) {
                return;
            }
        }
    }

    #[inline(always)]
    fn wait_as(
        &self,
        direction: Direction,
        seen_edges: u32,
        deadline: Option<Instant>,
        add: impl FnOnce(&mut State, Waker),
    ) -> io::Result<Wake> {
        with_current(|current| {
            let current = current.expect("a descriptor is waited for in a fiber");
            let wait = current.begin_interruptible_wait(direction.wait_kind(), self.fd as u64);
            match self.add_fiber(direction, Some(seen_edges), |state| add(state, wait.waker())) {
                Ok(true) => {}
                Ok(false) => {
                    wait.abandon();
                    return Ok(Wake::Ready);
                }
                Err(error) => {
                    wait.abandon();
                    return Err(error);
                }
            }
            let wake = wait.block_interruptible(deadline);
            if matches!(wake, Wake::TimedOut | Wake::Cancelled | Wake::Expired) {
                let mut state = self.state.lock();
                state.waiters[direction as usize].remove_fiber(|waker| waker.is_of(current));
                if let Some(queue) = &mut state.queue {
                    queue.remove_first(|waker| waker.is_of(current));
                }
            }
            Ok(wake)
        })
    }

    /// Adds a waker for the next edge, to wait for several descriptors. The caller then checks
    /// readiness, and removes the waker after its wait.
    ///
    /// # Errors
    /// As [`Slot::wait`].
    pub fn add_waker(&self, direction: Direction, waker: Waker) -> io::Result<()> {
        let add = |state: &mut State| state.waiters[direction as usize].push(Waiter::Fiber(waker));
        self.add_fiber(direction, None, add).map(|_| ())
    }

    /// Removes a waker that [`Slot::add_waker`] added.
    pub fn remove_waker(&self, direction: Direction, waker: &Waker) {
        self.state.lock().waiters[direction as usize].remove_fiber(|other| other.is_same(waker));
    }

    /// Registers the descriptor if needed and adds a waiter. Returns false if `seen_edges` is old.
    #[inline]
    fn add_fiber(
        &self,
        direction: Direction,
        seen_edges: Option<u32>,
        add: impl FnOnce(&mut State),
    ) -> io::Result<bool> {
        let register_and_add = || {
            let mut state = self.state.lock();
            self.register(&mut state, Reactor::current)?;
            if direction == Direction::Read && squall_fiber::placement().is_some() {
                self.follow_reader(&mut state);
            }
            if seen_edges.is_some_and(|seen| seen != self.edges(direction)) {
                return Ok(false);
            }
            add(&mut state);
            state.idle_edges = 0;
            if !state.is_audited {
                state.is_audited = self.join_audit();
            }
            Ok(true)
        };
        // Only a worker has a reactor, and the fiber cannot return to one under the lock.
        with_current(|current| match current {
            Some(current) => current.on_worker(register_and_add),
            None => register_and_add(),
        })
    }

    /// Moves the registration to the caller's worker, so that input wakes no other one. It stays
    /// with a reader that waits already. No event is lost: the new registration precedes the end of
    /// the old one, and causes an edge if the descriptor is ready.
    #[inline(never)]
    fn follow_reader(&self, state: &mut State) {
        let has_reader =
            !state.waiters[Direction::Read as usize].is_empty() || state.queue_len() > 0;
        let Some(registered) = state.registered_with.as_mut().filter(|_| !has_reader) else {
            return;
        };
        ReactorDriver::with_current(|driver| {
            let own = driver.reactor();
            // After a failure the old registration still works.
            if !Arc::ptr_eq(registered, own) && own.register(self.fd, self.generation()).is_ok() {
                core::mem::replace(registered, Arc::clone(own)).deregister(self.fd);
            }
        });
    }

    /// Returns false if the caller's worker has no reactor.
    #[cold]
    fn join_audit(&self) -> bool {
        let this = known_slot(self.fd).expect("every slot is in the table");
        ReactorDriver::with_current(|driver| driver.audit().borrow_mut().add(this)).is_some()
    }

    pub(crate) fn leave_audit(&self) {
        self.state.lock().is_audited = false;
    }

    pub(crate) fn all_edges(&self) -> [u32; 2] {
        Direction::BOTH.map(|direction| self.edges(direction))
    }

    /// Confirms the registration if there are waiters, and there was no edge after `seen_edges`.
    /// Returns whether the slot stays in the audit.
    pub(crate) fn audit(&self, seen_edges: &mut [u32; 2]) -> bool {
        let mut state = self.state.lock();
        let has_waiters = state.has_waiters();
        let is_busy = core::mem::replace(seen_edges, self.all_edges()) != *seen_edges;
        state.is_audited = has_waiters && is_busy;
        let Some(reactor) = state.registered_with.as_ref().filter(|_| has_waiters && !is_busy)
        else {
            return state.is_audited;
        };
        if !reactor.is_alive() || reactor.confirm(self.fd, self.generation()) {
            return false;
        }
        // The waiters probably mean the number's new file, so they try again instead of failing.
        self.clear_notes();
        drop(state);
        self.nudge();
        false
    }

    /// Clears what the hooks have recorded about the file.
    fn clear_notes(&self) {
        self.note.store(0, Ordering::Relaxed);
        self.drained_at.store(0, Ordering::Relaxed);
        self.has_end.store(false, Ordering::Relaxed);
        self.is_shared.store(false, Ordering::Relaxed);
        self.timeouts.iter().for_each(|timeout| timeout.store(0, Ordering::Relaxed));
    }

    /// Adds a callback for each of the directions, or none at all.
    ///
    /// # Errors
    /// `AlreadyExists` if one of the directions has a callback; as [`Slot::wait`].
    pub(crate) fn add_callbacks(
        &self,
        directions: impl Iterator<Item = Direction>,
        mut callback: impl FnMut() -> Callback,
    ) -> io::Result<()> {
        // Dropped after the lock.
        let mut callbacks: Vec<_> = directions.map(|direction| (direction, callback())).collect();
        let mut state = self.state.lock();
        if callbacks.iter().any(|(direction, _)| state.waiters[*direction as usize].has_callback())
        {
            return Err(io::Error::from(io::ErrorKind::AlreadyExists));
        }
        if let Some((_, callback)) = callbacks.first() {
            self.register(&mut state, || Some(Arc::clone(&callback.reactor)))?;
        }
        for (direction, callback) in callbacks.drain(..) {
            state.waiters[direction as usize].push(Waiter::Callback(callback));
        }
        Ok(())
    }

    #[inline]
    fn register(
        &self,
        state: &mut State,
        reactor: impl FnOnce() -> Option<Arc<Reactor>>,
    ) -> io::Result<()> {
        if state.registered_with.as_ref().is_some_and(|reactor| reactor.is_alive()) {
            return Ok(());
        }
        let reactor = reactor().ok_or_else(|| io::Error::from_raw_os_error(libc::ENOSYS))?;
        reactor.register(self.fd, self.generation())?;
        state.registered_with = Some(reactor);
        Ok(())
    }

    /// The caller holds the state's lock, so there is no other writer.
    fn count_edge(&self, direction: Direction) {
        let edges = &self.edges[direction as usize];
        edges.store(edges.load(Ordering::Relaxed).wrapping_add(1), Ordering::Release);
    }

    /// Moves the waiters off a closed reactor, which would never wake them.
    fn leave_reactor(&self, gone: &Arc<Reactor>) {
        let mut fibers = [Waiters::default(), Waiters::default()];
        let mut lost = heap::vec();
        {
            let mut state = self.state.lock();
            if state.registered_with.take_if(|reactor| Arc::ptr_eq(reactor, gone)).is_none() {
                return;
            }
            for direction in Direction::BOTH {
                let callback = state.waiters[direction as usize].take_callback();
                // Fibers retry their call and then register with their own reactor.
                fibers[direction as usize] = state.take_all(direction);
                self.count_edge(direction);
                let Some(callback) = callback else { continue };
                match self.register(&mut state, || Some(Arc::clone(&callback.reactor))) {
                    Ok(()) => state.waiters[direction as usize].push(Waiter::Callback(callback)),
                    Err(_) => lost.push(Waiter::Callback(callback)),
                }
            }
        }
        for waiters in fibers {
            waiters.fire(Wake::Ready);
        }
        for callback in lost {
            callback.fire(Wake::Closed);
        }
    }

    /// Handles an event. `is_end` is set for a hang-up, an error or urgent data.
    pub(crate) fn on_edge(&self, generation: u32, directions: [bool; 2], is_end: bool) {
        let mut fired = [Waiters::default(), Waiters::default()];
        {
            let mut state = self.state.lock();
            if self.generation() != generation {
                return;
            }
            if is_end {
                self.has_end.store(true, Ordering::Relaxed);
            }
            if !state.has_waiters() {
                self.on_idle_edge(&mut state);
            }
            for direction in Direction::BOTH {
                if directions[direction as usize] {
                    self.count_edge(direction);
                    fired[direction as usize] = state.waiters[direction as usize].take();
                }
            }
        }
        for waiters in fired {
            waiters.fire(Wake::Ready);
        }
        if directions[Direction::Read as usize] && self.has_queue() {
            self.pass_turn();
        }
    }

    /// Ends the registration of a descriptor that is busy without waits. Each of a server's threads
    /// may have an epoll instance for the same listener, and a connection is an event for all.
    #[cold]
    fn on_idle_edge(&self, state: &mut State) {
        state.idle_edges = state.idle_edges.saturating_add(1);
        if state.idle_edges > IDLE_EDGES_MAX
            && let Some(reactor) = state.registered_with.take()
        {
            reactor.deregister(self.fd);
        }
    }

    /// Ends every wait with [`Wake::Closed`] and resets the slot.
    fn forget(&self) {
        let waiters = {
            let mut state = self.state.lock();
            self.generation.store(self.generation().wrapping_add(1), Ordering::Release);
            self.clear_notes();
            if state.registered_with.is_none() {
                return;
            }
            if let Some(reactor) = state.registered_with.take() {
                // `close` is not enough: a duplicate would keep the registration alive for ever.
                reactor.deregister(self.fd);
            }
            Direction::BOTH.into_iter().for_each(|direction| self.count_edge(direction));
            Direction::BOTH.map(|direction| state.take_all(direction))
        };
        for waiters in waiters {
            waiters.fire(Wake::Closed);
        }
    }

    fn nudge(&self) {
        let mut fibers = [Waiters::default(), Waiters::default()];
        {
            let mut state = self.state.lock();
            for direction in Direction::BOTH {
                let callback = state.waiters[direction as usize].take_callback();
                fibers[direction as usize] = state.take_all(direction);
                if let Some(callback) = callback {
                    state.waiters[direction as usize].push(Waiter::Callback(callback));
                }
                self.count_edge(direction);
            }
        }
        for waiters in fibers {
            waiters.fire(Wake::Ready);
        }
    }

    pub(crate) fn take_callback(&self, direction: Direction) -> Option<Callback> {
        self.state.lock().waiters[direction as usize].take_callback()
    }
}

/// Moves all waiters off a reactor that has just closed.
pub(crate) fn leave_reactor(gone: &Arc<Reactor>) {
    for chunk in &TABLE {
        let first = chunk.load(Ordering::Acquire);
        if first.is_null() {
            continue;
        }
        // SAFETY: a chunk has CHUNK slots, is never freed, and only shared references to it exist.
        for slot in unsafe { core::slice::from_raw_parts(first, CHUNK) } {
            slot.leave_reactor(gone);
        }
    }
}

/// Resets a slot before a close or after reuse of the number. Waiters get [`Wake::Closed`].
///
/// # Blocking
/// Never.
pub fn forget(fd: RawFd) {
    if squall_fiber::is_forked_child() {
        // The child shares the parent's epoll registrations, and the parent may have held the lock.
        return;
    }
    if let Some(slot) = known_slot(fd) {
        slot.forget();
    }
}

/// Makes the waiting fibers retry, after a change for which the kernel reports no event.
///
/// # Blocking
/// Never.
pub fn nudge(fd: RawFd) {
    if let Some(slot) = known_slot(fd) {
        slot.nudge();
    }
}
