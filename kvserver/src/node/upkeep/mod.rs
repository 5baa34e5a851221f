//! The background tasks of a node and of its replicas. Each ends when its group has stopped.
//!
//! `start.rs` spawns the tasks that a node has once: `names.rs`, `standby.rs`, `certificates.rs`,
//! `audit.rs` and `workers/`.
//! `partitions/mod.rs` spawns the tasks that each replica has: `free_space.rs`, `comparison.rs` and
//! `rounds.rs`, which also drives `leader_wait.rs`, `overdue.rs` and `presence.rs`. It also spawns
//! `all_replicas.rs`, `disk_budget.rs` and, with a `hot_bytes_max`, `tier_controller.rs` and
//! `heap.rs`.
//!
//! They are separate tasks because each may block for long: on the log, a disk, a peer or the
//! resolver.

mod all_replicas;
mod audit;
mod certificates;
mod comparison;
mod disk_budget;
mod free_space;
mod heap;
mod leader_wait;
mod names;
mod overdue;
mod presence;
mod rounds;
mod standby;
mod tier_controller;
mod workers;

pub(super) use self::all_replicas::tend_replicas;
pub(super) use self::audit::write_audit_log;
pub use self::certificates::reload_certificates;
pub(super) use self::certificates::watch_certificates;
pub(super) use self::comparison::Comparisons;
pub(super) use self::disk_budget::budget_disk;
pub(super) use self::free_space::free_space;
pub(super) use self::heap::trim_heaps;
pub(super) use self::names::resolve_names;
pub(super) use self::presence::serve_presence;
pub(super) use self::rounds::run_rounds;
pub(super) use self::standby::{report_progress, serve_report};
pub(super) use self::tier_controller::control_tier;
pub(super) use self::workers::adapt_workers;
