//! The libc calls that would block a thread, interposed so that they suspend a fiber.
//!
//! Link this crate (`use squall_hook as _;`) and std runs on fibers, as do the crates on top of it:
//! `std::net`, `std::thread::sleep`, `std::sync`, channels, parking_lot. `squall-preload` builds
//! the same hooks as `libsquall_preload.so`, for `LD_PRELOAD`.
//!
//! Outside a fiber a hook is one thread-local read and a jump to libc. In a fiber it calls the
//! scheduler's [`Os`]. [`RealOs`] tries without blocking and waits in the reactor. Results and
//! errno follow the manual pages and the user's O_NONBLOCK, SO_RCVTIMEO and SO_SNDTIMEO.
//!
//! This is the only crate that knows both libc and the runtime.
//!
//! ```
//! use std::io::{Read, Write};
//! use std::net::{TcpListener, TcpStream};
//!
//! let listener = TcpListener::bind("127.0.0.1:0").unwrap();
//! let address = listener.local_addr().unwrap();
//! let server = squall_hook::spawn(move || {
//!     let (mut connection, _) = listener.accept().unwrap(); // suspends the fiber, not the thread
//!     let mut buffer = [0; 5];
//!     connection.read_exact(&mut buffer).unwrap();
//!     buffer
//! });
//! TcpStream::connect(address).unwrap().write_all(b"hello").unwrap();
//! assert_eq!(&server.join().unwrap(), b"hello");
//! ```

mod allocator;
mod clock;
pub mod doctor;
mod errno;
#[cfg(fiberize)]
pub mod fiberize;
mod futex;
mod kernel;
mod memory;
mod modules;
mod os;
mod per_thread;
mod pthread_sync;
mod real;
mod real_os;
mod symbols;
mod world;

pub use clock::uptime;
pub use doctor::doctor;
pub use errno::{Errno, Result};
pub use memory::{limit_heaps, release_free_memory};
pub use os::{AddressMut, Buffer, BufferMut, Os, OsExtension, PollEntry};
pub use real_os::RealOs;
#[doc(hidden)]
pub use squall_fiber::Rounded;
pub use squall_fiber::{
    Builder, Fiber, FiberLocal, Interrupt, JoinHandle, block_on, current, fiber_local,
    is_cancelled, park, park_timeout, scope, shield, sleep, spawn, spawn_local, with_deadline,
    yield_now,
};
#[doc(hidden)]
pub use symbols::exit::allow_exit;
pub use world::{DirectoryEntry, FileName, FileStatus, World, in_world_or};

use core::sync::atomic::{AtomicUsize, Ordering};
use squall_fiber::{Scheduler, SchedulerConfig};

/// Runs before `main`. The default scheduler gets a reactor, which hooked calls need.
#[used]
#[unsafe(link_section = ".init_array")]
static CONSTRUCTOR: extern "C" fn() = {
    extern "C" fn construct() {
        real::resolve_all();
        allocator::unhook();
        futex::prepare();
        real_os::disk::prepare();
        real_os::child::watch_forks();
        pthread_sync::find_attributes();
        squall_fiber::set_default_scheduler(default_scheduler);
        doctor::report_if_asked();
    }
    construct
};

/// Workers of the default scheduler; 0 means one per processor.
static WORKERS: AtomicUsize = AtomicUsize::new(0);
/// The workers that it has started with; 0 before that.
static WORKERS_STARTED: AtomicUsize = AtomicUsize::new(0);

/// Sets the number of workers of the default scheduler, which runs the fibers that plain threads
/// spawn. The default, and 0, is one per processor. After the first such spawn the number cannot
/// change, and a call with another one only logs a warning.
pub fn set_workers(workers: usize) {
    WORKERS.store(workers, Ordering::Relaxed);
    let started = WORKERS_STARTED.load(Ordering::Relaxed);
    if started != 0 && started != default_config().threads {
        squall_fiber::warning!(
            "set_workers({workers}) has no effect, because the default scheduler has already \
             started with {started}: call it before the first spawn, or create an IoManager"
        );
    }
}

/// Lists the name and address of every hook. `dlsym` returns that address if the hook is live.
///
/// ```
/// assert!(squall_hook::hooked_symbols().any(|(name, address)| name == "recv" && address != 0));
/// ```
pub fn hooked_symbols() -> impl Iterator<Item = (&'static str, usize)> {
    symbols::hooked()
}

/// Starts a named fiber: short for `Builder::new().name(name).spawn(task)`.
///
/// ```
/// assert_eq!(squall_hook::spawn_named("sum", || 1 + 2).join().unwrap(), 3);
/// ```
///
/// # Panics
/// As [`Builder::spawn`].
///
/// # Blocking
/// Never.
pub fn spawn_named<T: Send + 'static>(
    name: impl Into<String>,
    task: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    Builder::new().name(name).spawn(task)
}

fn default_scheduler() -> std::io::Result<Scheduler> {
    squall_iomanager::scheduler(default_config())
        .inspect(|scheduler| WORKERS_STARTED.store(scheduler.workers(), Ordering::Relaxed))
}

fn default_config() -> SchedulerConfig {
    let mut config = SchedulerConfig::default();
    match WORKERS.load(Ordering::Relaxed) {
        0 => {}
        workers => config.threads = workers,
    }
    config
}
