//! The calls that are hooked only in a simulation: clocks, randomness, name resolution, and the
//! management of files and sockets. `os.rs` has the calls that move data and wait.

use super::{FdKind, ProcessOs, WaitMode, content_of, decode_timeval, fill};
use crate::kernel::address::Address;
use crate::kernel::datagrams::Datagrams;
use crate::kernel::epoll::{Counter, Epoll};
use crate::kernel::{Device, Kind, OpenFile, ProcessState, State, Thread};
use crate::trace::{Call, digest};
use core::ffi::{CStr, c_int};
use core::mem::MaybeUninit;
use core::sync::atomic::AtomicU32;
use squall_fiber::{Builder, Current, WaitKind};
use squall_hook::{
    AddressMut, Buffer, BufferMut, DirectoryEntry, Errno, FileName, FileStatus, Result, World,
};
use squall_hook_world::{real, traps};
use std::ffi::CString;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::RawFd;
use std::time::{Duration, Instant};

/// The permissions that a new file or directory does not get.
const UMASK: u32 = 0o022;

/// Summarises the argument of a call for the trace.
fn about(file: FileName<'_>) -> u64 {
    match file {
        FileName::Path(path) => digest(path.to_bytes()),
        FileName::Descriptor(fd) => fd as u64,
    }
}

impl World for ProcessOs {
    /// Never yields: callers may hold a raw lock.
    fn clock(&self, _: Current<'_>, clock: libc::clockid_t) -> Duration {
        let mut state = self.kernel.lock();
        state.begin_reading();
        match clock {
            libc::CLOCK_REALTIME | libc::CLOCK_REALTIME_COARSE | libc::CLOCK_TAI => {
                state.wall_clock(self.host)
            }
            _ => state.monotonic(self.host),
        }
    }

    fn true_time(&self, deadline: Instant) -> Instant {
        self.kernel.true_time(self.host, deadline)
    }

    fn has_waited(&self, current: Current<'_>) {
        // A preempted fiber runs until its next call: it may hold a lock that all programs share.
        if !self.is_preempted(current) {
            drop(self.gate(current));
        }
    }

    fn fill_random(&self, _: Current<'_>, buffer: &mut [MaybeUninit<u8>]) {
        let mut state = self.kernel.lock();
        for chunk in buffer.chunks_mut(8) {
            let bytes = state.processes[self.id].random.bits().to_ne_bytes();
            fill(chunk, &bytes);
        }
        self.trace(&mut state, Call::Random, buffer.len() as u64, Ok(0));
    }

    fn process_id(&self, _: Current<'_>) -> i32 {
        crate::kernel::process_number(self.id)
    }

    fn resolve(&self, current: Current<'_>, name: &CStr) -> Option<IpAddr> {
        let wanted = name.to_bytes();
        let resolve = |state: &mut State| {
            if wanted == b"localhost" {
                return Ok(Ipv4Addr::LOCALHOST);
            }
            let host = state.hosts.iter().find(|host| host.name.as_bytes() == wanted);
            host.map(|host| host.ip).ok_or(Errno(libc::ENOENT))
        };
        let address = self
            .call(current, Call::Resolve, digest(wanted), resolve, |ip| u64::from(ip.to_bits()));
        address.ok().map(IpAddr::V4)
    }

    fn socket(&self, current: Current<'_>, domain: c_int, kind: c_int, _: c_int) -> Result<RawFd> {
        let make = |state: &mut State| {
            let unix = match domain {
                libc::AF_INET => false,
                libc::AF_UNIX => true,
                _ => return Err(Errno(libc::EAFNOSUPPORT)),
            };
            let nonblocking = (kind & libc::SOCK_NONBLOCK) != 0;
            let kind = match kind & !(libc::SOCK_CLOEXEC | libc::SOCK_NONBLOCK) {
                libc::SOCK_STREAM => Kind::Socket { unix, bound: None },
                libc::SOCK_DGRAM => Kind::Datagrams(Datagrams::new(unix)),
                _ => return Err(Errno(libc::EPROTONOSUPPORT)),
            };
            Ok(state.install(self.id, kind, nonblocking))
        };
        self.call(current, Call::Socket, kind as u64, make, |fd| *fd as u64)
    }

