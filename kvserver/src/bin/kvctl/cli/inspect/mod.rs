//! The subcommands that show how a running cluster works. None changes its keys or members, except
//! for the write that `trace` follows.

mod availability;
pub mod check;
pub mod doctor;
pub mod latency;
pub mod slowlog;
pub mod status;
pub mod trace;
