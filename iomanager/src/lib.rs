//! The reactor under Squall's fibers.
//!
//! Owns the [`descriptor`] table, one edge-triggered reactor and one [`ring`] (io_uring) per
//! worker, and [`IoManager`], a scheduler with reactors. `squall-hook` turns libc's blocking calls
//! into waits on them.

#[doc(hidden)]
pub mod acceptor;
mod alarm;
mod audit;
pub mod descriptor;
mod manager;
mod reactor;
pub mod ring;
mod waiters;
mod write_path;

pub use manager::{Event, IoManager, scheduler};