    fn socket_pair(
        &self,
        current: Current<'_>,
        domain: c_int,
        kind: c_int,
        _: c_int,
    ) -> Result<[RawFd; 2]> {
        let make = |state: &mut State| {
            let datagrams = match kind & !(libc::SOCK_CLOEXEC | libc::SOCK_NONBLOCK) {
                _ if domain != libc::AF_UNIX => return Err(Errno(libc::EOPNOTSUPP)),
                libc::SOCK_STREAM => false,
                libc::SOCK_DGRAM => true,
                _ => return Err(Errno(libc::EPROTONOSUPPORT)),
            };
            Ok(state.pair(self.id, datagrams, (kind & libc::SOCK_NONBLOCK) != 0))
        };
        self.call(current, Call::Socket, kind as u64, make, |[fd, _]| *fd as u64)
    }

    fn bind(&self, current: Current<'_>, fd: RawFd, address: &[u8]) -> Result<()> {
        let bind = |state: &mut State| {
            let address = self.address(state, address)?;
            state.bind(self.id, fd, address)
        };
        self.call(current, Call::Bind, fd as u64, bind, |()| 0)
    }

    fn create_epoll(&self, current: Current<'_>, _: c_int) -> Result<RawFd> {
        let make =
            |state: &mut State| Ok(state.install(self.id, Kind::Epoll(Epoll::default()), false));
        self.call(current, Call::Socket, 0, make, |fd| *fd as u64)
    }

    fn control_epoll(
        &self,
        current: Current<'_>,
        epoll: RawFd,
        operation: c_int,
        fd: RawFd,
        event: Option<libc::epoll_event>,
    ) -> Result<()> {
        let wanted = event.map(|event| (event.events, event.u64));
        let control =
            |state: &mut State| state.control_epoll(self.id, epoll, operation, fd, wanted);
        self.call(current, Call::Control, fd as u64, control, |()| 0)
    }

    fn create_counter(&self, current: Current<'_>, value: u32, flags: c_int) -> Result<RawFd> {
        if (flags & libc::EFD_SEMAPHORE) != 0 {
            return Err(self.refuse(current, "eventfd as a semaphore"));
        }
        let counter = Counter { value: value.into(), ..Counter::default() };
        let nonblocking = (flags & libc::EFD_NONBLOCK) != 0;
        let make =
            |state: &mut State| Ok(state.install(self.id, Kind::Counter(counter), nonblocking));
        self.call(current, Call::Socket, 0, make, |fd| *fd as u64)
    }

    fn listen(&self, current: Current<'_>, fd: RawFd, backlog: c_int) -> Result<()> {
        let listen = |state: &mut State| state.listen(self.id, fd, backlog);
        self.call(current, Call::Listen, fd as u64, listen, |()| 0)
    }

    fn shutdown(&self, current: Current<'_>, fd: RawFd, how: c_int) -> Result<()> {
        let shut = |state: &mut State| {
            if let Kind::Listener { listener, .. } = &mut state.object(self.id, fd)?.kind {
                listener.is_shut_down |= how != libc::SHUT_WR;
                listener.waiters.wake();
                return Ok(());
            }
            let (connection, side) = self.connection(state, fd)?;
            let end = state.end(connection, side).ok_or(Errno::BADF)?;
            if !end.open {
                return Err(Errno(libc::ENOTCONN));
            }
            if how != libc::SHUT_WR {
                end.read_shut = true;
                end.wake();
            }
            if how != libc::SHUT_RD {
                state.finish_sending(connection, side);
            }
            Ok(())
        };
        self.call(current, Call::Shutdown, how as u64, shut, |()| 0)
    }

    fn own_address(&self, current: Current<'_>, fd: RawFd, mut address: AddressMut) -> Result<()> {
        let query = |state: &mut State| match &state.object(self.id, fd)?.kind {
            Kind::Socket { unix, bound } => Ok(bound.clone().unwrap_or(Address::unbound(*unix))),
            Kind::Listener { address, .. } => Ok(address.clone()),
            Kind::Datagrams(socket) => Ok(socket.address.clone()),
            Kind::Connection { id, side } => {
                let (id, side) = (*id, *side);
                state.end(id, side).map(|end| end.address.clone()).ok_or(Errno::BADF)
            }
            _ => Err(Errno::NOTSOCK),
        };
        let own = self.call(current, Call::Peer, fd as u64, query, |_| 0)?;
        address.set(&own.encode());
        Ok(())
    }

