//! The sending half of a connection, in client and server: a bounded queue and its writer task.
//!
//! Owns the order of frames, back-pressure, heartbeats and the connection's close reason.

use std::collections::VecDeque;
use std::sync::{Condvar, MutexGuard, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;

use crate::error::{CloseReason, RpcError};
use crate::frame::{HEADER_BYTES, Header, Kind};
use crate::metrics::{RpcMetrics, add};
use crate::runtime::Placement;
use crate::stream::{TimedStream, write_all};
use crate::sync::{Mutex, wait_until};

/// Up to this length, copying a body is cheaper than another slice in a vectored write.
const COPIED_BODY_BYTES_MAX: usize = 8 << 10;
/// The overhead of a queued frame: empty bodies take memory too.
pub(crate) const OUTGOING_BYTES: usize = size_of::<Outgoing>();
/// Queue capacity that remains allocated after a burst.
const FRAMES_KEPT: usize = 1_024;
/// The writer flushes at this size, even if more frames wait.
const GATHERED_BYTES_MAX: usize = 256 << 10;

#[derive(Debug)]
pub(crate) struct Outgoing {
    /// Complete but for `deadline_ms`.
    header: Header,
    body: Bytes,
    /// Converted to `deadline_ms` just before writing, so that time in the queue counts.
    deadline: Option<Instant>,
}

impl Outgoing {
    pub(crate) fn new(header: Header, body: Bytes, deadline: Option<Instant>) -> Outgoing {
        Outgoing { header, body, deadline }
    }

    fn bytes(&self) -> usize {
        OUTGOING_BYTES + self.body.len()
    }

    /// Sets the header's deadline; false when it has passed and the frame must not be sent.
    fn stamp(&mut self, now: Instant) -> bool {
        let Some(deadline) = self.deadline else { return true };
        let left = deadline.saturating_duration_since(now);
        // Rounded up: 0 on the wire means no deadline at all.
        self.header.deadline_ms =
            u32::try_from(left.as_nanos().div_ceil(1_000_000)).unwrap_or(u32::MAX);
        !left.is_zero()
    }
}

/// The position of a frame on the wire, from 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Ticket(u64);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PushError {
    Full { queued: usize, limit: usize },
    TimedOut,
    Closed(CloseReason),
}

#[derive(Debug)]
struct Queue {
    frames: VecDeque<Outgoing>,
    /// Bytes of the frames above and of those that the writer has taken and not yet written.
    bytes: usize,
    /// Frames ever queued.
    pushed: u64,
    /// Frames the writer has ever taken; those may have reached the peer.
    taken: u64,
    /// Set once connected; before, frames merely queue.
    stream: Option<TimedStream>,
    closed: bool,
    /// Avoids a notification, and its system call, when no fiber waits.
    writer_waits: bool,
    pushers_wait: usize,
    /// Where the writer should run.
    placement: Placement,
}

#[derive(Debug)]
pub(crate) struct WriteHalf {
    queue: Mutex<Queue>,
    not_empty: Condvar,
    not_full: Condvar,
    bytes_max: usize,
    reason: OnceLock<CloseReason>,
}

impl WriteHalf {
    pub(crate) fn new(bytes_max: usize) -> WriteHalf {
        let queue = Queue {
            frames: VecDeque::new(),
            bytes: 0,
            pushed: 0,
            taken: 0,
            stream: None,
            closed: false,
            writer_waits: false,
            pushers_wait: 0,
            placement: Placement::default(),
        };
        WriteHalf {
            queue: Mutex::new(queue),
            not_empty: Condvar::new(),
            not_full: Condvar::new(),
            bytes_max,
            reason: OnceLock::new(),
        }
    }

    pub(crate) fn attach(&self, stream: TimedStream) {
        let mut queue = self.queue.lock();
        // Closed while the connection was being made: `close` found no stream to end.
        if queue.closed {
            stream.shutdown();
        }
        queue.stream = Some(stream);
    }

    /// Makes the writer move before its next write.
    pub(crate) fn place_writer(&self, placement: Placement) {
        self.queue.lock().placement = placement;
    }

    /// Ends the connection. Keeps and returns the first reason.
    pub(crate) fn close(&self, reason: CloseReason) -> CloseReason {
        let reason = *self.reason.get_or_init(|| reason);
        let mut queue = self.queue.lock();
        queue.closed = true;
        if let Some(stream) = &queue.stream {
            stream.shutdown();
        }
        drop(queue);
        self.not_empty.notify_all();
        self.not_full.notify_all();
        reason
    }

    pub(crate) fn close_reason(&self) -> Option<CloseReason> {
        self.reason.get().copied()
    }

    /// Queues a frame without waiting.
    pub(crate) fn push(&self, frame: Outgoing) -> Result<Ticket, PushError> {
        let queue = self.queue.lock();
        if !self.has_space(&queue, &frame) && !queue.closed {
            return Err(PushError::Full { queued: queue.bytes, limit: self.bytes_max });
        }
        self.push_locked(queue, frame)
    }

