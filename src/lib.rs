//! **Squall: virtual threads for native code.**
//!
//! Ordinary blocking Rust runs on stackful fibers: `std::net`, `std::sync`, `std::thread::sleep`,
//! channels, any synchronous crate. libc calls that would block a thread suspend a fiber instead,
//! and each fiber has its own thread-locals, so that to any crate it *is* a thread.
//!
//! Replace `std::thread::spawn` by `squall::spawn` to get a fiber per connection:
//!
//! ```
//! use std::io::{Read, Write};
//! use std::net::{TcpListener, TcpStream};
//!
//! fn echo(mut connection: TcpStream) -> std::io::Result<()> {
//!     let mut buffer = [0; 1024];
//!     loop {
//!         match connection.read(&mut buffer)? {
//!             0 => return Ok(()),
//!             count => connection.write_all(&buffer[..count])?,
//!         }
//!     }
//! }
//!
//! let listener = TcpListener::bind("127.0.0.1:0").unwrap();
//! let address = listener.local_addr().unwrap();
//! squall::spawn(move || -> std::io::Result<()> {
//!     for connection in listener.incoming() {
//!         let connection = connection?;
//!         squall::spawn(move || echo(connection)); // was: std::thread::spawn
//!     }
//!     Ok(())
//! });
//!
//! let mut client = TcpStream::connect(address).unwrap();
//! client.write_all(b"hello").unwrap();
//! let mut answer = [0; 5];
//! client.read_exact(&mut answer).unwrap();
//! assert_eq!(&answer, b"hello");
//! ```
//!
//! # Schedulers
//! Outside a fiber, [`spawn`] uses a scheduler with one worker per CPU, started on first use. An
//! [`IoManager`] has its own workers, which [`spawn`] uses inside its fibers. Fibers move between
//! the workers by themselves, unless [`move_to_worker`] has placed them.
//!
//! # Cancellation
//! [`JoinHandle::cancel`] and [`with_deadline`] make a fiber's blocking calls fail with `ECANCELED`
//! or `ETIMEDOUT`. Inside [`shield`], cleanup code can still wait. Nothing interrupts a plain
//! thread, so [`main`] and [`test`](test()) run a program's or a test's body in a fiber.
//!
//! ```
//! use std::io::{ErrorKind, Read};
//! use std::net::{TcpListener, TcpStream};
//! use std::time::Duration;
//!
//! let listener = TcpListener::bind("127.0.0.1:0").unwrap();
//! let address = listener.local_addr().unwrap();
//! let answer = squall::main(|| {
//!     // One limit for all of it: connecting, and however many reads it takes.
//!     squall::with_deadline(Duration::from_millis(20), || {
//!         let mut answer = String::new();
//!         TcpStream::connect(address)?.read_to_string(&mut answer)?;
//!         Ok::<_, std::io::Error>(answer)
//!     })
//! });
//! // The listener never replies.
//! assert_eq!(answer.unwrap_err().kind(), ErrorKind::TimedOut);
//! ```
//!
//! # Groups
//! The fibers of a [`group`] end as one: the first error or panic cancels the others, and the
//! caller's cancellation and deadline reach them all. A [`CancellationToken`] stops a group from
//! outside. The fibers of [`supervise`] stop together, but fail alone. Those of [`spawn`] and
//! [`scope`] are independent, as threads are.
//!
//! ```
//! use std::net::TcpListener;
//!
//! let listener = TcpListener::bind("127.0.0.1:0")?;
//! let outcome = squall::group(|group| {
//!     group.spawn(|| listener.accept());
//!     group.spawn(|| std::fs::read("/no/such/file"));
//!     Ok(())
//! });
//! // The failed read has cancelled the `accept`.
//! assert_eq!(outcome.unwrap_err().kind(), std::io::ErrorKind::NotFound);
//! # Ok::<(), std::io::Error>(())
//! ```
//!
//! # Limits
//! - The crate needs x86_64 or aarch64 Linux with a dynamically linked glibc; see [`features`].
//! - [`doctor()`] or `SQUALL_DOCTOR=1` reports which hooks are active in this process.
//! - A fiber that computes keeps its thread, and its worker continues on another within
//!   milliseconds. That excludes [`Tls::Shared`], [`spawn_local`], and a worker with a fiber that
//!   has forked. See also [`set_spare_threads`].
//! - Calls that libc makes inside itself (stdio on `FILE *`, for one) are not hooked.

#![forbid(unsafe_code)]

pub mod thread;

/// Compiles the tutorial's programs.
#[cfg(all(doctest, feature = "tracing"))]
#[doc = include_str!("../docs/tutorial.md")]
struct Tutorial;

#[cfg(doctest)]
#[doc = include_str!("../docs/groups.md")]
struct Groups;

#[cfg(doctest)]
#[doc = include_str!("../docs/cancellation.md")]
struct Cancellation;

#[cfg(all(doctest, feature = "tracing"))]
#[doc = include_str!("../docs/observability.md")]
struct Observability;

pub use squall_fiber::{
    AllFailed, Backtrace, BlockingMetrics, Builder, CancellationToken, Dump, Fiber, FiberInfo,
    FiberLocal, FiberState, Frame, Group, GroupBuilder, GuardMethod, Histogram, Interrupt,
    JoinHandle, JoinSet, MainBody, MainResult, Member, Metrics, MoveError, Profile,
    SchedulerMetrics, Scope, ScopedJoinHandle, Tls, WaitKind, WorkerMetrics, block_on,
    check_interrupt, current, deadline, dump, dump_on_signal, fiber_local, fibers, first_ok, group,
    is_cancelled, main, metrics, move_to_worker, park, park_timeout, placement, profile_off_cpu,
    profile_on_cpu, run_blocking, scope, set_spare_threads, set_watchdog, shield, sleep, spawn,
    spawn_local, supervise, sync, test, try_sleep, try_sleep_until, with_deadline,
    with_deadline_at, worker_count, yield_now,
};
pub use squall_hook::{Os, OsExtension, doctor, set_workers};
pub use squall_iomanager::{Event, IoManager};
#[cfg(feature = "tracing")]
#[doc(inline)]
pub use squall_tracing as tracing;

/// The mechanisms in use on this host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Features {
    /// Whether fibers have their own thread-locals, or why not.
    pub private_tls: Result<(), &'static str>,
    /// How the ends of stacks are guarded.
    pub stack_guard: GuardMethod,
}

/// Detects what this host supports.
///
/// ```
/// println!("{:?}", squall::features());
/// ```
///
/// # Blocking
/// Never.
pub fn features() -> Features {
    Features {
        private_tls: squall_fiber::private_tls_support(),
        stack_guard: squall_fiber::guard_method(),
    }
}
