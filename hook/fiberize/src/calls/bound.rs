//! Kernel objects that belong to one kernel thread: rings, counters, and the owner of a
//! descriptor's signals. The fiber that uses one keeps its carrier for life.

use core::ffi::{CStr, c_int, c_void};
use core::sync::atomic::{AtomicUsize, Ordering};
use std::ffi::CString;
use std::sync::Arc;

use super::kernel_state::{Intent, with_kernel_id};
use super::waits::unhooked;
use super::{Call, Word, fail};
use crate::report::Reason;
use crate::thread::Thread;
use crate::{glibc, moves, place};

export! {
    ptrace => bind_caller;
}

pub(super) const F_SETOWN_EX: c_int = 15;
pub(super) const F_GETOWN_EX: c_int = 16;
const F_OWNER_TID: c_int = 0;

/// `struct f_owner_ex`.
#[derive(Clone, Copy)]
#[repr(C)]
struct Owner {
    kind: c_int,
    id: c_int,
}

/// Makes a system call that ties something to the calling kernel thread.
pub(super) fn bind_caller(call: Call) -> Word {
    // The runtime's own ring belongs to the worker. A handler cannot leave, but may submit.
    if moves::pin_caller(Reason::KernelObject) || !place::can_move() {
        unhooked(call)
    } else {
        fail(libc::EAGAIN)
    }
}

/// `fcntl` with F_SETOWN_EX or F_GETOWN_EX. The command is the argument at `command_index`.
pub(super) fn owner(call: Call, command_index: usize) -> Word {
    let owner_index = command_index + 1;
    if call.int(command_index) == F_GETOWN_EX {
        get_owner(call, owner_index)
    } else {
        set_owner(call, owner_index)
    }
}

fn set_owner(call: Call, owner_index: usize) -> Word {
    // SAFETY: the argument is null or that struct.
    match unsafe { call.pointer::<Owner>(owner_index).as_ref() }.copied() {
        Some(Owner { kind: F_OWNER_TID, id }) => {
            with_kernel_id(id, Intent::Pin(Reason::Signals), |id| {
                let owner = Owner { kind: F_OWNER_TID, id };
                call.with(owner_index, &raw const owner as Word).libc()
            })
        }
        _ => call.libc(),
    }
}

/// Replaces a carrier's id by that of its fiber.
fn get_owner(call: Call, owner_index: usize) -> Word {
    if call.libc() as c_int != 0 {
        return -1;
    }
    // SAFETY: the kernel has just written there.
    if let Some(owner) = unsafe { call.pointer::<Owner>(owner_index).as_mut() }
        && owner.kind == F_OWNER_TID
        && !squall_fiber::is_forked_child()
        && let Some(thread) = fiber_on_carrier(owner.id)
    {
        owner.id = thread.id.taken().unwrap_or(owner.id);
        place::in_runtime(|| drop(thread));
    }
    0
}

fn fiber_on_carrier(id: c_int) -> Option<Arc<Thread>> {
    Thread::find(|thread| {
        thread.assignment.lock().carrier.is_some_and(|carrier| carrier.thread_id == id)
    })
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

/// Pins the caller, and returns the address of the function, which `address` caches. `name` ends
/// with NUL.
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

/// Also searches the libraries that `dlopen` has loaded privately, which RTLD_NEXT does not.
fn find_in_libraries(name: &CStr) -> Option<usize> {
    let paths = loaded_libraries();
    let found = paths.iter().find_map(|path| find_in_library(path, name));
    // SAFETY: only clears the error of a failure, which the program must not find.
    unsafe { libc::dlerror() };
    found
}

fn loaded_libraries() -> Vec<CString> {
    unsafe extern "C" fn list(info: *mut libc::dl_phdr_info, _: usize, to: *mut c_void) -> c_int {
        // SAFETY: the vector from below, and the linker's C string.
        unsafe { (*to.cast::<Vec<CString>>()).push(CStr::from_ptr((*info).dlpi_name).into()) };
        0
    }
    let mut paths: Vec<CString> = Vec::new();
    // SAFETY: `list` takes this vector.
    unsafe { libc::dl_iterate_phdr(Some(list), (&raw mut paths).cast()) };
    paths
}

/// A library that has the function stays loaded for good.
fn find_in_library(path: &CStr, name: &CStr) -> Option<usize> {
    // SAFETY: opens only what is loaded, and closes only what it has opened.
    unsafe {
        let library = libc::dlopen(path.as_ptr(), libc::RTLD_LAZY | libc::RTLD_NOLOAD);
        if library.is_null() {
            return None;
        }
        let address = libc::dlsym(library, name.as_ptr()) as usize;
        if address == 0 || glibc::is_own_code(address) {
            libc::dlclose(library);
            return None;
        }
        Some(address)
    }
}
