//! The system calls of one simulated process.
//!
//! Every call first passes `gate`, and may yield to other fibers. It then retries on the world's
//! state, waiting between attempts, and records its result in the trace.

mod switches;
mod world;

use crate::kernel::address::Address;
use crate::kernel::disk::Inode;
use crate::kernel::net::ConnectionId;
use crate::kernel::{
    Attempt, Device, FIRST_FD, Host, HostId, Kernel, Kind, OpenFile, ProcessId, ProcessState,
    Queue, State, Stop,
};
use crate::trace::{Call, Event, digest};
use core::ffi::{c_int, c_ulong};
use core::mem::MaybeUninit;
use squall_fiber::{Current, WaitKind, Wake};
use squall_hook::{
    AddressMut, Buffer, BufferMut, Errno, FileName, Os, PollEntry, RealOs, Result, World,
};
use squall_hook_world::StateGuard;
use std::os::fd::RawFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Poll interval of a sync on a hanging disk.
const HANG: Duration = Duration::from_millis(10);
/// Linux's default, with six SYN retries.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(127);

struct WaitMode {
    kind: WaitKind,
    fd: RawFd,
    timeout: Option<Duration>,
    /// The error after a timeout.
    on_timeout: Errno,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FdKind {
    Stream,
    Datagrams,
    Counter,
    File,
    Device(Device),
}

pub(crate) struct ProcessOs {
    pub(crate) kernel: Arc<Kernel>,
    pub(crate) id: ProcessId,
    pub(crate) host: HostId,
    /// Whether the world has [`Switches`](crate::kernel::switches::Switches).
    pub(crate) has_switches: bool,
}

impl ProcessOs {
    /// Locks the state. Blocks while the process is paused, and forever once it has ended.
    fn gate(&self, current: Current<'_>) -> StateGuard<'_, State> {
        loop {
            let mut state = self.kernel.lock();
            let wait = match state.processes[self.id].state {
                ProcessState::Running => return state,
                ProcessState::Paused => {
                    let wait = current.begin_wait(WaitKind::Park, 0);
                    state.enqueue(Queue::Process(self.id), wait.waker());
                    wait
                }
                // This wait has no waker.
                ProcessState::Ended => current.begin_wait(WaitKind::Park, 0),
            };
            drop(state);
            wait.block(None);
        }
    }

    /// Begins a call. The fiber may yield here, and the process may be killed.
    fn enter(&self, current: Current<'_>, call: Call) -> StateGuard<'_, State> {
        let mut state = self.gate(current);
        if self.has_switches && state.is_last_call(self.id, call) {
            drop(state);
            self.kernel.settle(Some(self.host));
            state = self.gate(current);
        }
        let yields = state.begin_call(call);
        let ends = state.count_down(self.id, call);
        if !yields && !ends {
            return state;
        }
        drop(state);
        if !ends {
            current.yield_now();
        }
        self.gate(current)
    }

    /// Makes a call that never waits.
    fn call<T>(
        &self,
        current: Current<'_>,
        call: Call,
        about: u64,
        attempt: impl FnOnce(&mut State) -> Result<T>,
        size: impl FnOnce(&T) -> u64,
    ) -> Result<T> {
        let mut state = self.enter(current, call);
        let result = attempt(&mut state);
        self.record(&mut state, call, about, result, size)
    }

    /// Retries until there is a result or a timeout. Unlocks the state only while it waits.
    fn wait<'a, T>(
        &'a self,
        current: Current<'_>,
        mut state: StateGuard<'a, State>,
        mode: WaitMode,
        mut attempt: impl FnMut(&mut State) -> Attempt<T>,
    ) -> (StateGuard<'a, State>, Result<T>) {
        let WaitMode { kind, fd, timeout, on_timeout } = mode;
        // As on a real machine, an interrupted group gets no more input. Its event loops do.
        if let (WaitKind::Readable, Some(interrupt)) = (kind, current.region_interruption())
            && state.object(self.id, fd).is_ok_and(|object| !object.nonblocking)
        {
            drop(state);
            current.yield_now();
            return (self.gate(current), Err(Errno::of_interrupt(interrupt)));
        }
        let mut deadline = None;
        loop {
            let queue = match attempt(&mut state) {
                Ok(result) => return (state, Ok(result)),
                Err(Stop::Fail(errno)) => return (state, Err(errno)),
                Err(Stop::Wait(queue)) => queue,
            };
            deadline = deadline.or_else(|| self.clock_after(&state, 0).checked_add(timeout?));
            let wait = current.begin_wait(kind, fd as u64);
            let waker = wait.waker();
            state.enqueue(queue, waker.clone());
            drop(state);
            let wake = wait.block_interruptible(deadline);
            state = self.gate(current);
            if wake == Wake::Ready {
                continue;
            }
            state.dequeue(queue, &waker);
            let errno = match wake {
                Wake::TimedOut => on_timeout,
                Wake::Cancelled => Errno::CANCELED,
                Wake::Expired => Errno::TIMEDOUT,
                _ => Errno::BADF,
            };
            return (state, Err(errno));
        }
    }

    /// Waits on several queues: `query` returns a result or the queues. Gives `None` on timeout.
    fn wait_any<'a, T>(
        &'a self,
        current: Current<'_>,
        mut state: StateGuard<'a, State>,
        timeout: Option<Duration>,
        mut query: impl FnMut(&mut State) -> Result<core::result::Result<T, Vec<Queue>>>,
    ) -> (StateGuard<'a, State>, Result<Option<T>>) {
        let mut deadline = None;
        loop {
            let queues = match query(&mut state) {
                Ok(Ok(result)) => return (state, Ok(Some(result))),
                Ok(Err(_)) if timeout == Some(Duration::ZERO) => return (state, Ok(None)),
                Ok(Err(queues)) => queues,
                Err(errno) => return (state, Err(errno)),
            };
            deadline = deadline.or_else(|| self.clock_after(&state, 0).checked_add(timeout?));
            let wait = current.begin_wait(WaitKind::Poll, queues.len() as u64);
            let waker = wait.waker();
            for queue in &queues {
                state.enqueue(*queue, waker.clone());
            }
            drop(state);
            let wake = wait.block_interruptible(deadline);
            state = self.gate(current);
            queues.into_iter().for_each(|queue| state.dequeue(queue, &waker));
            match wake {
                Wake::Ready => {}
                Wake::TimedOut => return (state, Ok(None)),
                Wake::Cancelled => return (state, Err(Errno::CANCELED)),
                _ => return (state, Err(Errno::TIMEDOUT)),
            }
        }
    }

