//! All of `std::thread`, on fibers: replace `use std::thread` by `use squall::thread`.
//!
//! ```
//! use squall::thread;
//!
//! let builder = thread::Builder::new().name("adder".into()).stack_size(1 << 20);
//! let adder = builder.spawn(|| thread::current().name().map(str::to_owned))?;
//! assert_eq!(adder.thread().name(), Some("adder"));
//! assert_eq!(adder.join().unwrap().as_deref(), Some("adder"));
//! # Ok::<(), std::io::Error>(())
//! ```

pub use crate::{JoinHandle, Scope, ScopedJoinHandle};
pub use squall_fiber::thread::{Builder, scope, spawn};
// These work in a fiber as they are.
#[allow(deprecated, reason = "std has them")]
pub use std::thread::{
    AccessError, LocalKey, Result, Thread, ThreadId, available_parallelism, current, panicking,
    park, park_timeout, park_timeout_ms, sleep, sleep_ms, yield_now,
};
