//! The test programs, one module each. `src/bin/` has their `main` functions.
//!
//! This package depends on the runtime only, so that `test_hook` builds quickly. A program that
//! needs the store runs `kvserver` and `kvctl` as processes.

#![forbid(unsafe_code)]
#![allow(missing_docs, reason = "each program has `Arguments`, which is its help, and `main`")]

pub mod conn_pool_test;
pub mod fiber_stress_test;
pub mod io_speed_test;
pub mod kv_raft_performance_test;
mod milestones;
pub mod simple_stress_test;
pub mod test_hook;
pub mod test_iomanager;
pub mod test_scheduler;