    fn record<T>(
        &self,
        state: &mut State,
        call: Call,
        about: u64,
        result: Result<T>,
        size: impl FnOnce(&T) -> u64,
    ) -> Result<T> {
        self.trace(state, call, about, result.as_ref().map(size).map_err(|errno| *errno));
        result
    }

    fn trace(&self, state: &mut State, call: Call, about: u64, result: Result<u64>) {
        let result = result.map_err(|errno| errno.0);
        let event = Event::Call { process: self.id, call, about, result };
        state.trace.record(state.now, &state.hosts[self.host].name, event);
    }

    fn host_of<'a>(&self, state: &'a mut State) -> &'a mut Host {
        &mut state.hosts[self.host]
    }

    /// Makes a path absolute.
    fn locate(&self, state: &mut State, path: &[u8]) -> Vec<u8> {
        let path = match (path, &state.processes[self.id].working_directory[..]) {
            ([] | [b'/', ..], _) => path.to_vec(),
            (_, b"/") => [b"/", path].concat(),
            (_, directory) => [directory, b"/", path].concat(),
        };
        let temporary = &self.kernel.temporary_directory;
        let temporary = temporary.strip_suffix(b"/").unwrap_or(temporary);
        if matches!(path.strip_prefix(temporary), Some([b'/', _, ..])) {
            // If this fails, the call fails too.
            _ = self.host_of(state).disk.provide_directory(temporary);
        }
        path
    }

    /// Returns the inode of a file or directory. Other descriptors have none.
    fn inode(&self, state: &mut State, file: FileName<'_>) -> Result<Option<Inode>> {
        match file {
            FileName::Descriptor(fd) => Ok(state.object(self.id, fd)?.kind.inode()),
            FileName::Path(path) => {
                let path = self.locate(state, path.to_bytes());
                self.host_of(state).disk.find(&path).map(Some)
            }
        }
    }

    /// Decodes a socket address.
    fn address(&self, state: &mut State, bytes: &[u8]) -> Result<Address> {
        match Address::decode(bytes) {
            Err(Errno::INVAL) if bytes.starts_with(&Address::unbound(true).encode()) => {
                Err(state.refuse(self.id, "a Unix socket with an abstract name"))
            }
            Ok(Address::Unix(path)) if state.processes[self.id].working_directory != b"/" => {
                Ok(Address::Unix(self.locate(state, &path)))
            }
            result => result,
        }
    }

    /// Returns what the host's clock shows after `nanos` of true time.
    fn clock_after(&self, state: &State, nanos: u64) -> Instant {
        self.kernel.instant(state.hosts[self.host].clock.at(state.now + nanos))
    }

    /// Sleeps in true time, unaffected by the host's clock drift.
    fn pass<'a>(
        &'a self,
        current: Current<'_>,
        state: StateGuard<'a, State>,
        time: Duration,
    ) -> StateGuard<'a, State> {
        let until = self.clock_after(&state, time.as_nanos() as u64);
        drop(state);
        current.begin_wait(WaitKind::Sleep, 0).block(Some(until));
        self.gate(current)
    }

    fn connection(&self, state: &mut State, fd: RawFd) -> Result<(ConnectionId, usize)> {
        match state.object(self.id, fd)?.kind {
            Kind::Connection { id, side } => Ok((id, side)),
            Kind::Socket { .. } | Kind::Listener { .. } => Err(Errno(libc::ENOTCONN)),
            _ => Err(Errno::NOTSOCK),
        }
    }

    fn receive_some(
        &self,
        state: &mut State,
        fd: RawFd,
        buffers: &mut [BufferMut],
        flags: i32,
    ) -> Attempt<usize> {
        let (connection, side) = self.connection(state, fd)?;
        let nonblocking =
            state.object(self.id, fd)?.nonblocking || (flags & libc::MSG_DONTWAIT) != 0;
        let end = state.end(connection, side).ok_or(Errno::BADF)?;
        let wanted: usize = buffers.iter().map(BufferMut::len).sum();
        if wanted == 0 {
            return Ok(0);
        }
        if !end.unread.is_empty() {
            let mut taken = 0;
            let (first, second) = end.unread.as_slices();
            let mut rest = [first, second];
            for buffer in buffers {
                let mut space = buffer.as_mut_slice();
                for part in &mut rest {
                    let count = fill(space, part);
                    *part = &part[count..];
                    space = &mut space[count..];
                    taken += count;
                }
            }
            if (flags & libc::MSG_PEEK) == 0 {
                end.unread.drain(..taken);
                state.bytes_read(connection, side, taken);
            }
            return Ok(taken);
        }
        if let Some(errno) = end.error.take() {
            return Err(Errno(errno).into());
        }
        if end.finished || end.read_shut || end.broken {
            return Ok(0);
        }
        Err(would_block(nonblocking, Queue::End { connection, side }))
    }

    fn receive_into(
        &self,
        current: Current<'_>,
        fd: RawFd,
        buffers: &mut [BufferMut],
        flags: i32,
    ) -> Result<usize> {
        let mut state = self.enter(current, Call::Receive);
        let timeout = state.object(self.id, fd)?.receive_timeout;
        let mode = WaitMode { kind: WaitKind::Readable, fd, timeout, on_timeout: Errno::AGAIN };
        let (mut state, result) =
            self.wait(current, state, mode, |state| self.receive_some(state, fd, buffers, flags));
        self.record(&mut state, Call::Receive, fd as u64, result, |size| *size as u64)
    }

    fn send_from(
        &self,
        current: Current<'_>,
        fd: RawFd,
        buffers: &[Buffer],
        flags: i32,
    ) -> Result<usize> {
        let mut state = self.enter(current, Call::Send);
        let timeout = state.object(self.id, fd)?.send_timeout;
        let total: usize = buffers.iter().map(Buffer::len).sum();
        let mut sent = 0_usize;
        let mut content = 0;
        let mode = WaitMode { kind: WaitKind::Writable, fd, timeout, on_timeout: Errno::AGAIN };
        let (mut state, result) = self.wait(current, state, mode, |state| {
            let (connection, side) = self.connection(state, fd)?;
            let nonblocking =
                state.object(self.id, fd)?.nonblocking || (flags & libc::MSG_DONTWAIT) != 0;
            let end = state.end(connection, side).ok_or(Errno::BADF)?;
            if let Some(errno) = end.error.take() {
                return Err(Errno(errno).into());
            }
            if end.sent_finish || end.broken {
                return Err(Errno(libc::EPIPE).into());
            }
            if end.open {
                let mut skipped = 0;
                for buffer in buffers {
                    let bytes = buffer.as_slice();
                    let from = sent.saturating_sub(skipped).min(bytes.len());
                    skipped += bytes.len();
                    let rest = &bytes[from..];
                    let count = state.send_bytes(connection, side, rest);
                    content ^= digest(&rest[..count]);
                    sent += count;
                    if count < rest.len() {
                        break;
                    }
                }
            }
            match sent {
                _ if sent == total => Ok(sent),
                0 if nonblocking => Err(Errno::AGAIN.into()),
                _ if nonblocking => Ok(sent),
                _ => Err(Stop::Wait(Queue::End { connection, side })),
            }
        });
        // A partial send takes precedence over an error.
        let result = if sent > 0 { Ok(sent) } else { result };
        self.record(&mut state, Call::Send, content, result, |size| *size as u64)
    }

    fn kind(&self, fd: RawFd) -> FdKind {
        if fd < FIRST_FD {
            return FdKind::Stream;
        }
        match self.kernel.lock().object(self.id, fd).map(|object| &object.kind) {
            Ok(Kind::Datagrams(_)) => FdKind::Datagrams,
            Ok(Kind::Counter(_)) => FdKind::Counter,
            Ok(Kind::File(_) | Kind::Directory(_)) => FdKind::File,
            Ok(Kind::Device(device)) => FdKind::Device(*device),
            _ => FdKind::Stream,
        }
    }

    /// Reads and resets an eventfd.
    fn read_counter(
        &self,
        current: Current<'_>,
        fd: RawFd,
        buffers: &mut [BufferMut],
    ) -> Result<usize> {
        let state = self.enter(current, Call::Read);
        let mode =
            WaitMode { kind: WaitKind::Readable, fd, timeout: None, on_timeout: Errno::AGAIN };
        let (mut state, result) = self.wait(current, state, mode, |state| {
            let id = state.object_id(self.id, fd)?;
            let nonblocking = state.objects[id].nonblocking;
            let counter = state.counter(self.id, fd).ok_or(Errno::BADF)?;
            match core::mem::take(&mut counter.value) {
                0 => Err(would_block(nonblocking, Queue::Object(id))),
                value => Ok(value),
            }
        });
        let value = self.record(&mut state, Call::Read, fd as u64, result, |value| *value)?;
        let buffer = buffers.first_mut().filter(|buffer| buffer.len() >= 8).ok_or(Errno::INVAL)?;
        fill(&mut buffer.as_mut_slice()[..8], &value.to_ne_bytes());
        Ok(8)
    }

    fn write_counter(&self, current: Current<'_>, fd: RawFd, buffers: &[Buffer]) -> Result<usize> {
        let word = buffers
            .first()
            .and_then(|buffer| buffer.as_slice().first_chunk::<8>())
            .ok_or(Errno::INVAL)?;
        let add = |state: &mut State| {
            let counter = state.counter(self.id, fd).ok_or(Errno::BADF)?;
            counter.value = counter.value.saturating_add(u64::from_ne_bytes(*word));
            counter.waiters.wake();
            Ok(8)
        };
        self.call(current, Call::Write, fd as u64, add, |size| *size as u64)
    }

    fn receive_datagram(
        &self,
        current: Current<'_>,
        fd: RawFd,
        buffers: &mut [BufferMut],
        flags: i32,
        from: Option<AddressMut>,
    ) -> Result<usize> {
        let mut state = self.enter(current, Call::Receive);
        let timeout = state.object(self.id, fd)?.receive_timeout;
        let mode = WaitMode { kind: WaitKind::Readable, fd, timeout, on_timeout: Errno::AGAIN };
        let (mut state, result) = self.wait(current, state, mode, |state| {
            let id = state.object_id(self.id, fd)?;
            let nonblocking = state.objects[id].nonblocking || (flags & libc::MSG_DONTWAIT) != 0;
            let socket = state.datagrams(id).ok_or(Errno::NOTSOCK)?;
            let next = match (flags & libc::MSG_PEEK) != 0 {
                true => socket.inbox.front().cloned(),
                false => socket.inbox.pop_front(),
            };
            let next = next.ok_or(would_block(nonblocking, Queue::Object(id)))?;
            // Senders may be waiting for free space.
            socket.waiters.wake();
            Ok(next)
        });
        let (sender, bytes) =
            self.record(&mut state, Call::Receive, fd as u64, result, |(_, bytes)| digest(bytes))?;
        drop(state);
        let mut rest = &bytes[..];
        for buffer in buffers {
            rest = &rest[fill(buffer.as_mut_slice(), rest)..];
        }
        if let Some(mut from) = from {
            from.set(&sender.encode());
        }
        Ok(if (flags & libc::MSG_TRUNC) != 0 { bytes.len() } else { bytes.len() - rest.len() })
    }

    fn send_datagram(
        &self,
        current: Current<'_>,
        fd: RawFd,
        buffers: &[Buffer],
        flags: i32,
        to: Option<&[u8]>,
    ) -> Result<usize> {
        let mut state = self.enter(current, Call::Send);
        let to = to.map(|to| self.address(&mut state, to)).transpose()?;
        let bytes =
            buffers.iter().flat_map(|buffer| buffer.as_slice()).copied().collect::<Vec<u8>>();
        let timeout = state.object(self.id, fd)?.send_timeout;
        let mode = WaitMode { kind: WaitKind::Writable, fd, timeout, on_timeout: Errno::AGAIN };
        let (mut state, result) = self.wait(current, state, mode, |state| {
            let id = state.object_id(self.id, fd)?;
            let nonblocking = state.objects[id].nonblocking || (flags & libc::MSG_DONTWAIT) != 0;
            let to = to.clone().map(|to| state.destination(self.host, to)).transpose()?;
            match state.send_datagram(self.host, id, &bytes, to) {
                Err(Stop::Wait(_)) if nonblocking => Err(Errno::AGAIN.into()),
                result => result,
            }
        });
        self.record(&mut state, Call::Send, digest(&bytes), result, |size| *size as u64)
    }

    fn file<'a>(&self, state: &'a mut State, fd: RawFd) -> Result<&'a mut OpenFile> {
        match &mut state.object(self.id, fd)?.kind {
            Kind::File(file) => Ok(file),
            Kind::Directory(_) => Err(Errno(libc::EISDIR)),
            _ => Err(Errno(libc::ESPIPE)),
        }
    }

    fn read_file(
        &self,
        state: &mut State,
        fd: RawFd,
        buffers: &mut [BufferMut],
        at: Option<u64>,
    ) -> Result<usize> {
        let file = *self.file(state, fd)?;
        if file.access() == libc::O_WRONLY {
            return Err(Errno::BADF);
        }
        let (start, direct) = (at.unwrap_or(file.offset) as usize, file.has(libc::O_DIRECT));
        let length = buffers.iter_mut().map(|buffer| buffer.as_mut_slice().len()).sum();
        let bytes = state.read_file(self.host, file.inode, start, length, direct)?;
        let mut taken = 0;
        for buffer in buffers {
            taken += fill(buffer.as_mut_slice(), &bytes[taken..]);
        }
        if at.is_none() {
            self.file(state, fd)?.offset += taken as u64;
        }
        Ok(taken)
    }

    /// Syncs after a write if the file has O_DSYNC.
    fn write_through(&self, current: Current<'_>, fd: RawFd) -> Result<()> {
        let is_durable = self.file(&mut self.kernel.lock(), fd)?.has(libc::O_DSYNC);
        if is_durable { self.sync_file(current, fd, true) } else { Ok(()) }
    }

    fn write_file(
        &self,
        state: &mut State,
        fd: RawFd,
        buffers: &[Buffer],
        at: Option<u64>,
    ) -> Result<usize> {
        let file @ OpenFile { inode, offset, .. } = *self.file(state, fd)?;
        if file.access() == libc::O_RDONLY {
            return Err(Errno::BADF);
        }
        if state.draw_disk_fault(state.hosts[self.host].disk.faults.write_error) {
            state.note(Some(self.host), format!("a write fails with EIO (file {inode})"));
            state.count_fault("disk write error");
            return Err(Errno(libc::EIO));
        }
        let now = state.now;
        let disk = &mut state.hosts[self.host].disk;
        let mut end = match at {
            Some(at) => at as usize,
            None if file.has(libc::O_APPEND) => disk.length(inode),
            None => offset as usize,
        };
        let start = end;
        for buffer in buffers {
            if let Err(errno) = disk.write(inode, end, buffer.as_slice(), now) {
                if end > start {
                    break;
                }
                if errno == Errno(libc::ENOSPC) {
                    state.count_fault("disk full");
                }
                return Err(errno);
            }
            end += buffer.len();
        }
        disk.pages(inode)?.written(&(start..end), file.has(libc::O_DIRECT));
        if disk.has_unsynced_rename(inode) {
            state.count_fault(crate::WRITE_AFTER_UNSYNCED_RENAME);
        }
        if at.is_none() {
            self.file(state, fd)?.offset = end as u64;
        }
        Ok(end - start)
    }
}

