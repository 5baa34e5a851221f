//! The other half of a simulated operating system: the calls that never wait.
//!
//! A simulation must implement them, or its programs would see the host's clock and files. It
//! returns a [`World`] from [`Os::world`]. Symbols that this crate hooks anyway divert here. The
//! others are in `squall-hook-world`, which only simulations link.

use crate::errno::{Errno, Result};
use crate::os::{AddressMut, Buffer, BufferMut, Os, OsExtension};
use core::ffi::{CStr, c_int, c_void};
use core::mem::MaybeUninit;
use core::sync::atomic::AtomicU32;
use squall_fiber::{Current, with_current};
use std::ffi::CString;
use std::net::IpAddr;
use std::os::fd::RawFd;
use std::time::{Duration, Instant};

/// The file that a call refers to.
#[derive(Debug, Clone, Copy)]
#[allow(missing_docs, reason = "the names say it all")]
pub enum FileName<'a> {
    Path(&'a CStr),
    Descriptor(RawFd),
}

/// The fields of `stat` that a world simulates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileStatus {
    /// `st_ino`.
    pub inode: u64,
    /// Type and permissions, as `st_mode`.
    pub mode: u32,
    /// The length in bytes.
    pub size: u64,
    /// The time of the last change, since the Unix epoch.
    pub modified: Duration,
}

/// One name in a directory.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names say it all")]
pub struct DirectoryEntry {
    pub name: CString,
    pub inode: u64,
    pub is_directory: bool,
}

