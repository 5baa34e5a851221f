//! Tests of hooked waits that can share a process. A test that forks, uses signals, depends on
//! descriptor numbers or replaces the allocator needs a separate program.

mod children;
mod futures;
mod listeners;
mod many_fibers;
mod os_seam;
mod turns;

squall_test_support::without_spare_threads!();