/// Copies as many bytes as fit, and returns the count.
fn fill(space: &mut [core::mem::MaybeUninit<u8>], bytes: &[u8]) -> usize {
    space.iter_mut().zip(bytes).for_each(|(place, byte)| _ = place.write(*byte));
    space.len().min(bytes.len())
}

fn would_block(nonblocking: bool, queue: Queue) -> Stop {
    if nonblocking { Errno::AGAIN.into() } else { Stop::Wait(queue) }
}

fn content_of(buffers: &[Buffer]) -> u64 {
    buffers.iter().fold(0, |sum, buffer| sum ^ digest(buffer.as_slice()))
}

/// Decodes a timeout. Zero means no limit.
fn decode_timeval(bytes: &[u8]) -> Result<Option<Duration>> {
    let field = |range: core::ops::Range<usize>| -> Result<u64> {
        let bytes = bytes.get(range).ok_or(Errno::INVAL)?;
        let number = i64::from_ne_bytes(bytes.try_into().map_err(|_| Errno::INVAL)?);
        u64::try_from(number).map_err(|_| Errno(libc::EDOM))
    };
    let time = Duration::from_secs(field(0..8)?) + Duration::from_micros(field(8..16)?);
    Ok((!time.is_zero()).then_some(time))
}

impl Os for ProcessOs {
    fn sleep_until(&self, current: Current<'_>, deadline: Option<Instant>) {
        let mut state = self.enter(current, Call::Sleep);
        self.trace(&mut state, Call::Sleep, 0, Ok(0));
        drop(state);
        current.begin_wait(WaitKind::Sleep, 0).block_interruptible(deadline);
        drop(self.gate(current));
    }

