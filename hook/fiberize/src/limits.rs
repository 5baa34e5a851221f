//! Applies the limits on the number of threads to fibers, which the kernel does not count. For
//! `pthread_create`.
//!
//! The kernel adds up all processes of a user or cgroup. This file counts only the caller's.

use std::fs;
use std::path::Path;

/// Returns the lowest `pids.max` of the process's cgroup and its ancestors.
pub(crate) fn cgroup_threads_max() -> Option<u64> {
    let memberships = fs::read_to_string("/proc/self/cgroup").ok()?;
    let root = Path::new("/sys/fs/cgroup");
    let of_hierarchy = |line: &str| {
        // Version 2 names no controllers. Version 1 has a folder for each hierarchy.
        let (controllers, group) = line.split_once(':')?.1.split_once(":/")?;
        let read = |group| fs::read_to_string(root.join(controllers).join(group).join("pids.max"));
        Path::new(group).ancestors().filter_map(|group| read(group).ok()?.trim().parse().ok()).min()
    };
    memberships.lines().filter_map(of_hierarchy).min()
}

/// Whether a process with this many threads and fibers must not create another.
pub(crate) fn are_reached(threads: u64, cgroup_threads_max: Option<u64>) -> bool {
    let mut limit = libc::rlimit { rlim_cur: libc::RLIM_INFINITY, rlim_max: 0 };
    // SAFETY: the first call fills the struct, and the second takes no arguments.
    let is_user_at_limit = unsafe {
        libc::getrlimit(libc::RLIMIT_NPROC, &mut limit);
        threads >= limit.rlim_cur && libc::getuid() != 0
    };
    is_user_at_limit || cgroup_threads_max.is_some_and(|most| threads >= most)
}
