//! Passes a program's inline system calls, such as those of the `rustix` crate, to the hooks.

use core::ffi::c_long;
use libc::*;
use squall_fiber::Current;
use squall_hook::World;

/// Returns the kernel's result, or `None` if the real kernel may make the call.
///
/// # Safety
/// As for the system call.
#[allow(non_upper_case_globals, reason = "libc's names")]
pub(super) unsafe fn make(
    current: Current<'_>,
    world: &dyn World,
    number: c_long,
    arguments: [c_long; 6],
) -> Option<c_long> {
    let [a, b, c, d, e, _] = arguments;
    // SAFETY: each function takes the arguments of its system call.
    let result: c_long = unsafe {
        match number {
            SYS_futex
            | SYS_gettid
            | SYS_membarrier
            | SYS_sched_yield
            | SYS_sched_getaffinity
            | SYS_munmap
            | SYS_mprotect
            | SYS_madvise
            | SYS_uname
            | SYS_getuid
            | SYS_geteuid
            | SYS_getgid
            | SYS_getegid => return None,
            SYS_mmap => mmap(a as _, b as _, c as _, d as _, e as _, arguments[5]) as _,
            SYS_getpid => getpid().into(),
            SYS_getrandom => getrandom(a as _, b as _, c as _) as _,
            SYS_clock_gettime => clock_gettime(a as _, b as _).into(),
            SYS_openat => openat(a as _, b as _, c as _, d as mode_t).into(),
            SYS_close => close(a as _).into(),
            SYS_read => read(a as _, b as _, c as _) as _,
            SYS_write => write(a as _, b as _, c as _) as _,
            SYS_pread64 => pread(a as _, b as _, c as _, d) as _,
            SYS_pwrite64 => pwrite(a as _, b as _, c as _, d) as _,
            SYS_lseek => lseek(a as _, b, c as _),
            SYS_fsync => fsync(a as _).into(),
            SYS_fdatasync => fdatasync(a as _).into(),
            SYS_ftruncate => ftruncate(a as _, b).into(),
            SYS_flock => flock(a as _, b as _).into(),
            SYS_fcntl => fcntl(a as _, b as _, c).into(),
            SYS_fchmod => fchmod(a as _, b as _).into(),
            SYS_fstat => fstat(a as _, b as _).into(),
            SYS_newfstatat => fstatat(a as _, b as _, c as _, d as _).into(),
            SYS_statx => statx(a as _, b as _, c as _, d as _, e as _).into(),
            SYS_mkdirat => mkdirat(a as _, b as _, c as _).into(),
            SYS_unlinkat => unlinkat(a as _, b as _, c as _).into(),
            SYS_renameat2 => renameat2(a as _, b as _, c as _, d as _, e as _).into(),
            RENAMEAT => renameat(a as _, b as _, c as _, d as _).into(),
            SYS_linkat => linkat(a as _, b as _, c as _, d as _, e as _).into(),
            #[cfg(target_arch = "x86_64")]
            SYS_open => open(a as _, b as _, c as mode_t).into(),
            // Whether the output is a terminal: the answer is no.
            SYS_ioctl if [TCGETS, TIOCGWINSZ].contains(&(b as _)) => {
                return Some(-c_long::from(ENOTTY));
            }
            _ => {
                let call = format!("the inline system call {number}").leak();
                return Some(-c_long::from(world.refuse(current, call).0));
            }
        }
    };
    Some(if result == -1 { -c_long::from(crate::errno().0) } else { result })
}

/// The `libc` crate lacks the number for aarch64.
const RENAMEAT: c_long = if cfg!(target_arch = "x86_64") { 264 } else { 38 };
