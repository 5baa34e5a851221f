//! Tests of the simulated operating system, in one program to save link time.

mod checks;
mod event_loops;
mod files;
mod groups;
mod linearizability;
mod old_names;
mod page_cache;
mod races;
mod record_locks;
mod stalls;
mod system_calls;
mod threads;
mod timeouts;