    fn peer_address(&self, current: Current<'_>, fd: RawFd, mut address: AddressMut) -> Result<()> {
        let query = |state: &mut State| {
            if let Kind::Datagrams(socket) = &state.object(self.id, fd)?.kind {
                let peer = socket.peer.as_ref().ok_or(Errno(libc::ENOTCONN))?;
                return Ok(peer.address.clone());
            }
            let (connection, side) = self.connection(state, fd)?;
            let is_open = state.end(connection, side).is_some_and(|end| end.open);
            if !is_open {
                return Err(Errno(libc::ENOTCONN));
            }
            state
                .end(connection, 1 - side)
                .map(|end| end.address.clone())
                .ok_or(Errno(libc::ENOTCONN))
        };
        let peer = self.call(current, Call::Peer, fd as u64, query, |_| 0)?;
        address.set(&peer.encode());
        Ok(())
    }

    fn get_option(
        &self,
        current: Current<'_>,
        fd: RawFd,
        level: c_int,
        option: c_int,
        mut value: BufferMut,
    ) -> Result<usize> {
        let query = |state: &mut State| {
            let object = state.object(self.id, fd)?;
            let timeout = match (level, option) {
                (libc::SOL_SOCKET, libc::SO_RCVTIMEO) => Some(object.receive_timeout),
                (libc::SOL_SOCKET, libc::SO_SNDTIMEO) => Some(object.send_timeout),
                _ => None,
            };
            if let Some(timeout) = timeout {
                let timeout = timeout.unwrap_or_default();
                let mut bytes = [0; 16];
                bytes[..8].copy_from_slice(&(timeout.as_secs() as i64).to_ne_bytes());
                bytes[8..].copy_from_slice(&i64::from(timeout.subsec_micros()).to_ne_bytes());
                return Ok(fill(value.as_mut_slice(), &bytes));
            }
            let number = match (level, option, &object.kind) {
                (libc::SOL_SOCKET, libc::SO_ERROR, Kind::Connection { id, side }) => {
                    let (id, side) = (*id, *side);
                    state.end(id, side).and_then(|end| end.error.take()).unwrap_or(0)
                }
                (libc::SOL_SOCKET, libc::SO_TYPE, Kind::Datagrams(_)) => libc::SOCK_DGRAM,
                (libc::SOL_SOCKET, libc::SO_TYPE, _) => libc::SOCK_STREAM,
                (libc::SOL_SOCKET, libc::SO_ACCEPTCONN, kind) => {
                    c_int::from(matches!(kind, Kind::Listener { .. }))
                }
                _ => object.options.get(&(level, option)).copied().unwrap_or(0),
            };
            Ok(fill(value.as_mut_slice(), &number.to_ne_bytes()))
        };
        self.call(current, Call::Option, option as u64, query, |size| *size as u64)
    }

    fn set_option(
        &self,
        current: Current<'_>,
        fd: RawFd,
        level: c_int,
        option: c_int,
        value: &[u8],
    ) -> Result<()> {
        let set = |state: &mut State| {
            let object = state.object(self.id, fd)?;
            match (level, option) {
                (libc::SOL_SOCKET, libc::SO_RCVTIMEO) => {
                    object.receive_timeout = decode_timeval(value)?
                }
                (libc::SOL_SOCKET, libc::SO_SNDTIMEO) => {
                    object.send_timeout = decode_timeval(value)?
                }
                (libc::IPPROTO_IP, libc::IP_ADD_MEMBERSHIP) => {
                    return Err(state.refuse(self.id, "setsockopt with IP_ADD_MEMBERSHIP"));
                }
                (libc::SOL_SOCKET, libc::SO_LINGER) => {
                    // `struct linger` has two ints: `l_onoff` and `l_linger`.
                    let is_on = value.get(..4).is_some_and(|bytes| bytes != [0; 4]);
                    let is_zero = value.get(4..8).is_some_and(|bytes| bytes == [0; 4]);
                    object.options.insert((level, option), c_int::from(!(is_on && is_zero)));
                }
                _ => {
                    let number = value.first_chunk().copied().map_or(0, c_int::from_ne_bytes);
                    object.options.insert((level, option), number);
                }
            }
            Ok(())
        };
        self.call(current, Call::Option, option as u64, set, |()| 0)
    }

    fn io_control(
        &self,
        current: Current<'_>,
        fd: RawFd,
        request: u64,
        argument: &mut c_int,
    ) -> Result<()> {
        let control = |state: &mut State| {
            if request == libc::FIONBIO {
                state.object(self.id, fd)?.nonblocking = *argument != 0;
                return Ok(());
            }
            let (connection, side) = self.connection(state, fd)?;
            *argument = state.end(connection, side).map_or(0, |end| end.unread.len() as c_int);
            Ok(())
        };
        self.call(current, Call::Control, request, control, |()| 0)
    }

