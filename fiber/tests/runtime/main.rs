//! The API of fibers, without I/O. Tests that depend on process-wide state are in `diagnostics/`.

mod abandon;
mod cancellation;
mod entry;
mod fiber_locals;
mod futures;
mod groups;
mod lifecycle;
mod placement;
mod scope;
mod spawn_local;
mod spawn_races;
mod sync;
mod workers;

use squall_fiber::{Scheduler, SchedulerConfig};

fn workers(threads: usize) -> Scheduler {
    Scheduler::new(SchedulerConfig { threads, ..Default::default() }).expect("a scheduler")
}
