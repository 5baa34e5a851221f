//! Calls that wait without a descriptor: futexes, child processes and name resolution.

use super::pooled::{optional, resolve, system_error};
use crate::errno::{check_int, return_int, return_long};
use crate::os::{BufferMut, in_fiber_or};
use crate::real_os::wait::refuse_if_interrupted;
use crate::real_os::{child, names};
use crate::world::{World, in_world_or};
use crate::{futex, real};
use core::ffi::{CStr, c_char, c_int, c_long, c_uint, c_void};
use libc::{addrinfo, id_t, idtype_t, pid_t, rusage, siginfo_t};
use squall_fiber::Current;
use std::ffi::CString;

const WAKE_PRIVATE: c_int = libc::FUTEX_WAKE | libc::FUTEX_PRIVATE_FLAG;

/// Variadic in C. The arguments are passed in the same registers as fixed ones.
#[cfg_attr(not(fiberize), unsafe(no_mangle))]
pub(super) unsafe extern "C" fn syscall(
    number: c_long,
    a1: c_long,
    a2: c_long,
    a3: c_long,
    a4: c_long,
    a5: c_long,
    a6: c_long,
) -> c_long {
    if number == libc::SYS_futex && futex::is_for_kernel(a1 as usize, a2 as c_int) {
        // SAFETY: the caller's own arguments.
        return unsafe { real::syscall(number, [a1, a2, a3, a4, a5, a6]) };
    }
    // SAFETY: as above.
    unsafe { hooked_syscall(number, [a1, a2, a3, a4, a5, a6]) }
}

/// # Safety
/// As for the system call.
#[inline(never)]
unsafe fn hooked_syscall(number: c_long, arguments: [c_long; 6]) -> c_long {
    // Each hand-over of a lock makes this call, which needs neither the caller's `Os` nor decoding.
    let [address, operation, count, ..] = arguments;
    if (number, operation as c_int, count as c_int) == (libc::SYS_futex, WAKE_PRIVATE, 1)
        && !squall_fiber::is_forked_child()
        && futex::wake_fibers(address as usize, 1, futex::ANY_BIT) == 1
    {
        return 1;
    }
    // Whether a wake-up gets here depends on the hashes of addresses. So it must not ask for the
    // caller's `Os`: a simulation would draw a random number, and the seed would not replay.
    if number == libc::SYS_futex && futex::is_wake(operation as c_int) {
        // SAFETY: by the contract.
        return return_long(unsafe { futex::futex(None, number, arguments) });
    }
    if !futex::is_futex_call(number) {
        return in_world_or(
            // SAFETY: by the contract.
            |current, world| unsafe { syscall_in_world(current, world, number, arguments) },
            // SAFETY: as above.
            || unsafe {
                super::numbers::system_call(number, arguments)
                    .unwrap_or_else(|| super::identity::system_call("syscall", number, arguments))
            },
        );
    }
    in_fiber_or!(
        // SAFETY: by the contract.
        |current, os| return_long(unsafe { futex::futex(Some((current, os)), number, arguments) }),
        // SAFETY: as above.
        || return_long(unsafe { futex::futex(None, number, arguments) }),
    )
}

/// # Safety
/// As for the system call.
unsafe fn syscall_in_world(
    current: Current<'_>,
    world: &dyn World,
    number: c_long,
    arguments: [c_long; 6],
) -> c_long {
    match number {
        libc::SYS_getrandom => {
            // SAFETY: the caller passes a buffer of that length.
            let mut buffer =
                unsafe { BufferMut::new(arguments[0] as *mut c_void, arguments[1] as usize) };
            world.fill_random(current, buffer.as_mut_slice());
            arguments[1]
        }
        // It only orders memory, so it cannot affect determinism.
        libc::SYS_membarrier => {
            // SAFETY: the caller's own arguments.
            unsafe { real::syscall(number, arguments) }
        }
        _ => return_long(Err(world.refuse(current, "syscall"))),
    }
}