/// An operating system that implements every call itself. Each call follows its manual page.
/// Unsupported calls fail with ENOSYS.
///
/// # Blocking
/// Any method may suspend the calling fiber.
pub trait World: Os {
    /// `clock_gettime`, `gettimeofday`, `time`.
    fn clock(&self, current: Current<'_>, clock: libc::clockid_t) -> Duration;
    /// Converts a deadline on the program's monotonic clock to the clock of the timers.
    #[doc(hidden)]
    fn true_time(&self, deadline: Instant) -> Instant {
        deadline
    }
    /// Runs after each futex wait and each timeout, to hold back the fibers of a paused program.
    fn has_waited(&self, current: Current<'_>);
    /// `getrandom`. Fills the whole buffer.
    fn fill_random(&self, current: Current<'_>, buffer: &mut [MaybeUninit<u8>]);
    /// `getpid`.
    fn process_id(&self, current: Current<'_>) -> i32;
    /// Resolves a host name for `getaddrinfo`. Is not called for numeric addresses.
    fn resolve(&self, current: Current<'_>, name: &CStr) -> Option<IpAddr>;

    /// `socket`.
    fn socket(
        &self,
        current: Current<'_>,
        domain: c_int,
        kind: c_int,
        protocol: c_int,
    ) -> Result<RawFd>;
    /// `socketpair`.
    fn socket_pair(
        &self,
        current: Current<'_>,
        domain: c_int,
        kind: c_int,
        protocol: c_int,
    ) -> Result<[RawFd; 2]>;
    /// `epoll_create1`.
    fn create_epoll(&self, current: Current<'_>, flags: c_int) -> Result<RawFd>;
    /// `epoll_ctl`. (`epoll_wait` is [`Os::wait_events`].)
    fn control_epoll(
        &self,
        current: Current<'_>,
        epoll: RawFd,
        operation: c_int,
        fd: RawFd,
        event: Option<libc::epoll_event>,
    ) -> Result<()>;
    /// `eventfd`.
    fn create_counter(&self, current: Current<'_>, value: u32, flags: c_int) -> Result<RawFd>;
    /// `bind`.
    fn bind(&self, current: Current<'_>, fd: RawFd, address: &[u8]) -> Result<()>;
    /// `listen`.
    fn listen(&self, current: Current<'_>, fd: RawFd, backlog: c_int) -> Result<()>;
    /// `shutdown`.
    fn shutdown(&self, current: Current<'_>, fd: RawFd, how: c_int) -> Result<()>;
    /// `getsockname`.
    fn own_address(&self, current: Current<'_>, fd: RawFd, address: AddressMut) -> Result<()>;
    /// `getpeername`.
    fn peer_address(&self, current: Current<'_>, fd: RawFd, address: AddressMut) -> Result<()>;
    /// `getsockopt`: stores the option's value and returns its length.
    fn get_option(
        &self,
        current: Current<'_>,
        fd: RawFd,
        level: c_int,
        option: c_int,
        value: BufferMut,
    ) -> Result<usize>;
    /// `setsockopt`.
    fn set_option(
        &self,
        current: Current<'_>,
        fd: RawFd,
        level: c_int,
        option: c_int,
        value: &[u8],
    ) -> Result<()>;
    /// `ioctl` with a request that takes an int (`FIONBIO`, `FIONREAD`).
    fn io_control(
        &self,
        current: Current<'_>,
        fd: RawFd,
        request: u64,
        argument: &mut c_int,
    ) -> Result<()>;

    /// `open`.
    fn open(&self, current: Current<'_>, path: &CStr, flags: c_int, mode: u32) -> Result<RawFd>;
    /// `stat`, `lstat`, `fstat`, `statx`.
    fn status(&self, current: Current<'_>, file: FileName<'_>) -> Result<FileStatus>;
    /// `pread`, `preadv`.
    fn read_at(
        &self,
        current: Current<'_>,
        fd: RawFd,
        buffers: &mut [BufferMut],
        offset: u64,
    ) -> Result<usize>;
    /// `pwrite`, `pwritev`.
    fn write_at(
        &self,
        current: Current<'_>,
        fd: RawFd,
        buffers: &[Buffer],
        offset: u64,
    ) -> Result<usize>;
    /// `lseek`: the new offset.
    fn seek(&self, current: Current<'_>, fd: RawFd, offset: i64, whence: c_int) -> Result<u64>;
    /// `ftruncate`.
    fn set_length(&self, current: Current<'_>, fd: RawFd, length: u64) -> Result<()>;
    /// `flock`.
    fn lock_file(&self, current: Current<'_>, fd: RawFd, operation: c_int) -> Result<()>;
    /// `fcntl` with a command for record locks, such as `F_SETLK`. A query changes `lock`.
    fn lock_record(
        &self,
        current: Current<'_>,
        fd: RawFd,
        command: c_int,
        lock: &mut libc::flock,
    ) -> Result<()> {
        let _ = (fd, command, lock);
        Err(self.refuse(current, "a record lock"))
    }
    /// `rename`.
    fn rename(&self, current: Current<'_>, from: &CStr, to: &CStr) -> Result<()>;
    /// `unlink`.
    fn remove_file(&self, current: Current<'_>, path: &CStr) -> Result<()>;
    /// `rmdir`.
    fn remove_directory(&self, current: Current<'_>, path: &CStr) -> Result<()>;
    /// `mkdir`.
    fn create_directory(&self, current: Current<'_>, path: &CStr, mode: u32) -> Result<()>;
    /// Lists an open directory, for `readdir`.
    fn entries(&self, current: Current<'_>, fd: RawFd) -> Result<Vec<DirectoryEntry>>;

    /// Records a log line or panic message of the program.
    fn log(&self, current: Current<'_>, line: &str, is_panic: bool);
    /// Records an unsupported call and returns its error.
    fn refuse(&self, current: Current<'_>, call: &'static str) -> Errno;

    /// Runs before a call that may wait, and before an atomic operation of the program. The world
    /// may run other fibers first, as a kernel may run other threads.
    fn preempt(&self, _: Current<'_>) {}
    /// Runs in each round of a loop that spins until another fiber has made progress.
    fn spin(&self, _: Current<'_>) {}
    /// Runs before a futex wait without a timeout. If a real thread may hold the lock, the world
    /// blocks its own thread for it. Returns whether the word has changed meanwhile.
    fn outwaits(&self, _word: &AtomicU32, _expected: u32) -> bool {
        false
    }

    /// `pthread_create`. `main` returns the thread's exit value.
    fn spawn_thread(
        &self,
        current: Current<'_>,
        stack_bytes: usize,
        main: Box<dyn FnOnce() -> usize + Send>,
    ) -> Result<libc::pthread_t> {
        let _ = (stack_bytes, main);
        Err(self.refuse(current, "pthread_create"))
    }
    /// `pthread_join`: the thread's exit value.
    fn join_thread(&self, current: Current<'_>, _: libc::pthread_t) -> Result<usize> {
        Err(self.refuse(current, "pthread_join"))
    }
    /// `pthread_detach`. Returns false if the thread is not the world's.
    fn detach_thread(&self, _: Current<'_>, _: libc::pthread_t) -> bool {
        false
    }
    /// Notes the name that the calling thread has given itself.
    fn name_thread(&self, _: Current<'_>, _: &[u8]) {}

    /// Returns the absolute path of an open directory, or for AT_FDCWD of the working directory.
    fn path_of(&self, current: Current<'_>, _: RawFd) -> Result<CString> {
        Err(self.refuse(current, "a path below a directory"))
    }
    /// `chdir`.
    fn change_directory(&self, current: Current<'_>, _: &CStr) -> Result<()> {
        Err(self.refuse(current, "chdir"))
    }
    /// `chmod`, `fchmod`.
    fn set_mode(&self, current: Current<'_>, _: FileName<'_>, _: u32) -> Result<()> {
        Err(self.refuse(current, "chmod"))
    }
    /// `renameat2` with RENAME_NOREPLACE.
    fn rename_to_new(&self, current: Current<'_>, _from: &CStr, _to: &CStr) -> Result<()> {
        Err(self.refuse(current, "renameat2"))
    }
}

impl dyn World + '_ {
    /// Combines the two arguments that name a file in `openat` and its relatives.
    ///
    /// # Errors
    /// If `name` is relative and `directory` is no open directory.
    pub fn path_below(
        &self,
        current: Current<'_>,
        directory: RawFd,
        name: &CStr,
    ) -> Result<CString> {
        if directory == libc::AT_FDCWD || matches!(name.to_bytes(), [] | [b'/', ..]) {
            return Ok(name.to_owned());
        }
        let path = [self.path_of(current, directory)?.as_bytes(), b"/", name.to_bytes()].concat();
        CString::new(path).map_err(|_| Errno::INVAL)
    }
}

/// Refuses a call in a simulation, and sets errno. Returns whether it has.
pub(crate) fn refuses(call: &'static str) -> bool {
    let errno = in_world_or(|current, world| Some(world.refuse(current, call)), || None);
    errno.inspect(|errno| crate::real::set_errno(errno.0)).is_some()
}

/// Implements `pthread_join`, and returns its error number.
pub(crate) fn join(
    current: Current<'_>,
    world: &dyn World,
    thread: libc::pthread_t,
    value: Option<&mut *mut c_void>,
) -> c_int {
    match (world.join_thread(current, thread), value) {
        (Err(errno), _) => return errno.0,
        (Ok(result), Some(value)) => *value = result as *mut c_void,
        (Ok(_), None) => {}
    }
    0
}

/// Calls `world` in a fiber that has a [`World`], else `plain`. Threads pay a load and a branch.
#[inline(always)]
pub fn in_world_or<R>(
    world: impl FnOnce(Current<'_>, &dyn World) -> R,
    plain: impl FnOnce() -> R,
) -> R {
    with_current(|current| {
        match current.and_then(|current| Some((current, current.extension()?))) {
            None => plain(),
            Some((current, extension)) => {
                match extension.downcast_ref::<OsExtension>().and_then(|OsExtension(os)| os.world())
                {
                    Some(simulation) => world(current, simulation),
                    None => plain(),
                }
            }
        }
    })
}