    fn connect(&self, current: Current<'_>, fd: RawFd, address: &[u8]) -> Result<()> {
        let mut state = self.enter(current, Call::Connect);
        let address = self.address(&mut state, address)?;
        let mut begun = false;
        let timeout = state.object(self.id, fd)?.send_timeout;
        let on_timeout = if timeout.is_some() { Errno::INPROGRESS } else { Errno::TIMEDOUT };
        let timeout = Some(timeout.unwrap_or(CONNECT_TIMEOUT));
        let mode = WaitMode { kind: WaitKind::Writable, fd, timeout, on_timeout };
        let (mut state, result) = self.wait(current, state, mode, |state| {
            let id = state.object_id(self.id, fd)?;
            match state.objects[id].kind {
                Kind::Datagrams(_) => {
                    let peer = state.destination(self.host, address.clone())?;
                    if state
                        .datagrams(id)
                        .is_some_and(|socket| !socket.unix && socket.port.is_none())
                    {
                        state.bind_udp(self.host, id, 0)?;
                    }
                    if let Some(socket) = state.datagrams(id) {
                        socket.peer = Some(peer);
                    }
                    Ok(())
                }
                Kind::Socket { .. } => {
                    let connection = state.open_connection(self.host, address.clone())?;
                    state.objects[id].kind = Kind::Connection { id: connection, side: 0 };
                    begun = true;
                    if state.objects[id].nonblocking {
                        return Err(Errno::INPROGRESS.into());
                    }
                    Err(Stop::Wait(Queue::End { connection, side: 0 }))
                }
                Kind::Connection { id: connection, side } => {
                    let nonblocking = state.objects[id].nonblocking;
                    let end = state.end(connection, side).ok_or(Errno::BADF)?;
                    match end.error.take() {
                        Some(errno) => Err(Errno(errno).into()),
                        None if end.open && begun => Ok(()),
                        None if end.open => Err(Errno(libc::EISCONN).into()),
                        None if end.broken => Err(Errno(libc::ECONNABORTED).into()),
                        None if nonblocking => Err(Errno(libc::EALREADY).into()),
                        None => Err(Stop::Wait(Queue::End { connection, side })),
                    }
                }
                Kind::Listener { .. } => Err(Errno(libc::EISCONN).into()),
                _ => Err(Errno::NOTSOCK.into()),
            }
        });
        self.record(&mut state, Call::Connect, fd as u64, result, |()| 0)
    }

