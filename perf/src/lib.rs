//! The parts of `squall-bench` (see `main.rs`) that other programs can use.

#![forbid(unsafe_code)]

mod multicall;
pub mod servers;

pub use multicall::parse_multicall;
