//! Locks, channels and other primitives for fibers and plain threads.
//!
//! | | |
//! |---|---|
//! | [`Mutex`], [`RwLock`] | mutual exclusion, with poisoning |
//! | [`Condvar`] | waiting for a change of what a mutex guards |
//! | [`Semaphore`] | limited concurrency |
//! | [`Barrier`], [`WaitGroup`] | waiting for each other, waiting for all |
//! | [`Once`], [`OnceCell`] | initialisation |
//! | [`unbounded`], [`bounded`] | MPMC channels; `bounded(0)` is a rendezvous |
//! | [`oneshot`] | a channel for one value |
//! | [`broadcast`], [`watch`] | every value, or the latest one, to every receiver |
//! | [`Ticker`] | periodic work |
//! | [`select!`] | the first of several channels, joins, tokens, ticks and descriptors |
//!
//! # These or std's?
//! The primitives of std and other crates work in fibers too. These have three advantages:
//! - They bypass libc and the futex table, so a contended lock or a message costs less.
//! - [`crate::JoinHandle::cancel`] and [`crate::with_deadline`] interrupt their waits.
//! - They work with [`crate::Tls::Shared`], where std's channels do not.
//!
//! Fibers and threads may share a primitive. A fiber keeps its locks when it changes workers.
//!
//! # Errors
//! Interruptible waits return [`crate::Interrupt`], timed waits [`WaitError`], channels their own
//! errors. An operation that need not wait succeeds in a cancelled fiber too. Nothing interrupts a
//! plain thread, [`Mutex::lock`], [`RwLock::read`], [`RwLock::write`] or an initialisation.
//!
//! # Blocking
//! A wait suspends the fiber, or blocks a plain thread. A panicking fiber with shared thread-locals
//! blocks its worker instead, and deadlocks if it waits for a fiber of that worker. Unlocking,
//! notifying and dropping never wait.

mod awaiting;
mod barrier;
pub mod broadcast;
mod buffer;
mod channel;
mod condvar;
mod error;
mod holder;
#[cfg(all(test, loom))]
mod models;
mod mutex;
mod once;
mod oneshot;
mod permit;
mod poison;
mod readiness;
mod rwlock;
mod select;
mod select_macro;
mod semaphore;
mod shim;
mod signal;
#[cfg(not(loom))]
mod spin_lock;
mod ticker;
mod wait;
mod wait_group;
pub mod watch;

pub use crate::select;
pub use awaiting::Awaiting;
pub use barrier::{Barrier, BarrierWaitResult};
pub use channel::{IntoIter, Iter, Receiver, Sender, TryIter, bounded, unbounded};
pub use condvar::Condvar;
pub use error::{
    RecvError, RecvTimeoutError, SendError, SendTimeoutError, TryRecvError, TrySendError, WaitError,
};
pub use mutex::{Mutex, MutexGuard};
pub use once::{Once, OnceCell};
pub use oneshot::{OneshotReceiver, OneshotSender, oneshot};
pub use readiness::{readable, writable};
pub use rwlock::{RwLock, RwLockReadGuard, RwLockWriteGuard};
pub use select::{Operation, Receiving, Sending, select, select_timeout, try_select};
pub use semaphore::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};
pub use ticker::Ticker;
pub use wait_group::{Task, WaitGroup};

pub(crate) use holder::Holder;
pub(crate) use signal::Signal;
pub(crate) use wait::{Reason, WaitLimit};