    fn accept(
        &self,
        current: Current<'_>,
        fd: RawFd,
        mut peer: AddressMut,
        flags: i32,
    ) -> Result<RawFd> {
        let mut state = self.enter(current, Call::Accept);
        let timeout = state.object(self.id, fd)?.receive_timeout;
        let mode = WaitMode { kind: WaitKind::Readable, fd, timeout, on_timeout: Errno::AGAIN };
        let (mut state, result) = self.wait(current, state, mode, |state| {
            let id = state.object_id(self.id, fd)?;
            let nonblocking = state.objects[id].nonblocking;
            let Kind::Listener { listener, .. } = &mut state.objects[id].kind else {
                return Err(Errno::INVAL.into());
            };
            if listener.is_shut_down {
                return Err(Errno::INVAL.into());
            }
            let empty = would_block(nonblocking, Queue::Object(id));
            let connection = listener.backlog.pop_front().ok_or(empty)?;
            let from = state.end(connection, 0).ok_or(Errno(libc::ECONNABORTED))?.address.clone();
            let kind = Kind::Connection { id: connection, side: 1 };
            Ok((state.install(self.id, kind, (flags & libc::SOCK_NONBLOCK) != 0), from))
        });
        let (accepted, from) =
            self.record(&mut state, Call::Accept, fd as u64, result, |(fd, _)| *fd as u64)?;
        drop(state);
        peer.set(&from.encode());
        Ok(accepted)
    }

