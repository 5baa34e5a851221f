//! Applies the limits on the number of threads to fibers, which the kernel does not count. For
//! `pthread_create`.
//!
//! The kernel adds up all processes of a user or cgroup. This file counts only the caller's.

use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicU32, Ordering};

use crate::sys;

/// The threads of the runtime that glibc counts, because they have not run yet.
pub(crate) static STARTING_THREADS: AtomicU32 = AtomicU32::new(0);
/// How long a refusal waits for them. They never run in the child of a `fork`.
const START_WAIT_MS_MAX: u32 = 1000;

/// Returns the lowest `pids.max` of the process's cgroup and its ancestors.
pub(crate) fn cgroup_threads_max() -> Option<u64> {
    let memberships = fs::read_to_string("/proc/self/cgroup").ok()?;
    memberships.lines().filter_map(lowest_in_hierarchy).min()
}

/// Takes a line `id:controllers:/group`.
fn lowest_in_hierarchy(membership: &str) -> Option<u64> {
    let (_id, rest) = membership.split_once(':')?;
    let (controllers, group) = rest.split_once(":/")?;
    // Version 2 names no controllers. Version 1 has a folder for each hierarchy.
    let root = Path::new("/sys/fs/cgroup").join(controllers);
    Path::new(group).ancestors().filter_map(|group| read_pids_max(&root.join(group))).min()
}

/// Returns `None` also for `max`, which means no limit.
fn read_pids_max(folder: &Path) -> Option<u64> {
    fs::read_to_string(folder.join("pids.max")).ok()?.trim().parse().ok()
}

/// Whether the process must not create another fiber. `threads` is glibc's count, with the fibers.
pub(crate) fn are_reached(threads: &AtomicU32, cgroup_threads_max: Option<u64>) -> bool {
    let is_starting = || STARTING_THREADS.load(Ordering::SeqCst) > 0;
    for _ in 0..START_WAIT_MS_MAX {
        let was_starting = is_starting();
        if !are_reached_by(threads.load(Ordering::SeqCst).into(), cgroup_threads_max) {
            return false;
        }
        if !was_starting && !is_starting() {
            break;
        }
        let pause = libc::timespec { tv_sec: 0, tv_nsec: 1_000_000 };
        // SAFETY: the call only reads the pause.
        unsafe { sys::kernel!(SYS_nanosleep, &raw const pause) };
    }
    true
}

fn are_reached_by(threads: u64, cgroup_threads_max: Option<u64>) -> bool {
    let mut limit = libc::rlimit { rlim_cur: libc::RLIM_INFINITY, rlim_max: 0 };
    // SAFETY: the first call fills the struct, and the second takes no arguments.
    let is_user_at_limit = unsafe {
        libc::getrlimit(libc::RLIMIT_NPROC, &mut limit);
        threads >= limit.rlim_cur && libc::getuid() != 0
    };
    is_user_at_limit || cgroup_threads_max.is_some_and(|max| threads >= max)
}
