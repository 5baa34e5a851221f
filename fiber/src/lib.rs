//! Stackful fibers that are threads to every crate and to libc.
//!
//! This crate owns stacks, private thread-local storage, the scheduler with its timers, and the
//! blocking pool. It does no I/O: `squall-iomanager` adds the reactor, `squall-hook` makes ordinary
//! libc calls suspend fibers.
//!
//! ```
//! use std::time::Duration;
//!
//! let sleepers: Vec<_> = (0..100)
//!     .map(|n| {
//!         squall_fiber::spawn(move || {
//!             squall_fiber::sleep(Duration::from_millis(5));
//!             n
//!         })
//!     })
//!     .collect();
//! let sum: i32 = sleepers.into_iter().map(|sleeper| sleeper.join().unwrap()).sum();
//! assert_eq!(sum, 4950);
//! ```
//!
//! # Blocking
//! Each public function that waits says whether it suspends the fiber or blocks the thread. Plain
//! threads may call them too.

/// Implements `Debug` with the given fields. Unlike the derive, it needs no `T: Debug`.
macro_rules! impl_debug {
    ($(<$($param:ident),+>)? $name:ident $(<$($argument:tt),+>)?
        $(, |$this:ident| $($field:ident: $value:expr),+)?) => {
        impl<$($($param),+)?> core::fmt::Debug for $name $(<$($argument),+>)? {
            fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
                $(let $this = self;)?
                f.debug_struct(stringify!($name))
                    $($(.field(stringify!($field), &$value))+)?
                    .finish_non_exhaustive()
            }
        }
    };
}

#[doc(hidden)]
pub mod abortable;
mod advice;
#[doc(hidden)]
pub mod ambient;
mod arch;
mod arena;
mod asymmetric_fence;
mod backtrace;
mod blocking;
#[doc(hidden)]
pub mod child;
mod clock;
mod compat;
mod completion;
mod context;
mod coroutine;
mod deadlock;
mod debugger;
mod dedicated;
mod driver;
mod dump;
mod duration;
mod entry;
mod fiber;
#[doc(hidden)]
pub mod foreign;
mod future;
mod grace;
mod group;
mod handle;
pub mod heap;
mod interrupt;
#[doc(hidden)]
pub mod loan;
mod local;
pub mod lock;
mod main_result;
mod metrics;
mod name;
mod overflow;
mod placement;
mod probe;
mod profile;
mod queue;
mod reference;
mod region;
mod registry;
#[doc(hidden)]
pub mod rest;
mod retries;
mod scheduler;
mod scope;
mod signal;
mod signal_mask;
mod signal_stack;
mod stack;
mod stack_pool;
mod state;
pub mod sync;
pub mod sys;
mod task;
pub mod thread;
mod thread_state;
mod timer;
mod tls;
mod token;
mod unwind;
mod warning;
mod watchdog;
mod worker;

#[doc(hidden)]
pub use advice::Advice;
pub use backtrace::{Backtrace, Frame};
pub use blocking::{Lane, offload_if, run_blocking};
pub use child::is_forked_child;
pub use compat::*;
#[doc(hidden)]
pub use context::worker_index;
pub use context::{in_fiber, with_current};
pub use dedicated::DedicateError;
pub use driver::{Driver, ProgramClocks, Unpark};
pub use dump::{Dump, FiberInfo, FiberState, dump, dump_on_signal, fibers};
#[doc(hidden)]
pub use duration::Rounded;
pub use entry::{run_main as main, run_test as test};
pub use fiber::{Current, Fiber, Tls, Wait, WaitKind, Wake, Waker};
pub use future::block_on;
#[doc(hidden)]
pub use group::OpenGroup;
pub use group::{AllFailed, Group, GroupBuilder, JoinSet, Member, first_ok, group, supervise};
pub use handle::{
    Builder, JoinHandle, current, park, park_timeout, sleep, spawn, spawn_local, try_sleep,
    try_sleep_until, yield_now,
};
pub use interrupt::{
    Interrupt, check_interrupt, deadline, is_cancelled, shield, with_deadline, with_deadline_at,
};
pub use local::FiberLocal;
pub use main_result::{MainBody, MainResult};
pub use metrics::{
    BlockingMetrics, Histogram, Metrics, SchedulerMetrics, WorkerMetrics, current_metrics, metrics,
};
pub use placement::{MoveError, move_to_worker, placement, worker_count};
pub use probe::signal as sampling_signal;
pub use profile::{Profile, profile_off_cpu, profile_on_cpu};
pub use scheduler::{
    Scheduler, SchedulerConfig, WorkGuard, abandon, set_default_scheduler, with_driver,
};
pub use scope::{Scope, ScopedJoinHandle, scope};
pub use stack::{GuardMethod, STACK_BYTES_DEFAULT, guard_method};
pub use stack_pool::stack_high_water_bytes;
#[doc(hidden)]
pub use tls::with_pooled_thread_locals;
pub use tls::{forget_pthread_key, note_pthread_key, support as private_tls_support};
pub use token::CancellationToken;
#[doc(hidden)]
pub use warning::WarningSite;
pub use watchdog::set_watchdog;
#[doc(hidden)]
pub use watchdog::{await_watchdog, run_soon};
pub use worker::set_spare_threads;