    fn receive(
        &self,
        current: Current<'_>,
        fd: RawFd,
        buffer: BufferMut,
        flags: i32,
        from: Option<AddressMut>,
    ) -> Result<usize> {
        if self.kind(fd) == FdKind::Datagrams {
            return self.receive_datagram(current, fd, &mut [buffer], flags, from);
        }
        if (flags & libc::MSG_WAITALL) == 0 {
            return self.receive_into(current, fd, &mut [buffer], flags);
        }
        Err(self.refuse(current, "recv with MSG_WAITALL"))
    }

    fn send(
        &self,
        current: Current<'_>,
        fd: RawFd,
        buffer: Buffer,
        flags: i32,
        to: Option<&[u8]>,
    ) -> Result<usize> {
        if self.kind(fd) == FdKind::Datagrams {
            return self.send_datagram(current, fd, &[buffer], flags, to);
        }
        self.send_from(current, fd, &[buffer], flags)
    }

    fn receive_message(
        &self,
        current: Current<'_>,
        _: RawFd,
        _: &mut libc::msghdr,
        _: i32,
    ) -> Result<usize> {
        Err(self.refuse(current, "recvmsg"))
    }

    fn send_message(
        &self,
        current: Current<'_>,
        _: RawFd,
        _: &libc::msghdr,
        _: i32,
    ) -> Result<usize> {
        Err(self.refuse(current, "sendmsg"))
    }

