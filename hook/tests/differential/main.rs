//! Invariant 7: what a hooked call returns is what the plain call returns.
//!
//! A case makes calls and notes the results: values, errno, bytes, flags, the order of events. It
//! runs on a plain thread and in several kinds of fiber (see [`harness`]). The notes must be equal.
//! If the case waits, another fiber of the same worker must have run meanwhile.
//!
//! Each module covers a family of calls. No case measures time.

mod accept;
mod aliases;
mod calls;
mod closing;
mod connect;
mod disk;
mod epoll;
mod events;
mod files;
mod flags;
mod harness;
mod locks;
mod names;
mod pipes;
mod poll;
mod processes;
mod queues;
mod receiving;
mod select;
mod sending;
mod settings;
mod signals;
mod sleep;
mod tcp;
mod threads;
mod transfers;
mod udp;
mod unix;

#[path = "../common/without_spare_threads.rs"]
mod without_spare_threads;
