//! Tests of the simulated operating system, in one program to save link time.

mod event_loops;
mod groups;
mod linearizability;
mod old_names;
mod page_cache;
mod system_calls;