    fn read(&self, current: Current<'_>, fd: RawFd, buffers: &mut [BufferMut]) -> Result<usize> {
        if fd < FIRST_FD {
            return Err(self.refuse(current, "read from the real system"));
        }
        match self.kind(fd) {
            FdKind::Datagrams => return self.receive_datagram(current, fd, buffers, 0, None),
            FdKind::Counter => return self.read_counter(current, fd, buffers),
            FdKind::Stream => return self.receive_into(current, fd, buffers, 0),
            FdKind::Device(Device::Null) => return Ok(0),
            FdKind::Device(Device::Random) => {
                for buffer in buffers.iter_mut() {
                    self.fill_random(current, buffer.as_mut_slice());
                }
                return Ok(buffers.iter().map(BufferMut::len).sum());
            }
            FdKind::File => {}
        }
        let read = |state: &mut State| self.read_file(state, fd, buffers, None);
        self.call(current, Call::Read, fd as u64, read, |size| *size as u64)
    }

    fn write(&self, current: Current<'_>, fd: RawFd, buffers: &[Buffer]) -> Result<usize> {
        if fd < FIRST_FD {
            // Standard output and error reach the real terminal.
            return squall_hook_world::real::write(fd, buffers);
        }
        match self.kind(fd) {
            FdKind::Datagrams => return self.send_datagram(current, fd, buffers, 0, None),
            FdKind::Counter => return self.write_counter(current, fd, buffers),
            FdKind::Stream => return self.send_from(current, fd, buffers, 0),
            FdKind::Device(_) => return Ok(buffers.iter().map(Buffer::len).sum()),
            FdKind::File => {}
        }
        let write = |state: &mut State| self.write_file(state, fd, buffers, None);
        let written =
            self.call(current, Call::Write, content_of(buffers), write, |size| *size as u64)?;
        self.write_through(current, fd)?;
        Ok(written)
    }