    fn open(&self, current: Current<'_>, path: &CStr, flags: c_int, mode: u32) -> Result<RawFd> {
        let path = path.to_bytes();
        let open = |state: &mut State| {
            let path = &self.locate(state, path);
            if let Some(device) = Device::at(path) {
                return Ok(state.install(self.id, Kind::Device(device), false));
            }
            if (flags & libc::O_TMPFILE) == libc::O_TMPFILE {
                // As on file systems without it. Callers then create a name and remove it.
                return Err(Errno(libc::EOPNOTSUPP));
            }
            let now = state.now;
            let disk = &mut state.hosts[self.host].disk;
            let writable = (flags & libc::O_ACCMODE) != libc::O_RDONLY;
            let inode = match disk.find(path) {
                Ok(_) if (flags & libc::O_CREAT) != 0 && (flags & libc::O_EXCL) != 0 => {
                    return Err(Errno(libc::EEXIST));
                }
                Ok(inode) => inode,
                Err(Errno(libc::ENOENT)) if (flags & libc::O_CREAT) != 0 => {
                    let inode = disk.create_file(path, now)?;
                    disk.set_mode(inode, mode & !UMASK);
                    inode
                }
                Err(errno) => return Err(errno),
            };
            if disk.is_directory(inode) {
                if writable {
                    return Err(Errno(libc::EISDIR));
                }
                return Ok(state.install(self.id, Kind::Directory(inode), false));
            }
            if (flags & libc::O_DIRECTORY) != 0 {
                return Err(Errno(libc::ENOTDIR));
            }
            if (flags & libc::O_TRUNC) != 0 && writable && disk.length(inode) > 0 {
                disk.set_length(inode, 0, now)?;
            }
            Ok(state.install(self.id, Kind::File(OpenFile { inode, offset: 0, flags }), false))
        };
        self.call(current, Call::Open, digest(path), open, |fd| *fd as u64)
    }

    fn status(&self, current: Current<'_>, file: FileName<'_>) -> Result<FileStatus> {
        let without_inode = |mode| FileStatus { inode: 0, mode, size: 0, modified: Duration::ZERO };
        let is_device = match file {
            FileName::Path(path) => Device::at(path.to_bytes()).is_some(),
            FileName::Descriptor(0..=libc::STDERR_FILENO) => true,
            FileName::Descriptor(fd) => matches!(self.kind(fd), FdKind::Device(_)),
        };
        let query = |state: &mut State| {
            if is_device {
                return Ok(without_inode(libc::S_IFCHR | 0o666));
            }
            let Some(inode) = self.inode(state, file)? else {
                return Ok(without_inode(libc::S_IFSOCK | 0o777));
            };
            let wall = state.wall_clock(self.host);
            let now = state.now;
            let disk = &state.hosts[self.host].disk;
            let modified = wall.saturating_sub(Duration::from_nanos(now - disk.modified(inode)));
            Ok(FileStatus {
                inode: inode as u64 + 1,
                mode: disk.mode(inode),
                size: disk.length(inode) as u64,
                modified,
            })
        };
        self.call(current, Call::Status, about(file), query, |status| status.size)
    }

    fn read_at(
        &self,
        current: Current<'_>,
        fd: RawFd,
        buffers: &mut [BufferMut],
        offset: u64,
    ) -> Result<usize> {
        let read = |state: &mut State| self.read_file(state, fd, buffers, Some(offset));
        self.call(current, Call::ReadAt, offset, read, |size| *size as u64)
    }

    fn write_at(
        &self,
        current: Current<'_>,
        fd: RawFd,
        buffers: &[Buffer],
        offset: u64,
    ) -> Result<usize> {
        let write = |state: &mut State| self.write_file(state, fd, buffers, Some(offset));
        let about = offset ^ content_of(buffers);
        let written = self.call(current, Call::WriteAt, about, write, |size| *size as u64)?;
        self.write_through(current, fd)?;
        Ok(written)
    }

    fn seek(&self, current: Current<'_>, fd: RawFd, by: i64, whence: c_int) -> Result<u64> {
        let seek = |state: &mut State| {
            let inode = self.file(state, fd)?.inode;
            let length = state.hosts[self.host].disk.length(inode) as i64;
            let offset = &mut self.file(state, fd)?.offset;
            let from = match whence {
                libc::SEEK_SET => 0,
                libc::SEEK_CUR => *offset as i64,
                libc::SEEK_END => length,
                _ => return Err(Errno::INVAL),
            };
            *offset =
                from.checked_add(by).and_then(|to| u64::try_from(to).ok()).ok_or(Errno::INVAL)?;
            Ok(*offset)
        };
        self.call(current, Call::Seek, fd as u64, seek, |offset| *offset)
    }

