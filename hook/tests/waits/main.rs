//! Tests of hooked waits that can share a process. A test that forks, uses signals, depends on
//! descriptor numbers or replaces the allocator needs a separate program.

mod children;
mod direct_writes;
mod futures;
mod handoff;
mod listeners;
mod many_fibers;
mod os_seam;
mod turns;
