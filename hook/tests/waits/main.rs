//! Tests of hooked waits that can share a process. A test that forks, uses signals, depends on
//! descriptor numbers or replaces the allocator needs a separate program.

mod children;
mod futures;
mod listeners;
mod many_fibers;
mod os_seam;
mod placement;
mod turns;

#[path = "../common/without_spare_threads.rs"]
mod without_spare_threads;