    fn set_length(&self, current: Current<'_>, fd: RawFd, length: u64) -> Result<()> {
        let set = |state: &mut State| {
            let file = *self.file(state, fd)?;
            if file.access() == libc::O_RDONLY {
                return Err(Errno::INVAL);
            }
            state.hosts[self.host].disk.set_length(file.inode, length as usize, state.now)
        };
        self.call(current, Call::SetLength, length, set, |()| 0)
    }

    fn lock_file(&self, current: Current<'_>, fd: RawFd, operation: c_int) -> Result<()> {
        let state = self.enter(current, Call::Lock);
        let mode = WaitMode { kind: WaitKind::Lock, fd, timeout: None, on_timeout: Errno::AGAIN };
        let (mut state, result) =
            self.wait(current, state, mode, |state| state.lock_file(self.id, fd, operation));
        self.record(&mut state, Call::Lock, operation as u64, result, |()| 0)
    }

    fn lock_record(
        &self,
        current: Current<'_>,
        fd: RawFd,
        command: c_int,
        lock: &mut libc::flock,
    ) -> Result<()> {
        let state = self.enter(current, Call::Lock);
        let mode = WaitMode { kind: WaitKind::Lock, fd, timeout: None, on_timeout: Errno::AGAIN };
        let (mut state, result) =
            self.wait(current, state, mode, |state| state.lock_record(self.id, fd, command, lock));
        self.record(&mut state, Call::Lock, command as u64, result, |()| 0)
    }

    fn rename(&self, current: Current<'_>, from: &CStr, to: &CStr) -> Result<()> {
        let (from, to) = (from.to_bytes(), to.to_bytes());
        let rename = |state: &mut State| {
            let (from, to) = (self.locate(state, from), self.locate(state, to));
            self.host_of(state).disk.rename(&from, &to)
        };
        self.call(current, Call::Rename, digest(from) ^ digest(to).rotate_left(1), rename, |()| 0)
    }

    fn remove_file(&self, current: Current<'_>, path: &CStr) -> Result<()> {
        let path = path.to_bytes();
        let remove = |state: &mut State| {
            let path = self.locate(state, path);
            self.host_of(state).disk.remove(&path, false)
        };
        self.call(current, Call::Remove, digest(path), remove, |()| 0)
    }

    fn remove_directory(&self, current: Current<'_>, path: &CStr) -> Result<()> {
        let path = path.to_bytes();
        let remove = |state: &mut State| {
            let path = self.locate(state, path);
            self.host_of(state).disk.remove(&path, true)
        };
        self.call(current, Call::Remove, digest(path), remove, |()| 0)
    }

    fn create_directory(&self, current: Current<'_>, path: &CStr, mode: u32) -> Result<()> {
        let path = path.to_bytes();
        let create = |state: &mut State| {
            let path = self.locate(state, path);
            let disk = &mut self.host_of(state).disk;
            disk.create_directory(&path).map(|inode| disk.set_mode(inode, mode & !UMASK))
        };
        self.call(current, Call::MakeDirectory, digest(path), create, |()| 0)
    }

    fn entries(&self, current: Current<'_>, fd: RawFd) -> Result<Vec<DirectoryEntry>> {
        let list = |state: &mut State| {
            let Kind::Directory(inode) = state.object(self.id, fd)?.kind else {
                return Err(Errno(libc::ENOTDIR));
            };
            let disk = &state.hosts[self.host].disk;
            let entries = disk.names(inode)?.filter_map(|(name, inode)| {
                // A name came in as a C string, so it has no NUL.
                let name = CString::new(name).ok()?;
                Some(DirectoryEntry {
                    name,
                    inode: inode as u64 + 1,
                    is_directory: disk.is_directory(inode),
                })
            });
            Ok(entries.collect::<Vec<_>>())
        };
        self.call(current, Call::Entries, fd as u64, list, |entries| entries.len() as u64)
    }

    fn log(&self, _: Current<'_>, line: &str, is_panic: bool) {
        let mut state = self.kernel.lock();
        if state.processes[self.id].state == ProcessState::Ended {
            return;
        }
        state.note(Some(self.host), line.to_owned());
        if is_panic {
            let host = state.hosts[self.host].name.clone();
            state.failures.push(format!("{host}: {line}"));
        }
    }