    /// Queues a frame.
    ///
    /// # Blocking
    /// Until the queue has space, the connection closes, or `deadline` passes.
    pub(crate) fn push_wait(
        &self,
        frame: Outgoing,
        deadline: Option<Instant>,
    ) -> Result<Ticket, PushError> {
        let mut queue = self.queue.lock();
        while !self.has_space(&queue, &frame) && !queue.closed {
            queue.pushers_wait += 1;
            let (guard, expired) = wait_until(&self.not_full, queue, deadline);
            queue = guard;
            queue.pushers_wait -= 1;
            if expired {
                return Err(PushError::TimedOut);
            }
        }
        self.push_locked(queue, frame)
    }

    fn has_space(&self, queue: &Queue, frame: &Outgoing) -> bool {
        queue.bytes + frame.bytes() <= self.bytes_max
    }

    fn push_locked(
        &self,
        mut queue: MutexGuard<'_, Queue>,
        frame: Outgoing,
    ) -> Result<Ticket, PushError> {
        if queue.closed {
            // `close` sets the reason before it closes the queue.
            return Err(PushError::Closed(self.close_reason().unwrap_or(CloseReason::Local)));
        }
        let ticket = Ticket(queue.pushed);
        queue.pushed += 1;
        queue.bytes += frame.bytes();
        queue.frames.push_back(frame);
        let wake = std::mem::take(&mut queue.writer_waits);
        drop(queue);
        if wake {
            self.not_empty.notify_one();
        }
        Ok(ticket)
    }

    /// Returns whether the frame may have been sent. Final once the connection is closed.
    pub(crate) fn was_taken(&self, ticket: Ticket) -> bool {
        ticket.0 < self.queue.lock().taken
    }

    /// The writer task: writes queued frames and heartbeats. A failed write closes the connection.
    ///
    /// # Blocking
    /// Until the connection closes.
    pub(crate) fn run_writer(
        &self,
        stream: &TimedStream,
        heartbeat_interval: Duration,
        metrics: &RpcMetrics,
    ) {
        let mut frames = VecDeque::new();
        while self.take(&mut frames, heartbeat_interval) {
            if let Err(reason) = self.write(stream, &mut frames, metrics) {
                self.close(reason);
                return;
            }
        }
    }

    /// Swaps the queue, or a heartbeat if it stays empty, into `frames`. Returns false if closed.
    fn take(&self, frames: &mut VecDeque<Outgoing>, heartbeat_interval: Duration) -> bool {
        let heartbeat_at = Instant::now() + heartbeat_interval;
        let mut queue = self.queue.lock();
        while queue.frames.is_empty() && !queue.closed {
            queue.writer_waits = true;
            let (guard, expired) = wait_until(&self.not_empty, queue, Some(heartbeat_at));
            queue = guard;
            queue.writer_waits = false;
            if expired && queue.frames.is_empty() {
                let heartbeat =
                    Outgoing::new(Header::new(Kind::Heartbeat, b""), Bytes::new(), None);
                queue.bytes += heartbeat.bytes();
                queue.pushed += 1;
                queue.frames.push_back(heartbeat);
            }
        }
        if queue.closed {
            return false;
        }
        queue.taken += queue.frames.len() as u64;
        std::mem::swap(&mut queue.frames, frames);
        let placement = queue.placement;
        drop(queue);
        placement.join();
        true
    }

    fn write(
        &self,
        stream: &TimedStream,
        frames: &mut VecDeque<Outgoing>,
        metrics: &RpcMetrics,
    ) -> Result<(), CloseReason> {
        let mut now = Instant::now();
        let copied = |frame: &Outgoing| HEADER_BYTES + frame.body.len().min(COPIED_BODY_BYTES_MAX);
        let expected_bytes: usize = frames.iter().map(copied).sum();
        let mut gathered = Vec::with_capacity(expected_bytes.min(GATHERED_BYTES_MAX));
        // Queue bytes that the next write frees, including expired frames.
        let mut done = 0;
        while let Some(mut frame) = frames.pop_front() {
            done += frame.bytes();
            let in_place = frame.body.len() > COPIED_BODY_BYTES_MAX;
            if frame.stamp(now) {
                add(&metrics.frames_out, 1);
                add(&metrics.bytes_out, HEADER_BYTES + frame.body.len());
                gathered.extend_from_slice(&frame.header.encode());
                if !in_place {
                    gathered.extend_from_slice(&frame.body);
                    frame.body = Bytes::new();
                }
            } else {
                frame.body = Bytes::new();
            }
            if frames.is_empty() || gathered.len() >= GATHERED_BYTES_MAX || !frame.body.is_empty() {
                add(&metrics.writes, write_all(stream, &[&gathered, &frame.body])?);
                gathered.clear();
                drop(frame);
                self.written(std::mem::take(&mut done));
                // The write may have blocked.
                now = Instant::now();
            }
        }
        frames.shrink_to(FRAMES_KEPT);
        Ok(())
    }

    fn written(&self, bytes: usize) {
        let mut queue = self.queue.lock();
        queue.bytes -= bytes;
        if queue.pushers_wait > 0 {
            self.not_full.notify_all();
        }
    }
}

impl From<PushError> for RpcError {
    fn from(error: PushError) -> RpcError {
        match error {
            PushError::Full { queued, limit } => RpcError::Full { queued, limit },
            PushError::TimedOut => RpcError::DeadlineExceeded { sent: false },
            PushError::Closed(reason) => RpcError::disconnected(reason, false),
        }
    }
}
