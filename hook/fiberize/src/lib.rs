//! `libsquall_fiberize.so` runs the threads of an unmodified program as fibers.
//!
//! The main thread stays a thread, and the first `pthread_create` starts the workers. One rule
//! covers what a fiber cannot do: *a fiber that needs a kernel thread moves to one*, its carrier.
//! It borrows a carrier while it computes, blocks in the kernel or starts a process. It keeps one
//! for life once it has to do with signals, cancellation or per-thread kernel state. The kernel and
//! glibc then serve it as they serve any thread. docs/fiberize.md has the user's view.
//!
//! | file | job |
//! |---|---|
//! | `calls/` | the exported functions, in front of the hooks and libc |
//! | `thread.rs` | the life of a program's thread as a fiber |
//! | `thread_id.rs` | a fiber's `gettid`, which no thread of any process has |
//! | `place.rs` | where the caller runs, and whether a signal may move it |
//! | `carrier.rs`, `moves.rs` | the carriers; how a fiber gets to one and back |
//! | `sysmon.rs` | finds and interrupts fibers that block their workers, as Go's `sysmon` does |
//! | `memory.rs` | keeps the runtime away from the program's malloc |
//! | `limits.rs` | counts fibers against `ulimit -u` and `pids.max` |
//! | `runtime.rs`, `settings.rs`, `report.rs` | start and fork; the variables; `--report` |
//! | `rest.rs` | ends all of these threads while the program has no fiber |
//! | `sys.rs`, `glibc.rs`, `arch.rs` | what the kernel, glibc and the processor provide |

#[macro_use]
mod arch;
mod calls;
mod carrier;
mod glibc;
mod limits;
mod memory;
mod moves;
mod place;
mod report;
mod rest;
mod runtime;
mod settings;
mod sys;
mod sysmon;
mod thread;
mod thread_id;
mod variables;