    fn refuse(&self, current: Current<'_>, call: &'static str) -> Errno {
        if call == "copy_file_range" {
            // As between two file systems. Every caller then reads and writes.
            return Errno(libc::EXDEV);
        }
        if call.contains("statvfs") {
            // As on a file system that does not report its size.
            return Errno(libc::ENOSYS);
        }
        let mut state = self.gate(current);
        self.trace(&mut state, Call::Refused, digest(call.as_bytes()), Ok(0));
        state.refuse(self.id, call)
    }

    fn preempt(&self, current: Current<'_>) {
        if self.has_switches && current.is_preemptible() && !traps::is_walking() {
            self.draw_switch(current);
        }
    }

    fn spin(&self, current: Current<'_>) {
        if self.has_switches {
            self.count_spin(current);
        }
    }

    /// A check has a process of its own, and so no other threads.
    fn outwaits(&self, word: &AtomicU32, expected: u32) -> bool {
        !self.has_switches && real::outwait_static_mutex(word, expected)
    }

    fn spawn_thread(
        &self,
        current: Current<'_>,
        stack_bytes: usize,
        main: Box<dyn FnOnce() -> usize + Send>,
    ) -> Result<libc::pthread_t> {
        self.call(current, Call::Thread, 0, |_| Ok(()), |()| 0)?;
        // The fiber inherits the extension, so it belongs to this process.
        let fiber = Builder::new().stack_bytes(stack_bytes).spawn(main);
        let thread = Thread { fiber, control_block: Box::new([0; 512]) };
        let id = thread.control_block.as_ptr() as libc::pthread_t;
        self.kernel.lock().threads.insert(id, thread);
        Ok(id)
    }

    fn join_thread(&self, current: Current<'_>, id: libc::pthread_t) -> Result<usize> {
        let Some(thread) = self.kernel.lock().threads.remove(&id) else {
            return Err(self.refuse(current, "pthread_join of a thread outside the simulation"));
        };
        let value = thread.fiber.join().unwrap_or_default();
        drop(self.gate(current));
        Ok(value)
    }

    fn detach_thread(&self, _: Current<'_>, id: libc::pthread_t) -> bool {
        let thread = self.kernel.lock().threads.remove(&id);
        thread.is_some()
    }

    fn name_thread(&self, current: Current<'_>, name: &[u8]) {
        let name = String::from_utf8_lossy(name).into_owned();
        self.kernel.lock().processes[self.id].thread_names.insert(current.id(), name);
    }

    fn path_of(&self, _: Current<'_>, fd: RawFd) -> Result<CString> {
        let mut state = self.kernel.lock();
        let path = if fd == libc::AT_FDCWD {
            state.processes[self.id].working_directory.clone()
        } else {
            let inode = self.inode(&mut state, FileName::Descriptor(fd))?;
            state.hosts[self.host].disk.path_of(inode.ok_or(Errno(libc::ENOTDIR))?)?
        };
        CString::new(path).map_err(|_| Errno::INVAL)
    }

    fn change_directory(&self, current: Current<'_>, path: &CStr) -> Result<()> {
        let change = |state: &mut State| {
            let path = self.locate(state, path.to_bytes());
            let disk = &state.hosts[self.host].disk;
            state.processes[self.id].working_directory = disk.path_of(disk.find(&path)?)?;
            Ok(())
        };
        self.call(current, Call::ChangeDirectory, digest(path.to_bytes()), change, |()| 0)
    }

    fn set_mode(&self, current: Current<'_>, file: FileName<'_>, mode: u32) -> Result<()> {
        let set = |state: &mut State| {
            if let Some(inode) = self.inode(state, file)? {
                self.host_of(state).disk.set_mode(inode, mode);
            }
            Ok(())
        };
        self.call(current, Call::SetMode, about(file), set, |()| mode.into())
    }

    fn rename_to_new(&self, current: Current<'_>, from: &CStr, to: &CStr) -> Result<()> {
        let (from, to) = (from.to_bytes(), to.to_bytes());
        let rename = |state: &mut State| {
            let (from, to) = (self.locate(state, from), self.locate(state, to));
            let disk = &mut self.host_of(state).disk;
            if disk.find(&to).is_ok() { Err(Errno(libc::EEXIST)) } else { disk.rename(&from, &to) }
        };
        self.call(current, Call::Rename, digest(from) ^ digest(to).rotate_left(1), rename, |()| 0)
    }
}
