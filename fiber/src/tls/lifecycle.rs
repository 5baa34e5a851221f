//! What libc and the kernel do when a thread starts and ends. A fiber calls it on its own block.

use super::glibc::{Glibc, own};
use super::mechanism;
use crate::sys;
use core::ffi::{c_int, c_ulong, c_void};
use core::sync::atomic::{AtomicU32, Ordering};

/// glibc's `(locale_t) -1`: the locale that `setlocale` sets.
const LC_GLOBAL_LOCALE: libc::locale_t = usize::MAX as libc::locale_t;

/// Resets what the block's last fiber may have left in libc's thread-locals.
pub(crate) fn start_thread() {
    if let Ok(mechanism) = mechanism() {
        // SAFETY: runs on the fiber's own block, as pthread's start routine does.
        unsafe {
            (mechanism.glibc.ctype_init)();
            libc::uselocale(LC_GLOBAL_LOCALE);
            *libc::__errno_location() = 0;
        }
    }
}

/// Runs the destructors and frees what the thread owns. No code of the program runs afterwards.
pub(crate) fn finish_thread() {
    let Ok(super::Mechanism { glibc, .. }) = mechanism() else { return };
    // SAFETY: runs on the fiber's own block, once, at its end.
    unsafe { (glibc.call_tls_dtors)() };
    glibc.keys.destroy_values();
    if close_resolver(glibc) | free_dynamic_storage() {
        // The allocator may have made a new thread cache for these frees.
        glibc.keys.destroy_values();
    }
    abandon_robust_mutexes(glibc);
}

/// `struct __res_state` of <resolv.h>.
#[repr(C)]
struct Resolver {
    timing: [c_int; 2],
    options: c_ulong,
    servers: c_int,
    rest: [c_int; 137],
}

/// False if the fiber has not used its resolver.
fn close_resolver(glibc: &Glibc) -> bool {
    unsafe extern "C" {
        fn __res_nclose(state: *mut Resolver);
    }
    let Some((_, offset)) = glibc.resolver else { return false };
    let state = own::<Resolver>(offset);
    // SAFETY: the state is in the caller's block. It has servers exactly if it is initialised.
    unsafe {
        let is_initialised = (*state).servers != 0;
        if is_initialised {
            __res_nclose(state);
            state.write_bytes(0, 1);
        }
        ((*state).timing, (*state).options) = ([0; 2], 0);
        is_initialised
    }
}

/// Frees the thread-locals that lie outside the block. False if there were none.
fn free_dynamic_storage() -> bool {
    // glibc's dtv: entry -1 is the length, entry 0 a generation, then { value, to_free } by module.
    const UNALLOCATED: usize = usize::MAX;
    const DTV: isize = if cfg!(target_arch = "aarch64") { 0 } else { 8 };
    let (mut module, mut has_freed) = (1, false);
    // SAFETY: the dtv is valid as long as the block. It is read again after `free`, which may use
    // a thread-local and so move it. What it names came from malloc.
    unsafe {
        let dtv = own::<*mut [usize; 2]>(DTV);
        while module <= (*(*dtv).sub(1))[0] {
            let entry = (*dtv).add(module);
            if (*entry)[1] != 0 {
                libc::free(entry.replace([UNALLOCATED, 0])[1] as *mut c_void);
                has_freed = true;
            }
            module += 1;
        }
    }
    has_freed
}

/// Marks each robust mutex that the caller still holds, so that its next owner gets EOWNERDEAD.
fn abandon_robust_mutexes(glibc: &Glibc) {
    // `struct robust_list_head`: the first entry, then the distance from an entry to its futex.
    // The lowest bit of a link marks priority inheritance.
    let head = own::<usize>(glibc.robust_list);
    // SAFETY: glibc lists the mutexes that this block holds. Each link is read before its release.
    unsafe {
        while (*head & !1) != head as usize {
            let entry = (*head & !1) as *mut usize;
            (*head, *head.sub(1)) = (*entry, head as usize);
            let word = entry.byte_offset(*head.add(1) as isize).cast::<u32>();
            let died = |value| Some((value & libc::FUTEX_WAITERS) | libc::FUTEX_OWNER_DIED);
            let _ =
                AtomicU32::from_ptr(word).fetch_update(Ordering::Release, Ordering::Relaxed, died);
            // Threads wait on a shared futex. Fibers poll such a mutex.
            sys::raw_syscall(libc::SYS_futex, [word as i64, libc::FUTEX_WAKE.into(), 1, 0, 0, 0]);
        }
    }
}
