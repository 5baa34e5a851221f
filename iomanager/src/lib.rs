//! The reactor under Squall's fibers.
//!
//! Owns the descriptor table (who waits for which descriptor), one reactor per worker, and [`IoManager`], which is a
//! scheduler with reactors. It knows mio and nothing of libc's blocking calls: turning those into waits is `squall-hook`'s work.
//!
//! Writes that go past the page cache have an io_uring per worker: see [`ring`].
//!
//! Edge-triggered, one registration per descriptor: see [`descriptor`] for how no event is lost and no stale one obeyed.

mod alarm;
pub mod descriptor;
mod manager;
mod reactor;
pub mod ring;

pub use manager::{Event, IoManager, scheduler};
