//! A cluster of the real server in a simulated world, with clients, faults and checks.
//!
//! [`run`] runs one seed. [`plan`] describes its faults as data, which [`shrink`] minimizes after a
//! failure. The checks are in `checker/` (Raft's invariants, and seals), `history.rs`
//! (linearizability), `changes.rs` (the change feed), `probes.rs`, `workloads/`, `balance.rs` (the
//! places of replicas), `tiers.rs` (cold values) and `archive/` (restores).

#![forbid(unsafe_code)]

/// Returns a violation unless the condition holds.
macro_rules! require {
    ($condition:expr, $($text:tt)+) => {
        let holds: bool = $condition;
        if !holds {
            return Err(format!($($text)+));
        }
    };
}

mod archive;
mod balance;
mod changes;
mod checker;
mod clients;
mod clocks;
mod cluster;
mod compat;
mod expectations;
mod faults;
mod history;
mod members;
mod placement;
pub mod plan;
mod probes;
mod replicas;
pub mod run;
pub mod shrink;
mod sites;
mod slips;
mod splits;
mod tiers;
mod workloads;

use std::sync::{Mutex, MutexGuard, PoisonError};

/// The locks within a simulation are std's: a waiter for one of parking_lot's reads a clock.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
