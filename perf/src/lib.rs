//! The benchmark runners, load generators and baselines of `squall-bench`. Other programs can use
//! [`servers`]. The library must not use the runtime's crates, which link the hooks.
//!
//! Each measurement is a separate process. Contenders alternate within each round, so a machine
//! that slows down affects all of them alike.

#![forbid(unsafe_code)]

mod backups;
mod cli;
mod cluster;
mod compat;
mod comprehensive;
mod epoll;
mod figures;
mod history;
mod load;
mod machine;
mod micro;
mod multicall;
mod page;
mod plan;
mod plot;
mod process;
mod program;
mod record;
mod report;
mod runtime;
pub mod servers;
mod store;
mod threads;
mod tier;
mod wait;

use squall_bench_harness as harness;

#[doc(hidden)]
pub use cli::main;
pub use multicall::parse_multicall;
