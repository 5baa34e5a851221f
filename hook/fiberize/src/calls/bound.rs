//! Kernel objects that belong to one kernel thread: rings, counters, and the owner of a
//! descriptor's signals. The fiber that uses one keeps its carrier for life.

use super::identity::{unhooked, with_kernel_id};
use super::{Call, Word, fail};
use crate::report::Reason;
use crate::thread::Thread;
use crate::{moves, place, sys};
use core::ffi::{CStr, c_int, c_void};
use core::sync::atomic::{AtomicUsize, Ordering};
use std::ffi::CString;

pub(super) const F_SETOWN_EX: c_int = 15;
pub(super) const F_GETOWN_EX: c_int = 16;

/// Makes a system call that ties something to the calling kernel thread.
pub(super) fn bind_caller(call: Call) -> Word {
    // The runtime's own ring belongs to the worker. A handler cannot leave, but may submit.
    if moves::pin_caller(Reason::KernelObject) || !place::can_move() {
        unhooked(call)
    } else {
        fail(libc::EAGAIN)
    }
}

/// Sets or gets the owner of a descriptor. The command is the argument at `index`.
pub(super) fn owner(call: Call, index: usize) -> Word {
    const F_OWNER_TID: c_int = 0;
    // `struct f_owner_ex`: kind and id.
    let owner = call.pointer::<[c_int; 2]>(index + 1);
    let is_query = call.int(index) == F_GETOWN_EX;
    if is_query && call.libc() as c_int != 0 {
        return -1;
    }
    // SAFETY: the argument is null or that struct.
    match unsafe { owner.as_ref() }.copied() {
        Some([F_OWNER_TID, id]) if is_query => {
            let runs_there =
                |thread: &Thread| thread.seat.lock().carrier.is_some_and(|at| at.thread_id == id);
            let thread = (!squall_fiber::is_forked_child()).then(|| Thread::find(runs_there));
            if let Some(thread) = thread.flatten() {
                // SAFETY: the kernel has just written there.
                unsafe { (*owner)[1] = thread.id.taken().unwrap_or(id) };
                place::in_runtime(|| drop(thread));
            }
            0
        }
        Some([F_OWNER_TID, id]) => with_kernel_id(id, Some(Reason::Signals), |id| {
            let owner = [F_OWNER_TID, id];
            call.with(index + 1, &raw const owner as Word).libc()
        }),
        _ if is_query => 0,
        _ => call.libc(),
    }
}

/// Exports functions of liburing, which makes its system calls without libc.
macro_rules! export_from_liburing {
    ($($name:ident)*) => {$(
        #[unsafe(naked)]
        #[unsafe(no_mangle)]
        unsafe extern "C" fn $name() {
            extern "C" fn prepare() -> usize {
                static ADDRESS: AtomicUsize = AtomicUsize::new(0);
                enter_liburing(concat!(stringify!($name), "\0"), &ADDRESS)
            }
            prepare_and_jump!(prepare)
        }
    )*};
}

export_from_liburing! {
    io_uring_queue_init io_uring_queue_init_params io_uring_queue_init_mem io_uring_setup
    io_uring_enable_rings io_uring_register_ring_fd io_uring_enter io_uring_enter2 io_uring_submit
    io_uring_submit_and_wait io_uring_submit_and_wait_timeout io_uring_submit_and_wait_min_timeout
    io_uring_submit_and_get_events io_uring_wait_cqes io_uring_wait_cqe_timeout __io_uring_get_cqe
}

/// Pins the caller, and returns the address of the function. `name` ends with NUL.
fn enter_liburing(name: &str, address: &AtomicUsize) -> usize {
    extern "C" fn missing() -> c_int {
        -libc::ENOSYS
    }
    moves::pin_caller(Reason::KernelObject);
    if address.load(Ordering::Acquire) == 0 {
        let name = CStr::from_bytes_until_nul(name.as_bytes()).expect("the macro has added a NUL");
        let Some(found) = find_in_libraries(name) else { return missing as *const () as usize };
        address.store(found, Ordering::Release);
    }
    address.load(Ordering::Acquire)
}

/// Also searches the libraries that `dlopen` has loaded privately, which RTLD_NEXT does not. The
/// library with the function stays loaded.
fn find_in_libraries(name: &CStr) -> Option<usize> {
    unsafe extern "C" fn list(info: *mut libc::dl_phdr_info, _: usize, to: *mut c_void) -> c_int {
        // SAFETY: the vector from below, and the linker's C string.
        unsafe { (*to.cast::<Vec<CString>>()).push(CStr::from_ptr((*info).dlpi_name).into()) };
        0
    }
    let mut paths: Vec<CString> = Vec::new();
    // SAFETY: opens only what is loaded, and closes only what it has opened. The program must not
    // find the error of a failure.
    unsafe {
        libc::dl_iterate_phdr(Some(list), (&raw mut paths).cast());
        let found = paths.iter().find_map(|path| {
            let library =
                libc::dlopen(path.as_ptr(), libc::RTLD_LAZY | libc::RTLD_NOLOAD).as_mut()?;
            let address = libc::dlsym(library, name.as_ptr()) as usize;
            let is_it = address != 0 && !sys::is_own_code(address);
            if !is_it {
                libc::dlclose(library);
            }
            is_it.then_some(address)
        });
        libc::dlerror();
        found
    }
}