fiber_hooks!(
    fn getaddrinfo(
        node: *const c_char,
        service: *const c_char,
        hints: *const addrinfo,
        result: *mut *mut addrinfo,
    ) -> c_int {
        |current, os| {
            if let Err(errno) = refuse_if_interrupted(current) {
                return system_error(errno);
            }
            if let Some(world) = os.world() {
                // SAFETY: the caller's own arguments.
                return unsafe {
                    getaddrinfo_in_world(current, world, node, service, hints, result)
                };
            }
            // SAFETY: the caller's own arguments, valid while it waits.
            unsafe {
                let call = || real::getaddrinfo(node, service, hints, result);
                let [node, service] = [node, service].map(|text| optional(text));
                let is_local = names::is_local_address(current, node, service, hints.as_ref());
                if is_local { call() } else { resolve(call) }
            }
        }
    }

    fn waitpid(pid: pid_t, status: *mut c_int, options: c_int) -> pid_t {
        // SAFETY: the caller's own arguments; any thread may wait for the process's children.
        |current, _| unsafe {
            let call = |options| check_int(real::waitpid(pid, status, options));
            return_int(child::wait_for(current, (pid > 0).then_some(pid), options, call))
        }
    }

    fn wait4(pid: pid_t, status: *mut c_int, options: c_int, usage: *mut rusage) -> pid_t {
        // SAFETY: the caller's own arguments; any thread may wait for the process's children.
        |current, _| unsafe {
            let call = |options| check_int(real::wait4(pid, status, options, usage));
            return_int(child::wait_for(current, (pid > 0).then_some(pid), options, call))
        }
    }

    fn waitid(kind: idtype_t, id: id_t, info: *mut siginfo_t, options: c_int) -> c_int {
        // SAFETY: the caller's own arguments; any thread may wait for the process's children.
        |current, _| unsafe {
            // `si_pid` stays 0 if no child has changed state.
            let call = |options| {
                let mut found: siginfo_t = core::mem::zeroed();
                check_int(real::waitid(kind, id, &mut found, options))?;
                if !info.is_null() {
                    *info = found;
                }
                Ok(found.si_pid())
            };
            let pid = (kind == libc::P_PID).then_some(id as pid_t);
            return_int(child::wait_for(current, pid, options, call).map(|_| 0))
        }
    }
);

/// Passes only numeric addresses to libc, which converts them without I/O.
///
/// # Safety
/// As for `getaddrinfo`.
unsafe fn getaddrinfo_in_world(
    current: Current<'_>,
    world: &dyn World,
    node: *const c_char,
    service: *const c_char,
    hints: *const addrinfo,
    result: *mut *mut addrinfo,
) -> c_int {
    // SAFETY: the hints are null or valid, and a zeroed addrinfo is valid.
    let mut numeric: addrinfo =
        unsafe { hints.as_ref().copied().unwrap_or_else(|| core::mem::zeroed()) };
    numeric.ai_flags |= libc::AI_NUMERICHOST;
    // SAFETY: the caller's own arguments.
    let code = unsafe { real::getaddrinfo(node, service, &numeric, result) };
    if code != libc::EAI_NONAME || node.is_null() {
        return code;
    }
    // SAFETY: the caller passes a C string.
    let Some(address) = world.resolve(current, unsafe { CStr::from_ptr(node) }) else {
        return code;
    };
    let Ok(address) = CString::new(address.to_string()) else { return code };
    // SAFETY: the caller's own arguments, but for the name.
    unsafe { real::getaddrinfo(address.as_ptr(), service, &numeric, result) }
}

wrappers!(
    /// Variadic in C. The arguments are passed in the same registers as fixed ones.
    fn ptrace(request: c_uint, pid: pid_t, address: *mut c_void, data: *mut c_void) -> c_long {
        squall_fiber::with_current(|current| current.map(child::note_tracer));
        real::ptrace(request, pid, address, data)
    }

    fn wait(status: *mut c_int) -> pid_t {
        waitpid(-1, status, 0)
    }

    fn wait3(status: *mut c_int, options: c_int, usage: *mut rusage) -> pid_t {
        wait4(-1, status, options, usage)
    }
);