    fn poll(
        &self,
        current: Current<'_>,
        entries: &mut [PollEntry],
        timeout: Option<Duration>,
    ) -> Result<usize> {
        let state = self.enter(current, Call::Poll);
        let (mut state, ready) = self.wait_any(current, state, timeout, |state| {
            let (mut ready, mut queues) = (0, Vec::new());
            for entry in entries.iter_mut() {
                entry.revents = 0;
                if entry.fd < 0 {
                    continue;
                }
                let (events, queue) = state.readiness(self.id, entry.fd);
                entry.revents =
                    events & (entry.events | libc::POLLERR | libc::POLLHUP | libc::POLLNVAL);
                ready += usize::from(entry.revents != 0);
                queues.extend(queue);
            }
            Ok(if ready == 0 { Err(queues) } else { Ok(ready) })
        });
        let ready = ready.map(Option::unwrap_or_default);
        self.record(&mut state, Call::Poll, entries.len() as u64, ready, |ready| *ready as u64)
    }

    fn wait_events(
        &self,
        current: Current<'_>,
        epoll: RawFd,
        events: &mut [MaybeUninit<libc::epoll_event>],
        timeout: Option<Duration>,
    ) -> Result<usize> {
        let state = self.enter(current, Call::Poll);
        let limit = events.len();
        // An event loop is not prepared for an error.
        let (mut state, result) = squall_fiber::shield(|| {
            self.wait_any(current, state, timeout, |state| {
                let (ready, queues) = state.poll_epoll(self.id, epoll, limit)?;
                Ok(if ready.is_empty() { Err(queues) } else { Ok(ready) })
            })
        });
        let result = result.map(Option::unwrap_or_default);
        let ready =
            self.record(&mut state, Call::Poll, epoll as u64, result, |ready| ready.len() as u64)?;
        for (event, (events, data)) in events.iter_mut().zip(&ready) {
            event.write(libc::epoll_event { events: *events, u64: *data });
        }
        Ok(ready.len())
    }

    fn send_file(
        &self,
        current: Current<'_>,
        _: RawFd,
        _: RawFd,
        _: Option<&mut i64>,
        _: usize,
    ) -> Result<usize> {
        // EINVAL makes std fall back to read and write.
        let _ = self.call(current, Call::Control, 0, |_| Ok(()), |()| 0);
        Err(Errno::INVAL)
    }

    fn control(
        &self,
        current: Current<'_>,
        fd: RawFd,
        command: c_int,
        argument: c_ulong,
    ) -> Result<c_int> {
        if fd < FIRST_FD {
            return RealOs.control(current, fd, command, argument);
        }
        let about = command as u64;
        let control = |state: &mut State| {
            let id = state.object_id(self.id, fd)?;
            let object = &mut state.objects[id];
            match command {
                libc::F_GETFD => Ok(libc::FD_CLOEXEC),
                libc::F_SETFD => Ok(0),
                libc::F_GETFL => {
                    Ok(libc::O_RDWR | if object.nonblocking { libc::O_NONBLOCK } else { 0 })
                }
                libc::F_SETFL => {
                    object.nonblocking = (argument as c_int & libc::O_NONBLOCK) != 0;
                    Ok(0)
                }
                libc::F_DUPFD | libc::F_DUPFD_CLOEXEC => {
                    Ok(state.assign(self.id, id, argument as RawFd))
                }
                _ => Err(state.refuse(self.id, &format!("fcntl with command {command}"))),
            }
        };
        // Only debug builds of std make this call. It must not affect scheduling or the digest.
        if command == libc::F_GETFD {
            return control(&mut self.kernel.lock());
        }
        self.call(current, Call::Control, about, control, |answer| *answer as u64)
    }

    fn close(&self, current: Current<'_>, fd: RawFd) -> Result<()> {
        if fd < FIRST_FD {
            return RealOs.close(current, fd);
        }
        self.call(current, Call::Close, fd as u64, |state| state.close(self.id, fd), |()| 0)
    }

    fn sync_file(&self, current: Current<'_>, fd: RawFd, _: bool) -> Result<()> {
        let mut state = self.enter(current, Call::Sync);
        let inode = state.object(self.id, fd)?.kind.inode().ok_or(Errno::INVAL)?;
        let (time, fails) = state.draw_sync(self.host);
        let mark = self.host_of(&mut state).disk.sync_mark(inode);
        state = self.pass(current, state, time);
        while self.host_of(&mut state).disk.faults.hangs {
            state = self.pass(current, state, HANG);
        }
        self.host_of(&mut state).disk.settle(inode, mark, !fails);
        if fails {
            state.note(Some(self.host), format!("a sync fails with EIO (file {inode})"));
            state.count_fault("disk sync error");
        }
        let result = if fails { Err(Errno(libc::EIO)) } else { Ok(()) };
        self.record(&mut state, Call::Sync, inode as u64, result, |()| 0)
    }

    fn world(&self) -> Option<&dyn World> {
        Some(self)
    }
}
